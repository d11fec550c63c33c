"""The model of one directed link: whether a message is lost, and otherwise when it arrives (§5.4).

A link is also called a *leg* of a route. A direct route has one leg and a relayed route has two.
`LinkNetwork` calls `Link.transmit` for each leg as soon as a message is sent. On a relay's outbound
leg, the message therefore enters the link at a time that is still in the future.

A link also models a connection cache. It starts *cold*, and the first message pays a dial penalty.
The link is then *warming*, and becomes *warm* after `cache_warm_after_ns`. It turns cold again when
it is idle for too long or one of its ends dies. These changes are returned as *notices*, which the
engine records.
"""

from typing import Final, NamedTuple

from msgspec.structs import replace

from simharness.simulator.network.jitter import sample_ns
from simharness.simulator.network.network_events import cache_change, dial_outcome, dial_start
from simharness.simulator.network.results import Arrive, Notice
from simharness.simulator.rng.streams import Root, Stream
from simharness.simulator.scenario.faults.network import DuplicateBurst, LatencySpike, PolicyMutation, RelayBuffer
from simharness.simulator.scenario.links import NO_DELAY, Delay, LinkPolicy
from simharness.simulator.scenario.mutations import LinkMutation
from simharness.support.units import NS_PER_S, PPM, U64_MAX

_Effects = tuple[tuple[int, LinkMutation], ...]
"""Faults of a link, each with the time at which it ends."""

_COLD: Final = 0
_WARMING: Final = 1
_WARM: Final = 2

_DRAWS_PER_SEND: Final = 3
"""Each send takes three draws: loss, jitter and reordering.

The count never depends on the policy, so editing one field leaves the other draws unchanged.
"""

_NO_SPIKE_X100: Final = 100
"""The latency factor without a `LatencySpike`, in percent."""


class _CacheChange(NamedTuple):
    at_ns: int
    state: int


