"""TCP between programs behaves as on a real network."""

import pytest
from msgspec.structs import replace

from simharness.model.mutations import PeerKill, PeerResurrect
from tests.programs.running import LINK, S, run

KILL = PeerKill(at_ns=S, peer="a")


def test_reads_and_writes_are_short() -> None:
    """NW1: a message arrives in segments of real size, and a large one does not fit into the send buffer."""
    link = replace(LINK, jitter_stddev_ns=0)
    runs = [run("wire:short_reads_and_writes", peers=("a", "b"), link=link, seed=seed) for seed in range(8)]
    assert {ran.printed("a")[0] for ran in runs} == {"1448 1448 104", "536 536 536 536 536 320"}
    assert runs[0].printed("b") == ["3000", "46080"]


@pytest.mark.parametrize(
    ("args", "mutations", "printed"),
    [
        (["keepalive"], (KILL,), ["ETIMEDOUT 6"]),
        (["keepalive"], (KILL, PeerResurrect(at_ns=3 * S, peer="a")), ["ECONNRESET 4"]),
        (["keepalive"], (), []),
        (["keepalive", "user_timeout"], (KILL,), ["ETIMEDOUT 10"]),
        (["user_timeout", "send"], (KILL,), ["ETIMEDOUT 12"]),
        (["user_timeout"], (KILL,), []),
    ],
)
def test_a_silent_connection_ends(args: list[str], mutations: tuple[PeerKill, ...], printed: list[str]) -> None:
    """NW1: keepalive and the user timeout notice a machine that is gone, and leave an idle one alone."""
    assert (
        run("wire:silent_server", peers=("a", "b"), args=args, mutations=mutations, seconds=60).printed("b") == printed
    )
