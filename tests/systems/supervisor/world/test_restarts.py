"""A supervisor that restarts again and again still asks each question in time."""

from collections.abc import Callable
from itertools import pairwise
from typing import Any, Final

import pytest

from simharness.support.units import PPM
from simharness.systems.supervisor.config import SECOND
from simharness.systems.supervisor.effects import Find
from simharness.systems.supervisor.world.fault_modes import CallFaults
from simharness.systems.supervisor.world.params import draw
from simharness.systems.supervisor.world.schedule import parse
from simharness.systems.supervisor.world.schedule_source import Draws, HypothesisSchedule
from simharness.systems.supervisor.world.world import World

PLAIN: Final = {
    "class": "plain",
    "store": "memory",
    "supervisors": 1,
    "lock": "exclusive",
    "kinds": [],
    "shared": False,
}
LATEST_S: Final = 250
"""180 s after the cause, plus the longest restart and one poll."""


class Driver:
    """Writes a schedule step by step."""

    def __init__(self, **fields: Any) -> None:
        draws = Draws.of_seed(3)
        self.schedule_source = HypothesisSchedule()
        profile = draw(draws, "kubeflow", {**PLAIN, "abandon": "auto", **fields})
        self.world = World(draws, profile, schedule=self.schedule_source)

    def play(self, *entries: str) -> None:
        """Perform some entries."""
        for entry in entries:
            self.schedule_source.choose(parse(entry))
            while not self.schedule_source.over:
                self.world.step()

    def wait(self, seconds: int, *, slow: bool = False) -> None:
        """Let the supervisor and the trainers run for some time; `slow`: the answer of each Find comes up to 40 s late."""
        end_ns = self.world.now + seconds * SECOND
        while True:
            ready = [(at_ns, pid) for pid, at_ns in self.world.ready.items() if pid.startswith(("sup", "trainer"))]
            at_ns, pid = min(ready)
            if at_ns > end_ns:
                break
            late = " reply_late" if slow and type(self.world.by_pid[pid].call) is Find else ""
            self.play(f"{max(0, at_ns - self.world.now)} run {pid}{late}")
        self.play(f"{end_ns - self.world.now} idle")

    def until_call(self, call: str) -> None:
        """Let the supervisor run until it is about to make a call."""
        self.until(lambda: type(self.world.by_pid["sup0"].call).__name__ == call)

    def until(self, holds: Callable[[], bool]) -> None:
        """Let the supervisor run until something holds."""
        for _ in range(1_000):
            if holds():
                return
            self.step()
        raise AssertionError("never reached")

    def step(self) -> None:
        """Let the supervisor take one step, as soon as it can."""
        self.play(f"{max(0, self.world.ready['sup0'] - self.world.now)} run sup0")


def running(**fields: Any) -> Driver:
    """Return a world whose job runs."""
    driver = Driver(**fields)
    driver.until_call("Open")
    driver.play("0 run sup0", "0 env 1/1/1 place")
    driver.wait(7)
    return driver


def missing() -> Driver:
    """The object ends and is no longer listed."""
    driver = running()
    driver.play("0 env 1/1/1 complete", "0 env 1/1/1 purge")
    return driver


def held() -> Driver:
    """An operator holds the job."""
    driver = running()
    driver.play("0 person hold")
    return driver


def stuck() -> Driver:
    """The node is lost, so the object does not stop."""
    driver = running()
    driver.play("0 env 1/1/1 lose", "0 person cancel")
    return driver


def unresolved() -> Driver:
    """A Start is lost, and 45 s later its deadline passes."""
    driver = Driver(abandon="manual")
    driver.until_call("Start")
    driver.play("0 run sup0 dropped")
    driver.wait(45)
    return driver


def exhausted() -> Driver:
    """Every Start is refused."""
    driver = Driver()
    for _ in range(3):
        driver.until_call("Start")
        driver.play("0 run sup0 refused")
    return driver


@pytest.mark.parametrize("every_s", [60, 170, 400])
@pytest.mark.parametrize(
    ("cause", "kind"), [(held, "held"), (unresolved, "start_unresolved"), (exhausted, "launch_exhausted")]
)
def test_a_question_needs_no_scheduler(cause: Callable[[], Driver], kind: str, every_s: int) -> None:
    """Also in an outage, in which no Find is answered: the record shows the cause."""
    driver = cause()
    start_ns = driver.world.now
    driver.world.calls.modes.faults["outage"] = CallFaults(PPM, ("fails",))
    while not driver.world.ledger.state.escalations:
        assert driver.world.now < start_ns + 1_000 * SECOND, "never asked"
        driver.wait(every_s)
        driver.play("0 crash sup0")
    driver.wait(100)
    asked = {question.kind: question for question in driver.world.ledger.state.escalations.values()}
    assert set(asked) <= {kind, "call_stuck"}
    question = asked[kind]
    assert 180 <= (question.at - start_ns) // SECOND <= LATEST_S


