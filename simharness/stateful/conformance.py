"""A reusable test suite that checks a host kind against the engine's contract (§6.4).

A *host* is the code of one simulated peer: it receives messages and ticks, and returns actions. Its
*kind* validates its configuration, builds it and encodes its messages. These tests call a host
directly, without an engine. Methods named `test_*` are ordinary tests. Each method named `law_*`
becomes a Hypothesis test named `test_*` in every subclass.
"""

from collections.abc import Sequence
from itertools import chain
from types import FunctionType
from typing import Any, ClassVar

from hypothesis import given
from hypothesis import strategies as st

from simharness.simulator.disk.crash import CrashDisk
from simharness.simulator.hosts.host import (
    Action,
    Halt,
    Host,
    HostContext,
    HostMessage,
    Received,
    RecordEvent,
    ScheduleTimer,
    Send,
    SendFailed,
    SlowedDown,
    TimerFired,
)
from simharness.simulator.hosts.kind import (
    Kind,
    PeerFacts,
    describe_invalid_host,
    describe_invalid_kind,
)
from simharness.simulator.rng.streams import Root
from simharness.simulator.scenario.faults.peers import PeerSlow
from simharness.simulator.scenario.scenario import PeerDecl
from simharness.simulator.scenario_files.kind_config import resolve_config
from simharness.support import canonical_json
from simharness.support.checked import check_attributes

HostInput = tuple[int, HostMessage | None]
"""One call of a host: the nanoseconds since the previous call, and a message, or None for a tick."""


