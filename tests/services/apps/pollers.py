"""A service whose threads or tasks die of a lost connection after one second. Its argument names the function that starts them."""

import asyncio
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from threading import Thread, Timer

ERRORS = [ConnectionResetError]


def request():
    if ERRORS:
        raise ERRORS.pop()


def poll(seconds=1):
    while True:
        time.sleep(seconds)
        request()


async def poll_async(*_):
    while True:
        await asyncio.sleep(1)
        request()


def start(function):
    thread = Thread(target=function)
    thread.start()
    return thread


def loses_one_of_two():
    for _ in range(2):
        start(poll)


def loses_its_only_thread():
    start(poll)


def loses_a_job():
    with ThreadPoolExecutor() as pool:
        pool.submit(poll)
        time.sleep(1000)


def loses_a_lazy_thread():
    for number in count():
        if number == 0:
            start(lambda: poll(1))
        time.sleep(10)


def loses_a_wrapped_thread():
    def spawn(function):
        start(lambda: function()).join()  # noqa: PLW0108  # the form under test

    spawn(poll)
    spawn(request)


async def loses_a_wrapped_task():
    tasks = [asyncio.create_task(asyncio.wait_for(poll_async(), None))]
    await asyncio.sleep(10)
    tasks.append(asyncio.create_task(asyncio.wait_for(asyncio.sleep(1), None)))
    await asyncio.sleep(1000)


class Poller(Thread):
    def run(self):
        poll()

    async def run_async(self):
        await poll_async()


POLLER = Poller()


def loses_a_lazy_object():
    for _ in count():
        POLLER.start()
        time.sleep(1000)


async def loses_a_lazy_method():
    for _ in count():
        _task = asyncio.create_task(POLLER.run_async())
        await asyncio.sleep(1000)


def survives_an_object_of_a_request():
    for _ in count():
        Poller().start()
        time.sleep(1000)


async def loses_a_held_task():
    _task = asyncio.create_task(poll_async())
    await asyncio.sleep(1000)


async def loses_a_dropped_task():
    asyncio.create_task(poll_async())  # noqa: RUF006
    await asyncio.sleep(1000)


def tick():
    request()
    Timer(1, tick).start()


def loses_a_chain_of_timers():
    Timer(1, tick).start()
    time.sleep(1000)


def survives_a_timer_that_has_a_successor():
    def tick_safely():
        Timer(100, tick_safely).start()
        request()

    Timer(1, tick_safely).start()


def consume(_queue):
    poll()


def loses_the_consumer_of_one_queue():
    Thread(target=consume, args=["orders"]).start()
    time.sleep(2)
    Thread(target=consume, args=["mails"]).start()


def survives_by_a_late_replacement():
    start(poll).join()
    time.sleep(10)
    start(poll)


def survives_by_a_restart():
    start(poll).join()
    raise ConnectionError


def survives_a_single_call():
    time.sleep(1)
    start(request)
    time.sleep(1000)


def survives_a_thread_of_a_request():
    for _ in count():
        start(lambda seconds=1: start(poll))
        time.sleep(1000)


async def survives_a_task_of_a_connection():
    await asyncio.start_server(poll_async, "127.0.0.1", 80)
    _streams = await asyncio.open_connection("127.0.0.1", 80)
    await asyncio.sleep(1000)


async def survives_by_a_new_task():
    tasks = [asyncio.create_task(poll_async())]
    await asyncio.sleep(10)
    tasks.append(asyncio.create_task(poll_async()))
    await asyncio.sleep(1000)


if __name__ == "__main__":
    print("ready", flush=True)
    if coroutine := globals()[sys.argv[1]]():
        asyncio.run(coroutine)
