"""Programs that print sets of objects which CPython hashes by address."""

import _thread
import asyncio
import collections.abc
import concurrent.futures
import contextvars
import functools
import gc
import os
import queue
import re
import selectors
import socket
import sys
import threading
import time
import types
import typing
import weakref


class Slots:
    __slots__ = ()


def local_class(name="Local"):
    return type(name, (), {})


MAKERS = {
    "classes": lambda number: local_class(f"Local{number}"),
    "instances": lambda _, kind=local_class(): kind(),
    "slots": lambda _: Slots(),
    "objects": lambda _: object(),
    "functions": lambda number: lambda: number,
    "bound methods": lambda number: threading.Timer(number, print).cancel,
    "built-in methods": lambda _: [].append,
    "method wrappers": lambda number: (lambda: number).__call__,
    "partial functions": lambda _: functools.partial(print),
    "generators": lambda number: (each for each in range(number)),
    "patterns": lambda number: re.compile(str(number)),
    "context variables": lambda number: contextvars.ContextVar(str(number)),
    "locks": lambda _: _thread.allocate_lock(),
    "conditions": lambda _: threading.Condition(),
    "events": lambda _: threading.Event(),
    "threads": lambda _: threading.Thread(),
    "queues": lambda _: queue.Queue(),
    "futures": lambda _: concurrent.futures.Future(),
    "sockets": lambda _: socket.socket(),
    "selectors": lambda _: selectors.DefaultSelector(),
    "asyncio events": lambda _: asyncio.Event(),
    "tuples with None": lambda number: (None, number),
}


def order(objects):
    places = {id(each): place for place, each in enumerate(objects)}
    return [places[id(each)] for each in set(objects)]


def all_kinds():
    for name, make in MAKERS.items():
        print(name, order([make(number) for number in range(20)]))
    print({None, ..., NotImplemented, print, len, int, str, OSError, threading, 7, "text"})


def work(number):
    time.sleep(0.1)
    return number


def pool():
    with concurrent.futures.ThreadPoolExecutor(4) as executor:
        done, _ = concurrent.futures.wait([executor.submit(work, number) for number in range(8)])
        print([future.result() for future in done])
        futures = [executor.submit(work, number) for number in range(8)]
        print([future.result() for future in concurrent.futures.as_completed(futures)])


async def tasks():
    done, _ = await asyncio.wait([asyncio.create_task(asyncio.sleep(0.1, number)) for number in range(20)])
    print([task.result() for task in done])
    print(order([asyncio.get_running_loop().create_future() for _ in range(20)]))


def many_slots():
    kept = [Slots() for _ in range(100)]
    places = {each: place for place, each in enumerate(kept)}
    for _ in range(100_000):
        hash(Slots())
    print([places[each] for each in kept] == list(range(100)))


def stale_hashes():
    """Print each key that its container does not find, and each built-in class that a weak dictionary loses."""
    objects = {id(each): each for each in (*sys.modules.values(), *gc.get_objects())}
    pending = list(objects.values())
    while pending:
        new = {id(each): each for each in gc.get_referents(pending.pop()) if id(each) not in objects}
        objects |= new
        pending += new.values()
    for each in objects.values():
        if type(each) is types.CodeType:
            containers = [constant for constant in each.co_consts if type(constant) is frozenset]
        else:
            containers = [each] if issubclass(type(each), (dict, set, frozenset)) else []
        for container in containers:
            base = next(base for base in (dict, set, frozenset) if issubclass(type(container), base))
            for key in list(base.__iter__(container)):
                if not base.__contains__(container, key):
                    print("stale", type(container), key)
    for kind in (dict, list, str, int, range, os.PathLike):
        if kind not in weakref.WeakKeyDictionary({kind: 1}):
            print("lost", kind)


def evict_typing_caches():
    for round_ in range(20):
        for number in range(200):
            typing.Final[local_class(f"T{round_}_{number}")]
        typing.Final[collections.abc.Callable[[type], str]], typing.Final[int], typing.Final[typing.Any]
        gc.collect()
    print("fine")
