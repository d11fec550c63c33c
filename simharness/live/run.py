"""Runs a scenario with real processes in real time, for `simharness live`.

`run_live` first refuses features that only the simulator has. It then lets a `Coordinator` execute the
scenario, and writes the records to a bundle: an output directory in the same format as for a simulated
run. The scenario's assertions are evaluated on that bundle. A live run is not deterministic.
"""

import asyncio
from collections.abc import Callable, Container, Iterator
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import msgspec

from simharness.live.channel import ActivityReport
from simharness.live.coordinator import Coordinator
from simharness.simulator.bundle.digest import bundle_digest
from simharness.simulator.bundle.manifest import RunFacts, check_bundle_output
from simharness.simulator.bundle.writer import BundleWriter, message_lines
from simharness.simulator.checks.post_run import write_verdicts
from simharness.simulator.engine.execution import Termination
from simharness.simulator.hosts.kind import KindRegistry
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import facts_of
from simharness.simulator.scenario.assertions import ReplayingAssertion, Verdict
from simharness.simulator.scenario.faults.peers import PeerResurrect
from simharness.simulator.scenario.mutations import Mutation, kind_of
from simharness.simulator.scenario.scenario import Scenario
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import Loaded
from simharness.support.errors import EngineAbort, OperationalError, Problem, ScenarioError, UsageError

LOOPBACK: Final = "127.0.0.1"
_LIVE_MUTATIONS: Final = (
    *("partition", "heal", "latency_spike", "loss_burst", "relay_buffer"),
    *("peer_kill", "peer_resurrect", "worker_exit", "peer_pause", "peer_slow"),
    *("relay_kill", "relay_boot", "relay_capacity_change", "relay_peer_conn_down"),
)
"""The mutations that work with real processes on one machine."""


class LiveResult(msgspec.Struct, frozen=True, kw_only=True):
    """A finished live run: its bundle, its verdicts, and how exactly this machine kept the time."""

    bundle: Path
    verdicts: tuple[Verdict, ...]
    termination: Termination
    bundle_digest: str
    """SHA-256 over events, snapshots and verdicts."""
    late_ns: int
    """The longest delay of a tick, even of one that never came, not counting the scenario's pauses."""
    tick_period_ns: int
    """The shortest non-zero tick period of any peer; 0 if there is none."""
    foreign_datagrams: int
    """Number of datagrams that did not belong to this run. They were dropped."""

    @property
    def on_time(self) -> bool:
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
    tap: Callable[[ActivityReport], object] | None = None,
    watch: Callable[[int], object] = lambda _: None,
) -> LiveResult:
    """Run a loaded scenario in real time, with one process per peer and relay. Write its bundle to `out`, and judge it.

    The bundle is written after the run. All processes have ended when the call returns.

    Args:
        loaded: The scenario.
        out: The path of the bundle.
        address: The address of every socket. It must be a loopback address.
        keep_partial: Keep the collected records if the run fails or is interrupted.
        tap: Receives every input of every host, and every frame with its exact bytes.
        watch: Called several times per second with the time since the start, in nanoseconds.

    Raises:
        ScenarioError: If the scenario uses a feature that a live run does not support.
        InputError: If `address` is not loopback, or `out` cannot be written.
        EngineAbort: If a process fails.
        OperationalError: If the operating system refuses a socket or a process.
        KeyboardInterrupt: If the run is interrupted.
    """
    check_run(loaded, out, address)
    scenario = loaded.scenario
    coordinator = Coordinator(scenario, Kinds(), address, tap, watch)
    try:
        termination = asyncio.run(coordinator.run())
    except (EngineAbort, KeyboardInterrupt) as error:
        if keep_partial:
            detail = f"{type(error).__name__}: {error}".removesuffix(": ")
            end = Termination(reason="aborted", at_ns=coordinator.reached_ns, detail=detail)
            _write_bundle(loaded, coordinator, out, end)
        raise
    except OSError as error:
        raise OperationalError(f"the live run failed: {error.strerror or error}") from None
    verdicts = _write_bundle(loaded, coordinator, out, termination)
    tick_periods = [scenario.tick_period_ns(peer) for peer in scenario.peers]
    return LiveResult(
        bundle=out,
        verdicts=verdicts,
        termination=termination,
        bundle_digest=bundle_digest(out),
        late_ns=coordinator.late_ns,
        tick_period_ns=min((period_ns for period_ns in tick_periods if period_ns), default=0),
        foreign_datagrams=coordinator.foreign_datagrams,
    )


