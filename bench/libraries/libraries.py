"""Python libraries for Redis in their documented use, by clients at several servers: see run.sh."""

import asyncio
import contextlib
import datetime
import importlib.metadata
import operator
import os
import pathlib
import signal
import subprocess
import sys
import threading
import time

import redis

ADDRESSES = [tuple(address.rsplit(":", 1)) for address in sys.argv[1:]]
URLS = [f"redis://{host}:{port}" for host, port in ADDRESSES]
CLIENTS = [redis.Redis(host=host, port=int(port)) for host, port in ADDRESSES]
THREADS = 9

os.environ["REDIS_URL"] = URLS[0]
import jobs  # noqa: E402 (it reads REDIS_URL)


def in_threads(work):
    """Runs work(n) in threads, each at the next server; returns the results."""
    results = [None] * THREADS

    def run(number):
        results[number] = work(number % len(CLIENTS))

    threads = [threading.Thread(target=run, args=(number,)) for number in range(THREADS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    return results


def redis_lock():
    """A counter that is read and written in two steps keeps its counts under a lock."""
    CLIENTS[0].set("lock:count", 0)

    def add(server):
        client = CLIENTS[server]
        for _ in range(10):
            with client.lock("lock:name", timeout=30, sleep=0.005):
                client.set("lock:count", int(client.get("lock:count")) + 1)

    in_threads(add)
    assert int(CLIENTS[-1].get("lock:count")) == 10 * THREADS


def redis_cluster():
    """A client that takes all addresses, if the servers are set up for it."""
    from redis.cluster import ClusterNode, RedisCluster

    if CLIENTS[0].info("cluster")["cluster_enabled"] == 0:
        return "skipped: no cluster mode"
    nodes = [ClusterNode(host, int(port)) for host, port in ADDRESSES]
    client = RedisCluster(startup_nodes=nodes)
    for number in range(100):
        client.set(f"cluster:{number}", number)
    assert [int(client.get(f"cluster:{number}")) for number in range(100)] == list(range(100))


def django_redis():
    import django
    from django.conf import settings

    place = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": URLS[0] + "/1"}
    settings.configure(CACHES={"default": place})
    django.setup()
    from django.core.cache import cache

    CLIENTS[0].set("of database 0", "stays")
    cache.clear()
    assert CLIENTS[0].get("of database 0") == b"stays"
    cache.set("count", 0, timeout=None)
    in_threads(lambda _: [cache.incr("count") for _ in range(20)])
    assert cache.get("count") == 20 * THREADS
    with cache.lock("lock", timeout=5):
        assert not cache.lock("lock", timeout=5).acquire(blocking=False)
    cache.set_many({f"many:{number}": number for number in range(50)})
    assert cache.delete_pattern("many:*") == 50


def flask_limiter():
    from flask import Flask
    from flask_limiter import Limiter

    def server(url, strategy):
        app = Flask(strategy)
        limiter = Limiter(lambda: "me", app=app, storage_uri=url, strategy=strategy, key_prefix=strategy)
        app.add_url_rule("/", "page", limiter.limit("5 per hour")(lambda: "ok"))
        return app.test_client()

    for strategy in ["fixed-window", "sliding-window-counter", "moving-window"]:
        servers = [server(url, strategy) for url in URLS]
        codes = [servers[number % len(servers)].get("/").status_code for number in range(8)]
        assert codes == 5 * [200] + 3 * [429], codes


def dogpile_cache():
    from dogpile.cache import make_region

    def region(url):
        arguments = {"url": url, "distributed_lock": True, "lock_timeout": 20, "thread_local_lock": False}
        return make_region().configure("dogpile.cache.redis", arguments=arguments)

    regions, calls = [region(url) for url in URLS], []

    def create():
        calls.append(1)
        time.sleep(0.2)
        return "value"

    regions[0].delete("key")
    found = in_threads(lambda server: regions[server].get_or_create("key", create))
    assert (found, len(calls)) == (THREADS * ["value"], 1), (found, calls)


def aiocache():
    from aiocache import Cache
    from aiocache.lock import RedLock

    async def use():
        caches = [Cache(Cache.REDIS, endpoint=host, port=int(port)) for host, port in ADDRESSES]
        created = []

        async def once(cache):
            async with RedLock(cache, "aio", lease=5):
                if await cache.get("aio") is None:
                    created.append(1)
                    await cache.set("aio", "value")

        await caches[0].delete("aio")
        await asyncio.gather(*[once(cache) for cache in 3 * caches])
        for cache in caches:
            await cache.close()
        return len(created)

    assert asyncio.run(use()) == 1


@contextlib.contextmanager
def workers(command):
    """A worker process at each server. They find their jobs, and their server, through jobs.py."""
    place = pathlib.Path(__file__).parent
    processes = [
        subprocess.Popen(
            [sys.executable, "-m", *command.format(url=url, number=number).split()],
            cwd=place,
            env={**os.environ, "REDIS_URL": url},
            stdout=subprocess.DEVNULL,
            start_new_session=True,
        )
        for number, url in enumerate(URLS)
    ]
    try:
        yield
    finally:
        for process in processes:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline, "no result within a minute"
        time.sleep(0.05)


def celery():
    from celery import chord

    with workers("celery --app jobs:celery_app --quiet worker --pool solo --loglevel ERROR --hostname w{number}"):
        results = [jobs.celery_add.apply_async((number, 1), priority=number % 10) for number in range(30)]
        assert [result.get(timeout=60) for result in results] == list(range(1, 31))
        assert jobs.celery_add.apply_async((1, 2), countdown=1).get(timeout=60) == 3
        assert jobs.celery_fail_once.delay().get(timeout=60) == 1
        parts = [jobs.celery_add.s(number, 1) for number in range(10)]
        assert chord(parts)(jobs.celery_total.s()).get(timeout=60) == 55
        wait_until(lambda: len(jobs.celery_app.control.ping(limit=len(URLS))) == len(URLS))


def rq():
    from rq import Queue, Retry

    queue = Queue(connection=CLIENTS[0])
    with workers("rq.cli worker --with-scheduler --quiet --logging_level CRITICAL --url {url}"):
        sums = [queue.enqueue(operator.add, number, 1) for number in range(30)]
        last = queue.enqueue(operator.add, 1, 1, depends_on=sums)
        later = queue.enqueue_in(datetime.timedelta(seconds=1), operator.add, 1, 2)
        failing = queue.enqueue(operator.truediv, 1, 0, retry=Retry(max=2))
        results = [job.latest_result(timeout=60).return_value for job in [*sums, last, later]]
        assert results == [*range(1, 31), 2, 3], results
        wait_until(lambda: failing in queue.failed_job_registry)
        failing.refresh()
        assert (failing.retries_left, queue.finished_job_registry.count, len(queue)) == (0, 32, 0)


def dramatiq():
    with workers("dramatiq jobs --processes 1 --threads 2"):
        messages = [jobs.dramatiq_add.send(number, 1) for number in range(30)]
        messages.append(jobs.dramatiq_add.send_with_options(args=(30, 1), delay=500))
        assert [message.get_result(block=True, timeout=60_000) for message in messages] == list(range(1, 32))


LIBRARIES = [
    ("redis", "Lock", redis_lock),
    ("redis", "RedisCluster", redis_cluster),
    ("django-redis", "incr, lock, database 1", django_redis),
    ("Flask-Limiter", "fixed, sliding and moving window", flask_limiter),
    ("dogpile.cache", "get_or_create", dogpile_cache),
    ("aiocache", "RedLock", aiocache),
    ("celery", "priorities, countdown, retry, chord, ping", celery),
    ("rq", "results, dependencies, schedule, retry", rq),
    ("dramatiq", "results, delay", dramatiq),
]

failed = False
for package, use, test in LIBRARIES:
    name = f"{package} {importlib.metadata.version(package)}: {use}"
    try:
        outcome = test() or "works"
    except Exception as error:  # Whatever goes wrong is the result.
        failed, outcome = True, f"FAILS: {type(error).__name__}: {error}"
    print(f"{name:72} {outcome}", flush=True)
sys.exit(failed)
