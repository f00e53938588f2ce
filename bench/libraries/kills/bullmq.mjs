// BullMQ in the roles of ../kills.sh. Arguments: ROLE HOST:PORT.

import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";

const [role, address] = process.argv.slice(2);
const [host, port] = address.split(":");
const connection = { host, port: Number(port) };
const record = (...words) => appendFileSync(process.env.RECORD, words.join(" ") + "\n");
const log = (error) => console.error(String(error));

if (role === "produce") {
  const queue = new Queue("jobs", { connection }).on("error", log);
  for (let number = 0; ; number++) {
    const name = `${process.pid}-${number}`;
    record("sent", name);
    const options = { attempts: 10, delay: number % 5 ? 0 : 3000, removeOnComplete: 100 };
    await queue.add("record", { name }, options).then(() => record("acknowledged", name), log);
    await sleep(Number(process.env.PAUSE_MS));
  }
} else if (role === "work") {
  const work = async (job) => {
    await sleep(50);
    record("done", job.data.name, job.id, job.attemptsStarted);
  };
  // By default a job fails for good when its worker has been cut off twice.
  new Worker("jobs", work, { connection, concurrency: 2, maxStalledCount: 10 }).on("error", log);
} else {
  const queue = new Queue("jobs", { connection });
  console.log(await queue.getJobCountByTypes("delayed", "waiting", "active"));
  await queue.close();
}
