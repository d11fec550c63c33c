"""Two ranks reduce a number each second. A rank exits with an error when the other dies, and is restarted."""

import datetime
import time

import simharness as sim


def torchrun(peer, peers):
    return f"torchrun --nnodes=2 --node-rank={peers.index(peer)} --master-addr=node-1 -m tests.services.apps.ranks"


SYSTEM = sim.system(node=sim.service(torchrun, replicas=2, ready="joined", executable=True))


@sim.test(SYSTEM)
def restarts(world):
    # Wait until node-1 has timed out. Before that, node-2 would join the store of the old round, and hang there.
    world.restart("node-2", down_seconds=15)
    world.inject(sim.fault.ProcessSignal(peer="node-1"))
    time.sleep(1)


if __name__ == "__main__":
    import torch
    import torch.distributed as dist

    dist.init_process_group("gloo", timeout=datetime.timedelta(seconds=10))
    print("joined", flush=True)
    while True:
        dist.all_reduce(torch.ones(1))
        time.sleep(1)
