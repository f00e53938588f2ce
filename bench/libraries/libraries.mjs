// Node.js libraries for Redis in their documented use, by clients at several servers: see run.sh.

import { createRequire } from "node:module";
import assert from "node:assert/strict";
import http from "node:http";
import Bull from "bull";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { RedisStore as SessionStore } from "connect-redis";
import Fastify from "fastify";
import fastifyLimit from "@fastify/rate-limit";
import express from "express";
import { rateLimit } from "express-rate-limit";
import session from "express-session";
import { Redis, Cluster } from "ioredis";
import { RedisStore } from "rate-limit-redis";
import { RateLimiterRedis, RateLimiterRes } from "rate-limiter-flexible";
import { createClient } from "redis";
import { Mutex, Semaphore } from "redis-semaphore";
import { IORedisRateLimiter } from "rolling-rate-limiter";
import { Server } from "socket.io";
import { io } from "socket.io-client";
import { createAdapter } from "@socket.io/redis-adapter";

const require = createRequire(import.meta.url);
const Redlock = require("redlock").default;

const servers = process.argv.slice(2).map((address) => {
  const [, host, port] = address.match(/^(.*):(\d+)$/);
  return { host, port: Number(port) };
});
const clients = servers.map((server) => new Redis(server));
const at = (number) => clients[number % clients.length];
const range = (count) => [...Array(count).keys()];
const listening = (server) =>
  new Promise((resolve) => server.listen(0, "127.0.0.1", () => resolve(server.address().port)));

// Adds to a counter in two steps, under a lock: none of the counts is lost.
async function countUnder(name, locked) {
  await clients[0].set(name, 0);
  const add = async (client) => client.set(name, Number(await client.get(name)) + 1);
  await Promise.all(
    range(9).map(async (number) => {
      for (let round = 0; round < 10; round++) await locked(at(number), () => add(at(number)));
    }),
  );
  assert.equal(await clients[0].get(name), "90");
}

async function redlock() {
  await countUnder("redlock:count", async (client, work) => {
    const lock = await new Redlock([client], { retryCount: -1, retryDelay: 5 }).acquire(["redlock:name"], 30_000);
    await work();
    await lock.release();
  });
}

async function semaphore() {
  await countUnder("mutex:count", async (client, work) => {
    const mutex = new Mutex(client, "name", { lockTimeout: 30_000, acquireTimeout: 60_000, retryInterval: 5 });
    await mutex.acquire();
    await work();
    await mutex.release();
  });
}

// Of nine clients three get it.
async function countingSemaphore() {
  const attempt = (number) => new Semaphore(at(number), "three", 3, { lockTimeout: 60_000, refreshInterval: 0 }).tryAcquire();
  assert.equal((await Promise.all(range(9).map(attempt))).filter(Boolean).length, 3);
}

async function rolling() {
  const limiters = clients.map(
    (client) => new IORedisRateLimiter({ client, namespace: "rolling:", interval: 600_000, maxInInterval: 30 }),
  );
  const limited = await Promise.all(range(90).map((number) => limiters[number % limiters.length].limit("me")));
  assert.equal(limited.filter(Boolean).length, 60);
}

async function flexible() {
  const limiters = clients.map(
    (storeClient) => new RateLimiterRedis({ storeClient, points: 70, duration: 600 }),
  );
  const results = await Promise.allSettled(range(200).map((n) => limiters[n % limiters.length].consume("me")));
  assert.equal(results.filter((result) => result.status === "fulfilled").length, 70);
  const others = results.filter((result) => result.status === "rejected");
  assert(others.every((result) => result.reason instanceof RateLimiterRes));
}

