"""Mutations: the faults, repairs and commands that a scenario applies to a running system (§5.5).

A mutation is an immutable value. It takes effect at the virtual time `at_ns`, unless it waits for an
event (see `triggers.py`). Its class defines:

- the fields, which are the keys in scenario files and bundles;
- the effect: `take_effect` and `steps`;
- the answers that other code needs about that effect, such as `halts_peer`, `is_crash` and `symptoms`;
- how a search draws it: `is_possible`, `draw_target` and `drawn_from`;
- whether it disturbed the run: `count_effects`;
- its milder forms, for the shrinker: `drawn_from`, `milder` and `narrower`;
- its description in reports: `describe`.

Most of that comes from base classes, or *families*. `PeerMutation`, `LinkMutation` and `NetworkMutation` say
what a mutation hits. `TimedFault`, `LastingFault` and `Recovery` say how it ends. A family declares its fields
only for the type checker. Each mutation lists its own, because their order is the order of the keys in files.

A new fault of a peer needs nothing else. `network/` applies the faults of links, relays and messages, and matches on their classes.
The classes of the core are in `faults/`, and `plugins/fault_classes.py` finds any class by its name.
"""

import sys
from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal, Protocol, Self, TypeVar

import msgspec

from simharness.simulator.disk.faults import DiskFaults
from simharness.simulator.disk.interface import CrashableDisk
from simharness.simulator.scenario.fault_interfaces import AcceptingKind, Draw, Evidence, Source, Targets
from simharness.simulator.scenario.links import LinkRef, RelayDecl
from simharness.support.checked_struct import CheckedStruct

_Target = TypeVar("_Target")

_MAX_NAMES: Final = 4
"""A description lists at most this many peers or links."""

Symptoms = tuple[Literal["outage error", "disk error", "lost child process", "exit status"], ...]
OUTAGE_SYMPTOMS: Final[Symptoms] = ("outage error", "exit status")
"""The failures of a service that cannot reach another one in time."""

LOADED_CLASSES: Final[dict[str, type["Mutation"]]] = {}
"""The classes that this process has imported, by kind. A plugin's class is added when its name is looked up."""


class HasRelays(Protocol):
    """The part of a `Scenario` that the end of a fault depends on."""

    @property
    def relays(self) -> tuple[RelayDecl, ...]:
        """The declared relays."""


class Controls(Protocol):
    """What a mutation can do to the peers of a run. `FaultRuntime` implements it, and documents each method."""

    def apply_now(self, mutation: "Mutation") -> None: ...
    def apply_later(self, mutation: "Mutation") -> None: ...
    def notify(self, peer_id: str, notice: Any) -> None: ...
    def leave_for_host(self, peer_id: str, fault: "Mutation") -> None: ...
    def record(self, peer_id: str, event: dict[str, Any]) -> None: ...
    def power_off(self, peer_id: str, *, keeps_names: bool) -> None: ...
    def power_on(self, peer_id: str, *, preserve_state: bool) -> None: ...
    def end_process(self, peer_id: str, notice: Any) -> None: ...
    def instance_of(self, peer_id: str) -> int: ...
    def has_halted(self, peer_id: str) -> bool: ...
    def pause(self, peer_id: str, duration_ns: int, *, last_sender_first: bool) -> None: ...
    def slow_down(self, peer_id: str, duration_ns: int, factor_x100: int) -> None: ...
    def set_clock_offset(self, peer_id: str, offset_ns: int) -> None: ...
    def set_clock_drift(self, peer_id: str, drift_ppm: int) -> None: ...
    def disk_of(self, peer_id: str) -> CrashableDisk | None: ...
    def disk_faults_of(self, peer_id: str) -> DiskFaults: ...
    def give_command(self, peer_id: str, call: str, key: Any, argument: Any) -> None: ...


class _StructTag:
    """Reads the `tag` of a struct, from its class or from an instance."""

    def __get__(self, instance: object, owner: type[msgspec.Struct]) -> str:
        return str(owner.__struct_config__.tag)


