"""The entry point of live runs. It runs a loaded scenario and writes a bundle with verdicts."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Final

import msgspec

from simharness.bundle.digest import bundle_digest
from simharness.bundle.manifest import RunFacts, check_bundle_output
from simharness.bundle.writer import BundleWriter, message_lines
from simharness.checks.post_run import write_verdicts
from simharness.live.channel import Seen
from simharness.live.check import check, check_address
from simharness.live.coordinator import Coordinator
from simharness.model.assertions import Verdict
from simharness.model.errors import EngineAbort, InputError
from simharness.model.execution import Termination
from simharness.registry import Kinds
from simharness.run import facts_of
from simharness.scenario.emit import emit
from simharness.scenario.loader import Loaded

LOOPBACK: Final = "127.0.0.1"


class LiveResult(msgspec.Struct, frozen=True, kw_only=True):
    """A finished live run: its bundle, its verdicts, and how exactly this machine kept the time."""

    bundle: Path
    verdicts: tuple[Verdict, ...]
    termination: Termination
    digest: str
    """SHA-256 over events, snapshots and verdicts."""
    late_ns: int
    """How late the latest tick of any peer was, without declared pauses."""
    tick_period_ns: int
    """The shortest tick period of any peer that is ticked; 0 if there is none."""
    foreign_datagrams: int
    """Number of datagrams that did not belong to this run. They were dropped."""

    @property
    def believable(self) -> bool:
        """Whether no tick was late by a whole period.

        Otherwise this machine was too busy, and the run does not match the scenario.
        """
        return not self.late_ns or self.late_ns < self.tick_period_ns


def run_live(
    loaded: Loaded,
    out: Path,
    *,
    address: str = LOOPBACK,
    keep_partial: bool = False,
    tap: Callable[[Seen], object] | None = None,
    watch: Callable[[int], object] = lambda _: None,
) -> LiveResult:
    """Run a loaded scenario in real time, with one process per peer and relay. Write its bundle to `out`, and judge it.

    Nothing is written before the run is over. All processes have ended when the call returns.

    Args:
        loaded: The scenario.
        out: The path of the bundle.
        address: The address of every socket. It must be a loopback address.
        keep_partial: Keep the collected records if the run fails or is interrupted.
        tap: Receives every input of every host, and every frame with its exact bytes.
        watch: Called several times per second with the time since the start, in nanoseconds.

    Raises:
        ScenarioError: If the scenario uses a feature that a live run does not support.
        InputError: If `address` is not loopback or not available, or `out` cannot be written.
        EngineAbort: If a process fails.
        KeyboardInterrupt: If the run is interrupted.
    """
    refuse(loaded, out, address)
    scenario = loaded.scenario
    coordinator = Coordinator(scenario, address, tap, watch)
    try:
        termination = asyncio.run(coordinator.play())
    except (EngineAbort, KeyboardInterrupt) as error:
        if keep_partial:
            detail = f"{type(error).__name__}: {error}".removesuffix(": ")
            end = Termination(reason="aborted", at_ns=coordinator.reached_ns, detail=detail)
            _write(loaded, coordinator, out, end)
        raise
    except OSError as error:
        raise InputError(file="(system)", field="(io)", rule=error.strerror or str(error)) from None
    verdicts = _write(loaded, coordinator, out, termination)
    return LiveResult(
        bundle=out,
        verdicts=verdicts,
        termination=termination,
        digest=bundle_digest(out),
        late_ns=coordinator.late_ns,
        tick_period_ns=min(filter(None, map(scenario.tick_period_ns, scenario.peers)), default=0),
        foreign_datagrams=coordinator.foreign_datagrams,
    )


def refuse(loaded: Loaded, out: Path, address: str = LOOPBACK, *, file: str | None = None) -> None:
    """Check everything that can be checked before a process starts. `file` is the scenario's name for error messages.

    Raises:
        ScenarioError: If the scenario uses a feature that a live run does not support.
        InputError: If `address` is not loopback, or `out` exists and is not a bundle.
    """
    check(loaded.scenario, Kinds(), loaded.scenario_path if file is None else file)
    check_address(address)
    check_bundle_output(out)


def _write(loaded: Loaded, coordinator: Coordinator, out: Path, termination: Termination) -> tuple[Verdict, ...]:
    """Write the bundle of a run, and judge it. A partial bundle has no verdicts (ruling B9)."""
    verdicts: list[Verdict] = []
    with BundleWriter(out, scenario_toml=emit(loaded.scenario), facts=_facts(loaded)) as writer:
        for record in coordinator.records(termination.at_ns):
            writer.write_record(record)
        messages = coordinator.messages(Kinds(), termination.at_ns)
        ids = [peer.id for peer in loaded.scenario.peers]
        writer.messages = lambda: None if messages is None else message_lines(messages, ids)
        writer.finish(
            termination,
            finalize_received=termination.reason == "duration" and coordinator.everybody_lives,
            judge=None if termination.reason == "aborted" else lambda bundle: verdicts.extend(write_verdicts(bundle)),
        )
    return tuple(verdicts)


def _facts(loaded: Loaded) -> RunFacts:
    substitutions = ("wall_ms is the time since the common start divided by 10**6",)
    return msgspec.structs.replace(facts_of(loaded), substitutions=substitutions, termination_source="live")
