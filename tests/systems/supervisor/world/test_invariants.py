"""Each invariant, planted directly in record events and ground truth, is seen and named; the legal neighbour is not."""

import ast
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from simharness.systems.supervisor.world import invariants as module
from simharness.systems.supervisor.world.invariants import InvariantChecker, Violation

Plant = Callable[[InvariantChecker], None]
DECLARED = {"event": "job_declared", "abandon": "auto", "timing": {"retry_bound": 3}}


def fresh(*, abandon: str = "auto", skip: tuple[str, ...] = ()) -> InvariantChecker:
    """Return checks of a record that holds the declaration."""
    checker = InvariantChecker(lambda batch: batch, skip)
    checker.acknowledge(1, [DECLARED | {"abandon": abandon}])
    return checker


def commit(checker: InvariantChecker, *events: dict[str, Any]) -> None:
    """Acknowledge the next batch."""
    checker.acknowledge(len(checker.acknowledged) + 1, list(events))


def of(kind: str, **fields: Any) -> dict[str, Any]:
    """Return a raw event."""
    return {"event": kind, **fields}


def running(checker: InvariantChecker, obj: str = "1/1/1") -> None:
    """Let an object be created, chosen, opened and placed."""
    n, a, _ = map(int, obj.split("/"))
    commit(checker, of("submission_authorised", n=n, resume=0), of("attempt_authorised", n=n, a=a))
    checker.issued("s", 2, "Start", f"{n}/{a}")
    checker.created(obj, gated=True)
    commit(checker, of("object_seen", obj=obj), of("object_chosen", n=n, obj=obj), of("open_authorised", n=n, obj=obj))
    checker.issued("s", 3, "Open", obj)
    opened(checker, obj)
    checker.changed(obj, "state", "pending", "running")


def opened(checker: InvariantChecker, obj: str) -> None:
    """Take the gate away."""
    checker.changed(obj, "gated", True, False)
    checker.changed(obj, "opened", False, True)


def outcome_twice(checker: InvariantChecker) -> None:
    commit(checker, of("outcome_decided", state="failed", cause="failed"))
    commit(checker, of("give_up"))


def authorised_after_cancel(checker: InvariantChecker) -> None:
    commit(checker, of("cancel_requested"))
    commit(checker, of("submission_authorised", n=1, resume=0))


def version_changes(checker: InvariantChecker) -> None:
    commit(checker, of("hold", by="person"))
    checker.acknowledge(2, [of("release", by="person")])


def version_lost(checker: InvariantChecker) -> None:
    commit(checker, of("hold", by="person"))
    checker.survived([[DECLARED | {"abandon": "auto"}]])


def corrupt_without_tampering(checker: InvariantChecker) -> None:
    checker.read_ends("s", refused=True)


def opened_by_nobody(checker: InvariantChecker) -> None:
    checker.created("1/1/1", gated=True)
    opened(checker, "1/1/1")


def created_ungated(checker: InvariantChecker) -> None:
    checker.created("1/1/1", gated=False)


def canonical_stopped(checker: InvariantChecker) -> None:
    running(checker)
    checker.stop_landed("1/1/1")


def retired_opened(checker: InvariantChecker) -> None:
    running(checker)
    commit(checker, of("object_retired", obj="1/1/1"))


def loose_after_settlement(checker: InvariantChecker) -> None:
    running(checker)
    commit(checker, of("settled"))


def alive_after_manual_settlement(checker: InvariantChecker) -> None:
    commit(checker, of("settled"))
    checker.created("1/1/1", gated=True)


def tampered_accepted(checker: InvariantChecker) -> None:
    checker.tampered()
    checker.read_begins("s")
    checker.read_ends("s", refused=False)


def call_after_refusal(checker: InvariantChecker) -> None:
    checker.tampered()
    checker.read_begins("s")
    checker.read_ends("s", refused=True)
    checker.issued("s", 1, "Stop", "1/1/1")


