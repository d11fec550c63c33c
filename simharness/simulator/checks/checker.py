"""`Checker`, the base class for evaluating one assertion against one run.

A run produces *records*: events, and snapshots of a host's state. Each record has a virtual time and
a *key*, a number by which a verdict can cite it. An *instant* is one value of virtual time.

`EventRouter` drives a checker in this order:

1. It asks which records the checker wants: `subscriptions`, `snapshot_hosts` and `awaited`.
2. It passes those records to the handlers, and calls `on_passed` for each time given to `wake`.
3. It calls `on_end`, unless the checker has already called `conclude`.

After `conclude`, handlers still receive the remaining records of the current instant.

Records arrive in emission order during a run, and in file order afterwards. A checker must reach the
same outcome either way. The orders differ in two cases: a `CacheStateChange` event may be back-dated,
and a bundle does not order a snapshot relative to the events of its instant. A checker therefore
judges an instant only once it is over.
"""

from collections.abc import Callable
from functools import cached_property
from traceback import walk_tb
from typing import Any, Final, Literal, NamedTuple, get_args

import msgspec

from simharness.simulator.scenario.assertions import MissedUpdate, Outcome
from simharness.simulator.scenario.checks import Event  # noqa: TC001  # the router loads it anyway
from simharness.support.checked import checked
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import describe_exception, shown

Payload = dict[str, Any]
"""An event's data, as a `Handler` receives it: a dictionary with a `kind` key.

Example:
    >>> def is_deletion(event: sim.extension.Payload) -> bool:
    ...     return event["kind"] == "Stored" and event["value"] is None
"""
Handler = Callable[[int, str | None, Payload, int], None]
"""A `Subscription`'s callback. It takes the time in nanoseconds, the host, the `Payload` and the record key.

The host is None for an event that belongs to no peer.

Example:
    >>> def on_stored(self, at_ns, host, event, key):
    ...     if event["value"] is None:
    ...         self.violated(sim.extension.EvidenceRef(at_ns, "", key))
"""


_Decision = Literal["Pass", "Fail"]

WHOLE_STREAM: Final = -1
"""The key of an `EvidenceRef` that cites the whole event stream, because an expected event is missing."""


RUN_LONGER: Final = (
    "More time may help (`duration_ns` in a file; `quiet_ms`, `max_duration_ms` in a property), "
    "or shorter and fewer faults"
)
"""The next step for a verdict that more time could decide."""


class EvidenceRef(msgspec.Struct, frozen=True, order=True, gc=False):
    """A reference to an event or state snapshot, as evidence for a verdict. `key` is the key that the handler received.

    References sort by time, then events before snapshots, then by host and key.

    Example:
        >>> def on_snapshot(self, at_ns, host, snapshot, key):
        ...     if snapshot.body["balance"] < 0:
        ...         self.violated(sim.extension.EvidenceRef(at_ns, host, key))
    """

    at_ns: int
    host: str
    """The state snapshot's host; empty for an event."""
    key: int


class SnapshotView:
    """A host's state snapshot, as `Checker.on_snapshot` receives it. `body` is the whole JSON object.

    A host that tracks the states of other peers lists them under `peers`.

    Example:
        >>> view = sim.extension.SnapshotView({"term": 3, "peers": [{"peer": "b", "state": "Alive"}]})
        >>> view.body["term"], view.state("b"), view.state("c")
        (3, 'Alive', 'Unknown')
    """

    UNKNOWN: Final = "Unknown"
    """The state of a peer for which the host has no entry."""

    def __init__(self, body: dict[str, Any]) -> None:
        self.body = body

    @cached_property
    def states(self) -> dict[str, str]:
        """The states of the peers that the host has an entry for."""
        peers = self.body.get("peers")
        if not isinstance(peers, list):
            return {}
        states = {}
        for entry in peers:
            if isinstance(entry, dict) and type(entry.get("peer")) is str:
                states[entry["peer"]] = str(entry.get("state", self.UNKNOWN))
        return states

    def state(self, peer: str) -> str:
        """Return the state of one peer."""
        return self.states.get(peer, self.UNKNOWN)


class CheckerError(ArgumentError):
    """A checker raised an exception, or broke a rule of its protocol."""

    def __init__(self, checker: object, rule: str) -> None:
        super().__init__(type(checker).__qualname__, rule)


