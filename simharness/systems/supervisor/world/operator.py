"""The simulated human operator, who issues random commands and answers supervisors' questions.

The operator communicates with the supervisors by committing events to the job's record (its shared
event log). `ProcessTable` either runs `Operator.live` as the process `person`, or calls
`Operator.act_now` for each operator entry of a written schedule.
"""

from typing import TYPE_CHECKING, Final, cast

from simharness.simulator.rng.streams import Stream
from simharness.support.units import NS_PER_S
from simharness.systems.supervisor import effects
from simharness.systems.supervisor import events as ev
from simharness.systems.supervisor.operator_commands import COMMANDS, Command, Refusal, answer, command
from simharness.systems.supervisor.state import Escalation, JobState
from simharness.systems.supervisor.store.codec import RecordCorrupt
from simharness.systems.supervisor.world.fault_modes import CLASSES
from simharness.systems.supervisor.world.schedule_source import JOB, happens, pick, span_ns, weighted
from simharness.systems.supervisor.world.world_state import WorldState

if TYPE_CHECKING:
    from simharness.systems.supervisor.world.processes import Body, SimProcess
    from simharness.systems.supervisor.world.record import WatchedStore

_NO_COMMAND: Final = ("none", 120)
"""The choice of issuing no command, and its weight."""
_RELEASE_WHILE_CEASING: Final = 4
"""The low weight of `release` during a hold that ends by itself once the old processes exit."""
_ANSWER_PPM: Final = 700_000
_COMMAND_BY_EVENT: Final = {
    ev.CancelRequested: "cancel",
    ev.Hold: "hold",
    ev.Release: "release",
    ev.RequeueRequested: "requeue",
    ev.ResubmitRequested: "resubmit",
    ev.GiveUp: "give_up",
}