class HostKindConformance:
    """Tests that every host kind must pass: determinism, an invertible codec, valid actions and valid state snapshots (§6.4).

    Subclass it in a test module, and define `kind` and `messages`. pytest collects the tests. `peer_ids[0]` is the host under test.

    Example:
        >>> class Sink:
        ...     def __init__(self, context): ...
        ...
        ...     def recv(self, message, now_ns):
        ...         return []
        >>> class TestSink(sim.extension.HostKindConformance):
        ...     kind = sim.JsonKind("example:SINK", Sink)
        ...
        ...     def messages(self):
        ...         return st.lists(st.integers())
        >>> TestSink().test_codec_is_invertible()  # one of the tests
    """

    kind: ClassVar[Kind]
    """An instance of the host kind."""
    kind_config: ClassVar[dict[str, Any]] = {}
    """The configuration of each peer, as in a scenario file."""
    initial_state: ClassVar[str] = "ready"
    """The state in which each peer starts."""
    tick_period_ns: ClassVar[int] = 100_000_000
    """The time between two ticks."""
    peer_ids: ClassVar[tuple[str, ...]] = ("a", "b", "c")
    """The ids of all peers."""

    def __init_subclass__(cls) -> None:
        """Give the subclass its own copy of each law, because Hypothesis stores examples per function."""
        check_attributes(cls, HostKindConformance)
        for name in [name for name in dir(HostKindConformance) if name.startswith("law_")]:
            law = getattr(HostKindConformance, name)
            test = FunctionType(law.__code__, law.__globals__, name.replace("law_", "test_", 1))
            test.__doc__ = law.__doc__
            test.__qualname__ = f"{cls.__qualname__}.{test.__name__}"
            test.__module__ = cls.__module__
            test.__annotations__ = dict(law.__annotations__)
            setattr(cls, test.__name__, given(data=st.data())(test))

    def __getattr__(self, name: str) -> Any:
        """Raise a helpful error for a subclass without `kind`."""
        prefix = f"{type(self).__qualname__} has "
        if name == "kind":
            raise AttributeError(prefix + "to define `kind`, an instance of the host kind, such as: kind = KIND")
        raise AttributeError(prefix + f"no attribute {name!r}")

    def messages(self) -> st.SearchStrategy[Any]:
        """Return a strategy for the host kind's messages, in the form that its hosts pass to `Send`.

        Raises:
            NotImplementedError: If the subclass does not define it.
        """
        name = type(self).__qualname__
        raise NotImplementedError(
            f"{name} has to define `messages`, a method that returns a Hypothesis strategy for what the kind's codec encodes, "
            "such as: def messages(self): return st.binary(max_size=40)"
        )

    def _facts(self, peer_id: str) -> PeerFacts:
        return PeerFacts(
            id=peer_id,
            initial_state=self.initial_state,
            tick_period_ns=self.tick_period_ns,
            peer_ids=self.peer_ids,
        )

    def build(self, seed: int = 0) -> Host:
        """Build the host under test from its validated configuration."""
        peers = []
        for peer_id in self.peer_ids:
            validated = resolve_config(self.kind, self.kind_config, self._facts(peer_id))
            assert validated.errors == (), validated.errors
            state = self.initial_state
            peers.append(
                PeerDecl(id=peer_id, kind=self.kind.kind_tag, initial_state=state, kind_config=validated.config)
            )
        host = self.kind.new(
            HostContext(
                host_id=self.peer_ids[0],
                config=peers[0].kind_config,
                initial_state=self.initial_state,
                tick_period_ns=self.tick_period_ns,
                rng=Root(seed).host_rng(self.peer_ids[0]),
                peers=tuple(peers),
                disk=CrashDisk(),
            )
        )
        problem = describe_invalid_host(host, ticked=self.kind.ticks)
        assert problem is None, problem
        return host

    def steps(self) -> st.SearchStrategy[list[HostInput]]:
        """Return a strategy for call sequences: ticks, messages, timers, failures and slowdowns, at increasing times."""
        ticks = [st.none()] if self.kind.ticks else []
        other_peers = st.sampled_from(self.peer_ids[1:])
        arriving: st.SearchStrategy[HostMessage | None] = st.one_of(
            *ticks,
            st.builds(Received, self.messages(), other_peers),
            st.builds(TimerFired, st.integers(0, 7)),
            st.builds(SendFailed, other_peers, st.just("lossy")),
        )
        if PeerSlow.is_accepted_by(self.kind):
            arriving = st.one_of(arriving, st.builds(SlowedDown, st.sampled_from((100, 50, 300, 2_000))))
        gaps_ns = st.sampled_from((0, 1, self.tick_period_ns))
        return st.lists(st.tuples(gaps_ns, arriving), max_size=12)

    def drive(self, host: Host, inputs: Sequence[HostInput]) -> list[list[Action]]:
        """Make the calls and return the actions of each, without the final state snapshot."""
        now_ns = 0
        actions_per_call = []
        if hasattr(host, "start"):
            actions_per_call.append(list(host.start(now_ns)))
        for gap_ns, message in inputs:
            now_ns += gap_ns
            actions_per_call.append(list(host.tick(now_ns) if message is None else host.recv(message, now_ns)))
        return actions_per_call

    def test_trait_conformance(self) -> None:
        """§6.4 Trait conformance: the members of §6.1 exist, and the tag is not empty."""
        problem = describe_invalid_kind(self.kind)
        assert problem is None, f"`kind` is not a host kind: {problem}"
        host = self.build()
        assert self.kind.kind_tag
        assert host.kind_tag == self.kind.kind_tag
        assert host.id == self.peer_ids[0]

    def test_validation_is_idempotent(self) -> None:
        """Validating a resolved configuration changes nothing, so an emitted scenario loads to the same value (§8.4)."""
        facts = self._facts(self.peer_ids[0])
        resolved = resolve_config(self.kind, self.kind_config, facts).config
        again = resolve_config(self.kind, resolved, facts)
        assert again.errors == ()
        assert again.config == resolved

    def law_codec_is_invertible(self, data: st.DataObject) -> None:
        """§6.4 Codec is invertible: encoding then decoding is the identity."""
        message = data.draw(self.messages())
        wire = self.kind.codec.encode(message)
        assert self.kind.codec.decode(wire) == message
        assert self.kind.codec.encode(self.kind.codec.decode(wire)) == wire
        assert self.kind.codec.frame_overhead(wire.tag) >= 0

    def law_host_determinism(self, data: st.DataObject) -> None:
        """§6.4 Host determinism: same configuration, seed and calls give the same actions and the same snapshot."""
        inputs = data.draw(self.steps())
        seed = data.draw(st.integers(0, 3))
        first = self.build(seed)
        second = self.build(seed)
        assert self.drive(first, inputs) == self.drive(second, inputs)
        assert first.snapshot() == second.snapshot()

    def law_actions_are_well_formed(self, data: st.DataObject) -> None:
        """Every returned action follows §4.6: events can be written, targets are known, and encodings match the codec."""
        host = self.build()
        actions_per_call = self.drive(host, data.draw(self.steps()))
        for action in chain.from_iterable(actions_per_call):
            assert type(action) in (Send, RecordEvent, ScheduleTimer, Halt), action
            if isinstance(action, RecordEvent):
                assert next(iter(action.event)) == "kind"
                assert canonical_json.unwritable(action.event) is None
                assert self.kind.event_kinds is None or action.event["kind"] in self.kind.event_kinds
            elif isinstance(action, Send):
                assert action.to in self.peer_ids[1:]
                assert action.wire in (None, self.kind.codec.encode(action.message))

    def test_snapshot_is_a_json_object(self) -> None:
        """A state snapshot is one JSON object without floats."""
        state = canonical_json.parse(self.build().snapshot())
        assert isinstance(state, dict)
        assert canonical_json.unwritable(state) is None
