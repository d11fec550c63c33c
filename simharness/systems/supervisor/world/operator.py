"""The operator: commands at random moments, and answers to what the supervisors ask."""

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

_NOTHING: Final = ("none", 120)
_RELEASE_WHILE_CEASING: Final = 4
_ANSWER_PPM: Final = 700_000
_NAMES: Final = {
    ev.CancelRequested: "cancel",
    ev.Hold: "hold",
    ev.Release: "release",
    ev.RequeueRequested: "requeue",
    ev.ResubmitRequested: "resubmit",
    ev.GiveUp: "give_up",
}


class Operator:
    """Reads the record and commits requests; on a conflict it just tries again later."""

    def __init__(self, world: WorldState) -> None:
        self._world = world
        self._class = CLASSES[world.profile.seed_class]
        self._judged: JobState | None = None
        self._possible: list[Command] = []
        """The commands that the record takes as it was judged last."""

    def live(self, process: "SimProcess") -> "Body":
        """Act every 5 to 60 s, every 2 to 15 s in the storms; in the quiet phase answer within seconds and do nothing else."""
        world = self._world
        stream = process.stream
        store = world.store_of(process)
        quiet = world.quiet
        low, high = (2, 15) if self._class.storm else (5, 60)
        if self._class.short_waits and not self._class.storm:
            wait_ns = span_ns(stream, 2 * NS_PER_S, 90 * NS_PER_S)
        else:
            wait_ns = span_ns(stream, low * NS_PER_S, high * NS_PER_S)
        number = 0
        have = 0
        while True:
            yield effects.Sleep(until_ns=world.now + (span_ns(stream, NS_PER_S, 4 * NS_PER_S) if quiet else wait_ns))
            wait_ns = span_ns(stream, low * NS_PER_S, high * NS_PER_S)
            state = yield from self._look(store, have)
            if state is None:
                return
            have = state.version
            batch = self._wish(state, stream, quiet=quiet)
            if batch:
                number += 1
                try:
                    reply = yield from store.commit(state.version, batch, f"{process.name}#{number}")
                except RecordCorrupt:
                    return
                if isinstance(reply, effects.Committed):
                    world.note("person", *_entry_of(batch))

    def at_once(self, process: "SimProcess", what: str, escalation: str) -> "Body":
        """Read, then commit one command, or the answer to one question: what an entry of a schedule asks for."""
        store = self._world.store_of(process)
        state = yield from self._look(store, 0)
        if state is None or state.settled:
            return False
        if what == "answer":
            question = state.escalations.get(escalation)
            if question is None or question.answered_at is not None:
                return False
            batch = self._answer(state, question, resubmit=True)
        else:
            wish = command(state, cast("Command", what), self._world.now, self._world.bugs)
            batch = () if isinstance(wish, Refusal) else wish
        if not batch:
            return False
        reply = yield from store.commit(state.version, batch, f"{process.name}#1")
        return isinstance(reply, effects.Committed)

    def _look(self, store: "WatchedStore", have: int) -> "effects.Process[JobState | None]":
        """Read the record; None if it cannot be read any more."""
        ledger = self._world.ledger
        while True:
            try:
                reply = yield from store.read(have)
            except RecordCorrupt:
                return None
            if isinstance(reply, effects.Batches):
                return None if ledger.tampered else ledger.at(reply.version)
            if isinstance(reply, effects.Tombstoned):
                return None
            yield effects.Sleep(until_ns=self._world.now + NS_PER_S)

    def _wish(self, state: JobState, stream: Stream, *, quiet: bool) -> ev.Batch:
        """Return what the operator commits now; empty for nothing."""
        if state.settled:
            return ()
        question = next(
            (escalation for escalation in state.escalations.values() if escalation.answered_at is None), None
        )
        if question is not None and (quiet or happens(stream, _ANSWER_PPM)):
            if self._class.first_answer_moot and not quiet and question.id.endswith("/1"):
                return (ev.EscalationAnswered(id=question.id, answer="moot", at=self._world.now),)
            return self._answer(state, question, resubmit=pick(stream, (False, True)))
        if quiet:
            return ()
        weights = dict(self._class.weights) | {"resubmit": self._class.resubmit, "give_up": self._class.give_up}
        if state.hold is not None and state.hold.why == "shared" and self._world.profile.shape == "slurm":
            weights["release"] = _RELEASE_WHILE_CEASING
        possible = self._commands(state)
        chosen = weighted(stream, [_NOTHING, *[(name, weights[name]) for name in possible]])
        wish = command(state, chosen, self._world.now, self._world.bugs) if chosen in possible else ()
        return () if isinstance(wish, Refusal) else wish

    def _commands(self, state: JobState) -> list[Command]:
        """Return the commands that are legal; the same record is not judged twice, for no rule of theirs asks the time."""
        if state is not self._judged:
            now = self._world.now
            bugs = self._world.bugs
            self._possible = [name for name in COMMANDS if not isinstance(command(state, name, now, bugs), Refusal)]
            self._judged = state
        return self._possible

    def _answer(self, state: JobState, question: Escalation, *, resubmit: bool) -> ev.Batch:
        """Answer a question as an operator would who looks at what it is about."""
        world = self._world
        subject = question.subject
        wanted: ev.Answer
        match question.kind:
            case "start_unresolved":
                wanted = "abandon"
            case "held":
                wanted = "release" if state.hold is not None and str(state.hold.at) == subject else "moot"
            case "launch_exhausted":
                wanted = "resubmit" if resubmit and state.has_retries(state.submissions[-1].resume) else "give_up"
            case "call_stuck":
                wanted = "checked" if subject in state.stalled else "moot"
            case "stop_stuck":
                wanted = "node_confirmed_dead" if world.scheduler.act(subject, "power_off") else "checked"
            case "object_missing":
                gone = world.scheduler.backend.get(JOB, subject) is None
                wanted = "moot" if state.objects[subject].verified else "confirmed_gone" if gone else "checked"
        choices: tuple[ev.Answer, ...] = (wanted, "moot")
        for attempt in choices:
            given = answer(state, question.id, attempt, world.now, world.bugs)
            if not isinstance(given, Refusal):
                return given
            if wanted == "confirmed_gone":
                return ()  # a requeue call is still open: the question is answered once it is closed
        return ()


def _entry_of(batch: ev.Batch) -> tuple[str, ...]:
    """Return what a schedule calls a command or an answer."""
    first = batch[0]
    return ("answer", first.id) if isinstance(first, ev.EscalationAnswered) else (_NAMES[type(batch[-1])],)
