import pytest

import simharness as sim
from simharness.systems.training import pytorch


def cluster(**env):
    return pytorch.Cluster(
        pytorch.Job("train.py", ranks=2, checkpoints="checkpoints", env=env), machines=2, elastic=True
    )


DEFAULT = cluster()
OWN_STORE = cluster(TORCH_DISABLE_SHARE_RDZV_TCP_STORE="1")


@pytest.mark.xfail(
    raises=pytest.RaisesExc(AssertionError, match="Dist(Store|Network)Error"), strict=False, reason="findings/"
)
@sim.test(DEFAULT.system)
def test_a_restarted_node_rejoins(world):
    """https://docs.pytorch.org/docs/stable/elastic/run.html#membership-changes"""
    DEFAULT.check(world)


@sim.test(OWN_STORE.system)
def test_a_restarted_node_rejoins_without_the_shared_store(world):
    """https://docs.pytorch.org/docs/stable/elastic/run.html#membership-changes"""
    OWN_STORE.check(world)