class Link:
    """A directed link between two hosts, or between a host and a relay.

    Random draws are lazy. While the policy needs no randomness, the link only counts the draws that
    it skips, and catches up when a fault makes it need a value. The values are therefore the same
    as if every send had drawn.
    """

    __slots__ = (
        "_cache_changes",
        "_cache_state",
        "_draw_override",
        "_has_wire_occupancy",
        "_host_id",
        "_last_arrive_ns",
        "_last_dial_ns",
        "_last_send_ns",
        "_needs_draws",
        "_policy",
        "_root",
        "_skipped_before_override",
        "_skipped_draws",
        "_splits_delays",
        "_stream",
        "_wire_free_ns",
        "effects",
        "policy",
        "source",
        "target",
    )

    def __init__(
        self, source: str, target: str, policy: LinkPolicy, root: Root, *, from_host: bool, splits_delays: bool = True
    ) -> None:
        self.source = source
        self.target = target
        self.policy = policy
        self._host_id = source if from_host else None  # a relay is not a host, so its records name no host
        self._cache_state = _COLD
        if policy.dials_can_fail:
            # `Connections` models the dials instead. Keep the cache warm forever by using a private
            # policy without an idle timeout. The public `policy` keeps the declared timeout.
            policy = replace(policy, cache_invalidate_after_idle_ns=U64_MAX)
            self._cache_state = _WARM
        self._policy = policy
        self._root = root
        self._splits_delays = splits_delays
        self._needs_draws = bool(policy.loss_prob_ppm or policy.jitter_stddev_ns or policy.reorder_prob_ppm)
        self._has_wire_occupancy = policy.occupancy == "wire"

        self._stream: Stream | None = None  # created at the first real draw
        self._skipped_draws = 0
        self._draw_override: tuple[int, int, int] | None = None  # see `override_draws`
        self._skipped_before_override = 0

        self.effects: _Effects = ()
        """An (end time, fault) pair for each fault on this link, oldest first."""
        self._last_send_ns = 0
        self._last_arrive_ns = 0
        self._wire_free_ns = 0  # when the last byte of the previous message has been sent
        self._last_dial_ns = 0
        # Only for a relay's outbound leg, whose cache state runs ahead of the clock: the latest past
        # change and all future changes. `invalidate` needs them to find the state at the time of a crash.
        self._cache_changes: list[_CacheChange] | None = None if from_host else [_CacheChange(0, _COLD)]

    def set_latency(self, latency_ns: int) -> None:
        """Change the latency of later messages."""
        self.policy = replace(self.policy, latency_ns=latency_ns)
        self._policy = replace(self._policy, latency_ns=latency_ns)

    def skip_draws(self) -> None:
        """Skip the draws of a send that is refused before it reaches this leg."""
        self._skipped_draws += _DRAWS_PER_SEND

    def override_draws(self, draws: tuple[int, int, int]) -> None:
        """Use these draws until `restore_draws`, so that a duplicate message does not advance the link's stream."""
        self._draw_override = draws
        self._skipped_before_override = self._skipped_draws

    def restore_draws(self) -> None:
        """Draw from the leg's own stream again."""
        self._draw_override = None
        self._skipped_draws = self._skipped_before_override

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
        """Compute a message's arrival, and update the link's state (§5.4, steps 3 to 11).

        Args:
            message_id: The id to put in the result.
            byte_len: The message's size on the wire.
            sent_ns: When the message enters the link. On a relay's outbound leg, this is in the future.
            now_ns: The current time, which never decreases from call to call.

        Returns:
            None if the message is lost. A lost message uses up its draws, but does not occupy the link.
        """
        policy = self._policy
        spike_x100 = _NO_SPIKE_X100
        min_delay = 0
        if self.effects:
            policy, spike_x100, min_delay = self._apply_effects(sent_ns, now_ns)
        if self._needs_draws or policy is not self._policy:  # a fault may add loss, jitter or reordering
            draws = self._draw_override
            if draws is None:
                draws = self._catch_up_stream().triple(policy.loss_prob_ppm, policy.reorder_prob_ppm)
            loss_draw, jitter_draw, reorder_draw = draws
            if loss_draw % PPM < policy.loss_prob_ppm:
                return None
            jitter = sample_ns(jitter_draw >> 24, policy.jitter_stddev_ns)  # the top byte of 32 bits
            is_reordered = reorder_draw % PPM < policy.reorder_prob_ppm
        else:
            self._skipped_draws += _DRAWS_PER_SEND
            jitter = 0
            is_reordered = False
        latency = policy.latency_ns

        # Wait until the link is free (see `Occupancy`), then send the bytes. All times are in ns.
        last_arrive = self._last_arrive_ns
        busy_until = self._wire_free_ns if self._has_wire_occupancy else last_arrive
        must_wait = busy_until > sent_ns
        start = busy_until if must_wait else sent_ns
        transmission = byte_len * NS_PER_S // policy.bandwidth_bps
        end = start + transmission

        # Add the travel time. Each adjustment is kept separately, for the `Delay` breakdown.
        travel = latency + jitter
        clamp = spike = buffering = dial = order_wait = reorder = 0
        if travel < 0:  # negative jitter must not make a message arrive before it has been sent
            clamp = -travel
            travel = 0
        if spike_x100 != _NO_SPIKE_X100:
            spike = travel * spike_x100 // _NO_SPIKE_X100 - travel
            travel += spike
        arrival = end + travel
        if min_delay and sent_ns + min_delay > arrival:
            buffering = sent_ns + min_delay - arrival
            arrival += buffering

        # Dial if the link is cold. This comes after the loss check, so that lost messages do not
        # affect the cache.
        since_last_send = sent_ns - self._last_send_ns
        idle = since_last_send > policy.cache_invalidate_after_idle_ns
        if idle or self._cache_state == _COLD:
            dial = policy.cold_dial_penalty_ns
            arrival += dial

        # Several messages can be on a wire at once. Keep them in order despite their different delays.
        if self._has_wire_occupancy:
            if last_arrive + transmission > arrival:
                order_wait = last_arrive + transmission - arrival
                arrival += order_wait
            self._wire_free_ns = end
        self._last_arrive_ns = arrival  # without the reorder delay, so that the next message can overtake
        if is_reordered:
            # Jitter never exceeds three standard deviations.
            max_travel = (latency + 3 * policy.jitter_stddev_ns) * spike_x100 // _NO_SPIKE_X100
            reorder = transmission + max_travel + 1
            arrival += reorder

        delay = NO_DELAY
        if self._splits_delays:
            delay = Delay(
                latency, start - sent_ns, transmission, jitter, clamp, spike, buffering, dial, order_wait, reorder
            )
        notices: tuple[Notice, ...] = ()
        if idle or self._cache_state != _WARM:
            notices = self._update_cache(sent_ns, arrival, now_ns, idle=idle)
        if since_last_send > 0:  # a relay's outbound leg may see send times out of order
            self._last_send_ns = sent_ns
        return Arrive(arrival, message_id, notices, delay)

    def invalidate(self, at_ns: int) -> Notice | None:
        """Make the link cold because one of its ends died. Return the notice to record, if any."""
        if self._policy.dials_can_fail:
            return None
        idle_limit = self._last_send_ns + self._policy.cache_invalidate_after_idle_ns
        state = self._cache_state
        changes = self._cache_changes
        while changes and changes[-1].at_ns > at_ns:
            changes.pop()  # a future dial, whose message is lost
        was_cold = state == _COLD or bool(changes and changes[-1].state == _COLD)
        self._set_cache_state(at_ns, _COLD, at_ns)
        if state != _COLD and at_ns > idle_limit:
            # The link had already timed out, but there was no later send to notice that.
            return self._cache_notice(idle_limit, "idle_cooled")
        return None if was_cold else self._cache_notice(at_ns, "invalidated")

    def _apply_effects(self, sent_ns: int, now_ns: int) -> tuple[LinkPolicy, int, int]:
        """Return policy, spike factor and minimum delay for a message that enters the leg at `sent_ns`.

        If faults of one kind overlap, the newest applies, except that the largest minimum delay wins.
        Faults that have ended by `now_ns` are removed.
        """
        self.effects = tuple([effect for effect in self.effects if effect[0] > now_ns])
        active = [mutation for end_ns, mutation in self.effects if sent_ns < end_ns]
        newest_by_kind = {type(mutation): mutation for mutation in active}
        policy = self._policy
        spike_x100 = _NO_SPIKE_X100
        for mutation in newest_by_kind.values():
            match mutation:
                case PolicyMutation():
                    policy = mutation.changed(policy)
                case LatencySpike():
                    spike_x100 = mutation.factor_x100
        min_delays = [mutation.floor_ns for mutation in active if isinstance(mutation, RelayBuffer)]
        return policy, spike_x100, max(min_delays, default=0)

    def _catch_up_stream(self) -> Stream:
        """Return the leg's stream after making all skipped draws."""
        stream = self._stream
        if stream is None:
            stream = self._stream = self._root.link(self.source, self.target)
        if self._skipped_draws:
            for _ in range(self._skipped_draws):
                stream.u32()
            self._skipped_draws = 0
        return stream

    def _update_cache(self, sent_ns: int, arrival_ns: int, now_ns: int, *, idle: bool) -> tuple[Notice, ...]:
        """Update the cache state after an accepted send; return its notices (§5.4 steps 8 and 10)."""
        notices: list[Notice] = []
        policy = self._policy
        host_id = self._host_id
        source = self.source
        target = self.target
        if idle and self._cache_state != _COLD:
            cooled_ns = self._last_send_ns + policy.cache_invalidate_after_idle_ns
            self._set_cache_state(cooled_ns, _COLD, now_ns)
            notices.append(self._cache_notice(cooled_ns, "idle_cooled"))
        if self._cache_state == _COLD:
            self._last_dial_ns = sent_ns
            self._set_cache_state(sent_ns, _WARMING, now_ns)
            notices.append(dial_start(sent_ns, host_id, source, target))
            notices.append(dial_outcome(arrival_ns, host_id, source, target))
        if self._cache_state == _WARMING and sent_ns - self._last_dial_ns >= policy.cache_warm_after_ns:
            self._cache_state = _WARM
            notices.append(self._cache_notice(self._last_dial_ns + policy.cache_warm_after_ns, "warmed"))
        return tuple(notices)

    def _set_cache_state(self, at_ns: int, state: int, now_ns: int) -> None:
        """Change the cache state at `at_ns`."""
        self._cache_state = state
        changes = self._cache_changes
        if changes is not None:
            while len(changes) > 1 and changes[1].at_ns <= now_ns:
                changes.pop(0)
            changes.append(_CacheChange(at_ns, state))

    def _cache_notice(self, at_ns: int, transition: str) -> Notice:
        return cache_change(at_ns, self._host_id, self.source, self.target, transition)
