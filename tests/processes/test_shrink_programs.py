"""A failure of a program keeps the type and the line of its exception."""

import pytest

from simharness.search.shrink.shrinker import Shrinker
from simharness.search.shrink.signature import first_failure
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads

pytestmark = pytest.mark.slow

WRONG_ANSWER = """
name = "wrong-answer"
seed = 0
duration_ns = 1_000_000_000
meshes = [{}]
shrink = { min_peers = 1 }
peers = [
    { id = "client", kind = "program", kind_config = { entry = "tests.search.shrink.wrong_answer:client" } },
    { id = "client2", kind = "program", kind_config = { entry = "tests.search.shrink.wrong_answer:client" } },
    { id = "server", kind = "program", kind_config = { entry = "tests.search.shrink.wrong_answer:server", args = ["41"] } },
]
"""


def test_a_wrong_answer_does_not_become_an_unknown_host() -> None:
    """Without the server the client fails too, and it would with a correct server."""
    shrunk = Shrinker(loads(WRONG_ANSWER, Kinds()), Kinds()).run()
    assert [peer.id for peer in shrunk.scenario.peers] == ["client", "server"]
    assert str(shrunk.failure.signature.error).startswith("AssertionError at ")
    assert first_failure(loads(emit(shrunk.scenario).replace('"41"', '"42"'), Kinds()), Kinds()) is None


def test_another_assertion_brings_no_failure_of_a_program() -> None:
    """Removing the server would keep the missing event, but a client would fail too."""
    text = (
        WRONG_ANSWER.replace('"41"', '"42"') + 'assertions = [{ kind = "event_count", event_kind = "Done", min = 1 }]'
    )
    assert [peer.id for peer in Shrinker(loads(text, Kinds()), Kinds()).run().scenario.peers] == ["server"]
    kept = text.replace("min_peers = 1", "min_peers = 2")
    assert [peer.id for peer in Shrinker(loads(kept, Kinds()), Kinds()).run().scenario.peers] == ["client", "server"]


def test_tolerated_failures_stay_tolerated() -> None:
    """Without its own count, the shrunk file would have the default that no program fails."""
    counts = '{ kind = "event_count", event_kind = "ProgramFailed", max = 2 }, '
    counts += '{ kind = "event_count", event_kind = "Done", min = 1 }'
    text = WRONG_ANSWER.replace("shrink = { min_peers = 1 }", f"assertions = [{counts}]")
    small = Shrinker(loads(text, Kinds()), Kinds()).run().scenario
    assert loads(emit(small), Kinds()).assertions == loads(text, Kinds()).assertions[::-1]
