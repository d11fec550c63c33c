"""The `commands` of a service: `world.run` starts them, and a consistency check races and crashes them."""

import json
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

import simharness as sim
from simharness.processes.shared.program_events import PROGRAM_CHILD_KILLED
from simharness.services.scenarios import runtime_of
from simharness.services.shared.commands import command_name
from simharness.simulator.hosts.external import PROGRAM_ERROR_TOLERATED
from simharness.simulator.scenario.faults.peers import ProcessExit, ProcessSignal
from simharness.simulator.scenario.triggers import After, Triggered
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.resolved import read_resolved
from simharness.support.errors import ArgumentError
from tests.processes.executable.support import needs
from tests.services.apps import commands
from tests.services.test_runs import scenario_of, with_fault

BILLING = Path(__file__).parent / "apps" / "billing"


def failures_of(scenario: sim.Scenario) -> list[dict[str, Any]]:
    run = sim.simulate(read_resolved(emit(scenario)))
    failures = [dict(event.event) for event in run.trace.of_kind("ProgramFailed")]
    assert failures or {verdict.outcome for verdict in run.verdicts} == {"Pass"}
    return failures


@needs()
@pytest.mark.slow
@pytest.mark.parametrize(
    "name",
    [
        "returns_status_and_output",
        "records_a_log_line_once",
        "survives_a_restart",
        "ends_with_the_main_process",
        "has_its_own_process_group",
    ],
)
def test_a_command_runs_on_the_machine_of_its_service(name: str) -> None:
    assert failures_of(scenario_of(getattr(commands, name))) == []


@needs()
@pytest.mark.slow
def test_the_main_process_gets_the_stop_signal() -> None:
    assert failures_of(with_fault(commands.outlasts_a_shutdown, ProcessSignal)) == []


@needs()
@pytest.mark.slow
@pytest.mark.parametrize(
    "fault", [ProcessExit(at_ns=0, peer="api", only_child=True), ProcessSignal(at_ns=0, peer="api")]
)
def test_a_running_command_is_not_part_of_the_server(fault: Any) -> None:
    """It is neither killed as a worker, nor listed as a server that missed its stop signal."""
    during_command = After(event="FaultsBegan", delay_ns=sim.NS_PER_S // 2)
    triggered = Triggered(after=during_command, mutation=fault)
    run = sim.simulate(replace(scenario_of(commands.runs_under_faults), triggered=(triggered,)))
    assert not run.trace.of_kind(PROGRAM_CHILD_KILLED)
    assert not any("SIGTERM" in event.event["error"] for event in run.trace.of_kind(PROGRAM_ERROR_TOLERATED))


@needs()
@pytest.mark.slow
def test_an_unhandled_exception_fails_the_test_even_if_the_status_is_not_checked() -> None:
    (failure,) = failures_of(scenario_of(commands.raises_in_a_command))
    assert failure["signature"].startswith("KeyError")


@needs()
@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.parametrize(
    ("test", "findings"),
    [
        ("test_job[charges_twice]", ["run job twice: extra rows in charges"]),
        ("test_job[half_done]", ["run job under a fault: missing rows in charges"]),
        ("test_job[in_transaction]", []),
        ("test_job[with_lock_file]", []),
        ("test_renewal_during_a_top_up", ["run renew with POST /top-up: accounts.balance"]),
    ],
)
def test_a_command_is_raced_and_crashed(test: str, findings: list[str], tmp_path: Path) -> None:
    project = shutil.copytree(BILLING, tmp_path / "billing")
    options = ["--hypothesis-seed=0", "--sim-jobs=1", "--sim-shrink-seconds=0", "--sim-json=../out.json"]
    words = [sys.executable, "-m", "pytest", f"cases.py::{test}", *options]
    done = subprocess.run(words, cwd=project, capture_output=True, text=True, check=False)
    (search,) = json.loads(tmp_path.joinpath("out.json").read_text())["searches"]
    assert (search["verdict"], len(search["failures"])) == ("Fail" if findings else "Pass", len(findings)), done.stdout
    for finding, failure in zip(findings, search["failures"], strict=True):
        assert finding in failure["signature"]


def test_commands_need_executables() -> None:
    assert str(runtime_of(commands.outlasts_a_shutdown.service_test)) == "executable, because api has `commands`"


def test_a_request_names_its_command() -> None:
    assert command_name(b"POST /sync_s3 HTTP/1.1\r\nHost: web\r\n\r\n") == "sync_s3"


@pytest.mark.parametrize(
    ("given", "message"),
    [
        (None, "unless the service has `commands`"),
        (["python renew.py"], "must be a dictionary"),
        ({"renew all": "python renew.py"}, "not 'renew all'"),
        ({"renew": ""}, r"commands\.renew.*must be a command"),
    ],
)
def test_invalid_commands_are_refused(given: Any, message: str) -> None:
    with pytest.raises(ArgumentError, match=message):
        sim.service(commands=given)


def test_a_name_belongs_to_one_service() -> None:
    cron = sim.service(commands={"renew": "true"})
    with pytest.raises(ArgumentError, match="first also has a command 'renew'"):
        sim.system(first=cron, second=cron)


def test_a_missing_program_is_reported_before_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(commands.ALONE.services["cron"].commands, "renew", ("no-such-program",))
    with pytest.raises(ArgumentError, match="there is no command 'no-such-program'"):
        scenario_of(commands.survives_a_restart)
