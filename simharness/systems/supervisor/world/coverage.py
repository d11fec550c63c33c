"""The hard cases that a sweep of the job supervisor must reach.

A clean sweep means little if its faults had no effect. Each run therefore adds the names of the
cases that it reaches to `WorldState.coverage`, and the sweep counts the seeds per name. With
`--fail-unreached`, the sweep fails if a counter listed here is zero.

When you add a counter, hit it where the effect becomes visible in the scheduler or the record, not
where the fault is drawn. The prefix `esc_` stands for an escalation to the operator.
"""

from collections.abc import Mapping
from typing import Final, Literal

from simharness.systems.supervisor.world.params import Shape

_COMMON: Final[Mapping[Shape | Literal["both"], str]] = {
    "both": """
        start_refused start_dropped start_reply_lost late_start late_open late_stop create_after_cancel
        create_after_settlement find_omitted find_reply_late find_failed outage attempt_abandoned object_retired
        swept_after_settlement hold_by_person hold_by_policy resubmitted gave_up outcome_completed outcome_failed
        outcome_cancelled esc_held esc_start_unresolved esc_stop_stuck esc_call_stuck crash crash_mid_commit drain freeze
        freeze_before_settle freeze_mid_commit stall_call revoke revoked_owner_commit commit_reply_lost commit_failed
        old_trainer_publish power_cut_lost_unsynced lost_commit_retried machine_crash machine_cut_lost_unsynced
        corrupt_refused tombstoned
    """,
    "slurm": """
        call_in_deadline_window call_past_deadline cessation_resume requeue_running requeue_revived late_hold
        late_requeue crash_at_call_commit
    """,
    "kubeflow": "node_lost stop_on_lost_node node_fenced node_confirmed_dead",
}
"""The counters that at least one seed in fifty hits, by batch scheduler and separated by whitespace."""

_RARE: Final[Mapping[Shape | Literal["both"], str]] = {
    "both": """
        open_after_cancel manual_settled_without_abandon object_purged settled_after_purge id_reused outcome_lost
        esc_launch_exhausted esc_object_missing tombstone_refused_commit
    """,
    "slurm": "requeue_after_outcome bit_restored requeue_crashed auto_revived call_refused late_release",
}
"""The counters that only a large sweep can be expected to hit."""


def required(shape: Shape, *, common_only: bool = False) -> tuple[str, ...]:
    """Return the counters required for a batch scheduler. Use `common_only` for small sweeps."""
    groups = [_COMMON] if common_only else [_COMMON, _RARE]
    names: list[str] = []
    for group in groups:
        names.extend(group["both"].split())
        names.extend(group.get(shape, "").split())
    return tuple(names)


def missing(counts: Mapping[str, int], shape: Shape, *, common_only: bool = False) -> tuple[str, ...]:
    """Return the required counters that no seed hit."""
    return tuple([name for name in required(shape, common_only=common_only) if not counts.get(name)])
