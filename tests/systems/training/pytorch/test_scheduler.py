"""The scheduler of a `Cluster` launches a single machine only where `torchrun` promises to take it back."""

import pytest

from simharness.systems.training.pytorch import cluster_protocol as protocol
from simharness.systems.training.pytorch import scheduler


class World:
    """Plays a script of events, one batch for each poll, and keeps the scheduler's orders."""

    def __init__(self, *batches: list[tuple[str, str, str]]) -> None:
        self.batches = list(batches)
        self.seen: list[tuple[str, str, str]] = []
        self.orders: list[dict[str, str]] = []

    def events(self, kind: str) -> list[dict[str, str]]:
        return [{"peer": peer, "token": token} for own, peer, token in self.seen if own == kind]

    def sleep(self, _seconds: float) -> None:
        self.seen += self.batches.pop(0)


def waits(*tokens: str) -> list[tuple[str, str, str]]:
    return [(protocol.LAUNCHER_WAITS, token[0], token) for token in tokens]


def trains(token: str) -> list[tuple[str, str, str]]:
    return [(protocol.RECORD, token[0], token)]


STOP = {"a": "", "b": ""}


@pytest.mark.parametrize(
    ("batches", "orders"),
    [
        ([trains("a"), waits("b2")], [{"a": "a1", "b": "b2"}]),
        ([trains("a"), waits("a2")], [STOP]),
        ([waits("b2"), trains("a"), waits("a2")], [STOP, STOP, {"a": "a2", "b": "b2"}]),
        ([trains("a"), waits("b2"), trains("a"), waits("b3")], [{"a": "a1", "b": "b2"}, STOP]),
    ],
    ids=["rejoins", "hosts_the_rendezvous", "trains_while_it_is_stopped", "fails_again_before_the_rendezvous"],
)
def test_the_orders_of_an_elastic_job(monkeypatch: pytest.MonkeyPatch, batches, orders) -> None:
    world = World(waits("a1", "b1"), *batches)
    monkeypatch.setattr(scheduler, "time", world)
    monkeypatch.setattr(scheduler, "_write_orders", lambda tokens: world.orders.append(dict(tokens)))
    with pytest.raises(IndexError, match="pop"):  # the script has ended
        scheduler.run_to_end(world, ["a", "b"], is_elastic=True)
    assert world.orders == [{"a": "a1", "b": "b1"}, *orders]
