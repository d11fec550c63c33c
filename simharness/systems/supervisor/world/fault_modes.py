"""The tables of faults that a simulated supervisor run can contain.

- A fault *kind*, such as `start_late`, is what a seed enables. Each seed enables only a random
  subset, because with every kind enabled the faults would mask each other.
- A fault *mode*, such as `late`, is what happens to an individual call.
- A *seed class* biases a run towards one hard situation, such as a storm of requeues.

`params.py` draws the kinds and the class, and `mode_chooser.py` draws each call's mode. Draws
select by position, so reordering these tables changes existing runs. Rates are in parts per million
(ppm). *Bounded* calls are the scheduler calls with a deadline: Hold, Release and Requeue.
"""

from collections.abc import Mapping
from typing import Final, Literal, NamedTuple

from simharness.systems.supervisor.config import SECOND

BACKEND: Final = (
    *("start_refused", "start_dropped", "start_reply_lost", "start_late"),
    *("open_dropped", "open_reply_lost", "open_late", "stop_dropped", "stop_reply_lost", "stop_late"),
    *("call_refused", "call_reply_lost", "call_late", "call_past_deadline", "requeue_crash"),
    *("find_fails", "find_reply_late", "find_omits", "object_purged", "id_reused", "outage"),
)
RECORD: Final = ("commit_fails", "commit_reply_lost")
PROCESS: Final = ("sup_crash", "sup_drain", "sup_freeze", "revoke", "ckpt_power_cut", "machine_crash")
"""The kinds that `actors.chaos` injects at random times."""
TARGETED: Final = (
    *("freeze_before_settle", "crash_at_call_commit", "freeze_mid_commit", "stall_call", "slow_publish"),
    "ckpt_cut_at_resolve",
)
"""The kinds that `call_faults.py` injects at critical moments."""
KINDS: Final = (*BACKEND, *RECORD, *PROCESS, *TARGETED)

_MODES: Final[Mapping[str, Mapping[str, str]]] = {
    "Start": {
        "start_refused": "refused",
        "start_dropped": "dropped",
        "start_reply_lost": "reply_lost",
        "start_late": "late",
    },
    "Open": {"open_dropped": "dropped", "open_reply_lost": "reply_lost", "open_late": "late"},
    "Stop": {"stop_dropped": "dropped", "stop_reply_lost": "reply_lost", "stop_late": "late"},
    "Hold": {"call_refused": "refused", "call_reply_lost": "reply_lost", "call_late": "late"},
    "Release": {"call_refused": "refused", "call_reply_lost": "reply_lost", "call_late": "late"},
    "Requeue": {
        "call_refused": "refused",
        "call_reply_lost": "reply_lost",
        "call_late": "late",
        "requeue_crash": "crash",
    },
    "Find": {"find_fails": "fails", "find_reply_late": "reply_late"},
    "MemCommit": {"commit_fails": "fails", "commit_reply_lost": "reply_lost"},
    "FileCommit": {"commit_reply_lost": "reply_lost"},
}
"""For each call, the mode that each fault kind enables. `FileCommit` stands for the link and the directory
sync that end a commit to the file store."""

_BOUNDED_CALLS: Final = ("Hold", "Release", "Requeue")
OUTAGE_NS: Final = 600 * SECOND
"""The length of an outage of the scheduler, in which no Find is answered."""
OUTAGE_PPM: Final = 300_000
"""The share of the time that is outage, if the seed has the kind `outage`."""

LASTING: Final[Mapping[str, tuple[str, ...]]] = {
    "Find": ("fails",),
    "Start": ("refused", "dropped"),
    **dict.fromkeys(("Open", "Stop", "ClearBit"), ("dropped", "ignored")),
    **dict.fromkeys(_BOUNDED_CALLS, ("refused", "dropped", "ignored")),
    "Cessation": ("dropped",),
}
"""Backend call -> the modes in which it can fail forever."""

POSSIBLE_MODES: Final[Mapping[str, frozenset[str]]] = {
    call: frozenset((*_MODES.get(call, {}).values(), *LASTING.get(call, ()))) for call in (*_MODES, *LASTING)
}
"""All fault modes that apply to each call."""


class SeedClass(NamedTuple):
    """The settings of a class of seeds."""

    forced: tuple[str, ...] = ()
    """Kinds that every seed of the class has."""
    start_ppm: int | None = None
    """The fault rate of Start calls, or None for the seed's general rate."""
    call_ppm: int | None = None
    """The fault rate of bounded calls, or None for the seed's general rate."""
    late_weight: int = 1
    """The weight of the `late` mode for bounded calls. Other modes have weight 1."""
    start_modes: tuple[str, ...] = ()
    """If not empty, the only fault modes that a Start can have."""
    weights: tuple[tuple[str, int], ...] = ()
    """The weights with which the operator picks commands. Doing nothing has weight 120."""
    give_up: int = 6
    """The weight of the `give_up` command."""
    resubmit: int = 30
    """The weight of the `resubmit` command."""
    short_waits: bool = False
    """Whether half of the seeds wait only 10 s for a Start's result, instead of 45 s."""
    first_answer_moot: bool = False
    """The operator answers each question once without doing anything about its cause."""
    storm: bool = False
    """The operator acts every 2 to 15 s instead of 5 to 60."""
    lasting: bool = False
    """One kind of backend call fails until the quiet phase, and the job runs for longer than a question takes."""


