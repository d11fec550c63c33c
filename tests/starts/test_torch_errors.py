"""The table of outage errors agrees with PyTorch and torchrun."""

import pkgutil
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from io import BytesIO

import pytest

import simharness as sim
from simharness.processes.guest.outage_errors import is_outage_error, qualified_names
from simharness.processes.guest.outage_table import OUTAGE_TABLE
from tests.processes.executable.support import needs
from tests.services.apps import ranks
from tests.services.test_runs import scenario_of

pytestmark = [pytest.mark.slow, pytest.mark.nightly, needs("torchrun", packages=("torch",))]
SHORT = timedelta(milliseconds=10)


def test_each_class_exists() -> None:
    names = [name for name in OUTAGE_TABLE if name.startswith("torch.")]
    assert [name for name in names if name not in qualified_names(pkgutil.resolve_name(name))] == []


def test_a_timeout_is_an_outage_and_a_mistake_is_not() -> None:
    import torch
    import torch.distributed as dist

    def is_outage(function, *arguments) -> bool:
        with pytest.raises(RuntimeError) as raised:
            function(*arguments)
        return is_outage_error(raised.value)

    store = dist.HashStore()
    with ThreadPoolExecutor(2) as pool:
        group, _silent_group = pool.map(lambda rank: dist.ProcessGroupGloo(store, rank, 2), range(2))
    saved = BytesIO()
    torch.save(torch.ones(100), saved)
    options = dist.AllreduceOptions()
    options.timeout = SHORT

    assert not is_outage(torch.matmul, torch.ones(2), torch.ones(3))
    assert not is_outage(torch.load, BytesIO(saved.getvalue()[:-100]))
    assert not is_outage(group.allreduce, [torch.ones(2), torch.ones(3)])
    assert is_outage(group.allreduce([torch.ones(1)], options).wait)
    assert is_outage(store.wait, ["missing"], SHORT)


def test_torchrun_survives_a_restart_and_stops_on_sigterm() -> None:
    run = sim.simulate(scenario_of(ranks.restarts))
    assert [event.event for event in run.trace.of_kind("ProgramFailed")] == []
    excused = {event.event["signature"].split()[0] for event in run.trace.of_kind("ProgramErrorTolerated")}
    assert excused >= {"RuntimeError", "ChildFailedError", "SignalException"}
    assert {verdict.outcome for verdict in run.verdicts} == {"Pass"}
