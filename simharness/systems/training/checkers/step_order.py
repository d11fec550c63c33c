"""The order of steps, invariant 4, and their progress (training design, 13 and 14).

Progress is checked because a system that does nothing violates no safety rule.
"""

from bisect import bisect_right

import msgspec

from simharness import Scenario
from simharness.extension import Checker, EvidenceRef, Payload, Subscription, int_field, recorded_mutation, whole_stream
from simharness.systems.training.checkers.common import JobRecord, TrainingChecker
from simharness.systems.training.checkers.hub_connectivity import Reach
from simharness.systems.training.checkers.job_facts import TrainingFacts, job_of
from simharness.systems.training.checkers.record_fields import Lineage, Place, parts, word


class _Held(msgspec.Struct, gc=False):
    """A state that a worker holds, by its digest."""

    generation: int
    step: int
    whole: str
    mark: EvidenceRef


class TrainStepOrderChecker(TrainingChecker):
    """`train_step_order`: steps are consecutive, and a rollback happens only if it is necessary.

    (a) Commits of a generation are consecutive, and each starts from a state that the previous commit made.

    (b) Each incarnation of a replica applies exactly the step after the state that it holds. An install may jump to any state of
    the generation. (c) A step is applied only after its commit. (d) A rollback goes back to a committed state, and it must be
    necessary. With a server, the target must be the newest checkpoint. In a ring, no reachable worker may have held a later
    committed state, in memory or on disk, since the time that `Reach.steady` gives. A worker is reachable if it was up, awake and
    connected to the hub since then. Which of several states of one step is correct is not checked here.
    """

    def _start(self, facts: TrainingFacts) -> None:
        super()._start(facts)
        self._lineage = Lineage()
        self._ends: dict[int, int] = {0: 0}
        """The newest state of each generation."""
        self._committed: dict[Place, EvidenceRef] = {}
        self._states: dict[Place, tuple[str, ...]] = {}
        self._replicas: dict[tuple[str, int], _Held] = {}
        self._live: dict[str, list[_Held]] = {}
        self._disk: dict[str, list[_Held]] = {}
        self._rollbacks = self._applies = 0
        self._reach = Reach(facts)
        start = facts.start
        if start is not None:
            self._states[0, 0] = (start.whole,)

    def _on_commit(self, entry: JobRecord) -> None:
        """Check (a)."""
        self._commits += 1
        generation, step, lineage = entry.generation, entry.step, self._lineage
        if generation != lineage.generation:
            note = f"step {step} is committed in generation {generation}, not in {lineage.generation}"
            self.broken(note, entry.mark)
        elif step != lineage.end:
            self.broken(f"step {step} is committed where step {lineage.end} is due", entry.mark)
        else:
            position = lineage.place_of(step)
            known = None if position is None else self._states.get(position)
            base = word(entry.event, "base")
            if known is None and step:
                self.broken(f"step {step} is committed on a state that nobody holds", entry.mark)
            elif known is not None and base not in known:
                self.broken(f"step {step} is committed on another state than the step before has left", entry.mark)
            elif known is None:
                self._states[0, 0] = (base,)
        lineage.commit(entry.at)
        self._ends[generation] = step + 1
        self._committed[entry.at] = entry.mark

    def _on_apply(self, entry: JobRecord) -> None:
        """Check (b) and (c)."""
        self._applies += 1
        mark, step = entry.mark, entry.step - 1
        before, after = parts(entry.event, "pre"), parts(entry.event, "post")
        held = self._replicas.get((entry.host, int_field(entry.event, "incarnation")))
        called = f"step {step} of generation {entry.generation}, {entry.host}"
        if before is None or after is None:
            self.broken(f"{called}: an apply without digests", mark)
            return
        if entry.before not in self._committed:
            self.broken(f"{called}: applied without a commit", mark)
        elif held is not None and held.step != step:
            self.broken(f"{called}: applied to state {held.step}", held.mark, mark)
        elif held is not None and held.whole != before.whole:
            self.broken(f"{called}: applied to another state {held.step} than it holds", held.mark, mark)
        elif held is None and before.whole not in self._states.get(entry.before, (before.whole,)):
            self.broken(f"{called}: applied to another state {step} than anybody holds", mark)
        self._hold(entry, after.whole)

    def _on_install(self, entry: JobRecord) -> None:
        digests = parts(entry.event, "digests")
        if self._is_committed(entry, "installs") and digests is not None:
            self._hold(entry, digests.whole)

    def _on_adopt(self, entry: JobRecord) -> None:
        self._is_committed(entry, "adopts")

    def _on_checkpoint(self, entry: JobRecord) -> None:
        saved = _Held(entry.generation, entry.step, word(entry.event, "digest"), entry.mark)
        self._disk.setdefault(entry.host, []).append(saved)

    def _on_rollback(self, entry: JobRecord) -> None:
        """Check (d)."""
        self._rollbacks += 1
        generation, step, lineage = entry.generation, entry.step, self._lineage
        if generation <= lineage.generation:
            self.broken(f"generation {generation} begins after generation {lineage.generation}", entry.mark)
        elif lineage.place_of(step) is None:
            note = f"generation {generation} begins with state {step}, past the end of the lineage"
            self.broken(note, entry.mark)
        elif self._facts.ring:
            self._need(entry)
        else:
            newest = self._disk[entry.host][-1] if entry.host in self._disk else None
            due = 0 if newest is None else newest.step
            if step != due:
                note = f"generation {generation} begins with state {step}; the newest checkpoint is of state {due}"
                self.broken(note, *([entry.mark] if newest is None else [newest.mark, entry.mark]))
        position = lineage.rollback(entry.at)
        self._ends[generation] = step
        known = self._states.get(position, ()) if position is not None else ()
        whole = word(entry.event, "digest")
        self._states[entry.at] = known if whole in known else (*known, whole)

    def _on_mutation(self, entry: JobRecord) -> None:
        forgetful = self._reach.follow(entry.mark.at_ns, recorded_mutation(entry.event))
        if forgetful is not None:
            self._live.pop(forgetful, None)

    def summary(self) -> tuple[bool, str]:
        """Summarise what was seen."""
        return True, f"{self._commits} commits, {self._applies} applies, {self._rollbacks} rollbacks"

    def _need(self, entry: JobRecord) -> None:
        """Check whether a ring had to go back to a state."""
        step = entry.step
        for worker in self._facts.workers:
            before_ns = self._reach.steady(worker, entry.mark.at_ns)
            if before_ns is None:
                continue
            for where, held in (("holds", self._live.get(worker)), ("has on disk", self._disk.get(worker))):
                # The worker held a later state during the whole time if it had one at the start and has one now.
                then = bisect_right(held, before_ns, key=lambda state: state.mark.at_ns) if held else 0
                if held and then and self._is_offer(held[then - 1], step) and self._is_offer(held[-1], step):
                    note = f"rolled back to state {step}, though {worker} {where} state {held[-1].step} and was heard"
                    self.broken(note, held[-1].mark, entry.mark)

    def _is_offer(self, held: _Held, step: int) -> bool:
        """Tell whether a state is later than `step` and the hub could have continued from it."""
        if held.step == self._lineage.end and held.generation != self._lineage.generation:
            return False  # the hub learns the digest of the newest commit's state only with the next commit
        position = self._lineage.place_of(held.step)
        return held.step > step and position is not None and held.whole in self._states.get(position, ())

    def _hold(self, entry: JobRecord, whole: str) -> None:
        held = _Held(entry.generation, entry.step, whole, entry.mark)
        self._replicas[entry.host, int_field(entry.event, "incarnation")] = held
        self._live.setdefault(entry.host, []).append(held)
        known = self._states.get(entry.at, ())
        if whole not in known:
            self._states[entry.at] = (*known, whole)

    def _is_committed(self, entry: JobRecord, does: str) -> bool:
        """Tell whether a state of the generation was committed; if not, fail."""
        good = entry.step <= self._ends.get(entry.generation, -1)
        if not good:
            note = f"{entry.host} {does} state {entry.step} of generation {entry.generation}, which was never committed"
            self.broken(note, entry.mark)
        return good


class TrainProgressChecker(Checker):
    """`train_progress`: at least `min_steps` steps are committed in (after, after + within].

    Passes at the commit that makes them, or at the job's last step; fails after the window.
    """

    def __init__(self, scenario: Scenario, after_ns: int, within_ns: int, min_steps: int) -> None:
        super().__init__()
        self._after_ns, self._end_ns = after_ns, after_ns + within_ns
        self._missing = min_steps
        facts = job_of(scenario)
        self._steps: int = 0 if facts is None else facts.config["steps"]
        self.wake(self._end_ns)

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Want commits."""
        return (Subscription("TrainCommit", "", "", self._on_commit),)

    def _on_commit(self, at_ns: int, host: str | None, event: Payload, key: int) -> None:
        """Count a commit."""
        del host
        if self.outcome is not None or at_ns > self._end_ns:
            return
        if at_ns > self._after_ns:
            self._missing -= 1
        if self._missing <= 0 or int_field(event, "step") + 1 == self._steps:
            self.conclude("Pass", EvidenceRef(at_ns, "", key))

    def on_passed(self, at_ns: int) -> None:
        """Fail: too few steps by the end of the window."""
        self.note = f"{self._missing} steps short"
        self.conclude("Fail", whole_stream(at_ns))
