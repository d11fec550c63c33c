"""Draw the *profile* of a simulated supervisor run: its configuration and fault settings.

Every driver calls `draw` before it builds a `World`. Each parameter is a hash of the seed and the
parameter's name, so a scenario or the minimiser can fix one parameter without shifting the draws of
the others. The *seed class* biases the profile towards one hard situation (see
`fault_modes.CLASSES`).
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Final, Literal, TypeVar

import msgspec

from simharness.support.units import NS_PER_S, PPM
from simharness.systems.supervisor.world.fault_modes import CLASS_NAMES, CLASSES, KINDS, LASTING, LastingFault
from simharness.systems.supervisor.world.schedule_source import Draws

Shape = Literal["slurm", "kubeflow"]
SHAPES: Final[tuple[Shape, ...]] = ("slurm", "kubeflow")
TAMPERS: Final = ("flip", "delete", "swap", "recode")
_DENSITIES_PPM: Final = (150_000, 300_000, 500_000)
"""Choices for the probability with which a seed enables each fault kind."""
_RATES_PPM: Final = (80_000, 200_000, 350_000)
_LINGERS_NS: Final = (2 * NS_PER_S, 30 * NS_PER_S, 180 * NS_PER_S)
_STORM_LINGERS_NS: Final = (0, 0, 2 * NS_PER_S, 30 * NS_PER_S)
_TAMPER_PPM: Final = 60_000
_MAX_SUPERVISORS: Final = 3
_MIN_STEPS: Final = 300
_MAX_STEPS: Final = 1_200
_FIRST_TAMPER_STEP: Final = 20
_HOUR_NS: Final = 3_600 * NS_PER_S
_T = TypeVar("_T")
_Steps = Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]


class WorldProfile(
    msgspec.Struct, frozen=True, kw_only=True, rename={"seed_class": "class"}, forbid_unknown_fields=True
):
    """The parameters of one seed's world. Durations are nanoseconds, probabilities ppm."""

    shape: Shape
    """The batch scheduler to simulate."""
    store: Literal["memory", "file"]
    """Where the job's record (its event log) is kept."""
    supervisors: Annotated[int, msgspec.Meta(ge=1, le=_MAX_SUPERVISORS)]
    lock: Literal["exclusive", "everyone"]
    """With `everyone`, the lock excludes no supervisor, so several act at once."""
    seed_class: Literal[
        "plain", "requeue_storm", "hold_storm", "early_cancel", "launch_storm", "long_waits", "lasting_fault"
    ]
    kinds: tuple[str, ...]
    """The fault kinds of the seed, in the order of `fault_modes.KINDS`."""
    rate_ppm: Annotated[int, msgspec.Meta(ge=0, le=PPM)]
    """How often a fault fires at a call it applies to."""
    start_wait_ns: Annotated[int, msgspec.Meta(ge=1, le=_HOUR_NS)]
    """How long supervisors wait for the result of a Start call."""
    shared: bool
    """Whether the job declares a shared checkpoint."""
    node_loss: Literal["resubmit", "hold"]
    abandon: Literal["auto", "manual"]
    """Whether a Start with an unknown result is given up automatically or by the operator."""
    tamper: Literal["none", "flip", "delete", "swap", "recode"]
    """How the record's files are corrupted (see `ProcessFaults.tamper`)."""
    tamper_step: _Steps
    """The step before which the record is tampered with, if it is."""
    steps: _Steps
    """The maximum number of steps before faults stop, if the schedule is drawn."""
    linger_ns: Annotated[int, msgspec.Meta(ge=0, le=_HOUR_NS)]
    """How long a process of the job can keep running after the scheduler reports its end."""


FIELDS: Final = tuple(field.encode_name for field in msgspec.structs.fields(WorldProfile))
"""The names of the fields as a scenario spells them."""