class Operator:
    """Chooses and commits the operator's actions. An action whose commit conflicts is dropped."""

    def __init__(self, world: WorldState) -> None:
        self._world = world
        self._seed_class = CLASSES[world.profile.seed_class]
        self._cached_state: JobState | None = None
        self._cached_commands: list[Command] = []
        """The commands that are legal in `_cached_state`."""

    def live(self, process: "SimProcess") -> "Body":
        """Act at random intervals until the record is pruned or corrupt.

        In the final, fault-free (quiet) phase, only answer questions, and do so within seconds.
        """
        world = self._world
        stream = process.stream
        store = world.store_of(process)
        quiet = world.quiet
        min_wait_s, max_wait_s = (2, 15) if self._seed_class.storm else (5, 60)
        if self._seed_class.short_waits and not self._seed_class.storm:
            # Only the `early_cancel` class has these settings.
            wait_ns = span_ns(stream, 2 * NS_PER_S, 90 * NS_PER_S)
        else:
            wait_ns = span_ns(stream, min_wait_s * NS_PER_S, max_wait_s * NS_PER_S)
        commit_count = 0
        known_version = 0
        while True:
            if quiet:
                wait_ns = span_ns(stream, NS_PER_S, 4 * NS_PER_S)
            yield effects.Sleep(until_ns=world.now + wait_ns)
            wait_ns = span_ns(stream, min_wait_s * NS_PER_S, max_wait_s * NS_PER_S)
            state = yield from self._read_state(store, known_version)
            if state is None:
                return
            known_version = state.version
            batch = self._draw_action(state, stream, quiet=quiet)
            if batch:
                commit_count += 1
                try:
                    reply = yield from store.commit(state.version, batch, f"{process.name}#{commit_count}")
                except RecordCorrupt:
                    return
                if isinstance(reply, effects.Committed):
                    world.log_decision("person", *_schedule_words(batch))

    def act_now(self, process: "SimProcess", action: str, question_id: str) -> "Body":
        """Commit one command, or answer `question_id` if `action` is "answer". Return whether it worked."""
        store = self._world.store_of(process)
        state = yield from self._read_state(store, 0)
        if state is None or state.settled:
            return False
        if action == "answer":
            question = state.escalations.get(question_id)
            if question is None or question.answered_at is not None:
                return False
            batch = self._answer(state, question, resubmit=True)
        else:
            result = command(state, cast("Command", action), self._world.now, self._world.bugs)
            batch = () if isinstance(result, Refusal) else result
        if not batch:
            return False
        reply = yield from store.commit(state.version, batch, f"{process.name}#1")
        return isinstance(reply, effects.Committed)

    def _read_state(self, store: "WatchedStore", known_version: int) -> "effects.Process[JobState | None]":
        """Return the job's current state, or None if the record is pruned or corrupt."""
        ledger = self._world.ledger
        while True:
            try:
                reply = yield from store.read(known_version)
            except RecordCorrupt:
                return None
            if isinstance(reply, effects.Batches):
                return None if ledger.tampered else ledger.at(reply.version)
            if isinstance(reply, effects.Tombstoned):
                return None
            yield effects.Sleep(until_ns=self._world.now + NS_PER_S)

    def _draw_action(self, state: JobState, stream: Stream, *, quiet: bool) -> ev.Batch:
        """Draw an answer or a command, and return its events. An empty batch means no action."""
        if state.settled:
            return ()
        question = next(
            (escalation for escalation in state.escalations.values() if escalation.answered_at is None), None
        )
        if question is not None and (quiet or happens(stream, _ANSWER_PPM)):
            is_first_asking = question.id.endswith("/1")
            if self._seed_class.first_answer_moot and not quiet and is_first_asking:
                return (ev.EscalationAnswered(id=question.id, answer="moot", at=self._world.now),)
            return self._answer(state, question, resubmit=pick(stream, (False, True)))
        if quiet:
            return ()
        weights = dict(self._seed_class.weights) | {
            "resubmit": self._seed_class.resubmit,
            "give_up": self._seed_class.give_up,
        }
        if state.hold is not None and state.hold.why == "shared" and self._world.profile.shape == "slurm":
            weights["release"] = _RELEASE_WHILE_CEASING
        legal_commands = self._legal_commands(state)
        chosen = weighted(stream, [_NO_COMMAND, *[(name, weights[name]) for name in legal_commands]])
        if chosen not in legal_commands:
            return ()
        result = command(state, chosen, self._world.now, self._world.bugs)
        return () if isinstance(result, Refusal) else result

    def _legal_commands(self, state: JobState) -> list[Command]:
        """Return the legal commands. The result is cached, since legality does not depend on the time."""
        if state is not self._cached_state:
            now = self._world.now
            bugs = self._world.bugs
            self._cached_commands = [
                name for name in COMMANDS if not isinstance(command(state, name, now, bugs), Refusal)
            ]
            self._cached_state = state
        return self._cached_commands

    def _answer(self, state: JobState, question: Escalation, *, resubmit: bool) -> ev.Batch:
        """Return the events that answer a question, falling back to `moot` if the answer is refused."""
        world = self._world
        preferred = self._investigate(state, question, resubmit=resubmit)
        result = answer(state, question.id, preferred, world.now, world.bugs)
        # `confirmed_gone` is refused while a requeue call is open, so leave that question for later.
        if isinstance(result, Refusal) and preferred != "confirmed_gone":
            result = answer(state, question.id, "moot", world.now, world.bugs)
        return () if isinstance(result, Refusal) else result

    def _investigate(self, state: JobState, question: Escalation, *, resubmit: bool) -> ev.Answer:
        """Choose a truthful answer. For a stuck Stop, this also powers off the object's lost node."""
        scheduler = self._world.scheduler
        subject = question.subject
        match question.kind:
            case "start_unresolved":
                return "abandon"
            case "held":
                is_current_hold = state.hold is not None and str(state.hold.at) == subject
                return "release" if is_current_hold else "moot"
            case "launch_exhausted":
                return "resubmit" if resubmit and state.has_retries(state.submissions[-1].resume) else "give_up"
            case "call_stuck":
                return "checked" if subject in state.stalled else "moot"
            case "stop_stuck":
                powered_off = scheduler.act(subject, "power_off")
                return "node_confirmed_dead" if powered_off else "checked"
            case "object_missing":
                if state.objects[subject].verified:
                    return "moot"
                return "confirmed_gone" if scheduler.backend.get(JOB, subject) is None else "checked"


def _schedule_words(batch: ev.Batch) -> tuple[str, ...]:
    """Return the words after `person` in the schedule entry that would commit this batch."""
    if isinstance(batch[0], ev.EscalationAnswered):
        return ("answer", batch[0].id)
    # The last event identifies the command, because `give_up` first abandons any open attempts.
    return (_COMMAND_BY_EVENT[type(batch[-1])],)
