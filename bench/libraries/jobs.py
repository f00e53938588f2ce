"""The jobs that libraries.py gives to workers of Celery and Dramatiq, at the server REDIS_URL."""

import os

import dramatiq
from celery import Celery
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

URL = os.environ["REDIS_URL"]

celery_app = Celery("jobs", broker=URL, backend=URL)


@celery_app.task
def celery_add(a, b):
    return a + b


@celery_app.task
def celery_total(numbers):
    return sum(numbers)


@celery_app.task(bind=True)
def celery_fail_once(self):
    if self.request.retries == 0:
        raise self.retry(countdown=0)
    return self.request.retries


broker = RedisBroker(url=URL)
broker.add_middleware(Results(backend=RedisBackend(url=URL)))
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True)
def dramatiq_add(a, b):
    return a + b
