"""One directed leg: policy, state, draws and the send algorithm of §5.4."""

from typing import Final, assert_never

from msgspec.structs import replace

from simharness.simulator.network.jitter import sample_ns
from simharness.simulator.network.network_events import cache_change, dial_outcome, dial_start
from simharness.simulator.network.results import Arrive, Notice
from simharness.simulator.rng.streams import Root, Stream
from simharness.simulator.scenario.links import NO_DELAY, Delay, LinkPolicy
from simharness.simulator.scenario.mutations import (
    DuplicateBurst,
    LatencySpike,
    LinkMutation,
    Mutation,
    PolicyMutation,
    RelayBuffer,
)
from simharness.support.units import NS_PER_S, PPM, U64_MAX

_COLD: Final = 0
_WARMING: Final = 1
_WARM: Final = 2

_DRAWS: Final = 3
"""Random draws of one send on each leg of its route: loss, jitter index, reorder (ruling N8)."""

_UNSPIKED: Final = 100


class Link:
    """A directed edge between two vertices. It is created on first use, by a message or a mutation.

    Random draws are lazy: a leg whose policy needs no random values only counts its draws. It makes the skipped draws when a value
    is first needed. The values are the same as with a draw at every send.
    """

    __slots__ = (
        "_borrowed",
        "_cache_changes",
        "_host_id",
        "_last_arrive_ns",
        "_last_send_ns",
        "_noisy",
        "_policy",
        "_root",
        "_since_ns",
        "_skipped",
        "_skipped_before",
        "_splits_delays",
        "_state",
        "_stream",
        "_wire",
        "_wire_free_ns",
        "effects",
        "policy",
        "source",
        "target",
    )

    def __init__(
        self, source: str, target: str, policy: LinkPolicy, root: Root, *, from_host: bool, splits_delays: bool = True
    ) -> None:
        self.source, self.target, self.policy = source, target, policy
        self._host_id = source if from_host else None  # a relay is not a host, so its records name no host (ruling R11)
        self._state = _COLD
        if policy.dials_can_fail:  # hosts dial each other, and the leg is never cold (ruling N27)
            policy, self._state = replace(policy, cache_invalidate_after_idle_ns=U64_MAX), _WARM
        self._policy, self._root, self._splits_delays = policy, root, splits_delays
        self._noisy = bool(policy.loss_prob_ppm or policy.jitter_stddev_ns or policy.reorder_prob_ppm)
        self._wire = policy.occupancy == "wire"
        self._stream: Stream | None = None
        self._skipped = 0
        self._borrowed: tuple[int, int, int] | None = None
        self._skipped_before = 0
        self.effects: tuple[tuple[int, Mutation], ...] = ()
        """The mutations that change messages which enter the leg, each with the time at which it ends."""
        self._last_send_ns = self._last_arrive_ns = self._wire_free_ns = 0
        self._since_ns = 0  # the time of the last dial
        # Messages enter a relay's outbound leg at future times. The leg therefore stores the last cache change and all future ones,
        # because a mutation may undo the future ones.
        self._cache_changes: list[tuple[int, int]] | None = None if from_host else [(0, _COLD)]

    def set_latency(self, latency_ns: int) -> None:
        """Change the latency of later messages."""
        self.policy = replace(self.policy, latency_ns=latency_ns)
        self._policy = replace(self._policy, latency_ns=latency_ns)

    def skip_draws(self) -> None:
        """Skip the draws of a send that is refused before it reaches this leg."""
        self._skipped += _DRAWS

    def borrow_draws(self, draws: tuple[int, int, int]) -> None:
        """Use these draws for the next send, until `take_back`. It is a duplicate and must not advance the leg's own stream."""
        self._borrowed, self._skipped_before = draws, self._skipped

    def take_back(self) -> None:
        """Draw from the leg's own stream again."""
        self._borrowed, self._skipped = None, self._skipped_before

    def duplicate_ppm(self, when_ns: int) -> int | None:
        """Return the probability of a duplicate at `when_ns`; None if no burst is active."""
        bursts = [
            effect.prob_ppm
            for end_ns, effect in self.effects
            if when_ns < end_ns and isinstance(effect, DuplicateBurst)
        ]
        return bursts[-1] if bursts else None

    def transmit(  # noqa: C901, PLR0912, PLR0915  # the steps of §5.4 in their order, on the hot path
        self, message_id: int, byte_len: int, sent_ns: int, now_ns: int
    ) -> Arrive | None:
        """Send over this leg (§5.4, steps 3 to 11). Returns None if the message is lost; then only the draws have advanced.

        Args:
            message_id: The number of the send.
            byte_len: Bytes on the wire.
            sent_ns: When the message enters the leg; on a relay's outbound leg that is ahead of the clock.
            now_ns: The clock; never before that of the last call.
        """
        policy, spike_x100, min_delay = self._policy, _UNSPIKED, 0
        if self.effects:
            policy, spike_x100, min_delay = self._apply_effects(sent_ns, now_ns)
        if self._noisy or policy.loss_prob_ppm:
            loss_draw, jitter_draw, reorder_draw = self._borrowed or self._catch_up_stream().triple(
                policy.loss_prob_ppm, policy.reorder_prob_ppm
            )
            if loss_draw % PPM < policy.loss_prob_ppm:
                return None
            jitter = sample_ns(jitter_draw >> 24, policy.jitter_stddev_ns)
            swapped = reorder_draw % PPM < policy.reorder_prob_ppm
        else:
            self._skipped += _DRAWS
            jitter, swapped = 0, False
        latency = policy.latency_ns

        # Step 4. Under `wire` the link is free when the last byte has left, not when it has arrived (ruling N1).
        last_arrive = self._last_arrive_ns
        busy = self._wire_free_ns if self._wire else last_arrive
        queued = busy > sent_ns
        start = busy if queued else sent_ns
        transmission = byte_len * NS_PER_S // policy.bandwidth_bps
        end = start + transmission

        # Steps 5 to 7. Jitter never moves an arrival before the end of transmission (ruling N2).
        travel = latency + jitter
        clamp = spike = lift = dial = wait = swap = 0
        if travel < 0:
            travel, clamp = 0, -travel
        if spike_x100 != _UNSPIKED:
            spike = travel * spike_x100 // _UNSPIKED - travel
            travel += spike
        arrival = end + travel
        if min_delay and sent_ns + min_delay > arrival:
            lift = sent_ns + min_delay - arrival
            arrival += lift

        # Step 8. The idle rule is checked here, because refused sends must not affect it (rulings N5, N6).
        quiet = sent_ns - self._last_send_ns
        idle = quiet > policy.cache_invalidate_after_idle_ns
        dialled = idle or self._state == _COLD
        if dialled:
            dial = policy.cold_dial_penalty_ns
            arrival += dial

        if self._wire:
            if last_arrive + transmission > arrival:
                wait = last_arrive + transmission - arrival
                arrival += wait
            self._wire_free_ns = end
        self._last_arrive_ns = arrival  # without the reorder delay, so that the next message can overtake (ruling N4)
        if swapped:
            max_travel = (latency + 3 * policy.jitter_stddev_ns) * spike_x100 // _UNSPIKED
            swap = transmission + max_travel + 1
            arrival += swap

        delay = NO_DELAY
        if self._splits_delays:
            delay = Delay(latency, start - sent_ns, transmission, jitter, clamp, spike, lift, dial, wait, swap)
        notices = () if self._state == _WARM and not idle else self._update_cache(sent_ns, arrival, now_ns, idle=idle)
        if quiet > 0:
            self._last_send_ns = sent_ns
        return Arrive(arrival, message_id, notices, delay)

    def invalidate(self, at_ns: int) -> Notice | None:
        """Make the leg cold because one of its ends died; return the notice of this change, if there is one (ruling E13)."""
        if self._policy.dials_can_fail:
            return None
        idle_limit = self._last_send_ns + self._policy.cache_invalidate_after_idle_ns
        state, changes = self._state, self._cache_changes
        while changes and changes[-1][0] > at_ns:
            changes.pop()  # a future dial, whose message is lost
        was_cold = state == _COLD or bool(changes and changes[-1][1] == _COLD)
        self._set_cache_state(at_ns, _COLD, at_ns)
        if state != _COLD and at_ns > idle_limit:  # the leg had already cooled down by the idle rule (rulings N9, N10)
            return self._change(idle_limit, "idle_cooled")
        return None if was_cold else self._change(at_ns, "invalidated")

    def _apply_effects(self, sent_ns: int, now_ns: int) -> tuple[LinkPolicy, int, int]:
        """Return policy, spike factor and minimum delay for a message that enters the leg at `sent_ns`.

        Of several active effects of one kind the last applied one wins, and of minimum delays the largest (ruling N16).
        Effects that have ended by `now_ns` are removed.
        """
        self.effects = tuple([effect for effect in self.effects if effect[0] > now_ns])
        active = [mutation for end_ns, mutation in self.effects if sent_ns < end_ns]
        policy, spike_x100 = self._policy, _UNSPIKED
        for mutation in {type(mutation): mutation for mutation in active}.values():
            assert isinstance(mutation, LinkMutation), "this lets the type checker find a missing case"
            match mutation:
                case PolicyMutation():
                    policy = mutation.changed(policy)
                case LatencySpike():
                    spike_x100 = mutation.factor_x100
                case RelayBuffer() | DuplicateBurst():
                    pass  # minimum delays follow below, and duplicates are drawn separately
                case _:
                    assert_never(mutation)
        min_delays = [mutation.floor_ns for mutation in active if isinstance(mutation, RelayBuffer)]
        return policy, spike_x100, max(min_delays, default=0)

    def _catch_up_stream(self) -> Stream:
        """Return the leg's stream after making all skipped draws."""
        stream = self._stream
        if stream is None:
            stream = self._stream = self._root.link(self.source, self.target)
        if self._skipped:
            for _ in range(self._skipped):
                stream.u32()
            self._skipped = 0
        return stream

    def _update_cache(self, sent_ns: int, arrival_ns: int, now_ns: int, *, idle: bool) -> tuple[Notice, ...]:
        """Update the cache state after an accepted send; return its notices (§5.4 steps 8 and 10)."""
        notices: list[Notice] = []
        policy, host_id, source, target = self._policy, self._host_id, self.source, self.target
        if idle and self._state != _COLD:
            cooled_ns = self._last_send_ns + policy.cache_invalidate_after_idle_ns
            self._set_cache_state(cooled_ns, _COLD, now_ns)
            notices.append(self._change(cooled_ns, "idle_cooled"))
        if self._state == _COLD:
            self._since_ns = sent_ns
            self._set_cache_state(sent_ns, _WARMING, now_ns)
            notices.append(dial_start(sent_ns, host_id, source, target))
            notices.append(dial_outcome(arrival_ns, host_id, source, target))
        if self._state == _WARMING and sent_ns - self._since_ns >= policy.cache_warm_after_ns:
            self._state = _WARM
            notices.append(self._change(self._since_ns + policy.cache_warm_after_ns, "warmed"))
        return tuple(notices)

    def _set_cache_state(self, at_ns: int, state: int, now_ns: int) -> None:
        """Change the cache state at `at_ns`."""
        self._state = state
        changes = self._cache_changes
        if changes is not None:
            while len(changes) > 1 and changes[1][0] <= now_ns:
                changes.pop(0)
            changes.append((at_ns, state))

    def _change(self, at_ns: int, transition: str) -> Notice:
        return cache_change(at_ns, self._host_id, self.source, self.target, transition)