class _MutationType(msgspec.StructMeta):
    """Names a user's class `module:Class`, unless it has a `tag`, and makes its fields keyword-only."""

    def __new__(cls, name: str, bases: tuple[type, ...], namespace: dict[str, Any], **options: Any) -> Any:
        module = namespace["__module__"]
        is_ours = module.startswith("simharness.")
        if not is_ours and "tag" not in options:
            from simharness.support.code_reference import reference_to  # noqa: PLC0415  # slow to import

            file = getattr(sys.modules.get(module), "__file__", None)
            options["tag"] = reference_to(module, namespace.get("__qualname__", name), file)
        options["kw_only"] = True
        new_class: Any = super().__new__(cls, name, bases, namespace, **options)
        # A user's own `tag` is left out, so that it cannot replace a class of ours.
        if (tag := options.get("tag")) and (is_ours or ":" in tag):
            LOADED_CLASSES[tag] = new_class
        return new_class


class Mutation(CheckedStruct, frozen=True, kw_only=True, tag_field="kind", metaclass=_MutationType):
    """The base class of all faults, repairs and commands.

    Example:
        >>> script: list[sim.fault.Mutation] = [sim.fault.PeerKill(at_ns=0, peer="a")]
    """

    kind: ClassVar[_StructTag] = _StructTag()
    """The name of the class in scenario files, events and counters, such as `peer_kill`."""

    at_ns: int = 0
    """A scenario file must give it. `world.inject` and `Triggered` set the time themselves."""

    # --- the effect ------------------------------------------------------------------------------------------------

    is_recorded: ClassVar[bool] = True
    """False for a step of another fault that gets no separate record."""
    precedes_start: ClassVar[bool] = False
    """Whether such a fault at time 0 is applied before an external host starts, as a full disk is."""
    needs_driver: ClassVar[bool] = False
    """Whether it has an effect only in a scenario with a table `[test]`."""

    def take_effect(self, _run: Controls, /) -> None:
        """Act on the peers. The engine has recorded the mutation, and the network has applied its part."""

    def steps(self) -> Sequence["Mutation"]:
        """Return the mutations that this one consists of. The engine applies and records each at its own time."""
        return ()

    def mistakes(self) -> Iterable[tuple[str, str]]:
        """Return each field that contradicts another one, with the rule that it breaks."""
        return ()

    def guard(self) -> str | None:
        """Return the kind of an assertion that checks that this fault still strikes when a saved file is replayed."""
        return None

    @classmethod
    def is_accepted_by(cls, host_kind: AcceptingKind, /) -> bool:
        """Tell whether such a mutation may name a peer of this host kind in `peer` or `peers`."""
        return issubclass(cls, tuple(host_kind.accepts))

    # --- questions about the effect --------------------------------------------------------------------------------

    is_command: ClassVar[bool] = False
    """Whether it is workload, and neither a fault nor a repair."""
    halts_peer: ClassVar[bool] = False
    """Whether such a fault pauses or stops a process."""
    is_reboot: ClassVar[bool] = False
    """Whether it powers a peer off and on again, so that the option `down_ms` sets its length."""
    begins_shutdown: ClassVar[bool] = False
    """Whether the process stops by itself, so that it may run on for an unknown time."""
    symptoms: ClassVar[Symptoms] = ()
    """The failures that it can cause in a correct service. By default, a fault excuses no error."""

    def is_crash(self) -> bool:
        """Tell whether the fault does nothing but kill peers without warning, and perhaps restart them."""
        return False

    # --- the target ------------------------------------------------------------------------------------------------

    @abstractmethod
    def peers_hit(self) -> tuple[str, ...]:
        """Return the peers that this mutation names. A link fault or a cut hits both ends."""
        raise NotImplementedError(f"{type(self).__name__} must define `peers_hit`")

    def peers_targeted(self) -> tuple[str, ...]:
        """Return the peers whose machine or process the fault hits. A fault of the network has none."""
        return ()

    def aimed_at(self, *, peer: str, cut: LinkRef, links: tuple[LinkRef, ...]) -> Self:
        """Return a retargeted copy for use in `Triggered`, with `at_ns` 0.

        Each class uses at most one argument.

        Args:
            peer: The target of a peer fault.
            cut: The two sides of a partition or a one-way cut.
            links: The target of a link fault.
        """
        return msgspec.structs.replace(self, at_ns=0)._with_target(peer, cut, links)  # noqa: SLF001  # a copy of `self`

    @abstractmethod
    def _with_target(self, peer: str, cut: LinkRef, links: tuple[LinkRef, ...], /) -> Self:
        raise NotImplementedError(f"{type(self).__name__} must define `_with_target`")

    def following_event(self, at_ns: int, _recorder: str, /) -> Self:
        """Return the copy that a trigger applies at `at_ns`, after an event of the given peer."""
        return msgspec.structs.replace(self, at_ns=at_ns)

    # --- the end ---------------------------------------------------------------------------------------------------

    @abstractmethod
    def over_ns(self) -> int:
        """Return when the effect is over. For a lasting fault, return when it begins."""
        raise NotImplementedError(f"{type(self).__name__} must define `over_ns`")

    def is_lasting(self) -> bool:
        """Tell whether this fault lasts until another mutation ends it."""
        return False

    def end(self, _at_ns: int, _scenario: HasRelays, /) -> tuple["Mutation", ...]:
        """Return the mutations that end this fault at the given time. Only a lasting fault has any."""
        return ()

    def is_end(self, scenario: HasRelays, /) -> bool:
        """Tell whether this mutation only ends faults, as a heal or a clock offset of 0 does."""
        # A mutation that equals its own repair already restores the normal state.
        return self in self.end(self.at_ns, scenario)

    def faulty_settings(self, _scenario: HasRelays, /) -> Mapping[tuple[str, ...], bool]:
        """For a fault of a clock or a relay, map each setting that it changes to whether the new value needs a repair."""
        return {}

    def with_duration(self, _duration_ns: int, /) -> Self:
        """Return a copy with this `duration_ns`, if the fault has that field."""
        return self

    # --- the search ------------------------------------------------------------------------------------------------

    drawn_from: ClassVar[Mapping[str, Source]] = {}
    """The fields that are drawn after the target, in order, each with its source."""
    is_default: ClassVar[bool] = False
    """Whether `sim.faults()` includes this kind: it is common in practice, and correct code must survive it."""
    listed_after: ClassVar[str | None] = None
    """The kind that precedes a plugin's kind in the list of all kinds. By default it comes last."""
    follows_events: ClassVar[bool] = False
    """Whether a property also injects it after events, when any peer may be the target."""
    plan_weight: ClassVar[int] = 1
    """How likely the nemesis chooses this kind. Most known bugs of replicated systems need a partition, a pause or a crash."""
    is_background: ClassVar[bool] = False
    """Whether the nemesis may keep it active during a whole plan, because it widens the races that other faults need."""
    needs_observer: ClassVar[bool] = False
    """Whether `count_effects` reads more than the records, so that the run needs a `DeliveryObserver`."""
    strike_event: ClassVar[str | None] = None
    """The event with which a host reports each strike of the fault. The system does not cause it, so it triggers no fault."""

    @classmethod
    @abstractmethod
    def is_possible(cls, state: Targets, /) -> bool:
        """Tell whether such a fault makes sense now."""
        raise NotImplementedError(f"{cls.__name__} must define `is_possible`")

    @classmethod
    def applies_to(cls, start: Targets, /) -> bool:
        """Tell whether such a fault can ever make sense in a scenario, given the state at its start."""
        return cls.is_possible(start)

    @classmethod
    def can_follow_event(cls, _state: Targets, /) -> bool:
        """Tell whether such a fault can follow an event now, no matter which peer records it."""
        return cls.follows_events

    @classmethod
    def sources(cls) -> Mapping[str, Source]:
        """Return `drawn_from`, with any fields that a family adds."""
        return cls.drawn_from

    @classmethod
    def draw_target(cls, _draw: Draw, /) -> dict[str, Any]:
        """Draw the fields that say what the fault hits."""
        return {}

    @classmethod
    def draw(cls, draw: Draw, at_ns: int, /) -> Self:
        """Draw a fault. It must be possible."""
        target = cls.draw_target(draw)
        values = {field: draw.value(source) for field, source in cls.sources().items()}
        return cls(at_ns=at_ns, **target, **values)

    @abstractmethod
    def count_effects(self, evidence: Evidence, /) -> int:
        """Count what the fault has visibly disturbed. With 0, it has tested nothing."""
        raise NotImplementedError(f"{type(self).__name__} must define `count_effects`")

    # --- the shrinker ----------------------------------------------------------------------------------------------

    @property
    def is_random(self) -> bool:
        """Whether the fault strikes at many random points, of which a failure may need only one."""
        return False

    def milder(self) -> Iterable[Self]:
        """Return weaker variants, besides those with a milder value of one field in `drawn_from`."""
        return ()

    def narrower(self, _may_hit_one: Callable[[Iterable[str]], bool], /) -> Iterable[Self]:
        """Return variants that hit fewer links or peers. The argument tells whether faults may hit one of some peers."""
        return ()

    def magnitude(self) -> int:
        """Return the sum of all numbers and lengths, which must fall when the fault gets milder.

        A value from a list in `drawn_from` counts as its position there.
        """
        sources = self.sources()
        return sum(_magnitude(getattr(self, field), sources.get(field, ())) for field in self.__struct_fields__)

    # --- reports ---------------------------------------------------------------------------------------------------

    label: ClassVar[str] = ""
    """The name in reports, if the kind is not clear enough."""

    def describe(self) -> str:
        """Return a few words for reports. They add the time and the field `peer`."""
        return self.label or self.kind.replace("_", " ")