@pytest.mark.parametrize("every_s", [20, 60, 170, 190, 400])
@pytest.mark.parametrize(
    ("cause", "kind"),
    [
        (missing, "object_missing"),
        (held, "held"),
        (stuck, "stop_stuck"),
        (unresolved, "start_unresolved"),
        (exhausted, "launch_exhausted"),
    ],
)
def test_a_question_comes_in_time(cause: Callable[[], Driver], kind: str, every_s: int) -> None:
    """Not before 180 s, and at most one restart later."""
    driver = cause()
    start_ns = driver.world.now
    while not driver.world.ledger.state.escalations:
        assert driver.world.now < start_ns + 1_000 * SECOND, "never asked"
        driver.wait(every_s)
        driver.play("0 crash sup0")
    (question,) = driver.world.ledger.state.escalations.values()
    assert question.kind == kind
    assert 180 <= (question.at - start_ns) // SECOND <= LATEST_S


@pytest.mark.parametrize("restarts", [False, True])
def test_a_flickering_listing_raises_no_question(restarts: bool) -> None:
    """Six times the object is not listed for 100 s; each time its absence counts anew."""
    driver = running()
    (found,) = driver.world.scheduler.objects()
    for _ in range(6):
        found.visible_at = driver.world.now + 100 * SECOND
        driver.wait(50)
        if restarts:
            driver.play("0 crash sup0")
        driver.wait(120)
    assert not driver.world.ledger.state.escalations


def test_slow_answers_delay_a_question_by_few_answers() -> None:
    """Also if the supervisor restarts every 90 s."""
    driver = missing()
    start_ns = driver.world.now
    while not driver.world.ledger.state.escalations:
        assert driver.world.now < start_ns + 1_000 * SECOND, "never asked"
        driver.wait(90, slow=True)
        driver.play("0 crash sup0")
    (question,) = driver.world.ledger.state.escalations.values()
    assert 180 <= (question.at - start_ns) // SECOND <= 400


def test_a_new_hold_is_a_new_wait() -> None:
    """The job is released and held again shortly before the question is due."""
    driver = held()
    driver.wait(170)
    driver.play("0 person release", "0 person hold")
    start_ns = driver.world.now
    driver.wait(300)
    (question,) = driver.world.ledger.state.escalations.values()
    assert 180 <= (question.at - start_ns) // SECOND <= LATEST_S


def test_a_clean_up_is_reported_in_spite_of_restarts() -> None:
    """Its two Finds may belong to different incarnations."""
    driver = running()
    driver.play("0 person cancel")
    for _ in range(20):
        driver.wait(20)
        driver.play("0 crash sup0")
    assert driver.world.ledger.state.cleanup_completed


def test_refused_starts_are_not_repeated_at_once() -> None:
    """A scheduler that refuses for a second does not use up all attempts."""
    driver = Driver()
    sent_s = []
    for _ in range(3):
        driver.until_call("Start")
        sent_s.append(driver.world.now // SECOND)
        driver.play("0 run sup0 refused")
    assert [later - sooner for sooner, later in pairwise(sent_s)] == [45, 45]


def test_a_missing_object_is_asked_about_during_a_launch() -> None:
    """The object of the first submission is gone, and the Start of the second one has no answer."""
    driver = running(abandon="manual")
    driver.play("0 env 1/1/1 preempt")
    driver.until(lambda: driver.world.ledger.state.submission(1).ended is not None)
    driver.play("0 env 1/1/1 purge")
    driver.until_call("Start")
    driver.play("0 run sup0 dropped")
    driver.wait(300)
    kinds = {question.kind for question in driver.world.ledger.state.escalations.values()}
    assert kinds == {"object_missing", "start_unresolved"}


def test_listings_that_disagree() -> None:
    """Every second Find omits the object. The supervisor still waits between its Finds, and the job gets its outcome."""
    driver = running()
    driver.play("0 env 1/1/1 complete")
    start_ns = driver.world.now
    (thing,) = driver.world.scheduler.objects()
    finds = 0
    while driver.world.ledger.state.outcome is None:
        if type(driver.world.by_pid["sup0"].call) is Find:
            finds += 1
            thing.visible_at = 1 << 62 if finds % 2 else 0
            assert finds < 20
        driver.step()
    assert driver.world.now - start_ns < 30 * SECOND
