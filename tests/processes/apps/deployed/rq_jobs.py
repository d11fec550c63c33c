"""A job of RQ. As a program, it enqueues two and prints the results."""

import time

import redis
import rq


def divide(dividend, divisor):
    return dividend // divisor


if __name__ == "__main__":
    time.sleep(1)
    queue = rq.Queue(connection=redis.Redis("db"))
    jobs = [queue.enqueue(f"{__spec__.name}.divide", 6, divisor) for divisor in (2, 0)]
    time.sleep(2)
    for job in jobs:
        print(job.get_status().value, job.return_value())