def _magnitude(value: Any, source: Source) -> int:
    if not isinstance(source, str) and value in source:
        return source.index(value)
    if isinstance(value, int):
        return abs(value)
    return len(value) if isinstance(value, tuple | str | bytes) else int(bool(value))


def smaller_groups(targets: tuple[_Target, ...]) -> list[tuple[_Target, ...]]:
    """Return each target alone, and then the others without it."""
    if len(targets) == 1:
        return []
    alone = [(target,) for target in targets]
    without_one = [targets[:index] + targets[index + 1 :] for index in range(len(targets))]
    return list(dict.fromkeys([*alone, *without_one]))


def list_names(names: Sequence[str]) -> str:
    """Join the first few names, for a description."""
    omitted = len(names) - _MAX_NAMES
    return ", ".join(names[:_MAX_NAMES]) + (f" and {omitted} more" if omitted > 0 else "")


# --- how a mutation ends ---------------------------------------------------------------------------------------------


class TimedFault(Mutation, frozen=True, kw_only=True):
    """Ends by itself after `duration_ns`."""

    if TYPE_CHECKING:
        duration_ns: int

    def over_ns(self) -> int:
        """Return the end of the duration, plus any `delay_ns`: a delay may begin at the last moment."""
        delay_ns: int = getattr(self, "delay_ns", 0)
        return self.at_ns + self.duration_ns + delay_ns

    def with_duration(self, duration_ns: int, /) -> Self:
        """Return a copy with this duration."""
        return msgspec.structs.replace(self, duration_ns=duration_ns)


