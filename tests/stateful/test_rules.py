"""A user's own rules and invariants: commands, models, shrinking, and files that repeat them."""

from collections import defaultdict
from itertools import count

import pytest
from hypothesis import assume, note
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, consumes, initialize, invariant, precondition, rule

import simharness as sim
from simharness.report.vacuity_text import describe_missed_goals
from simharness.search.options import FIX
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario.faults.command import GiveCommand
from simharness.simulator.scenario.faults.peers import PeerKill
from simharness.simulator.scenario.mutations import kind_of
from simharness.simulator.scenario_files.loader import loads
from simharness.stateful.can_fail import can_fail
from simharness.support.errors import InputError
from tests.stateful.replicated_store import REPLICA
from tests.stateful.running import explore, record


class Database(sim.SimulationMachine):
    """The example of Hypothesis' documentation: a store of sets agrees with a model. Here the store is replicated."""

    scenarios = sim.meshes(REPLICA, peers=sim.ints(2, 4), link=sim.links(latency_ms=sim.ints(1, 20)))
    faults = sim.faults(sim.fault.Partition, sim.fault.Heal, sim.fault.LossBurst)
    max_duration_ms = 5_000
    keys, values = Bundle("keys"), Bundle("values")

    def __init__(self):
        super().__init__()
        self.model, self.unknown = defaultdict(set), defaultdict(set)

    @rule(target=keys, k=st.text())
    def add_key(self, k):
        return k

    @rule(target=values, v=st.text())
    def add_value(self, v):
        return v

    @rule(peer=sim.peers(), call=st.sampled_from(["save", "delete"]), k=keys, v=values)
    def write(self, peer, call, k, v):
        if not self.call(peer, call, k, v, timeout_ms=500).ok:
            self.unknown[k].add(v)
        (self.model[k].add if call == "save" else self.model[k].discard)(v)

    @rule(peer=sim.peers(), k=keys)
    def values_agree(self, peer, k):
        answer = self.call(peer, "fetch", k)
        note(f"{peer} has {answer.result}")
        assert set(answer.result) - self.unknown[k] == self.model[k] - self.unknown[k]


def commands(scenario):
    return [mutation for mutation in scenario.mutations if isinstance(mutation, GiveCommand)]


def verdict_of_file(error):
    (verdict,) = sim.simulate(loads(error.failure.toml(), KINDS)).verdicts
    return verdict


def run_report(error, tmp_path, **names):
    """Run the code of a report."""
    lines = [line.strip() for line in str(error).partition("\nstate = ")[2].partition("\n\n")[0].splitlines()]
    tmp_path.joinpath("s.toml").write_text(error.failure.toml())
    first = f"state = {lines[0].partition('(')[0]}({str(tmp_path / 's.toml')!r})"
    exec("\n".join([first, *lines[1:]]), {"sim": sim, **names})  # noqa: S102


@pytest.mark.slow
def test_the_correct_store_agrees_with_its_model():
    stats, error = explore(Database)
    assert (error, describe_missed_goals(stats.goals)) == (None, [])
    assert stats.counts.outcomes["Pass"] == stats.counts.examples == 100


@pytest.mark.slow
@pytest.mark.parametrize(("bug", "max_commands", "max_faults"), [("one_ack", 3, 2), ("lost_delete", 3, 0)])
def test_a_bug_shrinks_and_its_file_passes_after_the_fix(bug, max_commands, max_faults, monkeypatch, tmp_path):
    """The file and the code of the report fail with the bug, and pass without it."""
    monkeypatch.setenv("STORE_BUG", bug)
    monkeypatch.setattr(Database, "max_examples", 1_000)
    stats, error = explore(Database)
    scenario = error.failure.scenario
    given = commands(scenario)
    assert len(given) <= max_commands
    assert len(scenario.mutations) + len(scenario.triggered) - len(given) <= max_faults
    assert {(command.key, command.argument) for command in given} <= {("", ""), ("", "00"), ("", None)}
    assert stats.counts.outcomes["Fail"] == 1
    assert "keys_0 = state.add_key(k='')" in str(error)
    assert str(error).count(" has [") == 1  # the note of the shrunk example
    assert verdict_of_file(error).outcome == "Fail"
    with pytest.raises(AssertionError, match=r"set\(\)"):
        run_report(error, tmp_path, Database=Database)
    monkeypatch.delenv("STORE_BUG")
    assert verdict_of_file(error).outcome == "Pass"
    run_report(error, tmp_path, Database=Database)


