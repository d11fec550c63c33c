"""Programs with an error that no code of theirs handles, and similar programs that are correct."""

import _thread
import asyncio
import atexit
import contextlib
import enum
import http.server
import logging
import os
import signal
import socket
import socketserver
import sys
import threading
import time
import urllib.request
import wsgiref.simple_server
from concurrent.futures import Future, ThreadPoolExecutor
from datetime import timedelta
from decimal import Decimal


def fail(*_):
    raise AssertionError("two leaders")


async def fail_later(*_):
    await asyncio.sleep(1)
    fail()


async def lose_connection():
    raise ConnectionResetError


# --- each of these fails in `fail` -----------------------------------------------------------------------------------


async def handler():
    await asyncio.start_server(fail_later, "0.0.0.0", 7000)
    _, _writer = await asyncio.open_connection("a", 7000)
    await asyncio.sleep(99)


async def protocol():
    class Protocol(asyncio.Protocol):
        data_received = fail

    await asyncio.get_running_loop().create_server(Protocol, "0.0.0.0", 7000)
    _, writer = await asyncio.open_connection("a", 7000)
    writer.write(b"x")
    await asyncio.sleep(99)


async def kept_task():
    _task = asyncio.create_task(fail_later())
    await asyncio.sleep(99)


async def loose_task():
    asyncio.create_task(fail_later())  # noqa: RUF006
    await asyncio.sleep(99)


TASKS = []


async def task_kept_until_exit():
    TASKS.append(asyncio.create_task(fail_later()))
    await asyncio.sleep(2)


async def kept_until_immediate_exit():
    await task_kept_until_exit()
    os._exit(0)


async def task_cancelled_after_its_error():
    task = asyncio.create_task(fail_later())
    await asyncio.sleep(2)
    task.cancel()


async def task_only_waited_for():
    await asyncio.wait([asyncio.create_task(fail_later())])


async def kept_gather():
    _both = asyncio.gather(fail_later(), asyncio.sleep(1))
    await asyncio.sleep(99)


async def kept_executor_job():
    _job = asyncio.get_running_loop().run_in_executor(None, fail)
    await asyncio.sleep(99)


async def callback():
    logging.disable()
    asyncio.get_running_loop().call_later(1, fail)
    await asyncio.sleep(99)


async def generator_finalizer():
    async def numbers():
        try:
            yield 1
        finally:
            fail()

    async for _ in numbers():
        break
    await asyncio.sleep(99)


def loose_job():
    ThreadPoolExecutor().submit(fail)
    time.sleep(99)


def kept_job():
    _job = ThreadPoolExecutor().submit(fail)
    time.sleep(99)


def job_of_thread_pool():
    from multiprocessing.pool import ThreadPool

    pool = ThreadPool(1)
    pool.apply_async(fail)
    with contextlib.suppress(ZeroDivisionError):
        pool.apply(divmod, (1, 0))


def unread_map():
    with ThreadPoolExecutor() as pool:
        pool.map(fail, [1])


def coroutine_in_other_thread():
    loop = asyncio.new_event_loop()
    _job = asyncio.run_coroutine_threadsafe(fail_later(), loop)
    loop.run_forever()


def socket_server():
    class Handler(socketserver.BaseRequestHandler):
        handle = fail

    server = socketserver.ThreadingTCPServer(("", 7000), Handler)
    with socket.create_connection(("a", 7000)):
        server.serve_forever()


def wsgi_server():
    server = wsgiref.simple_server.make_server("", 7000, fail)
    threading.Thread(target=server.serve_forever).start()
    with contextlib.suppress(OSError):
        urllib.request.urlopen("http://a:7000")


def finalizer():
    resource = type("Resource", (), {"__del__": fail})()
    resource.cycle = resource


def exit_function():
    atexit.register(fail)


def low_level_thread():
    _thread.start_new_thread(fail, ())
    time.sleep(1)


async def task_group():
    async with asyncio.TaskGroup() as group:
        group.create_task(fail_later())


async def second_child_of_gather():
    with contextlib.suppress(ConnectionError):
        await asyncio.gather(lose_connection(), fail_later())
    await asyncio.sleep(99)


async def abandoned_shield():
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(asyncio.shield(fail_later()), 0.5)
    await asyncio.sleep(99)


async def mistake_of_abandoned_job():
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(asyncio.to_thread(lambda: time.sleep(2) or fail()), 1)
    await asyncio.sleep(99)


async def raised_after_the_end():
    task = asyncio.create_task(fail_later())
    await asyncio.sleep(15)
    await task


async def kept_by_a_busy_program():
    _task = asyncio.create_task(fail_later())
    await asyncio.sleep(9.999)
    while True:
        await asyncio.sleep(0.001)


