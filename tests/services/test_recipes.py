"""The recipes on the page about real servers."""

import re
import shlex
from pathlib import Path

import pytest

import simharness as sim
from tests.documents import block, play
from tests.processes.executable.support import needs

PAGE = "docs/how-to/run_real_servers.md"


@pytest.mark.slow
@pytest.mark.nightly
@needs("redis-server", "redis-cli")
def test_the_cluster_forms_and_survives_restarts(tmp_path: Path) -> None:
    tmp_path.joinpath("test_cluster.py").write_text(block(PAGE, "recipe", "cluster").text, "utf-8")
    play(block(PAGE, "recipe", "run the cluster").text, tmp_path)


def test_the_compose_file_describes_the_shop() -> None:
    """The translation is a part of `examples/shop`, which has its own tests."""
    names = {"sim": sim, "warm_up": None}
    exec(block(PAGE, "from", "examples/shop/test_shop.py").text, names)  # noqa: S102  # our own page
    shop = names["shop"]
    assert isinstance(shop, sim.ServiceSystem)
    shared, _, rest = block(PAGE, "recipe", "compose").text.partition("services:\n")
    services = {
        name: dict(re.findall(r"    (\S+): (.+)", body))
        for name, body in re.findall(r"  (\w+):\n((?:    .+\n)+)", rest)
    }
    assert dict(re.findall(r"    (\w+): (.+)", shared)) == shop.env
    assert services.pop("migrate")["command"] in shop.services["db"].setup[-1][-1]
    assert list(services) == list(shop.services)
    for name, keys in services.items():
        service = shop.services[name]
        assert isinstance(service.command, tuple)
        arguments = shlex.join(shlex.split(keys.get("command", ""))[1:])  # a preset chooses its own program
        assert shlex.join(service.command).endswith(arguments)
        assert tuple(re.findall(r"\w+", keys.get("depends_on", ""))) == service.after
        assert keys.get("deploy", "{replicas: 1}") == f"{{replicas: {service.replicas}}}"
