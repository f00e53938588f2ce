"""RQ and Celery in the roles of ../kills.sh. Arguments: QUEUE ROLE HOST:PORT."""

import datetime
import itertools
import os
import sys
import time

import redis
import rq
from celery import Celery
from redis.backoff import NoBackoff
from redis.retry import Retry


def record(*words):
    with open(os.environ["RECORD"], "a") as file:
        file.write(" ".join(map(str, words)) + "\n")


def produce(enqueue):
    for number in itertools.count():
        name = f"{os.getpid()}-{number}"
        record("sent", name)
        try:
            enqueue(name, 0 if number % 5 else 3)
            record("acknowledged", name)
        except Exception as error:  # The job may have been stored or not.
            print(repr(error), file=sys.stderr, flush=True)
        time.sleep(int(os.environ["PAUSE_MS"]) / 1000)


def rq_job(name):
    time.sleep(0.05)
    job = rq.get_current_job()
    record("done", name, job.id, job.retries_left)


def run_rq(role, url):
    # A request that redis-py repeats would put the same id into the queue twice, which looks like a fault of the server.
    connection = redis.Redis.from_url(url, retry=Retry(NoBackoff(), 0))
    # With one queue RQ takes a job by BLMOVE, so that it stays in the server. With several it uses BLPOP.
    queue = rq.Queue(connection=connection, default_timeout=20)

    # RQ itself may put an id into the queue again before the job has run: both runs then have the same attempt number.
    push_job_id = rq.Queue.push_job_id

    def push_and_record(self, job_id, *arguments, **options):
        record("pushed", job_id)
        push_job_id(self, job_id, *arguments, **options)

    rq.Queue.push_job_id = push_and_record

    def enqueue(name, delay):
        options = {"retry": rq.Retry(max=10), "result_ttl": 60}
        if delay:
            queue.enqueue_in(datetime.timedelta(seconds=delay), "roles.rq_job", name, **options)
        else:
            queue.enqueue("roles.rq_job", name, **options)

    if role == "produce":
        produce(enqueue)
    elif role == "work":
        # Abandoned jobs are looked for every five seconds instead of every ten minutes.
        worker = rq.SimpleWorker([queue], connection=connection, maintenance_interval=5, worker_ttl=20)
        worker.work(with_scheduler=True, logging_level="WARNING")
    else:
        # A worker that was cut off while it looked for abandoned jobs has left locks, which last for up to 15 minutes.
        # One that is younger than a minute may be in use, and two workers without it would both retry a job.
        for lock, lasts in [(queue.registry_cleaning_key, 899), (queue.started_job_registry.cleanup_lock_key, 300)]:
            if 0 < (seconds := connection.ttl(lock)) < lasts - 60:
                print(f"{lock} had {seconds} seconds left", file=sys.stderr)
                connection.delete(lock)
        registries = [queue.scheduled_job_registry, queue.started_job_registry]
        taken = connection.llen(queue.intermediate_queue_key)
        print(len(queue) + taken + sum(connection.zcard(registry.key) for registry in registries))


def run_celery(role, url):
    app = Celery("jobs", broker=url)
    app.conf.update(task_acks_late=True, broker_transport_options={"visibility_timeout": 30})

    @app.task(bind=True, name="record")
    def job(self, name):
        time.sleep(0.05)
        # Celery does not count deliveries: it only marks those after the first.
        again = self.request.delivery_info.get("redelivered")
        record("done", name, self.request.id, time.time_ns() if again else 0)

    if role == "produce":
        produce(lambda name, delay: job.apply_async([name], countdown=delay or None, retry=False))
    elif role == "work":
        app.worker_main(["--quiet", "worker", "--pool", "solo", "--hostname", f"w{os.getpid()}", "--without-mingle"])
    else:
        connection = redis.Redis.from_url(url)
        print(connection.llen("celery") + connection.hlen("unacked"))


if __name__ == "__main__":
    {"rq": run_rq, "celery": run_celery}[sys.argv[1]](sys.argv[2], f"redis://{sys.argv[3]}")
