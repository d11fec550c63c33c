"""The conformance suite for host kinds (§6.4).

Subclass `HostKindConformance` in a test module, name the kind, a raw `kind_config` and a strategy for its messages; pytest then
collects its tests. It works for host kinds of any project.
"""

from collections.abc import Sequence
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
    accepted_mutations,
    describe_invalid_host,
    describe_invalid_kind,
)
from simharness.simulator.rng.streams import Root
from simharness.simulator.scenario.mutations import PeerSlow
from simharness.simulator.scenario.scenario import PeerDecl
from simharness.simulator.scenario_files.kind_config import resolve_config
from simharness.support import canonical_json

HostInput = tuple[int, HostMessage | None]
"""(nanoseconds since the input before, what reaches `recv`, or None for a tick)."""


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
        """Copy the test functions into each subclass. Hypothesis stores examples by function; host kinds must not share them."""
        for name in [name for name in dir(HostKindConformance) if name.startswith("law_")]:
            law = getattr(HostKindConformance, name)
            own = FunctionType(law.__code__, law.__globals__, name.replace("law_", "test_", 1))
            own.__doc__, own.__qualname__ = law.__doc__, f"{cls.__qualname__}.{own.__name__}"
            own.__module__, own.__annotations__ = cls.__module__, dict(law.__annotations__)
            setattr(cls, own.__name__, given(data=st.data())(own))

    def __getattr__(self, name: str) -> Any:
        """Raise a helpful error for a subclass without `kind`."""
        what = f"{type(self).__qualname__} has "
        if name == "kind":
            raise AttributeError(what + "to define `kind`, an instance of the host kind, such as: kind = KIND")
        raise AttributeError(what + f"no attribute {name!r}")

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
        wrong = describe_invalid_host(host, ticked=self.kind.ticks)
        assert wrong is None, wrong
        return host

    def steps(self) -> st.SearchStrategy[list[HostInput]]:
        """Return a strategy for call sequences: ticks, messages, timers, failures and slowdowns, at increasing times."""
        arriving: st.SearchStrategy[HostMessage | None] = st.one_of(
            *([st.none()] if self.kind.ticks else []),
            st.builds(Received, self.messages(), st.sampled_from(self.peer_ids[1:])),
            st.builds(TimerFired, st.integers(0, 7)),
            st.builds(SendFailed, st.sampled_from(self.peer_ids[1:]), st.just("lossy")),
        )
        if PeerSlow.kind in accepted_mutations(self.kind):
            arriving = st.one_of(arriving, st.builds(SlowedDown, st.sampled_from((100, 50, 300, 2_000))))
        return st.lists(st.tuples(st.sampled_from((0, 1, self.tick_period_ns)), arriving), max_size=12)

    def drive(self, host: Host, inputs: Sequence[HostInput]) -> list[list[Action]]:
        """Make the calls and return the actions of each, without the final state snapshot."""
        now_ns, answers = 0, []
        if hasattr(host, "start"):
            answers.append(list(host.start(now_ns)))
        for gap_ns, message in inputs:
            now_ns += gap_ns
            answers.append(list(host.tick(now_ns) if message is None else host.recv(message, now_ns)))
        return answers

    def test_trait_conformance(self) -> None:
        """§6.4 Trait conformance: the members of §6.1 exist, and the tag is not empty."""
        assert (why := describe_invalid_kind(self.kind)) is None, f"`kind` is not a host kind: {why}"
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
        inputs, seed = data.draw(self.steps()), data.draw(st.integers(0, 3))
        first, second = self.build(seed), self.build(seed)
        assert self.drive(first, inputs) == self.drive(second, inputs)
        assert first.snapshot() == second.snapshot()

    def law_actions_are_well_formed(self, data: st.DataObject) -> None:
        """Every returned action follows §4.6: events can be written, targets are known, and encodings match the codec."""
        host = self.build()
        for action in (item for answer in self.drive(host, data.draw(self.steps())) for item in answer):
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