def _command_weights(cancel: int, hold: int, release: int, requeue: int) -> tuple[tuple[str, int], ...]:
    return ("cancel", cancel), ("hold", hold), ("release", release), ("requeue", requeue)


CLASSES: Final[Mapping[str, SeedClass]] = {
    "plain": SeedClass(weights=_command_weights(cancel=8, hold=25, release=65, requeue=40)),
    "requeue_storm": SeedClass(
        forced=("call_late", "call_reply_lost", "call_past_deadline", "crash_at_call_commit", "requeue_crash"),
        call_ppm=650_000,
        late_weight=4,
        weights=_command_weights(cancel=4, hold=8, release=48, requeue=300),
        give_up=1,
        storm=True,
    ),
    "hold_storm": SeedClass(
        forced=("call_late", "call_past_deadline"),
        call_ppm=650_000,
        late_weight=4,
        weights=_command_weights(cancel=4, hold=200, release=240, requeue=40),
        storm=True,
    ),
    "early_cancel": SeedClass(
        forced=("start_late", "start_reply_lost", "open_late"),
        start_ppm=650_000,
        weights=_command_weights(cancel=400, hold=25, release=65, requeue=40),
        short_waits=True,
    ),
    "launch_storm": SeedClass(
        forced=("start_late", "start_reply_lost", "find_omits", "stall_call"),
        start_ppm=850_000,
        start_modes=("late", "reply_lost"),
        weights=_command_weights(cancel=4, hold=25, release=65, requeue=40),
        short_waits=True,
        storm=True,
    ),
    "long_waits": SeedClass(
        forced=("start_refused", "sup_crash"),
        start_ppm=650_000,
        start_modes=("refused",),
        weights=_command_weights(cancel=4, hold=25, release=0, requeue=0),
        give_up=0,
        resubmit=0,
        first_answer_moot=True,
    ),
    "lasting_fault": SeedClass(
        weights=_command_weights(cancel=6, hold=40, release=240, requeue=25), give_up=0, lasting=True
    ),
}

CLASS_NAMES: Final = (
    "plain",
    "long_waits",
    "requeue_storm",
    "hold_storm",
    "early_cancel",
    "launch_storm",
    "lasting_fault",
)
"""The classes that a seed draws from, with equal probability."""


class CallFaults(NamedTuple):
    """The fault rate of one type of call, and its modes. A mode is repeated to make it more likely."""

    ppm: int
    modes: tuple[str, ...]


class LastingFault(NamedTuple):
    """Every call of one kind ends in `mode`, from `since_ns` on."""

    call: str
    mode: str
    since_ns: int = 0


def call_faults(kinds: frozenset[str], seed_class: SeedClass, rate_ppm: int) -> dict[str, CallFaults]:
    """Return the enabled faults by call name, omitting calls that have none.

    The extra key "outage" holds the probability of a scheduler outage.
    """
    table: dict[str, CallFaults] = {}
    for call in _MODES:
        modes = _enabled_modes(call, kinds, seed_class)
        if modes:
            table[call] = CallFaults(_fault_rate_ppm(call, seed_class, rate_ppm), modes)
    if "outage" in kinds:
        table["outage"] = CallFaults(OUTAGE_PPM, ("fails",))
    return table


def _enabled_modes(call: str, kinds: frozenset[str], seed_class: SeedClass) -> tuple[str, ...]:
    modes: list[str] = []
    for kind, mode in _MODES[call].items():
        if kind not in kinds:
            continue
        if call == "Start" and seed_class.start_modes and mode not in seed_class.start_modes:
            continue
        weight = seed_class.late_weight if call in _BOUNDED_CALLS and mode == "late" else 1
        modes.extend([mode] * weight)
    return tuple(modes)


def _fault_rate_ppm(call: str, seed_class: SeedClass, default_ppm: int) -> int:
    if call == "Start" and seed_class.start_ppm is not None:
        return seed_class.start_ppm
    if call in _BOUNDED_CALLS and seed_class.call_ppm is not None:
        return seed_class.call_ppm
    return default_ppm


# A late call would normally take effect within seconds and miss the interesting moments, so it
# draws a *style* that says what to wait for:
#   any      nothing
#   window   the call's deadline
#   edge     the last two seconds in which the call can take effect
#   end      the end of its submission, or of any object that was allowed to run
#   slow     90 seconds
#   outcome  the job's outcome
#   settled  the closing of the job's record
LateStyle = Literal["any", "window", "edge", "end", "slow", "outcome", "settled"]
STYLES_BOUNDED: Final[tuple[LateStyle, ...]] = ("any", "window", "window", "edge", "edge", "end")
STYLES_UNBOUNDED: Final[tuple[LateStyle, ...]] = ("any", "any", "slow", "outcome", "settled")
