"""Test functions for `troubled.py`. Each exists twice: as `NAME_program` and as `NAME_executable`."""

import time
from contextlib import suppress
from urllib.request import urlopen

from hypothesis import assume, example, settings
from hypothesis import strategies as st

import simharness as sim

COMMAND = "python -m tests.services.apps.troubled"


def in_both_runtimes(options=(), **commands):
    def define(function):
        for runtime in ("program", "executable"):
            services = {
                name: sim.service(command, ready=80, executable=runtime == "executable", **dict(options))
                for name, command in {"api": COMMAND, **commands}.items()
            }

            def body(world):
                function(world)

            globals()[f"{function.__name__}_{runtime}"] = settings(max_examples=2)(
                sim.test(sim.system(**services))(body)
            )

    return define


def get(*paths):
    for path in paths:
        with suppress(OSError):
            urlopen(f"http://api/{path}", timeout=2).close()


DECLARED_EXIT = {"outage_errors": ["exit status 3"]}


@in_both_runtimes(DECLARED_EXIT, db=COMMAND)
def outage(world):
    world.kill("db")
    time.sleep(40)
    get("db", "db", "exit")
    world.start("db")
    world.start("api")
    get("offline", "handled")


@in_both_runtimes()
def unknown_class(world):
    world.restart("api")
    get("pay")


@in_both_runtimes({"outage_errors": ["__main__.GatewayTimeoutError"]})
def declared_class(world):
    world.restart("api")
    get("pay")


@in_both_runtimes()
def before_faults(world):
    get("offline")


@in_both_runtimes(db=COMMAND)
def unrelated_fault(world):
    world.kill("db")
    get("offline")


@in_both_runtimes(db=COMMAND)
def long_after(world):
    get("db")
    world.restart("db")
    time.sleep(31)
    get("offline")


@in_both_runtimes(db=COMMAND)
def wrong_column(world):
    world.kill("db")
    get("db", "column")


@in_both_runtimes(api=f"{COMMAND} recover")
def failed_import(world):
    world.restart("api")
    time.sleep(1)


@in_both_runtimes()
def exit_in_an_outage(world):
    world.pause("api", 0.1)
    get("exit")


@in_both_runtimes(DECLARED_EXIT)
def declared_exit_without_a_fault(world):
    get("exit")


@in_both_runtimes({"outage_errors": ["exit status 4"]}, api=f"{COMMAND} quit bug")
def declared_exit_after_bug(world):
    world.pause("api", 0.1)
    time.sleep(2.5)


@in_both_runtimes({"tolerate": ["Exception"]})
def assert_of_a_tolerant_service(world):
    get("assert")


@in_both_runtimes(DECLARED_EXIT)
def exit_after_restart(world):
    world.restart("api")
    get("exit")


@in_both_runtimes()
def library_logs(world):
    get("log")


@in_both_runtimes()
def library_prints(world):
    get("print")


@in_both_runtimes()
def library_writes(world):
    get("write")


@in_both_runtimes()
def forbidden_event(world):
    world.never("Charged")
    get("event")


@in_both_runtimes()
def forbidden_event_of_a_handler(world):
    world.never("Charged")
    get("json")
    assert len(world.events("Charged")) == 1
    assume(False)


@in_both_runtimes(api=f"{COMMAND} quit bug")
def exit_after_bug(world):
    world.pause("api", 0.1)
    time.sleep(2.5)


@in_both_runtimes(api=f"{COMMAND} quit")
def exit_after_outage(world):
    world.pause("api", 0.1)
    time.sleep(2.5)


@in_both_runtimes()
def reads(world):
    world.never("Refunded")
    assert world.events("Charged") == []
    get("event", "handled")
    assert world.events("charged") == []


@settings(max_examples=2)
@example(path="")
@sim.test(sim.system(api=sim.service(COMMAND, ready=80)), path=st.just("event"))
def reads_in_an_example(world, path):
    get(path, "handled")
    assert len(world.events("Charged")) <= 1