class Handles(sim.SimulationMachine):
    """Fails if a bad handle is used three times."""

    scenarios = sim.meshes(REPLICA, peers=1)
    max_duration_ms = 100
    handles = Bundle("handles")

    def __init__(self):
        super().__init__()
        self.uses = defaultdict(int)

    @rule(target=handles, is_bad=st.booleans())
    def open(self, is_bad):
        return [is_bad]

    @rule(handle=handles)
    def use(self, handle):
        self.uses[id(handle)] += 1
        assert not handle[0] or self.uses[id(handle)] < 3


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_steps_that_fill_a_bundle_go_although_others_draw_from_it(seed):
    """Their removal shifts the positions in the bundle, which all later steps must follow at once."""
    steps = explore(Handles, seed=seed)[1].failure.replayed.steps
    assert [step.code for step in steps] == [
        "handles_0 = state.open(is_bad=True)",
        *["state.use(handle=handles_0)"] * 3,
    ]


class Counter:
    """Adds numbers. It records the event Large for one of at least 90."""

    def __init__(self, context):
        self.items = []

    def recv(self, message, now_ns):
        if isinstance(message, sim.host.Command) and message.call != "ignored":
            self.items.append(message.argument)
            if isinstance(message.argument, int) and message.argument >= 90:
                yield sim.host.RecordEvent({"kind": "Large"})
            yield sim.host.Answer(message.id, message.argument)
            yield sim.host.Answer(message.id, "a second answer does not count", "unknown")


COUNTER = sim.JsonKind("tests.stateful.test_rules:COUNTER", Counter, event_kinds=["Large"])


class _Small(sim.SimulationMachine):
    scenarios = sim.meshes(COUNTER, peers=sim.ints(1, 3))
    max_duration_ms = 400
    max_steps = 12
    max_examples = 20


class Pushes(_Small):
    assertions = (sim.EventCount(event_kind="Large", max=0),)

    @rule(peer=sim.peers(), value=st.integers(0, 100))
    def push(self, peer, value):
        self.submit(peer, "push", argument=value)


@pytest.mark.slow
def test_the_workload_shrinks_to_one_command(tmp_path):
    _, error = explore(Pushes)
    scenario = error.failure.scenario
    assert (scenario.mutations, len(scenario.peers)) == ((GiveCommand(at_ns=0, peer="a", call="push", argument=90),), 1)
    assert "\nstate.push(peer='a', value=90)\n" in str(error)
    assert "[[peers]]" not in str(error)
    assert verdict_of_file(error).kind == "event_count"
    with pytest.raises(AssertionError, match="event_count"):
        run_report(error, tmp_path, Pushes=Pushes)


class Watched(Pushes):
    assertions = ()

    @invariant()
    def items_are_small(self):
        assert all(item < 90 for host in self.hosts.values() for item in host.items)


@pytest.mark.slow
def test_a_broken_invariant_is_a_failure_like_any_other():
    stats, error = explore(Watched)
    assert str(error).startswith("items_are_small fails at ")
    assert [command.argument for command in commands(error.failure.scenario)] == [90]
    assert "\n# now the invariant items_are_small fails\n" in str(error)
    assert (stats.counts.outcomes["Fail"], verdict_of_file(error).outcome) == (1, "Fail")


def test_a_failure_that_is_not_shrunk_has_its_steps_too():
    _, error = explore(Watched, profile=FIX, examples=50)
    assert "state.push(peer=" in str(error)
    assert verdict_of_file(error).outcome == "Fail"


class Locks(_Small):
    """Correct code fails `open_before_close` if shrinking ignores the bundle."""

    assertions = (sim.EventCount(event_kind="Large", max=0),)
    opened = Bundle("opened")

    @initialize(data=st.data())
    def prepare(self, data):
        self.data = data
        self.call("a", "prepare")

    @rule(target=opened)
    def open(self):
        return self.call("a", "open", argument="handle").result

    @precondition(lambda self: self.now_ns > 0)
    @rule(handle=consumes(opened))
    def close(self, handle):
        self.call("a", "close", handle, self.data.draw(st.integers(80, 99)))


