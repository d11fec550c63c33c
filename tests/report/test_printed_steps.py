"""The terminal shows a property's failure as Hypothesis' steps: whole, ready to paste, and with statistics."""

import re
import subprocess
import sys

import pytest

from tests.stateful.running import STREAM_PROPERTY, project, run_pytest

pytestmark = pytest.mark.slow

CART = '''
from hypothesis import event, note
from hypothesis.stateful import Bundle, consumes, invariant, precondition, rule

import simharness as sim


class Cart(sim.Node):
    """Replicas gossip their items. They forget after one second that an item was removed."""

    def on_start(self):
        self.items, self.removals = set(), {}
        self.every(250 * sim.NS_PER_MS, self.gossip)

    def gossip(self):
        self.removals = {item: at for item, at in self.removals.items() if self.now_ns - at < sim.NS_PER_S}
        self.broadcast("state", items=sorted(self.items), removals=self.removals)

    def on_state(self, sender, items, removals):
        self.removals |= removals
        self.items = (self.items | set(items)) - set(self.removals)

    def do_add(self, command):
        self.items.add(command.key)
        self.answer(command)

    def do_remove(self, command):
        self.items.discard(command.key)
        self.removals[command.key] = self.now_ns
        self.answer(command)


CART = sim.JsonKind("test_cart:CART", Cart)


class Carts(sim.SimulationMachine):
    scenarios = sim.meshes(CART, peers=2)
    faults = sim.faults(sim.fault.Partition)
    max_duration_ms = 8_000
    quiet_ms = 1_000
    added = Bundle("added")
    _count = 0
    _removed = ()

    @precondition(lambda self: self._count < 3)
    @rule(target=added, peer=sim.peers(CART))
    def add(self, peer):
        self._count += 1
        self.call(peer, "add", f"item{self._count}")
        return f"item{self._count}"

    @rule(peer=sim.peers(CART), item=consumes(added))
    def remove(self, peer, item):
        event("removed an item")
        note(f"{peer} had {sorted(self.hosts[peer].items)}")
        self.call(peer, "remove", item)
        self._removed += ((peer, item),)

    @invariant()
    def removed_items_stay_removed(self):
        for peer, item in self._removed:
            assert item not in self.hosts[peer].items, "it is back"
'''


@pytest.mark.parametrize("shrink_seconds", [0, 86_400])
def test_the_steps_can_be_pasted(tmp_path, shrink_seconds):
    options = ("--hypothesis-seed=1", "--hypothesis-show-statistics", f"--sim-shrink-seconds={shrink_seconds}")
    output = run_pytest(project(tmp_path, test_cart=CART), "-q", "--sim-jobs=1", *options).stdout
    steps = re.search(r"^Failing test case:\n((?:\S.*\n)+)", output, re.MULTILINE)[1]
    assert "state.partition(fault=" in steps
    assert re.search(r"^state\.remove\(.*\n# [ab] had ", steps, re.MULTILINE)

    code = f"from test_cart import *\n{steps}"
    pasted = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert pasted.stderr.endswith("AssertionError: it is back\n")
    assert re.search(r"(?s)Hypothesis Statistics.* 1 failing.*%, removed an item.*an example failed", output)


@pytest.mark.parametrize("verbosity", ["-q", "-v"])
def test_a_cited_event_appears_once_and_in_words(tmp_path, verbosity):
    output = run_pytest(
        project(tmp_path, test_stream=STREAM_PROPERTY), verbosity, "--hypothesis-seed=0", "--sim-jobs=1"
    ).stdout
    assert len(re.findall(r"^ +[\d.]+ s +\w+: +Gap ", output, re.MULTILINE)) == 1
    assert '"kind"' not in output


NO_RESTART = """
from hypothesis import settings

import simharness as sim


@settings(print_blob=True)
class NoRestart(sim.SimulationMachine):
    scenarios = sim.meshes("swim", peers=2)
    faults = sim.faults(sim.fault.Restart, events=None)
    assertions = (sim.EventCount(event_kind="Mutation", max=0),)
    max_duration_ms = 1_000
"""


def test_a_cited_fault_the_blob_and_the_statistics_of_a_known_failure(tmp_path):
    options = ("-q", "--sim-jobs=1", "--hypothesis-seed=0", "--hypothesis-show-statistics")
    output = run_pytest(project(tmp_path, test_restart=NO_RESTART), *options).stdout
    assert re.findall(r"^ +[\d.]+ s +\w+: +(down|restart|peer_kill|Mutation)", output, re.MULTILINE) == ["down"]
    assert "replay:   @reproduce_failure(" in output
    assert "Stopped because a known failure still fails" in run_pytest(tmp_path, *options).stdout