async function expressLimit() {
  const ports = await Promise.all(
    clients.map((client) => {
      const store = new RedisStore({ sendCommand: (command, ...rest) => client.call(command, ...rest) });
      const app = express().use(rateLimit({ windowMs: 600_000, limit: 30, store }));
      app.get("/", (_, response) => response.send("ok"));
      const server = http.createServer(app);
      closing.push(() => server.close());
      return listening(server);
    }),
  );
  const get = (number) => fetch(`http://127.0.0.1:${ports[number % ports.length]}/`);
  const codes = (await Promise.all(range(90).map(get))).map((response) => response.status);
  assert.deepEqual([200, 429].map((code) => codes.filter((it) => it === code).length), [30, 60]);
}

async function fastify() {
  const apps = await Promise.all(
    clients.map(async (redis) => {
      const app = Fastify();
      await app.register(fastifyLimit, { max: 30, timeWindow: 600_000, redis });
      app.get("/", async () => "ok");
      return app;
    }),
  );
  const codes = await Promise.all(range(90).map(async (n) => (await apps[n % apps.length].inject("/")).statusCode));
  assert.deepEqual([200, 429].map((code) => codes.filter((it) => it === code).length), [30, 60]);
}

// A message to a room reaches browsers at every server.
async function socketIo() {
  const sockets = [];
  const nodes = await Promise.all(
    servers.map(async (server) => {
      // With cluster mode a node tells the listeners at itself only, and cluster clients add them up.
      const connect = () => (clustered ? new Cluster(servers) : new Redis(server));
      const [publisher, subscriber] = [connect(), connect()];
      const node = new Server(0, { adapter: createAdapter(publisher, subscriber) });
      closing.push(() => (node.close(), publisher.disconnect(), subscriber.disconnect()));
      node.on("connection", (socket) => socket.join("room"));
      const socket = io(`http://127.0.0.1:${node.httpServer.address().port}`);
      closing.push(() => socket.disconnect());
      sockets.push(new Promise((resolve) => socket.on("news", resolve)));
      await new Promise((resolve) => socket.on("connect", resolve));
      return node;
    }),
  );
  // Adapters do not tell when they have subscribed.
  while ((await nodes[0].in("room").fetchSockets()).length < servers.length);
  nodes[0].to("room").emit("news", "hello");
  assert.deepEqual(await Promise.all(sockets), servers.map(() => "hello"));
}

async function cluster() {
  if (!clustered) return "skipped: no cluster mode";
  const client = new Cluster(servers);
  closing.push(() => client.disconnect());
  await Promise.all(range(100).map((number) => client.set(`ioredis:${number}`, number)));
  const values = await Promise.all(range(100).map((number) => client.get(`ioredis:${number}`)));
  assert.deepEqual(values.map(Number), range(100));
}

async function nodeRedis() {
  const client = await createClient({ socket: servers[0], database: 2 }).connect();
  closing.push(() => client.destroy());
  const [, value] = await client.multi().set("node-redis", "value").get("node-redis").exec();
  assert.equal(value, "value");
  assert.equal(await clients[0].exists("node-redis"), 0);
}

// A session goes from server to server, and ends at all of them.
async function sessions() {
  const ports = await Promise.all(
    servers.map(async (socket) => {
      const client = await createClient({ socket }).connect();
      const options = { store: new SessionStore({ client }), secret: "test", resave: false, saveUninitialized: false };
      const app = express().use(session(options));
      app.get("/", (request, response) => response.json((request.session.views = (request.session.views ?? 0) + 1)));
      app.get("/end", (request, response) => request.session.destroy(() => response.json(0)));
      const server = http.createServer(app);
      closing.push(() => (server.close(), client.destroy()));
      return listening(server);
    }),
  );
  let cookie = "";
  const views = [];
  for (const [number, path] of ["", "", "", "end", ""].entries()) {
    const response = await fetch(`http://127.0.0.1:${ports[number % ports.length]}/${path}`, { headers: { cookie } });
    cookie ||= response.headers.get("set-cookie").split(";")[0];
    views.push(await response.json());
  }
  assert.deepEqual(views, [1, 2, 3, 0, 1]);
}

