"""`torchrun` trains with four ranks, although importing torch five times takes more calls than `max_busy_calls`."""

from pathlib import Path

import pytest

from tests.processes.executable.support import needs, run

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
    script = tmp_path / "train.py"
    script.write_text(TRAINING)
    command = ["torchrun", "--standalone", "--nproc-per-node=4", "train.py"]
    ran = run({"a": {"command": command, "files": {"train.py": str(script)}}}, seconds=30)
    weights = [line for line in ran.printed() if line.startswith("weights")]
    assert (len(weights), len(set(weights)), ran.failures()) == (4, 1, [])
