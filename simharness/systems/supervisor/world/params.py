"""The parameters of one seed. Each is a keyed draw, so that fixing one of them changes no other."""

from collections.abc import Mapping
from typing import Annotated, Any, Final, Literal

import msgspec

from simharness.support.units import NS_PER_S, PPM
from simharness.systems.supervisor.world.fault_modes import CLASS_SHARES, CLASSES, KINDS, LASTING, LastingFault
from simharness.systems.supervisor.world.schedule_source import Draws

Shape = Literal["slurm", "kubeflow"]
SHAPES: Final[tuple[Shape, ...]] = ("slurm", "kubeflow")
TAMPERS: Final = ("flip", "delete", "swap", "recode")
_DENSITIES: Final = (150_000, 300_000, 500_000)
_RATES: Final = (80_000, 200_000, 350_000)
_LINGERS: Final = (2 * NS_PER_S, 30 * NS_PER_S, 180 * NS_PER_S)
_STORM_LINGERS: Final = (0, 0, 2 * NS_PER_S, 30 * NS_PER_S)
_TAMPER_PPM: Final = 60_000
_MAX_SUPERVISORS: Final = 3
_MIN_STEPS = 300
_MAX_STEPS = 1_200
_HOUR_NS: Final = 3_600 * NS_PER_S
_Steps = Annotated[int, msgspec.Meta(ge=0, le=1_000_000)]


class WorldProfile(
    msgspec.Struct, frozen=True, kw_only=True, rename={"seed_class": "class"}, forbid_unknown_fields=True
):
    """The parameters of one seed's world. Durations are nanoseconds, probabilities ppm."""

    shape: Shape
    store: Literal["memory", "file"]
    supervisors: Annotated[int, msgspec.Meta(ge=1, le=_MAX_SUPERVISORS)]
    lock: Literal["exclusive", "everyone"]
    seed_class: Literal[
        "plain", "requeue_storm", "hold_storm", "early_cancel", "launch_storm", "long_waits", "lasting_fault"
    ]
    kinds: tuple[str, ...]
    """The fault kinds of the seed, in the order of `fault_modes.KINDS`."""
    rate_ppm: Annotated[int, msgspec.Meta(ge=0, le=PPM)]
    """How often a fault fires at a call it applies to."""
    start_wait_ns: Annotated[int, msgspec.Meta(ge=1, le=_HOUR_NS)]
    shared: bool
    """Whether the job declares a shared checkpoint."""
    node_loss: Literal["resubmit", "hold"]
    abandon: Literal["auto", "manual"]
    tamper: Literal["none", "flip", "delete", "swap", "recode"]
    tamper_step: _Steps
    """The step before which the record is tampered with, if it is."""
    steps: _Steps
    """The longest main phase."""
    linger_ns: Annotated[int, msgspec.Meta(ge=0, le=_HOUR_NS)]
    """The longest time that a trainer outlives its execution by."""


FIELDS: Final = tuple(field.encode_name for field in msgspec.structs.fields(WorldProfile))
"""The names of the fields as a scenario spells them."""


def draw(
    draws: Draws, shape: Shape | None = None, given: Mapping[str, Any] | None = None, *, is_large: bool = False
) -> WorldProfile:
    """Draw the profile of a seed; what is `given`, under its scenario name, stands.

    A large world has the maximum of steps, supervisors and fault kinds, and all its supervisors may hold the lock.

    Raises:
        msgspec.ValidationError: If a given value is not one that the field can have.
    """
    fixed = dict(given or {})
    if shape is not None:
        fixed["shape"] = shape

    def below(bound: int, name: str) -> int:
        return draws.below(bound, f"param/{name}")

    def size(bound: int, name: str) -> int:
        return bound - 1 if is_large else below(bound, name)

    def happens(ppm: int, name: str) -> bool:
        return draws.ppm(ppm, f"param/{name}")

    name = fixed.get("class") or _class(below(sum([share for _, share in CLASS_SHARES]), "class"))
    kind = CLASSES[name]
    storm = name == "launch_storm"
    store = fixed.get("store") or ("memory", "file")[below(2, "store")]
    steps = _MIN_STEPS + size(_MAX_STEPS - _MIN_STEPS + 1, "steps")
    everyone = is_large or happens(700_000 if storm else PPM // 3, "lock")  # more supervisors act at once
    density = _DENSITIES[size(len(_DENSITIES), "density")]
    tampered = store == "file" and happens(_TAMPER_PPM, "tamper")
    lingers = _STORM_LINGERS if name == "requeue_storm" else _LINGERS
    fewest = 2 if storm else 1
    drawn: dict[str, Any] = {
        "shape": SHAPES[below(len(SHAPES), "shape")],
        "store": store,
        "class": name,
        "supervisors": fewest + size(_MAX_SUPERVISORS + 1 - fewest, "supervisors"),
        "lock": "everyone" if everyone else "exclusive",
        "kinds": tuple([fault for fault in KINDS if fault in kind.forced or happens(density, f"kind/{fault}")]),
        "rate_ppm": _RATES[below(len(_RATES), "rate")],
        "start_wait_ns": NS_PER_S * ((45, 10)[below(2, "start_wait")] if kind.short_waits else 45),
        "shared": happens(350_000 if name == "requeue_storm" else 200_000, "shared"),
        "node_loss": "hold" if happens(250_000, "node_loss") else "resubmit",
        "abandon": "manual" if happens(300_000, "abandon") else "auto",
        "tamper": TAMPERS[below(len(TAMPERS), "tamper_kind")] if tampered else "none",
        "tamper_step": 20 + below(steps, "tamper_step"),
        "steps": steps,
        "linger_ns": lingers[below(len(lingers), "linger")],
    }
    return msgspec.convert(drawn | fixed, WorldProfile)


def lasting_fault(draws: Draws, profile: WorldProfile) -> LastingFault | None:
    """Draw the lasting fault of a seed, if its class has one. It begins in the first minute, or with the job."""
    if not CLASSES[profile.seed_class].lasting:
        return None
    calls = list(LASTING) if profile.shape == "slurm" else ["Find", "Start", "Open", "Stop"]
    call = calls[draws.below(len(calls), "lasting/call")]
    mode = LASTING[call][draws.below(len(LASTING[call]), "lasting/mode")]
    return LastingFault(call, mode, draws.below(2, "lasting/later") * draws.span_ns(0, 60 * NS_PER_S, "lasting/since"))


def table(profile: WorldProfile) -> dict[str, Any]:
    """Return every field under its scenario name: what a regression file writes out."""
    fields: dict[str, Any] = msgspec.to_builtins(profile)
    return fields


def _class(left: int) -> str:
    for name, share in CLASS_SHARES:
        left -= share
        if left < 0:
            return name
    raise AssertionError("the shares add up")