// Jobs for Bull and BullMQ: every third has a priority, every fifth a delay, and the first fails once.
const jobOptions = (number) => ({ attempts: 2, priority: number % 3 ? undefined : 5, delay: number % 5 ? 0 : 300 });
function double(job, runs) {
  runs.push(job.data.number);
  if (job.data.number === 0 && job.attemptsMade === 0) throw new Error("once");
  return 2 * job.data.number;
}
function checkJobs(results, runs) {
  assert.deepEqual(results, range(30).map((number) => 2 * number));
  assert.deepEqual(runs.sort((a, b) => a - b), [0, ...range(30)]);
}

async function bull() {
  const runs = [];
  const queues = servers.map((redis) => new Bull("jobs", { redis }));
  queues.forEach((queue) => queue.process(2, async (job) => double(job, runs)));
  try {
    const jobs = await Promise.all(range(30).map((number) => queues[0].add({ number }, jobOptions(number))));
    checkJobs(await Promise.all(jobs.map((job) => job.finished())), runs);
    assert.equal(await queues[0].getCompletedCount(), 30);
    await queues[0].obliterate();
  } finally {
    await Promise.all(queues.map((queue) => queue.close()));
  }
}

async function bullMq() {
  const runs = [];
  const sum = async (job) => Object.values(await job.getChildrenValues()).reduce((a, b) => a + b);
  const work = async (job) => (job.name === "sum" ? sum(job) : double(job, runs));
  const workers = servers.map((connection) => new Worker("jobs", work, { connection, concurrency: 2 }));
  const options = { connection: servers[0] };
  const [queue, flows] = [new Queue("jobs", options), new FlowProducer(options)];
  const events = new QueueEvents("jobs", { connection: servers.at(-1), lastEventId: "0" });
  try {
    const jobs = await Promise.all(range(30).map((number) => queue.add("double", { number }, jobOptions(number))));
    checkJobs(await Promise.all(jobs.map((job) => job.waitUntilFinished(events))), runs);
    const children = [1, 2, 3].map((number) => ({ name: "double", queueName: "jobs", data: { number } }));
    const { job } = await flows.add({ name: "sum", queueName: "jobs", children });
    assert.equal(await job.waitUntilFinished(events), 12);
    assert.equal(await queue.getCompletedCount(), 34);
    await queue.obliterate();
  } finally {
    await Promise.all([...workers, queue, flows, events].map((part) => part.close()));
  }
}

const libraries = [
  ["redlock", "locks", redlock],
  ["redis-semaphore", "Mutex", semaphore],
  ["redis-semaphore", "Semaphore", countingSemaphore],
  ["rolling-rate-limiter", "sliding window", rolling],
  ["rate-limiter-flexible", "RateLimiterRedis", flexible],
  ["rate-limit-redis", "with Express", expressLimit],
  ["@fastify/rate-limit", "", fastify],
  ["@socket.io/redis-adapter", "rooms", socketIo],
  ["ioredis", "Cluster", cluster],
  ["redis", "transactions, database 2", nodeRedis],
  ["connect-redis", "with express-session", sessions],
  ["bull", "priorities, delays, retry", bull],
  ["bullmq", "priorities, delays, retry, events, flows", bullMq],
];

const clustered = (await clients[0].info("cluster")).includes("cluster_enabled:1");
const closing = [];
let failed = false;
for (const [name, use, test] of libraries) {
  const { dependencies } = require("./package.json");
  let outcome;
  const late = new Promise((_, reject) => setTimeout(() => reject(new Error("no result within a minute")), 60_000).unref());
  try {
    outcome = (await Promise.race([test(), late])) ?? "works";
  } catch (error) {
    failed = true;
    outcome = `FAILS: ${error}`.split("\n")[0];
  }
  console.log(`${name} ${dependencies[name]}${use && ": "}${use}`.padEnd(72), outcome);
}
closing.forEach((close) => close());
clients.forEach((client) => client.disconnect());
process.exit(failed ? 1 : 0);
