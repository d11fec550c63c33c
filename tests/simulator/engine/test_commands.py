"""Commands and their answers, from the scenario file to the events."""

import pytest

import simharness as sim
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.faults.command import GiveCommand
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.support.errors import EngineAbort, ScenarioError

MS = sim.NS_PER_MS
WRONG = {
    "unknown id": (sim.host.Answer(7), "unknown-command"),
    "id of another peer": (sim.host.Answer(0), "unknown-command"),
    "text as id": (sim.host.Answer("1"), "unknown-command"),
    "boolean as id": (sim.host.Answer(True), "unknown-command"),
    "outcome": (sim.host.Answer(1, outcome="done"), "unknown-action"),
    "outcome of another type": (sim.host.Answer(1, outcome=None), "unknown-action"),
    "float": (sim.host.Answer(1, 0.5), "unwritable-event"),
    "set": (sim.host.Answer(1, {1}), "unwritable-event"),
}


class Mirror:
    """Answers `echo` with its key and argument, `several` as its argument says, and a call in `WRONG` wrongly."""

    def __init__(self, context):
        pass

    def recv(self, message, now_ns):
        if message.call in WRONG:
            return [WRONG[message.call][0]]
        if message.call == "several":
            return [sim.host.Answer(message.id, result, outcome) for outcome, result in message.argument]
        return [sim.host.Answer(message.id, [message.key, message.argument])]


MIRROR = sim.JsonKind("tests.simulator.engine.test_commands:MIRROR", Mirror)
HEAD = f"""
name = "commands"
seed = 1
duration_ns = 100_000_000
peers = [{{ id = "a", kind = "{MIRROR.kind_tag}" }}, {{ id = "b", kind = "{MIRROR.kind_tag}" }}, {{ id = "e", kind = "echo" }}]
meshes = [{{ peers = ["a", "b"] }}]
"""


def command(at_ms, more="", call="echo", peer="a"):
    return f'at_ns = {at_ms * MS}\nkind = "command"\npeer = "{peer}"\ncall = "{call}"\n{more}'


def scenario(*mutations):
    return loads(HEAD + "".join(f"[[mutations]]\n{mutation}\n" for mutation in mutations), KINDS)


def operations(*mutations):
    events = sim.simulate(scenario(*mutations)).trace.of_kind("Operation")
    return [(event.at_ns // MS, event.event["type"], event.event["id"]) for event in events]


@pytest.mark.parametrize(
    "answers",
    [
        [["fail", 1], ["fail", 2]],
        [["ok", [1]], ["unknown", 0], ["ok", [1]]],
        [["unknown", 0], ["ok", 1]],
    ],
)
def test_only_the_first_answer_counts(answers):
    """The id is the index of the mutation."""
    assert operations(command(5, f"argument = {answers}", "several"), command(9)) == [
        (5, "invoke", "command 0"),
        (5, answers[0][0], "command 0"),
        (9, "invoke", "command 1"),
        (9, "ok", "command 1"),
    ]


@pytest.mark.parametrize(
    "answers",
    [
        [["ok", 1], ["ok", 2]],
        [["ok", 1], ["fail", 1]],
        [["fail", 1], ["ok", 1]],
        [["unknown", 0], ["ok", 1], ["ok", 2]],
    ],
)
def test_contradictory_answers_abort_the_run(answers):
    """The history would hold only one of them, which may be the correct one."""
    with pytest.raises(EngineAbort, match="then with") as abort:
        operations(command(5, f"argument = {answers}", "several"))
    assert (abort.value.rule, abort.value.host_id) == ("contradictory-answer", "a")


def test_a_paused_peer_gets_its_commands_later_in_order():
    """Their operations start when they are given."""
    pause = f'at_ns = {MS}\nkind = "peer_pause"\npeer = "a"\nduration_ns = {19 * MS}'
    assert operations(pause, command(5), command(6)) == [
        (5, "invoke", "command 1"),
        (6, "invoke", "command 2"),
        (20, "ok", "command 1"),
        (20, "ok", "command 2"),
    ]


@pytest.mark.parametrize("kill_ms", [3, 7])
@pytest.mark.parametrize("preserve", ["true", "false"])
def test_a_killed_peer_loses_a_command(kill_ms, preserve):
    """Also one that waited for the end of a pause."""
    pause = f'at_ns = {MS}\nkind = "peer_pause"\npeer = "a"\nduration_ns = {19 * MS}'
    kill = f'at_ns = {kill_ms * MS}\nkind = "peer_kill"\npeer = "a"'
    back = f'at_ns = {9 * MS}\nkind = "peer_resurrect"\npeer = "a"\npreserve_state = {preserve}'
    assert [item[:2] for item in operations(pause, kill, back, command(5), command(30))] == [
        (5, "invoke"),
        (30, "invoke"),
        (30, "ok"),
    ]


@pytest.mark.parametrize("call", WRONG)
def test_a_wrong_answer_aborts_the_run(call):
    """The abort names the host."""
    with pytest.raises(EngineAbort) as abort:
        operations(command(1, peer="b"), command(2, call=call))
    assert (abort.value.rule, abort.value.host_id) == (WRONG[call][1], "a")


def test_values_survive_the_file():
    """TOML has no null, and no order of keys."""
    given = scenario(command(1, 'key = ""\nargument = { z = [1, { "$null" = true }, "é"], a = { b = false } }'))
    assert loads(emit(given), KINDS) == loads(emit(given, brief=True), KINDS) == given
    answer = sim.simulate(given).trace.of_kind("Operation")[1]
    assert answer.event["result"] == ["", {"a": {"b": False}, "z": [1, None, "é"]}]


def test_a_command_is_no_fault():
    """`faults_end_ns` leaves it out."""
    given = scenario(command(50))
    assert isinstance(given.mutations[0], GiveCommand)
    assert sim.simulate(given).trace.faults_end_ns == 0


@pytest.mark.parametrize(
    ("mutation", "field"),
    [
        (command(1, peer="e"), "peer"),
        (command(1, peer="z"), "peer"),
        (command(1, "argument = [0.5]"), "argument"),
        (command(1, "key = 2026-01-01"), "key"),
        ('at_ns = 1\nkind = "command"\npeer = "a"', "call"),
        ('after = { event = "Mutation" }\nkind = "command"\npeer = "a"\ncall = "echo"', "after"),
    ],
)
def test_the_loader_refuses(mutation, field):
    """A kind that takes no commands, an unknown peer, values that are no JSON without floats, no call, a trigger."""
    with pytest.raises(ScenarioError) as error:
        scenario(mutation)
    assert f"mutations[0].{field}" in [problem.field for problem in error.value.problems]
