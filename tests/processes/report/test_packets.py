"""The reports of a failed recovery and of a flood list the packets of processes."""

import re
import sys
from collections.abc import Sequence
from typing import Any

import pytest

import simharness as sim
from tests.processes.executable.support import needs, scenario_of
from tests.report.test_flood import report
from tests.report.test_recovery import ALL_ALIVE, PARTITION, PEERS, RESTART, has_row, story


def processes(runtime: str, function: str, **config: Any) -> sim.Scenario:
    code = f"from tests.processes.apps import gossiping; gossiping.{function}()"
    if runtime == "program":
        config |= {"entry": f"tests.processes.apps.gossiping:{function}"}
    else:
        config |= {"command": [sys.executable, "-c", code]}
    return scenario_of(dict.fromkeys(PEERS, config))


@pytest.mark.slow
@pytest.mark.parametrize("runtime", ["program", pytest.param("executable", marks=needs())])
@pytest.mark.parametrize(("transport", "faults"), [("udp", RESTART), ("tcp", PARTITION)], ids=["udp", "tcp"])
def test_the_packets_of_processes_are_listed(runtime: str, transport: str, faults: Sequence[Any]) -> None:
    rows = story(processes(runtime, transport), faults, ALL_ALIVE)
    assert has_row(rows, rf"[89]\.\d+ s a to [bc]: {transport} arrived: type=heartbeat from=a")
    assert has_row(rows, rf"[89]\.\d+ s [bc] to a: {transport} arrived: type=heartbeat")


@pytest.mark.slow
def test_segments_without_data_are_counted_apart() -> None:
    rows = story(processes("program", "tcp"), PARTITION, ALL_ALIVE, room=100)
    # Each heartbeat has its own connection, with four more segments in each direction.
    assert re.search(r"a to c: messages since 8\.000 s: 7 sent, [^;]*; [^;]*; not counted: 28 minor", " ".join(rows))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("runtime", "max_calls"),
    [("program", 2_000), pytest.param("executable", 15_000, marks=[needs(), pytest.mark.nightly])],
)
def test_a_flood_of_packets_is_not_called_a_polling_loop(runtime: str, max_calls: int) -> None:
    message, rows = report(processes(runtime, "echoes_forever", max_busy_calls=max_calls))
    assert has_row([message], r".*a flood of messages: since [\d,]+ ms, \w has sent [\d,]+ packets \([\d,]+ to \w\)")
    assert "polls" not in message
    assert has_row(rows, r"2\.\d+ s network: a flood begins")
    assert has_row(rows, r"2\.\d+ s \w to \w: [\d,]+ udp messages from now on, such as: type=ping_req")
