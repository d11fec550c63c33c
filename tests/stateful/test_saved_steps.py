"""The steps of a scenario file hold values, so an edit of a strategy does not change the replay."""

import enum
from dataclasses import dataclass
from decimal import Decimal

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, consumes, initialize, multiple, rule

import simharness as sim
from simharness.search.example.saved_step import parse_step
from simharness.search.options import DEV, FIX
from simharness.simulator.plugins.registry import KINDS
from simharness.simulator.scenario_files.loader import loads
from tests.stateful.running import explore


class Base(sim.SimulationMachine):
    scenarios = sim.meshes("echo")
    max_duration_ms = 1_000
    max_steps = 10


class Color(enum.Enum):
    RED = 1


@dataclass
class Account:
    balance: int = 0


class Opaque:
    """Has no `repr` and no equality, so it is not plain."""

    def __init__(self, key):
        self.key = key


@pytest.fixture
def define(monkeypatch):
    """Return a function that defines the property `Edited` of this module, or changes it as an edit of its source would."""

    def define(**members):
        machine = type("Edited", (Base,), {"__module__": __name__, **members})
        monkeypatch.setitem(globals(), "Edited", machine)
        return machine

    return define


def file_of(machine, profile=DEV):
    return explore(machine, profile=profile)[1].failure.toml()


def lines_of(text):
    return [line.partition(": ")[2] for line in loads(text, KINDS).assertions[0].steps]


def verdict_of(text):
    (verdict,) = sim.simulate(loads(text, KINDS)).verdicts
    return verdict


def as_argument(strategy, is_bad):
    @rule(key=strategy)
    def put(self, key):
        assert not is_bad(key)

    return put


def drawn_by_the_rule(strategy, is_bad):
    @rule(data=st.data())
    def put(self, data):
        assert not is_bad(data.draw(strategy, label="key"))

    return put


@pytest.mark.parametrize(
    ("make_rule", "profile", "line"),
    [
        (as_argument, DEV, "state.put(key='z')"),
        (as_argument, FIX, "state.put(key='z')"),
        (drawn_by_the_rule, DEV, "state.put(data=data(...)); drew('z')"),
    ],
)
def test_an_edit_of_the_strategy_changes_no_replay(define, make_rule, profile, line):
    text = file_of(define(put=make_rule(st.sampled_from("xyz"), "z".__eq__)), profile)
    assert lines_of(text)[-1] == line
    for strategy in (st.sampled_from("abxyz"), st.sampled_from("xy"), st.sampled_from("zyx"), st.text()):
        define(put=make_rule(strategy, "z".__eq__))
        assert verdict_of(text).outcome == "Fail"
    define(put=make_rule(st.sampled_from("wxyz"), "w".__eq__))
    assert verdict_of(text).outcome == "Pass"


@pytest.mark.slow
def test_records_enums_and_containers_are_values(define):
    value = [Account(3), Color.RED, {"a  # b": (Decimal("1.50"), b"\0", float("inf"))}, {2, 1}, "'\n\ud800"]
    text = file_of(define(put=as_argument(st.just(value), value.__eq__)))
    define(put=as_argument(st.none(), lambda key: key == value))
    assert verdict_of(text).outcome == "Fail"


@pytest.mark.slow
def test_another_value_is_drawn_again_and_a_change_is_no_pass(define):
    def put(keys, bad):
        return as_argument(st.builds(Opaque, st.sampled_from(keys)), lambda value: value.key == bad)

    text, outcomes = file_of(define(put=put("xyz", "z"))), []
    for keys, bad in (("xyz", "z"), ("xyz", ""), ("zyx", "z")):
        define(put=put(keys, bad))
        outcomes.append(verdict_of(text).outcome)
    assert outcomes == ["Fail", "Pass", "Inconclusive"]


@pytest.mark.slow
def test_a_value_that_draws_later_gets_its_choices(define):
    @rule(rng=st.randoms(use_true_random=False), data=st.data())
    def put(self, rng, data):
        assert 0 in (rng.randint(0, 3), data.draw(st.integers(0, 3)), rng.randint(0, 3))

    assert verdict_of(file_of(define(put=put))).outcome == "Fail"


@pytest.mark.slow
def test_a_part_of_the_model_is_not_replaced_by_a_copy(define):
    @initialize()
    def open_accounts(self):
        self.accounts = [Account(), Account()]

    @rule(data=st.data())
    def deposit(self, data):
        data.draw(st.sampled_from(self.accounts)).balance += 1
        assert self.accounts[1].balance < 2

    assert verdict_of(file_of(define(open_accounts=open_accounts, deposit=deposit))).outcome == "Fail"


@pytest.mark.slow
def test_a_drawn_key_that_the_model_has_lost_is_no_failure(define):
    def get(model):
        @rule(data=st.data())
        def get(self, data):
            assert model[data.draw(st.sampled_from(list(model)))]

        return get

    text = file_of(define(get=get({"id-1": False})))
    define(get=get({"id-2": True}))
    assert verdict_of(text).outcome == "Inconclusive"


HANDLES = Bundle("handles")


@pytest.mark.slow
def test_a_value_of_a_bundle_is_found_by_its_name(define):
    """Also if an earlier step now adds more values. It is consumed as before."""

    def rules(first):
        @initialize(target=HANDLES)
        def begin(self):
            return multiple(*first)

        @rule(target=HANDLES)
        def create(self):
            return "bad"

        @rule(handle=consumes(HANDLES))
        def close(self, handle):
            assert handle != "bad"

        return {"begin": begin, "create": create, "close": close}

    text = file_of(define(**rules("a")))
    assert lines_of(text) == [
        "(handles_0,) = state.begin()",
        "handles_1 = state.create()",
        "state.close(handle=handles_1)",
    ]
    define(**rules("abc"))
    assert verdict_of(text).outcome == "Fail"
    once = text.replace("handle=handles_1", "handle=handles_0")
    twice = once.replace("handles_1 = state.create()", 'state.create()", "0: state.close(handle=handles_0)')
    assert [verdict_of(once).outcome, verdict_of(twice).outcome] == ["Pass", "Inconclusive"]


@pytest.mark.slow
def test_a_value_that_is_built_from_a_bundle_does_not_pass_after_an_edit(define):
    @initialize(target=HANDLES)
    def begin(self):
        return 1

    def put(keys):
        return as_argument(st.tuples(HANDLES, st.sampled_from(keys)), (1, "z").__eq__)

    text = file_of(define(begin=begin, put=put("xyz")))
    define(begin=begin, put=put("zyx"))
    assert verdict_of(text).outcome == "Inconclusive"


@pytest.mark.parametrize("code", ["io.FileIO('ran', 'w')", "evil.Value()"])
def test_a_saved_value_runs_no_code(define, code, tmp_path, monkeypatch):
    """`simharness eval` replays the steps of a bundle from an unknown source."""
    text = file_of(define(put=as_argument(st.just("z"), "z".__eq__)))
    tmp_path.joinpath("evil.py").write_text("open('ran', 'w').close()")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    assert verdict_of(text.replace("key='z'", f"key={code}")).outcome == "Inconclusive"
    assert not tmp_path.joinpath("ran").exists()


@pytest.mark.parametrize(
    "code", ["state.put(", "state.put(1)", "state.put(**x)", "put()", "a.b = state.put()", "state.put(x=drawn(1))", ""]
)
def test_a_damaged_line_is_refused(code):
    assert parse_step(f"0: {code}") is None