def check_run(loaded: Loaded, out: Path, address: str = LOOPBACK, *, file: str | None = None) -> None:
    """Check everything that can be checked before a process starts. `file` is the scenario's name for error messages.

    Raises:
        ScenarioError: If the scenario uses a feature that a live run does not support.
        InputError: If `address` is not loopback, or `out` exists and is not a bundle.
    """
    check_scenario(loaded.scenario, Kinds(), loaded.scenario_path if file is None else file)
    _check_address(address)
    check_bundle_output(out)


def _write_bundle(loaded: Loaded, coordinator: Coordinator, out: Path, termination: Termination) -> tuple[Verdict, ...]:
    """Write the bundle of a run, and judge it. A partial bundle has no verdicts, because its run has not ended."""
    verdicts: list[Verdict] = []
    with BundleWriter(out, scenario_toml=emit(loaded.scenario), facts=_facts(loaded)) as writer:
        for record in coordinator.records(termination.at_ns):
            writer.write_record(record)
        messages = coordinator.messages(termination.at_ns)
        ids = [peer.id for peer in loaded.scenario.peers]
        writer.messages = lambda: None if messages is None else message_lines(messages, ids)
        writer.finish(
            termination,
            finalize_received=termination.reason == "duration" and coordinator.all_peers_alive,
            judge=None if termination.reason == "aborted" else lambda bundle: verdicts.extend(write_verdicts(bundle)),
        )
    return tuple(verdicts)


def _facts(loaded: Loaded) -> RunFacts:
    substitutions = ("wall_ms is the time since the common start divided by 10**6",)
    return msgspec.structs.replace(facts_of(loaded), substitutions=substitutions, termination_source="live")


def check_scenario(scenario: Scenario, kinds: KindRegistry, file: str) -> None:
    """Refuse a scenario that cannot be run live.

    Raises:
        ScenarioError: With all reasons.
    """
    problems = [Problem(file, field, rule) for field, rule in _unsupported_features(scenario, kinds)]
    if problems:
        raise ScenarioError(problems)


def _check_address(address: str) -> None:
    """Refuse an address that other machines could reach.

    Raises:
        UsageError: If it is not the numeric address of a loopback interface.
    """
    try:
        loopback = ip_address(address).is_loopback
    except ValueError:
        loopback = False
    if not loopback:
        rule = f"{address!r} is not an address of the loopback range (127.0.0.0/8 or ::1)"
        raise UsageError("--address", rule)


def _unsupported_features(scenario: Scenario, kinds: KindRegistry) -> Iterator[tuple[str, str]]:
    """Yield the scenario field and the error message for each feature that a live run lacks."""
    rebuilt = set()  # the peers for which `preserve_state` makes no difference
    for index, peer in enumerate(scenario.peers):
        kind = kinds.get(peer.kind)
        assert kind is not None, "the scenario was loaded with these kinds"
        if kind.live_process is None:
            yield f"peers[{index}].kind", f"{peer.kind!r} runs in the simulator only"
        if kind.always_rebuilt:
            rebuilt.add(peer.id)
    for index, assertion in enumerate(scenario.assertions):
        if isinstance(assertion, ReplayingAssertion):
            yield (
                f"assertions[{index}].kind",
                f"{kind_of(assertion)} runs its steps in the simulator; use `simharness run`",
            )
    if scenario.triggered:
        yield "mutations", "a live run has no faults `after` an event"
    if scenario.dials_can_fail:
        rule = "dials that fail exist in the simulator only; remove the fields `dial_*` of every link"
        yield "default_link.dial_timeout_ns", rule
    for index, mutation in enumerate(scenario.mutations):
        yield from ((f"mutations[{index}].{field}", rule) for field, rule in _unsupported_fields(mutation, rebuilt))


def _unsupported_fields(mutation: Mutation, rebuilt: Container[str]) -> Iterator[tuple[str, str]]:
    kind = kind_of(mutation)
    if kind not in _LIVE_MUTATIONS:
        yield "kind", f"{kind} exists in the simulator only; a live run knows {', '.join(_LIVE_MUTATIONS)}"
    elif isinstance(mutation, PeerResurrect) and mutation.preserve_state and mutation.peer not in rebuilt:
        yield (
            "preserve_state",
            "a live kill is SIGKILL, which leaves no state to preserve; peer_pause freezes a process",
        )
