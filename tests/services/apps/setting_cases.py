"""Services with drawn settings. `tests/services/test_settings.py` and `test_operators.py` run them."""

import time

from hypothesis import strategies as st

import simharness as sim

_TOY_STORE = ["python", "-m", "tests.services.apps.toy_store"]
_ENV = {"LIMIT": st.integers(0, 1_000), "COLOUR": st.sampled_from([None, "red"])}
DRAWN = sim.system(
    db=sim.service([*_TOY_STORE, "--size", st.sampled_from([8, 1])], env=_ENV, ready="ready", replicas=2)
)
BY_FUNCTION = sim.system(
    db=sim.service(lambda name, _: [*_TOY_STORE, name, st.sampled_from([None, "--fast"])], replicas=2)
)
ECHOES = sim.system(db=sim.service("echo limit $LIMIT; sleep 1000", env=_ENV, ready="limit"))


@sim.test(DRAWN)
def drawn(world):
    pass


@sim.test(BY_FUNCTION)
def by_function(world):
    pass


@sim.test(ECHOES)
def fails_above_ten(world):
    assert int(world.logs("db")[0].removeprefix("limit ")) <= 10


def _versions(script):
    """Two shells stand for two versions. Only the newer one sets BASH_VERSION."""
    command = [st.sampled_from(["dash", "bash"]), "-c", f"{script}; echo ready; exec sleep 1000"]
    return sim.system(db=sim.service(command, ready="ready", replicas=3, commands={"ping": "true"}))


def _work(world):
    with world.faults(sim.fault.Upgrade, outage_seconds=1):
        for replica in ("db-1", "db-2", "db-3"):
            world.retry(world.run, "ping", replica=replica)
            time.sleep(1)


@sim.test(_versions('echo "version ${BASH_VERSION:+new}"'))
def upgrades(world):
    _work(world)
    for replica in ("db-1", "db-2", "db-3"):
        versions = [line for line in world.logs(replica) if line.startswith("version")]
        assert versions == sorted(versions), "a replica was downgraded"


@sim.test(_versions('test -z "$BASH_VERSION" && touch old; test -n "$BASH_VERSION" -a -e old && exit 3'))
def rejects_old_files(world):
    _work(world)