def aiohttp_handler():
    import aiohttp.web

    async def main():
        logging.disable()
        runner = aiohttp.web.ServerRunner(aiohttp.web.Server(fail_later))
        await runner.setup()
        await aiohttp.web.TCPSite(runner, "0.0.0.0", 7000).start()
        async with aiohttp.ClientSession() as session, session.get("http://a:7000"):
            pass

    asyncio.run(main())


def tornado_handler():
    import tornado.httpclient
    import tornado.web

    async def main():
        tornado.web.Application([("/", type("Handler", (tornado.web.RequestHandler,), {"get": fail}))]).listen(7000)
        await tornado.httpclient.AsyncHTTPClient().fetch("http://a:7000", raise_error=False)

    asyncio.run(main())


def websockets_handler():
    import websockets

    async def main():
        async with websockets.serve(fail_later, "0.0.0.0", 7000), websockets.connect("ws://a:7000"):
            await asyncio.sleep(2)

    asyncio.run(main())


def werkzeug_handler():
    import werkzeug.serving

    threading.Thread(target=werkzeug.serving.make_server("0.0.0.0", 7000, fail).serve_forever).start()
    with contextlib.suppress(OSError):
        urllib.request.urlopen("http://a:7000")


def twisted_timer():
    from twisted.internet import reactor

    reactor.callLater(1, fail)
    reactor.run()


def twisted_deferred():
    from twisted.internet import defer

    defer.succeed(1).addCallback(fail)


# --- other failures --------------------------------------------------------------------------------------------------


def returned_coroutine():
    return fail_later()


async def forgotten_await():
    asyncio.sleep(1)


def coroutine_as_thread():
    threading.Thread(target=fail_later).start()


async def unread_future():
    future = asyncio.get_running_loop().create_future()
    future.set_exception(KeyError("x"))
    await asyncio.sleep(99)


async def file_error_of_protocol():
    class Protocol(asyncio.Protocol):
        def data_received(self, _data):
            os.rmdir("missing")

    await asyncio.get_running_loop().create_server(Protocol, "0.0.0.0", 7000)
    _, writer = await asyncio.open_connection("a", 7000)
    writer.write(b"x")
    await asyncio.sleep(99)


def exit_of_thread():
    threading.Thread(target=sys.exit).start()
    threading.Thread(target=sys.exit, args=["fatal"]).start()


def timeout_in_http_handler(timeout=None, wait=lambda _: Future().result(timeout=1)):
    handler = type("Handler", (http.server.BaseHTTPRequestHandler,), {"do_GET": wait, "timeout": timeout})
    threading.Thread(target=http.server.HTTPServer(("", 7000), handler).serve_forever).start()
    with contextlib.suppress(OSError):
        urllib.request.urlopen("http://a:7000")


async def wrapped_after_the_end():
    task = asyncio.create_task(lose_connection())
    await asyncio.sleep(15)
    try:
        await task
    except ConnectionError as error:
        raise RuntimeError from error


async def two_kinds():
    async def fail_now():
        fail()

    async with asyncio.TaskGroup() as group:
        group.create_task(lose_connection())
        group.create_task(fail_now())


async def kept_network_error():
    task = asyncio.create_task(lose_connection())
    await asyncio.sleep(99)
    with contextlib.suppress(ConnectionError):
        await task


# --- correct programs ------------------------------------------------------------------------------------------------


async def task_read_later():
    task = asyncio.create_task(fail_later())
    await asyncio.sleep(5)
    with contextlib.suppress(AssertionError):
        await task


async def cancelled_then_read():
    task = asyncio.create_task(fail_later())
    await asyncio.sleep(2)
    task.cancel()
    with contextlib.suppress(AssertionError, asyncio.CancelledError):
        await task


async def gathered_errors():
    for error in await asyncio.gather(fail_later(), asyncio.to_thread(fail), return_exceptions=True):
        logging.warning("failed", exc_info=error)


async def cancelled_before_start():
    task = asyncio.create_task(asyncio.wait_for(fail_later(), 5))
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


async def abandoned_job():
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(asyncio.to_thread(lambda: time.sleep(2) or socket.create_connection(("a", 1))), 1)
    await asyncio.sleep(99)


async def children_fail_alike():
    with contextlib.suppress(AssertionError):
        await asyncio.gather(fail_later(), fail_later())
    with contextlib.suppress(OSError):
        await asyncio.gather(lose_connection(), lose_connection(), asyncio.wait_for(asyncio.sleep(2), 1))
    await asyncio.sleep(99)


async def second_child_read_later():
    tasks = [asyncio.create_task(lose_connection()), asyncio.create_task(fail_later())]
    with contextlib.suppress(ConnectionError):
        await asyncio.gather(*tasks)
    await asyncio.sleep(2)
    await asyncio.gather(*tasks, return_exceptions=True)


def slow_http_client():
    timeout_in_http_handler(1, lambda handler: handler.rfile.read(1))


