"""Tasks of Celery. As a program, it sends them and prints the results."""

import time

from celery import Celery

app = Celery("jobs", broker="redis://db", backend="redis://db")


@app.task(name="divide")
def divide(dividend, divisor):
    return dividend // divisor


if __name__ == "__main__":
    time.sleep(1)
    for divisor in (2, 0):
        print(type(result := divide.delay(6, divisor).get(timeout=5, propagate=False)).__name__, result == 3)
