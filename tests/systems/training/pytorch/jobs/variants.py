"""A correct job that saves after each epoch on rank 0. Each word on the command line changes one habit."""

import copy
import gc
import io
import os
import shutil
import signal
import sys
import threading
import time
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn
from torch.utils import data

has = set(sys.argv[1:]).__contains__
is_distributed = "RANK" in os.environ
if is_distributed:
    dist.init_process_group("gloo")
rank, world = (dist.get_rank(), dist.get_world_size()) if is_distributed else (0, 1)
if not has("unseeded"):
    torch.manual_seed(0)
if has("listens"):
    own = {os.readlink(path) for path in Path("/proc/self/fd").iterdir() if path.exists()}
    tables = [line.split() for name in ("tcp", "tcp6") for line in Path("/proc/net", name).read_text().splitlines()[1:]]
    addresses = {row[1].partition(":")[0] for row in tables if row[3] == "0A" and f"socket:[{row[9]}]" in own}
    assert addresses == {"0100007F"}, addresses
if has("writes_outside"):
    torch.save(0, os.environ["OUTSIDE"])
if has("appends_to_log"):
    with open("logs/train.log", "a") as log:
        log.write("started\n")
if has("clears_logs") and rank == 0:
    shutil.rmtree("old_logs", ignore_errors=not os.path.exists("old_logs"))
if has("starts_warm"):
    assert gc.get_freeze_count(), "only a fork of a template has frozen objects"
if has("pads"):
    nn.Embedding(2, 2, padding_idx=0)
if has("ignores_sigterm"):
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
if has("ignores_sigterm_and_hangs"):
    signal.signal(signal.SIGTERM, lambda *_: time.sleep(1000))

size = 27 if has("drop_last") else 24
x, y = torch.randn(size, 4), torch.randn(size, 1)
if has("duplicate_rows"):
    x[12:], y[12:] = x[:12].clone(), y[:12].clone()
if has("caches_data"):
    graph = torch.sparse_coo_tensor([[0], [0]], [1.0], (10**6, 10**6), check_invariants=True)
    torch.save({"graph": graph, "one_element": x[:1, 0]}, io.BytesIO())
if has("vocabulary_from_set"):
    x = x[:, [int(word) for word in {"0", "1", "2", "3"}]]


class Rows(data.Dataset):
    def __len__(self):
        return size

    def __getitem__(self, index):
        if has("augments"):
            return x[index] + torch.rand(()), y[index]
        return x[index], y[index]


network = nn.Sequential(nn.Linear(4, 6), nn.BatchNorm1d(6) if has("batch_norm") else nn.Identity(), nn.Linear(6, 1))
if has("zero_head"):
    nn.init.zeros_(network[2].weight)
if has("scales_first_layer"):
    network[0].weight.register_hook(lambda gradient: gradient / world)
model = nn.parallel.DistributedDataParallel(network) if is_distributed else network
optimizer = torch.optim.Adam(model.parameters(), lr=0.05)
if has("zero_redundancy"):
    from torch.distributed.optim import ZeroRedundancyOptimizer

    optimizer = ZeroRedundancyOptimizer(model.parameters(), torch.optim.Adam, lr=0.05)
scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: step / 6 if has("warms_up") else 1)
average = copy.deepcopy(network).requires_grad_(False)
untrained = copy.deepcopy(network)
parts = [network, optimizer, scheduler, average]
sampler = data.DistributedSampler(Rows(), world, rank, drop_last=has("drop_last"))
loader = data.DataLoader(
    Rows(),
    8 // world,
    sampler=data.RandomSampler(Rows(), replacement=True) if has("replacement") else sampler,
    drop_last=has("drop_last"),
    num_workers=int(has("persistent_workers")),
    persistent_workers=has("persistent_workers"),
)

checkpoint = Path(__file__).resolve().parent / "saved" / "last.pt"
is_numbered = has("keeps_first_checkpoint") or has("ignores_last_save")
if is_numbered:
    checkpoint = checkpoint.with_name("epoch0.pt")
if has("ignores_last_save") and checkpoint.with_name("epoch1.pt").exists():
    checkpoint = checkpoint.with_name("epoch1.pt")
first_epoch = 0
if checkpoint.exists() and not has("never_resumes") and (has("--resume") or not has("needs_resume")):
    try:
        first_epoch, states = torch.load(checkpoint)
    except Exception:
        if not has("forgets_torn_checkpoint"):
            raise
    else:
        if has("loses_buffers"):
            states[0] = {name: value for name, value in states[0].items() if "running" not in name}
        network.load_state_dict(states[0], strict=False)
        if not has("loses_optimizer"):
            optimizer.load_state_dict(states[1])
        scheduler.load_state_dict(states[2])
        average.load_state_dict(states[0] if has("loses_average") else states[3], strict=False)

