"""Tests whose lines are the sites of a search, once they get a `max_stall_ns`."""

import threading
import time

import simharness as sim


def prepare():
    for number in range(300):
        str(number)


def race_once():
    """Only a stall of more than 19 ms, at one of several hundred points, lets the other thread see half of the update."""
    state, seen = {}, []

    def read():
        time.sleep(0.019)
        seen.append(len(state))

    prepare()
    reader = threading.Thread(target=read)
    reader.start()
    state.setdefault("first", 1)
    state["second"] = 2
    reader.join()
    return seen


@sim.test
def races():
    assert race_once() != [1]


@sim.test(sim.system(test={"executable": True}))
def races_traced():
    assert race_once() != [1]


@sim.test
def passes():
    race_once()