def resumes_below(checker: InvariantChecker) -> None:
    commit(checker, of("submission_authorised", n=1, resume=0))
    checker.durable([5])
    checker.resolves("s")
    batch = [of("submission_authorised", n=2, resume=0)]
    checker.proposed("s", 3, batch)
    checker.acknowledge(3, batch)


def resumes_at_what_is_not_durable(checker: InvariantChecker) -> None:
    commit(checker, of("submission_authorised", n=1, resume=0))
    commit(checker, of("submission_authorised", n=2, resume=7))


def resumes_below_what_was_durable_before(checker: InvariantChecker) -> None:
    """Its resolve was right when it was made, and the record has gone on since."""
    commit(checker, of("submission_authorised", n=1, resume=0))
    checker.resolves("s")
    checker.durable([5])
    checker.proposed("t", 3, [])
    checker.acknowledge(3, [])
    batch = [of("submission_authorised", n=2, resume=0)]
    checker.proposed("s", 4, batch)
    checker.acknowledge(4, batch)


def opened_while_held(checker: InvariantChecker) -> None:
    commit(checker, of("hold", by="person"))
    commit(checker, of("open_authorised", n=1, obj="1/1/1"))


def publication_lost(checker: InvariantChecker) -> None:
    checker.durable([5])
    checker.listed([3])


def two_opened(checker: InvariantChecker) -> None:
    running(checker)
    running(checker, "2/1/2")


def canonical_changes(checker: InvariantChecker) -> None:
    commit(checker, of("object_chosen", n=1, obj="1/1/1"))
    commit(checker, of("object_chosen", n=1, obj="1/2/2"))


def open_after_cancel(checker: InvariantChecker) -> None:
    commit(checker, of("cancel_requested"))
    checker.issued("s", 2, "Open", "1/1/1")


def start_twice(checker: InvariantChecker) -> None:
    commit(checker, of("attempt_authorised", n=1, a=1))
    checker.issued("s", 2, "Start", "1/1")
    checker.issued("s", 2, "Start", "1/1")


def start_unauthorised(checker: InvariantChecker) -> None:
    checker.issued("s", 1, "Start", "1/1")


def start_beyond_the_bound(checker: InvariantChecker) -> None:
    commit(checker, of("attempt_authorised", n=1, a=4))
    checker.issued("s", 2, "Start", "1/4")


def hold_undone(checker: InvariantChecker) -> None:
    checker.created("1/1/1", gated=True)
    checker.changed("1/1/1", "held", False, True)
    commit(checker, of("hold", by="person"))
    checker.changed("1/1/1", "held", True, False)


def cleaned_up_over_a_known_object(checker: InvariantChecker) -> None:
    checker.created("1/1/1", gated=True)
    commit(checker, of("object_seen", obj="1/1/1"), of("cancel_requested"), of("cleanup_completed"))


def cleaned_up_over_a_listed_object(checker: InvariantChecker) -> None:
    checker.created("1/1/1", gated=True)
    checker.found("s", ["1/1/1"])
    batch = [of("cleanup_completed")]
    checker.proposed("s", 2, batch)
    checker.acknowledge(2, batch)


def opened_after_clean_up(checker: InvariantChecker) -> None:
    checker.created("1/1/1", gated=True)
    checker.issued("s", 1, "Open", "1/1/1")
    commit(checker, of("cleanup_completed"))
    opened(checker, "1/1/1")


def verified_alive(checker: InvariantChecker) -> None:
    checker.created("1/1/1", gated=True)
    commit(checker, of("stop_verified", obj="1/1/1"))


def verified_lives_again(checker: InvariantChecker) -> None:
    running(checker)
    checker.changed("1/1/1", "state", "running", "ended")
    commit(checker, of("submission_ended", n=1), of("stop_verified", obj="1/1/1"))
    checker.changed("1/1/1", "revived", False, True)
    checker.changed("1/1/1", "state", "ended", "pending")


def verified_with_its_bit_set(checker: InvariantChecker) -> None:
    running(checker)
    checker.changed("1/1/1", "state", "running", "ended")
    checker.changed("1/1/1", "bit", False, True)
    commit(checker, of("stop_verified", obj="1/1/1"))


