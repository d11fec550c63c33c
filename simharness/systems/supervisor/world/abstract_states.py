"""The abstract states of a run: what is going on in the record and in the scheduler, without names, numbers and times.

A guided sweep takes each as a pattern. Races show in them, such as a hold while a release is still on its way.
"""

from simharness.systems.supervisor.world.world_state import WorldState


class AbstractStates:
    """Collects the abstract states of one run."""

    def __init__(self) -> None:
        self.seen: dict[str, None] = {}
        """Each state in words, in the order of first occurrence."""
        self._last: tuple[int, int, list[str]] = (0, 0, [])

    def note(self, world: WorldState) -> None:
        """Add the state after a step. Most steps change neither the record nor the scheduler."""
        scheduler = world.scheduler
        now = (world.ledger.state.version, len(scheduler.late), [str(o.state) for o in scheduler.backend.objects])
        if now != self._last and not world.quiet:
            self._last = now
            self.seen[", ".join(sorted(set(_facts(world))))] = None


def _facts(world: WorldState) -> list[str]:
    record = world.ledger.state
    current = record.current
    flags = {
        "cancelled": record.cancelled_at is not None,
        "decided": record.outcome is not None,
        "settled": record.settled,
        "submission over": current is not None and current.over,
        "attempt unresolved": current is not None and current.unresolved is not None,
    }
    facts = [name for name, holds in flags.items() if holds]
    facts += [f"open {call.kind}" for call in record.open_calls()]
    facts += [f"late {late.late_id.partition(':')[0]}" for late in world.scheduler.late]
    if record.hold is not None:
        facts.append(f"hold {record.hold.why}")
    for o in world.scheduler.objects():
        known = record.objs.get(o.obj)
        if known is None:
            facts.append(f"unknown {o.state}")
        elif o.alive or not known.verified:
            facts.append(f"{known.role} {o.state}")
    return facts
