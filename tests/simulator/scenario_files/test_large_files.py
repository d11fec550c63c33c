"""Deep and large scenarios: what is accepted can be written and read, and the time grows as the file does."""

import time
from collections.abc import Callable

import pytest

from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.support.errors import ScenarioError
from tests.fuzz.originals import SMALL

HEAD = SMALL.partition("[[relays]]")[0].replace("snapshots", "# snapshots")


def peer(name: str, config: str = "") -> str:
    """Return an echo peer."""
    return f'[[peers]]\nid = "{name}"\nkind = "echo"\ninitial_state = "ready"\n{config}\n'


@pytest.mark.parametrize("levels", [60, 100, 400, 5_000, 100_000])
@pytest.mark.parametrize("form", ["{a = ", "[", "a."])
def test_deep_tables_are_refused_before_anything_reads_them(levels: int, form: str) -> None:
    """Inline tables, arrays, and the parts of a key; `kind_config` of any kind among them."""
    config = {"{a = ": "{a = " * levels + "1" + "}" * levels, "[": "[" * levels + "]" * levels}.get(form)
    line = f"kind_config = {config}" if config else f"kind_config.{'a.' * levels}a = 1"
    with pytest.raises(ScenarioError) as refusal:
        loads(HEAD + peer("a", line), Kinds())
    assert ("nested too deeply" in str(refusal.value)) is (levels > 60)


def test_the_default_of_a_host_is_not_written_out_for_each_peer() -> None:
    """Every echo peer sends to all others: as a list under each, n peers would take n * n names."""
    scenario = loads(HEAD + "".join(peer(f"p{number}") for number in range(100)), Kinds())
    assert len(emit(scenario)) < 20_000
    assert loads(emit(scenario), Kinds()) == scenario


def link(source: str, target: str) -> str:
    """Return a link between two peers, or a peer and a relay."""
    return f'[[links]]\nfrom = "{source}"\nto = "{target}"\n'


def relay(name: str) -> str:
    """Return a relay."""
    return f'[[relays]]\nid = "{name}"\ningress_capacity_bps = 1\negress_capacity_bps_per_link = 1\nqueue_depth_bytes = 1\n'


LEGS = relay("r") + link("p0", "r") + link("r", "p1")
SPIKE = "at_ns = 0\nfactor_x100 = 200\nduration_ns = 1\n"
LARGE: dict[str, tuple[str, Callable[[int, int], str]]] = {
    "peers that name a later one": ("", lambda i, n: peer(f"q{i}", f'kind_config = {{ targets = ["p{n - 1}"] }}')),
    "meshes beside a relay": (
        LEGS,
        lambda i, n: f'[[meshes]]\nshape = "full"\npeers = ["p{i}", "p{(i + 2) % n}"]\n',
    ),
    "meshes and links that a fault names": (
        f'[[mutations]]\nkind = "latency_spike"\n{SPIKE}links = [{{ from = "p0", to = "p1" }}]\n',
        lambda i, n: (
            f'[[meshes]]\nshape = "full"\npeers = ["p{i}", "p{(i + 2) % n}"]\n' + link(f"p{i}", f"p{(i + 1) % n}")
        ),
    ),
    "relays of one peer": (
        LEGS,
        lambda i, _: relay(f"r{i}") + link("p0", f"r{i}") + (link("p0", f"p{i}") if i > 1 else ""),
    ),
    "faults after an event": (
        "",
        lambda i, _: f'[[mutations]]\nkind = "peer_kill"\npeer = "@others"\nafter = {{ event = "E{i}" }}\n',
    ),
}
"""Scenarios by the entries that they have many of: what stands before them, and one entry by its place and their number."""


@pytest.mark.slow
@pytest.mark.parametrize("entries", LARGE)
def test_the_time_of_a_check_grows_as_the_file_does(entries: str) -> None:
    """Eight times the entries, and as many peers, take at most sixteen times as long."""
    before, entry = LARGE[entries]

    def seconds(count: int) -> float:
        text = HEAD + "".join(peer(f"p{number}") for number in range(count)) + before
        text += "".join(entry(number, count) for number in range(count))
        started = time.process_time()
        loads(text, Kinds())
        return time.process_time() - started

    seconds(100)
    # The speed of a shared machine varies from one moment to the next. Quadratic growth would miss the limit in every try.
    assert any(seconds(4_000) < 16 * max(seconds(500), 0.05) for _ in range(3))
