"""Runs jobs from a Redis list and from the outbox table. It exits on a lost connection, and is restarted."""

import json
import os

import psycopg
import redis

cache = redis.Redis("cache", socket_timeout=30)
db = psycopg.connect(os.environ["DATABASE_URL"])


def run_job(job):
    if "export" in job:
        db.execute("UPDATE exports SET status = 'done', updated_at = now() WHERE id = %s", [job["export"]])
    else:
        product = job["index"]
        cache.hset("search", product["id"], product["name"])


def run_next_redis_job():
    item = cache.blpop("jobs", timeout=5)
    if item:
        _, encoded_job = item
        run_job(json.loads(encoded_job))


def run_outbox_jobs():
    rows = db.execute("SELECT id, job FROM outbox ORDER BY id FOR UPDATE SKIP LOCKED").fetchall()
    for job_id, job in rows:
        run_job(job)
        db.execute("DELETE FROM outbox WHERE id = %s", [job_id])
    db.commit()


print("working", flush=True)
while True:
    run_next_redis_job()
    run_outbox_jobs()