@checked
class Subscription(NamedTuple):
    """A subscription to the events of `kind` whose `field` is `value`.

    The field `host_id` means the host that recorded the event. An empty field matches every event of the kind.

    Example:
        >>> def subscriptions(self):
        ...     return (
        ...         sim.extension.Subscription("Stored", "host_id", "a", self.on_stored),
        ...         sim.extension.Subscription("Mutation", "", "", self.on_fault),
        ...     )
    """

    kind: str
    field: str
    value: str
    handler: Handler


class SharedState:
    """Shared by the checkers of one evaluation: they report final outcomes here and request calls at given times."""

    def __init__(self) -> None:
        self.decided: list[int] = []
        """Indices of decided assertions, in the order in which they were decided."""
        self.wake_requests: list[tuple[int, int]] = []
        """Requests `(time, index)` that the event router has not read yet."""
        self.has_new_subscriptions = False
        """Whether a checker has changed its subscriptions."""
        self.events: list[Event] | None = None
        """Every event so far. The router keeps them if a checker has set this to a list."""


class Checker:
    """The state of one assertion in one run. `Assertion.checker` creates it.

    A subclass subscribes to events, and calls `conclude` as soon as no later record can change the verdict.

    Example:
        >>> class NoWriteChecker(sim.extension.Checker):
        ...     def subscriptions(self):
        ...         return (sim.extension.Subscription("Stored", "", "", self.on_stored),)
        ...
        ...     def on_stored(self, at_ns, host, event, key):
        ...         self.violated(sim.extension.EvidenceRef(at_ns, "", key))
        ...
        ...     def on_end(self, end_ns, *, cut):
        ...         self.pass_unless_cut(cut)
        >>> class NoWrite(sim.extension.SafetyAssertion, frozen=True, tag="example:NoWrite"):
        ...     def checker(self, scenario):
        ...         return NoWriteChecker()
        >>> sim.simulate(replace(scenario, assertions=(NoWrite(),))).verdicts[0].outcome
        'Fail'
    """

    keeps_listening = False
    """Whether the checker still needs records after its verdict is final, to improve the evidence."""

    def __init__(self) -> None:
        # Placeholders until `attach`, so that a constructor can already call `wake` or `conclude`.
        self._shared = SharedState()
        self._index = 0
        self.outcome: Outcome | None = None
        self.evidence: tuple[EvidenceRef, ...] = ()
        self.note = ""
        """An explanation of the outcome, where the cited records do not explain it."""
        self.broken_rule = ""
        """For a checker of several rules: the name of the one that has failed. Each name is a distinct failure."""
        self.missed_update: MissedUpdate | None = None
        """Set this if the failure is that one peer never learned the truth about another."""
        self.failing_index = -1
        """Which record of the evidence is the failing one: -1 for the last, 0 for the first."""

    def attach(self, shared: SharedState, index: int) -> None:
        """Join an evaluation as its assertion number `index`. The constructor's requests move to the shared state.

        :meta private:
        """
        shared.wake_requests += [(at_ns, index) for at_ns, _ in self._shared.wake_requests]
        if self.outcome is not None:
            shared.decided.append(index)
        if shared.events is None:
            shared.events = self._shared.events
        self._shared = shared
        self._index = index

    def subscriptions(self) -> tuple[Subscription, ...]:
        """Return the events that this checker reads. Later calls must not add event kinds, which the run may no longer build."""
        return ()

    def snapshot_hosts(self) -> tuple[str, ...]:
        """Return the hosts whose state snapshots this checker reads."""
        return ()

    def awaited(self) -> str | None:
        """Return the host whose first record this checker waits for."""
        return None

    def on_snapshot(self, at_ns: int, host: str, snapshot: SnapshotView, key: int) -> None:
        """Handle a state snapshot from one of the `snapshot_hosts`."""
        raise NotImplementedError  # a subclass that asks for this call defines it

    def on_presence(self, ref: EvidenceRef) -> None:
        """Handle the awaited host's first record, and its other records from the same instant."""
        raise NotImplementedError  # a subclass that asks for this call defines it

    def on_passed(self, at_ns: int) -> None:
        """Handle the end of the instant `at_ns`, which `wake` requested."""
        raise NotImplementedError  # a subclass that asks for this call defines it

    def on_end(self, _end_ns: int, *, cut: bool) -> None:
        """Decide the verdict at the end of the run. Every instant up to `end_ns` is over.

        A window that ends after the run is Inconclusive. So is a rule about the whole run if the run was `cut` short.
        Checkers of whole runs override this method.
        """
        if cut:
            self.cut_short()
        else:
            self.inconclusive("the run ended before it was decided", RUN_LONGER)

    def wake(self, at_ns: int) -> None:
        """Schedule a call to `on_passed(at_ns)`."""
        self._shared.wake_requests.append((at_ns, self._index))

    def resubscribe(self) -> None:
        """Make the router read the subscriptions again, from the next instant on."""
        self._shared.has_new_subscriptions = True

    def conclude(self, outcome: _Decision, *evidence: EvidenceRef) -> None:
        """Make the verdict a final Pass or Fail. A Fail needs evidence. For the third outcome, call `inconclusive`.

        Raises:
            InputError: If the verdict is unknown or already final, or if the evidence is missing.
        """
        if outcome not in get_args(_Decision):
            rule = f"concluded {shown(outcome)}; write Pass or Fail, or call `inconclusive(reason, next_step)`"
            raise CheckerError(self, rule)
        if outcome == "Fail" and not evidence:
            rule = "concluded Fail without evidence; pass the EvidenceRef of the record that is responsible"
            raise CheckerError(self, rule)
        self._decide(outcome, evidence)

    def _decide(self, outcome: Outcome, evidence: tuple[EvidenceRef, ...]) -> None:
        if self.outcome is not None:
            raise CheckerError(self, "concluded twice; call `conclude` only while `outcome` is None")
        self.outcome = outcome
        self.evidence = evidence
        self._shared.decided.append(self._index)
        self.resubscribe()

    def inconclusive(self, reason: str, next_step: str, *evidence: EvidenceRef) -> None:
        """Conclude Inconclusive. `reason` says what is missing, and `next_step` what the user can do about it.

        Example:
            >>> def on_end(self, end_ns, *, cut):
            ...     self.inconclusive("no lease was granted", "Add a client that asks for one")
        """
        self._decide("Inconclusive", evidence)
        self.note = f"{reason}. {next_step}"

    def cut_short(self) -> None:
        """Conclude Inconclusive because the run was cut short."""
        self.inconclusive("the run was cut short", "Fix the abort or the failure that ended it, and run again")

    def pass_unless_cut(self, cut: bool) -> None:  # noqa: FBT001  # the argument of `on_end`, passed on
        """Decide a rule about the whole run that no record has violated: Pass, or Inconclusive if the run was `cut` short."""
        if cut:
            self.cut_short()
        else:
            self.conclude("Pass")

    def violated(self, ref: EvidenceRef) -> None:
        """Fail because of the record `ref`. Of several violations in one instant, cite the one that sorts first."""
        if self.outcome is None:
            self.conclude("Fail", ref)
        elif self.evidence and ref.at_ns == self.evidence[0].at_ns and ref < self.evidence[0]:
            self.evidence = (ref,)