def draw(
    draws: Draws, shape: Shape | None = None, given: Mapping[str, Any] | None = None, *, is_large: bool = False
) -> WorldProfile:
    """Draw a seed's profile. Fields in `given`, named as in a scenario file, override the draws.

    With `is_large`, the world gets the most steps and supervisors, the highest density of fault
    kinds, and a lock that all supervisors can hold at once.

    Raises:
        msgspec.ValidationError: If a given value is not one that the field can have.
    """
    fixed = dict(given or {})
    if shape is not None:
        fixed["shape"] = shape

    def choose(choices: Sequence[_T], name: str) -> _T:
        return choices[draws.below(len(choices), f"param/{name}")]

    def choose_size(ascending: Sequence[int], name: str) -> int:
        return ascending[-1] if is_large else choose(ascending, name)

    def happens(ppm: int, name: str) -> bool:
        return draws.ppm(ppm, f"param/{name}")

    # Other parameters depend on the class and the store, so these two overrides apply first.
    class_name = fixed.get("class") or choose(CLASS_NAMES, "class")
    store = fixed.get("store") or choose(("memory", "file"), "store")
    seed_class = CLASSES[class_name]

    # In a launch storm, more supervisors act at once.
    is_launch_storm = class_name == "launch_storm"
    min_supervisors = 2 if is_launch_storm else 1
    open_lock_ppm = 700_000 if is_launch_storm else PPM // 3

    is_requeue_storm = class_name == "requeue_storm"
    shared_ppm = 350_000 if is_requeue_storm else 200_000
    lingers_ns = _STORM_LINGERS_NS if is_requeue_storm else _LINGERS_NS

    steps = choose_size(range(_MIN_STEPS, _MAX_STEPS + 1), "steps")
    density_ppm = choose_size(_DENSITIES_PPM, "density")
    kinds = [kind for kind in KINDS if kind in seed_class.forced or happens(density_ppm, f"kind/{kind}")]
    start_waits_s = (45, 10) if seed_class.short_waits else (45,)
    is_tampered = store == "file" and happens(_TAMPER_PPM, "tamper")
    drawn: dict[str, Any] = {
        "shape": choose(SHAPES, "shape"),
        "store": store,
        "class": class_name,
        "supervisors": choose_size(range(min_supervisors, _MAX_SUPERVISORS + 1), "supervisors"),
        "lock": "everyone" if is_large or happens(open_lock_ppm, "lock") else "exclusive",
        "kinds": tuple(kinds),
        "rate_ppm": choose(_RATES_PPM, "rate"),
        "start_wait_ns": choose(start_waits_s, "start_wait") * NS_PER_S,
        "shared": happens(shared_ppm, "shared"),
        "node_loss": "hold" if happens(250_000, "node_loss") else "resubmit",
        "abandon": "manual" if happens(300_000, "abandon") else "auto",
        "tamper": choose(TAMPERS, "tamper_kind") if is_tampered else "none",
        "tamper_step": _FIRST_TAMPER_STEP + choose(range(steps), "tamper_step"),
        "steps": steps,
        "linger_ns": choose(lingers_ns, "linger"),
    }
    return msgspec.convert(drawn | fixed, WorldProfile)


def lasting_fault(draws: Draws, profile: WorldProfile) -> LastingFault | None:
    """Draw the scheduler call that keeps failing, if the seed's class has such a fault."""
    if not CLASSES[profile.seed_class].lasting:
        return None
    calls = list(LASTING) if profile.shape == "slurm" else ["Find", "Start", "Open", "Stop"]
    call = calls[draws.below(len(calls), "lasting/call")]
    mode = LASTING[call][draws.below(len(LASTING[call]), "lasting/mode")]
    begins_later = draws.below(2, "lasting/later") == 1
    since_ns = draws.span_ns(0, 60 * NS_PER_S, "lasting/since") if begins_later else 0
    return LastingFault(call, mode, since_ns)


def table(profile: WorldProfile) -> dict[str, Any]:
    """Return the profile as a scenario file stores it, which is also the format of `given`."""
    fields: dict[str, Any] = msgspec.to_builtins(profile)
    return fields