def ceased_with_a_trainer(checker: InvariantChecker) -> None:
    checker.trainer("t", alive=True)
    commit(checker, of("release", by="cessation"))


def lives_on_after_cessation(checker: InvariantChecker) -> None:
    running(checker)
    checker.changed("1/1/1", "state", "running", "ended")
    commit(checker, of("release", by="cessation"))
    checker.changed("1/1/1", "revived", False, True)
    checker.changed("1/1/1", "state", "ended", "pending")


PLANTS: tuple[tuple[str, Plant], ...] = (
    ("1", outcome_twice),
    ("2", authorised_after_cancel),
    ("3", version_changes),
    ("3", version_lost),
    ("3", corrupt_without_tampering),
    ("4", opened_by_nobody),
    ("4", created_ungated),
    ("5", canonical_stopped),
    ("6", retired_opened),
    ("7", loose_after_settlement),
    ("8", tampered_accepted),
    ("8", call_after_refusal),
    ("10", resumes_below),
    ("10", resumes_at_what_is_not_durable),
    ("10", resumes_below_what_was_durable_before),
    ("10", publication_lost),
    ("11", two_opened),
    ("12", canonical_changes),
    ("13", open_after_cancel),
    ("14", start_twice),
    ("14", start_unauthorised),
    ("14", start_beyond_the_bound),
    ("15", hold_undone),
    ("16", cleaned_up_over_a_known_object),
    ("16", cleaned_up_over_a_listed_object),
    ("16", opened_after_clean_up),
    ("X1", verified_alive),
    ("X1", verified_lives_again),
    ("X1", verified_with_its_bit_set),
    ("X2", ceased_with_a_trainer),
    ("X2", lives_on_after_cessation),
    ("X3", opened_while_held),
)


@pytest.mark.parametrize(("invariant", "plant"), PLANTS)
def test_a_planted_violation_is_named(invariant: str, plant: Plant) -> None:
    """The number is the one of the list, and an invariant that is left out stays silent."""
    with pytest.raises(Violation) as caught:
        plant(fresh())
    assert caught.value.invariant == invariant
    plant(fresh(skip=(*map(str, range(1, 17)), "X1", "X2", "X3")))


def test_nothing_may_live_after_a_manual_settlement() -> None:
    """The second half of 7 holds under the manual policy without an Abandon, and only there."""
    with pytest.raises(Violation, match="invariant 7"):
        alive_after_manual_settlement(fresh(abandon="manual"))
    alive_after_manual_settlement(fresh())
    abandoned = fresh(abandon="manual")
    commit(abandoned, of("attempt_abandoned", n=1, a=1))
    alive_after_manual_settlement(abandoned)


def test_a_legal_life_breaks_nothing() -> None:
    """Start, open, run, lose the node, fence, stop, end, verify, next submission, complete, settle."""
    checker = fresh()
    running(checker)
    commit(checker, of("fence_authorised", n=1, obj="1/1/1"))
    checker.stop_landed("1/1/1")
    checker.changed("1/1/1", "state", "running", "ended")
    commit(checker, of("submission_ended", n=1))
    commit(checker, of("stop_verified", obj="1/1/1"))
    running(checker, "2/1/2")
    checker.changed("2/1/2", "state", "running", "ended")
    commit(checker, of("submission_ended", n=2), of("outcome_decided", state="completed", cause="completed"))
    commit(checker, of("stop_verified", obj="2/1/2"))
    commit(checker, of("settled"))
    checker.created("1/2/3", gated=True)
    checker.everything()


def test_the_checks_import_nothing_of_the_system() -> None:
    """A check must not be computed by the code it checks."""
    tree = ast.parse(Path(module.__file__).read_text("utf-8"))
    taken = [node.module or "" for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)]
    taken += [alias.name for node in ast.walk(tree) if isinstance(node, ast.Import) for alias in node.names]
    assert [name for name in taken if name.startswith("simharness")] == []
