"""The scheduler of a `Cluster` launches a single machine only where `torchrun` promises to take it back."""

import pytest

from simharness.systems.training.pytorch import cluster_protocol as protocol
from simharness.systems.training.pytorch import scheduler
from simharness.systems.training.pytorch.verdicts import ClaimFailedError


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


def play(monkeypatch: pytest.MonkeyPatch, *batches: list[tuple[str, str, str]]) -> World:
    world = World(waits("a1", "b1"), *batches)
    monkeypatch.setattr(scheduler, "time", world)
    monkeypatch.setattr(scheduler, "_write_orders", lambda tokens: world.orders.append(dict(tokens)))
    return world


def waits(*tokens: str) -> list[tuple[str, str, str]]:
    return [(protocol.LAUNCHER_WAITS, token[0], token) for token in tokens]


def trains(token: str) -> list[tuple[str, str, str]]:
    return [(protocol.RANK_STARTED, token[0], token), (protocol.RECORD, token[0], token)]


def ends(token: str) -> list[tuple[str, str, str]]:
    return [(protocol.RANK_FINISHED, token[0], token)]


STOP = {"a": "", "b": ""}


@pytest.mark.parametrize(
    ("batches", "orders"),
    [
        ([trains("a"), waits("b2")], [{"a": "a1", "b": "b2"}]),
        ([trains("a"), waits("a2")], [STOP]),
        ([waits("b2"), trains("a"), waits("a2")], [STOP, STOP, {"a": "a2", "b": "b2"}]),
        ([trains("a"), waits("b2"), trains("a"), waits("b3")], [{"a": "a1", "b": "b2"}, STOP]),
        ([trains("a"), ends("a"), waits("b2")], [STOP]),
        ([trains("a"), waits("b2"), ends("a")], [{"a": "a1", "b": "b2"}, STOP]),
    ],
    ids=[
        "rejoins",
        "hosts_the_rendezvous",
        "trains_while_it_is_stopped",
        "fails_again_before_the_rendezvous",
        "is_back_after_the_end",
        "the_others_end_before_it_has_rejoined",
    ],
)
def test_the_orders_of_an_elastic_job(monkeypatch: pytest.MonkeyPatch, batches, orders) -> None:
    world = play(monkeypatch, *batches)
    with pytest.raises(IndexError, match="pop"):  # the script has ended
        scheduler.run_to_end(world, ["a", "b"], is_elastic=True)
    assert world.orders == [{"a": "a1", "b": "b1"}, *orders]


def failures(count: int) -> list[list[tuple[str, str, str]]]:
    return [waits(f"a{number}", f"b{number}") for number in range(2, count + 2)]


def finishes(*tokens: str) -> list[tuple[str, str, str]]:
    return [(protocol.LAUNCHER_FINISHED, token[0], token) for token in tokens]


def test_a_job_that_faults_have_held_up_can_still_finish(monkeypatch: pytest.MonkeyPatch) -> None:
    world = play(monkeypatch, *failures(10), finishes("a11", "b11"))
    assert not scheduler.try_to_finish(world, ["a", "b"], is_elastic=False)
    assert len(world.orders) == 10
    scheduler.run_to_end(world, ["a", "b"], is_elastic=False)
    assert world.orders[10:] == [{"a": "a11", "b": "b11"}]


def test_a_job_that_always_fails_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ClaimFailedError, match="launched 10 times without a fault"):
        scheduler.run_to_end(play(monkeypatch, *failures(10)), ["a", "b"], is_elastic=False)


def test_an_elastic_job_is_not_given_up_while_it_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    rejoins = [trains(f"a{number}") + waits(f"b{number}") for number in range(2, 14)]
    assert scheduler.try_to_finish(play(monkeypatch, *rejoins, finishes("a1", "b13")), ["a", "b"], is_elastic=True)