class LastingFault(Mutation, frozen=True, kw_only=True):
    """Lasts until another mutation ends it."""

    def over_ns(self) -> int:
        """Return when the fault begins, because it does not know when it will be ended."""
        return self.at_ns

    def is_lasting(self) -> bool:
        """Return True."""
        return True

    @abstractmethod
    def end(self, at_ns: int, scenario: HasRelays, /) -> tuple[Mutation, ...]:
        """Return the mutations that end this fault at `at_ns`."""
        raise NotImplementedError(f"{type(self).__name__} must define `end`")


class Recovery(Mutation, frozen=True, kw_only=True):
    """Only ends lasting faults."""

    def over_ns(self) -> int:
        """Return `at_ns`, because a recovery takes no time."""
        return self.at_ns

    def is_end(self, _scenario: HasRelays, /) -> bool:
        """Return True."""
        return True


# --- what a mutation hits --------------------------------------------------------------------------------------------


class PeerMutation(Mutation, frozen=True, kw_only=True):
    """Hits one peer, whose host kind must accept it. The engine applies it."""

    if TYPE_CHECKING:
        peer: str

    def peers_hit(self) -> tuple[str, ...]:
        """Return the peer."""
        return (self.peer,)

    def peers_targeted(self) -> tuple[str, ...]:
        """Return the peer."""
        return (self.peer,)

    def _with_target(self, peer: str, _cut: LinkRef, _links: tuple[LinkRef, ...], /) -> Self:
        return msgspec.structs.replace(self, peer=peer)

    def at_peers(self, other_ends: Mapping[str, str | None], /) -> list[Self]:
        """Return a copy for each target of the nemesis. A target maps to the peer that it has just talked to, if any."""
        return [msgspec.structs.replace(self, peer=peer) for peer in other_ends]

    @classmethod
    def is_possible(cls, state: Targets, /) -> bool:
        """Tell whether the fault may hit some peer."""
        return any(state.takes(cls.kind, peer) for peer in state.peers)

    @classmethod
    def can_follow_event(cls, state: Targets, /) -> bool:
        """Tell whether the fault may follow events, and any peer can be its target."""
        return cls.follows_events and state.all_accept(cls.kind)

    @classmethod
    def draw_target(cls, draw: Draw, /) -> dict[str, Any]:
        """Draw the peer."""
        return {"peer": draw.pick(draw.state.peers, lambda peer: draw.state.takes(cls.kind, peer))}


