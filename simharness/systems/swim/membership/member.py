"""`Member`: a user's description of a membership protocol, its promises and its network."""

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass
from typing import Annotated, Any, Final

from hypothesis import strategies as st
from msgspec import Meta

import simharness as sim
from simharness.extension import Kind
from simharness.scenario import LinkPolicy, RelayDecl
from simharness.support.checked import checked
from simharness.support.errors import ArgumentError
from simharness.support.value_types import PositiveInt

MIN_PEERS: Final = 3
"""An indirect probe needs a third member."""
_MIN_SETTLE_MS: Final = 100
"""The shortest faults last a hundredth of the settle time, and at least a millisecond."""
_LOCAL_NETWORK: Final = sim.links(latency_ms=sim.ints(1, 10))


@checked
@dataclass(frozen=True)
class Member:
    """How to run one member of the cluster, and what the protocol promises.

    Attributes:
        kind: A host kind or its name, such as `"program"` or `"executable"`.
        settle_ms: The *settle time*: the longest that the cluster may need to form, to detect one death or to
            take a member back. Everything that a member does periodically must recur within this time.
        tolerated_outage_ms: The longest cut, loss or pause after which no member may be declared Dead. It is
            less than the suspicion timeout, because the refutation needs time to spread.
        config: The `kind_config` of every member. The members are named `a`, `b`, `c` and so on.
        max_peers: The size of the largest cluster. The smallest has three members.
        link: A strategy for the links, such as `sim.links(latency_ms=80, loss_ppm=10_000)`. By default they take
            1 to 10 ms and lose nothing. On links that lose messages, a healthy member may be Suspect.
        via: A strategy for a relay that all messages pass through, such as `sim.strategies.relays(egress_bps=15_000)`.
        suspects_first: Whether a member suspects a peer before it probes that peer indirectly.
        has_suspect_state: False if a failed probe makes a peer Dead at once. Otherwise the members must report Suspect.
        dead_is_final: Whether a member that was declared Dead is never taken back, as in the SWIM paper.

    Raises:
        InputError: If an argument has the wrong type, or a number is out of range.

    Example:
        >>> member = Member("program", config={"entry": "agent:main"}, settle_ms=20_000, tolerated_outage_ms=2_000)
    """

    kind: Kind | str
    _: KW_ONLY
    settle_ms: Annotated[int, Meta(ge=_MIN_SETTLE_MS)]
    tolerated_outage_ms: PositiveInt | None = None
    config: Mapping[str, Any] | None = None
    max_peers: Annotated[int, Meta(ge=MIN_PEERS)] = 5
    link: st.SearchStrategy[LinkPolicy] = _LOCAL_NETWORK
    via: st.SearchStrategy[RelayDecl] | None = None
    suspects_first: bool = False
    has_suspect_state: bool = True
    dead_is_final: bool = False

    def __post_init__(self) -> None:
        """Refuse arguments for which no scenario can be generated."""
        if self.tolerated_outage_ms is not None and self.tolerated_outage_ms >= self.settle_ms:
            rule = f"must be less than `settle_ms`, {self.settle_ms}, within which a death is detected"
            raise ArgumentError("Member.tolerated_outage_ms", rule)

    @property
    def settle_ns(self) -> int:
        """The settle time in nanoseconds."""
        return self.settle_ms * sim.NS_PER_MS

    @property
    def tolerated_outage_ns(self) -> int:
        """The tolerated outage in nanoseconds, or 0 if none is declared."""
        return (self.tolerated_outage_ms or 0) * sim.NS_PER_MS