@pytest.mark.slow
def test_shrinking_keeps_what_the_rules_require():
    """`@initialize` stays, a bundle has its value first, and values that a rule draws itself shrink too."""
    _, error = explore(Locks)
    given = [(command.call, command.key, command.argument) for command in commands(error.failure.scenario)]
    assert given == [("prepare", None, None), ("open", None, "handle"), ("close", "handle", 90)]


@pytest.mark.slow
def test_a_file_whose_steps_no_longer_fit_is_inconclusive(monkeypatch):
    """It tests nothing then, so it must not pass."""
    _, error = explore(Watched)
    text = error.failure.toml()
    for old, new, reason in (
        ("state.push(", "state.pull(", "no such rule"),
        ("value=90", "number=90", "its arguments are now (peer, value)"),
        ('error = "', 'error = "former_', "is no longer a rule or an invariant"),
    ):
        monkeypatch.setattr(Counter, "recv", lambda *_: ())
        (verdict,) = sim.simulate(loads(text.replace(old, new), KINDS)).verdicts
        assert (verdict.outcome, reason in verdict.note) == ("Inconclusive", True)
    with pytest.raises(InputError, match="is not a subclass of SimulationMachine"):
        _ = sim.simulate(loads(text.replace(":Watched", ":Counter"), KINDS)).verdicts


def test_teardown_runs_after_the_quiet_phase_and_may_give_commands():
    class Final(_Small):
        faults = sim.faults(sim.fault.PeerPause, events=None)
        quiet_ms = 100

        def teardown(self):
            assert self.call("a", "last", argument=7).result == 8

    _, error = explore(Final)
    assert str(error).startswith("teardown fails at ")
    assert "once `machine` in it names a class at the top level" in str(error)
    assert [kind_of(mutation) for mutation in error.failure.scenario.mutations] == ["command"]


@pytest.mark.parametrize(
    "teardown",
    [
        lambda self: self.data.draw(st.integers().filter(lambda _: False)),
        lambda self: self.wait(-1),
        lambda _: pytest.skip(),
    ],
    ids=["rejected draw", "usage error", "skip"],
)
def test_teardown_cannot_hide_the_failure_that_it_follows(teardown):
    class Broken(_Small):
        @initialize(data=st.data())
        def begin(self, data):
            self.data, self.is_broken = data, False

        @rule(value=st.integers(0, 9))
        def step(self, value):
            self.is_broken = value > 6
            assert not self.is_broken

        def teardown(self):
            if self.is_broken:
                teardown(self)

    try:
        _, error = explore(Broken)
    except pytest.skip.Exception:
        pytest.fail("the skip has hidden the failure")
    assert (str(error).startswith("step fails at "), "state.step(value=7)" in str(error)) == (True, True)


def test_each_machine_is_torn_down_although_its_scenario_is_rejected():
    live = []

    class Rejects(_Small):
        scenarios = st.tuples(_Small.scenarios, st.booleans()).map(lambda drawn: assume(drawn[1]) and drawn[0])
        max_examples = 5

        def __init__(self):
            super().__init__()
            live.append(self)

        def teardown(self):
            live.remove(self)

    assert (explore(Rejects)[0].counts.examples, live) == (5, [])


@pytest.mark.slow
def test_the_faults_of_a_users_rule_shrink():
    class Killer(_Small):
        scenarios = sim.meshes(COUNTER, peers=3)

        @rule(peer=sim.peers())
        def kill(self, peer):
            self.inject(PeerKill(at_ns=self.now_ns, peer=peer), lasts_ms=150)

        @invariant()
        def one_runs(self):
            assert len(self.hosts) > 1

    _, error = explore(Killer)
    assert [(kind_of(fault), fault.peer) for fault in error.failure.scenario.mutations] == [
        ("peer_kill", "a"),
        ("peer_kill", "b"),
    ]
    assert verdict_of_file(error).outcome == "Fail"