class StrikingFault(PeerMutation, TimedFault, frozen=True, kw_only=True):
    """Strikes at lines of a peer's code, and reports each strike with a `strike_event`.

    A *random* fault strikes anywhere with some probability. A *single* fault strikes once, at the nth visit of `line`.
    """

    if TYPE_CHECKING:
        line: str | None = None

    @property
    def is_random(self) -> bool:
        """Whether it strikes anywhere, and not at one line."""
        return self.line is None

    @abstractmethod
    def repeating(self, strike: Mapping[str, Any], at_ns: int, /) -> Self | None:
        """Return a single fault that repeats an event of this peer exactly, or None if this fault cannot have caused it."""
        raise NotImplementedError(f"{type(self).__name__} must define `repeating`")

    @abstractmethod
    def at_line(self, line: str | None, nth: int, /) -> Self:
        """Return a single fault that strikes as hard as this fault can."""
        raise NotImplementedError(f"{type(self).__name__} must define `at_line`")


class LinkMutation(TimedFault, frozen=True, kw_only=True):
    """Hits some links for a while. Each `Link` applies it."""

    if TYPE_CHECKING:
        links: tuple[LinkRef, ...]

    symptoms = OUTAGE_SYMPTOMS

    def peers_hit(self) -> tuple[str, ...]:
        """Return both ends of each link."""
        return tuple([end for link in self.links for end in (link.source, link.target)])

    def _with_target(self, _peer: str, _cut: LinkRef, links: tuple[LinkRef, ...], /) -> Self:
        return msgspec.structs.replace(self, links=links)

    @classmethod
    def is_possible(cls, state: Targets, /) -> bool:
        """Tell whether a peer that faults may hit has a link."""
        return any(peer in state.senders for peer in state.exposed)

    @classmethod
    def draw_target(cls, draw: Draw, /) -> dict[str, Any]:
        """Draw a peer, and then one of its links, its outbound links, its inbound links, or both."""
        state = draw.state
        centre = draw.pick(state.exposed, lambda peer: peer in state.senders)
        shape = draw.pick(("one", "from", "to", "around"))
        if shape == "one":
            target = draw.pick(state.peers, lambda peer: peer in state.targets_of(centre))
            return {"links": (LinkRef(source=centre, target=target),)}
        outward = tuple(LinkRef(source=centre, target=peer) for peer in state.targets_of(centre))
        inward = tuple(LinkRef(source=peer, target=centre) for peer in state.sources_of(centre))
        return {"links": {"from": outward, "to": inward or outward, "around": outward + inward}[shape]}

    def narrower(self, may_hit_one: Callable[[Iterable[str]], bool], /) -> Iterator[Self]:
        """Yield variants with fewer links."""
        for links in smaller_groups(self.links):
            if may_hit_one(link.source for link in links):
                yield msgspec.structs.replace(self, links=links)

    def describe(self) -> str:
        """Name the links."""
        return f"{super().describe()}: {self._link_names()}"

    def _link_names(self) -> str:
        return list_names([f"{link.source} to {link.target}" for link in self.links])


class NetworkMutation(Mutation, frozen=True, kw_only=True):
    """Hits the whole network, or a relay."""

    def peers_hit(self) -> tuple[str, ...]:
        """Return no peer."""
        return ()

    def _with_target(self, _peer: str, _cut: LinkRef, _links: tuple[LinkRef, ...], /) -> Self:
        return self


# --- plain data ------------------------------------------------------------------------------------------------------


def kind_of(value: msgspec.Struct) -> str:
    """Return the snake_case kind of a mutation or an assertion."""
    tag = value.__struct_config__.tag
    if isinstance(tag, str):
        return tag
    return str(value.kind)  # type: ignore[attr-defined]  # a user's check has a `kind` field instead of a tag


def as_table(value: msgspec.Struct) -> dict[str, Any]:
    """Return a mutation or an assertion as plain data: `at_ns` (if any), `kind`, then its parameters; None is omitted."""
    table: dict[str, Any] = {key: item for key, item in msgspec.to_builtins(value).items() if item is not None}
    head = {key: table.pop(key) for key in ("at_ns", "kind") if key in table}
    # A user's check, and an `UnloadedFault`, have no tag. They keep their parameters in a nested table.
    parameters = {} if value.__struct_config__.tag else table.pop("parameters", {})
    return head | table | parameters