def checker_raised(error: BaseException, caller: object) -> CheckerError:
    """Return the error that reports an exception in a checker. It names the checker in the traceback, or else `caller`."""
    # Read from the traceback, so that the router need not note the current checker for each event.
    instances = (frame.f_locals.get("self") for frame, _ in walk_tb(error.__traceback__))
    checker = next((instance for instance in instances if isinstance(instance, Checker)), caller)
    return CheckerError(checker, f"raised {describe_exception(error)}")


def whole_stream(at_ns: int) -> EvidenceRef:
    """Return the evidence that an expected event did not occur by `at_ns`.

    Example:
        >>> def on_end(self, end_ns, *, cut):  # no leader was elected
        ...     if cut:
        ...         self.cut_short()
        ...     else:
        ...         self.conclude("Fail", sim.extension.whole_stream(end_ns))
    """
    return EvidenceRef(at_ns, "", WHOLE_STREAM)


def recorded_mutation(event: Payload) -> Payload:
    """Return the mutation in a `Mutation` event; empty for any other event.

    Example:
        >>> kill = sim.fault.PeerKill(at_ns=0, peer="a")
        >>> (fault,) = sim.simulate(replace(scenario, mutations=(kill,))).trace.of_kind("Mutation")
        >>> sim.extension.recorded_mutation(fault.event)
        {'at_ns': 0, 'kind': 'peer_kill', 'peer': 'a'}
    """
    mutation = event.get("mutation")
    return mutation if isinstance(mutation, dict) else {}


def int_field(event: Payload, field: str) -> int:
    """Return an integer field of an event; 0 if it is missing or has another type.

    Example:
        >>> event = {"kind": "Elected", "term": 3}
        >>> sim.extension.int_field(event, "term"), sim.extension.int_field(event, "votes")
        (3, 0)
    """
    value = event.get(field)
    return value if type(value) is int else 0