def test_a_rule_that_fails_only_once_is_no_pass():
    calls = count()

    class Flaky(_Small):
        @invariant()
        def sometimes(self):
            assert next(calls) != 3

    assert "the same steps passed when they ran again" in str(explore(Flaky)[1])


@pytest.mark.slow
def test_assume_abandons_an_example():
    class Assumes(Pushes):
        @rule(peer=sim.peers(), value=st.integers(0, 100))
        def push(self, peer, value):
            assume(value != 90)
            self.submit(peer, "push", argument=value)

    assert [command.argument for command in commands(explore(Assumes)[1].failure.scenario)] == [91]


@pytest.mark.parametrize("value", [None, [None, {"z": None, "a": {"b": 1}, "c": 2}], {"": "\n"}, 2**64 - 1, []])
def test_any_json_value_is_a_command(value):
    """It reaches the host as it was, also in the second run, which reads the file."""

    class Echoes(_Small):
        max_examples = 3

        @initialize()
        def echo(self):
            assert self.call("a", "echo", value, value).result == value

    assert explore(Echoes, twice=True)[1] is None


@pytest.mark.parametrize(
    ("step", "message"),
    [
        (lambda self: self.call("z", "get"), "'z' is not a peer"),
        (lambda self: self.call("a", {"op": 1}), "a command name must be a string"),
        (lambda self: self.call("a", "put", b"k"), "write bytes as"),
        (lambda self: self.call("a", "put", argument=1.5), "without floats"),
        (lambda self: self.wait(5), "not an id returned by `submit`"),
        (lambda self: self.hosts["a"].items.append(1), "changes the state of a host"),
        (lambda self: self.peers("other"), "no peer has the kind other"),
    ],
)
def test_a_wrong_call_is_refused(step, message):
    class Wrong(_Small):
        @initialize()
        def first(self):
            step(self)

    with pytest.raises(InputError, match=message):
        explore(Wrong)


def test_an_invariant_that_returns_its_claim_is_refused():
    class Returns(_Small):
        @invariant()
        def small(self):
            return False

    with pytest.raises(InputError, match="which nothing checks"):
        explore(Returns)


@pytest.mark.slow
def test_rules_that_test_nothing_are_reported():
    """A host that never answers, a precondition that never holds, and rules without any claim."""

    class Dead(_Small):
        @rule()
        def read(self):
            answer = self.call("a", "ignored", timeout_ms=10)
            assert not answer.ok or answer.result == 1

        @precondition(lambda self: False)
        @invariant()
        def never(self):
            assert self.hosts

    class NoClaim(Pushes):
        assertions = ()

    missed = describe_missed_goals(explore(Dead)[0].goals) + describe_missed_goals(explore(NoClaim)[0].goals)
    assert [line.partition(",")[0].partition(".")[0] for line in missed] == [
        "never never ran",
        "no command ignored got the answer `ok` in time",
        "there is no assertion: set `assertions`",
    ]


class Register:
    """Each peer has a value of its own, so two peers are no single register."""

    def __init__(self, context):
        self.value = None

    def recv(self, message, now_ns):
        if isinstance(message, sim.host.Command):
            self.value = message.argument if message.call == "write" else self.value
            yield sim.host.Answer(message.id, None if message.call == "write" else self.value)


REGISTER = sim.JsonKind("tests.stateful.test_rules:REGISTER", Register)


class History(_Small):
    scenarios = sim.meshes(REGISTER, peers=sim.ints(1, 3))
    assertions = (sim.linearizable,)

    @rule(peer=sim.peers(), value=st.integers(0, 9))
    def write(self, peer, value):
        self.call(peer, "write", argument=value)

    @rule(peer=sim.peers())
    def read(self, peer):
        self.call(peer, "read")


@pytest.mark.slow
def test_commands_and_answers_are_a_history():
    _, error = explore(History)
    given = [(command.call, command.argument) for command in commands(error.failure.scenario)]
    assert (error.failure.kind.endswith("linearizable"), given) == (True, [("write", 0), ("read", None)])
    assert explore(type("One", (History,), {"scenarios": sim.meshes(REGISTER, peers=1)}))[1] is None