if has("trusts_export") and checkpoint.with_name("final.pt").exists():
    sys.exit()
if has("exports_without_loading") and first_epoch == 2:
    torch.save(untrained, checkpoint.with_name("final.pt"))
    sys.exit()
if has("trusts_first_shard") and checkpoint.with_name("shard0.pt").exists():
    sys.exit()
if has("skips_export") and first_epoch == 2:
    sys.exit()


def save_and_exit(*_):
    torch.save((0, [part.state_dict() for part in parts]), checkpoint.with_name("new.pt"))
    checkpoint.with_name("new.pt").replace(checkpoint.with_name("epoch9.pt"))
    sys.exit()


if has("ignores_last_save"):
    signal.signal(signal.SIGTERM, save_and_exit)

for epoch in range(first_epoch, 0 if has("never_steps") else 2):
    torch.manual_seed(epoch) if not has("unseeded") else None
    sampler.set_epoch(epoch)
    for position, (inputs, labels) in enumerate(loader):
        if (has("skips_a_batch") and position == 1) or (has("skips_last_batch") and position == len(loader) - 1):
            continue
        with torch.autocast("cpu", enabled=has("bfloat16")):
            loss = nn.functional.mse_loss(model(inputs.flatten().view(-1, 4) / 2).float(), labels)
        loss.backward()
        if has("zeroes_a_batch") and position == 1:
            for parameter in network.parameters():
                parameter.grad = None
            continue
        optimizer.step()
        if not has("never_zeroes"):
            optimizer.zero_grad()
        scheduler.step()
        if has("logs_steps"):
            checkpoint.with_name("loss.txt").write_text(str(loss.item()))
            logger = threading.Thread(target=lambda: open(checkpoint.with_name("events"), "a").close())
            logger.start()
            logger.join()
        for averaged, parameter in zip(average.parameters(), network.parameters()):
            averaged.lerp_(parameter.detach(), 0.1)
    if has("validates"):
        for inputs, _ in data.DataLoader(Rows(), 5):
            network(inputs)
    if has("zero_redundancy"):
        optimizer.consolidate_state_dict()
    if rank == 0 and not has("never_saves") and not (has("saves_once") and epoch):
        written = checkpoint if has("forgets_torn_checkpoint") else checkpoint.with_name("new.pt")
        saving = threading.Thread(target=torch.save, args=((epoch + 1, [part.state_dict() for part in parts]), written))
        if has("saves_in_thread"):
            saving.start()
            saving.join()
        else:
            saving.run()
        if has("syncs"):
            with written.open("rb") as file:
                os.fsync(file.fileno())
        written.replace(checkpoint.with_name(f"epoch{epoch}.pt") if is_numbered else checkpoint)
    if has("exports_each_epoch"):
        time.sleep(3) if has("evaluates") and epoch == 1 else None  # so that the first export exists by then
        checkpoint.with_name("export.tmp").mkdir(exist_ok=True)
        torch.save(network, checkpoint.with_name("export.tmp") / "model.pt")
        shutil.rmtree(checkpoint.with_name("export"), ignore_errors=True)
        checkpoint.with_name("export.tmp").rename(checkpoint.with_name("export"))
if has("trusts_first_shard"):
    for shard in range(2):
        torch.save(network[2 * shard], checkpoint.with_name("new.pt"))
        checkpoint.with_name("new.pt").replace(checkpoint.with_name(f"shard{shard}.pt"))
if has("saves_best") and first_epoch != 1:  # as if the last epoch scored worse after a restart
    torch.save(network, checkpoint.with_name("best.pt"))
if has("exports_on_each_rank"):
    time.sleep(rank)
    torch.save(network, checkpoint.with_name(f"rank{rank}.pt"))
if has("links_best") and first_epoch < 2:
    checkpoint.with_name("best.pt").symlink_to(checkpoint.name)
if has("trusts_export") or has("skips_export") or has("exports_without_loading"):
    torch.save(network, checkpoint.with_name("final.pt"))
if has("exports_under_random_name"):
    torch.save(network, checkpoint.with_name(f"{os.urandom(16).hex()}.pt"))
if has("uploads"):
    time.sleep(3)
if is_distributed:
    dist.barrier()
if has("fails_without_message"):
    sys.exit("")