async def read_after_the_end():
    task = asyncio.create_task(fail_later())
    await asyncio.sleep(15)
    with contextlib.suppress(AssertionError):
        await task
    print("after the end")
    TASKS.append(asyncio.create_task(lose_connection()))
    await asyncio.sleep(1)
    fail()


async def read_after_an_answer():
    async def ask():
        reader, _writer = await asyncio.open_connection("b", 7000)
        await reader.read()

    with socket.create_server(("", 7000)):
        await asyncio.sleep(1)
        await asyncio.gather(lose_connection(), ask(), return_exceptions=True)


async def only_standard_library():
    """Each error has a traceback without a line of this file."""
    loop = asyncio.get_running_loop()
    loop.call_soon(int, "callback")
    loop.call_later(0.1, os.rmdir, "timer")
    threading.Thread(target=os.rmdir, args=("thread",)).start()
    ThreadPoolExecutor().submit(int, "job")
    asyncio.ensure_future(asyncio.wait_for(loop.create_future(), 0.2))  # noqa: RUF006  # its error must stay unread
    await asyncio.sleep(1)


async def own_exception_handler():
    asyncio.get_running_loop().set_exception_handler(lambda *_: None)
    asyncio.get_running_loop().call_soon(fail)
    await asyncio.sleep(99)


async def reset_connection():
    server = socket.create_server(("", 7000))
    reader, writer = await asyncio.open_connection("a", 7000)
    writer.write(b"unread")
    await asyncio.sleep(1)
    server.accept()[0].close()
    try:
        await reader.read()
    except ConnectionResetError:
        await asyncio.sleep(99)
    else:
        fail()


def logged_by_the_program():
    try:
        fail()
    except AssertionError:
        logging.exception("tried")


def first_error_of_map():
    with ThreadPoolExecutor() as pool, contextlib.suppress(AssertionError):
        list(pool.map(fail, range(3)))


def job_read_later():
    job = ThreadPoolExecutor().submit(fail)
    time.sleep(5)
    logging.warning("failed", exc_info=job.exception())


# --- ends ------------------------------------------------------------------------------------------------------------


def after_sigterm():
    """Handle SIGTERM as the first argument says; exit with status 3 long after it."""
    handlers = {
        "ignore": lambda *_: None,
        "exit": lambda *_: sys.exit(1),
        "immediate exit": lambda *_: os._exit(1),
        "convention": lambda *_: threading.Timer(1, os._exit, [143]).start(),
        "raise again": lambda number, _: (signal.signal(number, signal.SIG_DFL), os.kill(os.getpid(), number)),
        "other signal": lambda *_: os.kill(os.getpid(), signal.SIGABRT),
    }
    signal.signal(signal.SIGTERM, handlers[sys.argv[1]])
    time.sleep(6)
    sys.exit(3)


def negative_status():
    sys.exit(-1)


# --- values in events ------------------------------------------------------------------------------------------------

VALUES = {
    "float": 9.5,
    "nested": [{"at": 1e-9}, float("inf")],
    "decimal": Decimal("10.50"),
    "huge": -(10**30),
    "bytes": b"\xff\x00",
    "wait": timedelta(seconds=1.5),
    "id": "0xdeadbeef01",
    "accounts": {"eth:0xaaaaaaaa": "at 0xaaaaaaa0", "eth:0xbbbbbbbb": __file__},
    "role": enum.Enum("Role", {"LEADER": "leader"}, type=str).LEADER,
}


def values():
    logging.info({"kind": "Values", **VALUES})
    logging.info({"kind": "Object", "leader": object()})


def dropped_events():
    log = logging.getLogger("quiet")
    log.debug({"kind": "Seen", "despite": "level"})
    logging.LoggerAdapter(log).debug({"kind": "Seen", "despite": "adapter"})
    log.addFilter(lambda _: False)
    log.info({"kind": "Seen", "despite": "filter"})
    log.disabled = True
    log.log(logging.ERROR, {"kind": "Seen", "despite": "disabled"})
    logging.disable()
    logging.error({"kind": "Seen", "despite": "disable"})
    logging.error("only a text")


def printed_events():
    print('{"kind": "Seen", "how": "print"}', '{"kind": "Delivered"}', '{"kind": 1}', sep="\n")
    for byte in '{"kind": "Seen", "how": "bytes: \xe9"}\n'.encode():
        os.write(2, bytes([byte]))
    logging.getLogger().addHandler(type("Slow", (logging.Handler,), {"emit": lambda *_: time.sleep(2)})())
    threading.Timer(1, print, ['{"kind": "Seen", "how": "during a log call"}']).start()
    logging.info("slow")
    print('{"kind": "Seen", "how": "unfinished"}', end="")
    time.sleep(99)


def reserved_event():
    time.sleep(1)
    logging.info({"kind": "Delivered"})


def late_lease():
    logging.info({"kind": "Lease", "granted_until": 9.5, "used_at": 10.5})
    threading.Event().wait()