class Remembers(_Small):
    """Its invariant keeps what it has seen, from before the first step on."""

    scenarios = sim.meshes(COUNTER, peers=1)

    def __init__(self):
        super().__init__()
        self.lengths = []

    @rule()
    def push(self):
        self.call("a", "push", argument=1)

    @invariant()
    def remember(self):
        self.lengths.append(len(self.hosts["a"].items))

    def teardown(self):
        assert sorted(set(self.lengths)) == list(range(self.lengths[-1] + 1))


@pytest.mark.slow
def test_invariants_run_again_where_the_search_ran_them(monkeypatch, tmp_path):
    """Else an invariant with a memory would fail the shrunk file on correct code."""
    correct = Counter.recv

    def twice(self, message, now_ns):
        self.items.append(0)
        return correct(self, message, now_ns)

    monkeypatch.setattr(Counter, "recv", twice)
    _, error = explore(Remembers)
    assert (len(commands(error.failure.scenario)), verdict_of_file(error).outcome) == (1, "Fail")
    with pytest.raises(AssertionError):
        run_report(error, tmp_path, Remembers=Remembers)
    monkeypatch.undo()
    assert verdict_of_file(error).outcome == "Pass"
    run_report(error, tmp_path, Remembers=Remembers)


class Pairs(_Small):
    answers = Bundle("answers")

    @rule(target=answers)
    def ask(self):
        return self.call("a", "echo", argument=1).result

    @rule(pair=st.tuples(answers, answers))
    def add(self, pair):
        assert sum(pair) == 2


@pytest.mark.slow
def test_a_file_passes_although_the_fix_changes_the_values_of_a_bundle(monkeypatch):
    monkeypatch.setattr(Counter, "recv", lambda _self, message, _now_ns: [sim.host.Answer(message.id, 5)])
    _, error = explore(Pairs)
    monkeypatch.undo()
    assert verdict_of_file(error).outcome == "Pass"


def check_model(machine):
    assert machine.hosts


def test_a_claim_in_a_helper_counts():
    class Helped(_Small):
        @precondition(lambda self: False)
        @rule()
        def never(self):
            self.compare()

        def compare(self):
            check_model(self)

    assert [line.partition(",")[0] for line in describe_missed_goals(explore(Helped)[0].goals)] == ["never never ran"]


def test_a_name_that_only_resembles_a_check_is_no_claim():
    def counts(self):
        self.failures += len(self.assertions)
        self.failover()
        self.node.fail()

    checks = [lambda _: pytest.fail("lost"), lambda _: pytest.raises(KeyError), lambda self: self.mock.assert_called()]
    assert [can_fail(function, object) for function in (counts, *checks)] == [False, True, True, True]


async def _async_teardown(self):
    raise AssertionError


@pytest.mark.parametrize(
    ("members", "message"),
    [
        ({"teardown": _async_teardown}, "is async or yields"),
        ({"teardown": lambda self: False}, "which nothing checks"),
        ({"__init__": lambda self: None}, r"must call `super\(\).__init__\(\)`"),
        ({"__init__": lambda self: self.call("a", "get")}, "use a rule with `@initialize`"),
        ({"__init__": lambda self: setattr(self, "run", 0)}, "give your attribute another name"),
        ({"teardown": lambda self: self.advance(-5)}, "time never goes back"),
    ],
)
def test_a_wrong_member_is_refused(members, message):
    with pytest.raises(InputError, match=message):
        explore(type("Wrong", (_Small,), members))


def test_a_host_that_cannot_be_built_is_a_failure_with_a_file(monkeypatch):
    monkeypatch.setattr(Counter, "__init__", lambda _self, _context: {}["typo"])
    _, error = explore(Remembers)
    assert (error.failure.kind, "KeyError" in str(error)) == ("engine_abort", True)


@pytest.mark.slow
def test_many_abandoned_examples_are_mentioned():
    class Assumes(_Small):
        @rule(fits=st.booleans())
        def step(self, fits):
            assume(fits)
            assert self.hosts

    (line,) = record(explore(Assumes)[0]).warnings
    assert line.startswith("`assume` abandoned ")
