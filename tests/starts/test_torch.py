"""`torchrun` trains with several ranks, which import torch either themselves or through the template."""

from pathlib import Path

import pytest

from simharness.simulator.scenario.faults.peers import Restart
from tests.processes.executable.support import needs, run
from tests.processes.executable.test_copies import ColdRun
from tests.processes.running import S

pytestmark = [pytest.mark.slow, pytest.mark.nightly, needs("torchrun", packages=("torch",))]
TRAINING = """
import os
import torch
import torch.distributed as dist
from torch.nn.parallel import DistributedDataParallel
from torch.utils.data import DataLoader, DistributedSampler, TensorDataset

dist.init_process_group("gloo")
torch.manual_seed(0)
data = TensorDataset(torch.randn(24, 4), torch.randn(24, 1))
model = DistributedDataParallel(torch.nn.Linear(4, 1))
optimizer = torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9)
for x, y in DataLoader(data, 4, sampler=DistributedSampler(data)):
    optimizer.zero_grad()
    torch.nn.functional.mse_loss(model(x), y).backward()
    optimizer.step()
os.write(1, f"weights {model.module.weight.tolist()}\\n".encode())
dist.destroy_process_group()
"""


def test_four_ranks_reach_the_same_weights(tmp_path: Path) -> None:
    """Each starts cold, because `torchrun` sets OMP_NUM_THREADS. That takes more calls than `max_busy_calls`."""
    script = tmp_path / "train.py"
    script.write_text(TRAINING)
    command = ["torchrun", "--standalone", "--nproc-per-node=4", "train.py"]
    ran = run({"a": {"command": command, "files": {"train.py": str(script)}}}, seconds=30)
    weights = [line for line in ran.printed() if line.startswith("weights")]
    assert (len(weights), len(set(weights)), ran.failures()) == (4, 1, [])


def test_workers_start_warm_with_their_own_seeds_also_from_a_snapshot(tmp_path: Path) -> None:
    script = tmp_path / "train.py"
    preamble = (
        "import sys\nprint('start', 'torch._dynamo' in sys.modules)\nimport torch\nprint('seed', torch.initial_seed())"
    )
    script.write_text(f"{preamble}\n{TRAINING}\nimport time\ntime.sleep(9)")
    options = ["--nnodes=2", "--rdzv-backend=c10d", "--rdzv-endpoint=a:29400", "--rdzv-id=job", "--monitor-interval=1"]
    node = {"command": ["torchrun", *options, "train.py"], "files": {"train.py": str(script)}}
    restart = Restart(at_ns=4 * S, peers=("a", "b"), down_ns=S)
    cold = ColdRun({"a": node, "b": node}, seconds=9, mutations=(restart,))
    lines = cold.ran.printed("a") + cold.ran.printed("b")
    assert lines.count("start True") == 4
    assert len({line for line in lines if line.startswith("seed")}) == 4
    assert cold.ran.failures() == []
    assert cold.check_branches(cold.first_after(3 * S)) == []
