"""The training kinds: conformance, the table and its rules, translation (§6.2, §6.4)."""

import subprocess
import sys
from pathlib import Path
from typing import Any, ClassVar

import pytest
from hypothesis import strategies as st

from simharness.simulator.disk.crash import CrashDisk
from simharness.simulator.hosts.host import (
    HostContext,
    Received,
    RecordEvent,
    ScheduleTimer,
    Send,
    SlowedDown,
    TimerFired,
)
from simharness.simulator.hosts.kind import PeerFacts
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.rng.streams import Root
from simharness.simulator.run import run_to_bundle
from simharness.simulator.scenario.scenario import PeerDecl
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.kind_config import resolve_config
from simharness.simulator.scenario_files.loader import load, loads
from simharness.stateful.conformance import HostKindConformance
from simharness.support.errors import EngineAbort, ScenarioError
from simharness.systems.training.config import HUB_KIND, STRATEGY_OF, WORKER_KIND, TrainingBug
from simharness.systems.training.host import TrainHost
from simharness.systems.training.kind import KIND_HUB, KIND_WORKER
from simharness.systems.training.messages import (
    Chunk,
    ChunkRequest,
    Contribution,
    Header,
    Heartbeat,
    Holding,
    Params,
    Push,
    Ready,
    StateRequest,
    StateTransfer,
    StepCommit,
    Suspect,
    View,
)
from simharness.systems.training.plan import Member
from simharness.systems.training.planted_bugs import BUGS
from simharness.systems.training.wire import contributions_bytes
from tests.lint.check import ROOT

TICK = 10_000_000
SMALL = st.integers(0, 3)
WORKERS = st.integers(0, 1)
DIGEST = st.sampled_from([bytes(16), b"d" * 16])
HEAD = st.builds(Header, st.integers(0, 1), SMALL, SMALL, st.just(1), WORKERS, st.integers(0, 1))
FROM_HUB = st.builds(Header, st.integers(0, 1), SMALL, SMALL, st.just(1), st.just(0xFFFF), st.integers(0, 1))
CONTRIBUTIONS = st.lists(st.builds(Contribution, WORKERS, SMALL, SMALL, SMALL), max_size=2).map(tuple)
VECTOR = st.sampled_from([b"", bytes(8 * 5)])
MEMBERS = st.sampled_from([(), (Member(0, 1),), (Member(0, 1), Member(1, 1)), (Member(1, 1),)])
HOLDING = st.builds(Holding, SMALL, SMALL, DIGEST)
IDS = st.lists(st.integers(0, 20), max_size=3, unique=True).map(tuple)


def build(kind_tag: str, host_id: str, seed: int, resolved: dict[str, Any]) -> TrainHost:
    """Build a host of a job of a (worker 0), b (worker 1) and hub."""
    kinds = {"a": WORKER_KIND, "b": WORKER_KIND, "hub": HUB_KIND}
    peers = [PeerDecl(id=name, kind=kinds[name], initial_state="alive", kind_config=resolved) for name in kinds]
    return TrainHost(
        HostContext(
            host_id=host_id,
            config=resolved,
            initial_state="alive",
            tick_period_ns=TICK,
            rng=Root(seed).host_rng(host_id),
            peers=tuple(peers),
            disk=CrashDisk(),
        ),
        kind_tag,
    )


class _Job(HostKindConformance):
    initial_state = "alive"
    tick_period_ns = TICK

    def build(self, seed: int = 0) -> TrainHost:
        """Build the host among peers of both kinds."""
        validated = resolve_config(self.kind, self.kind_config, self._facts(self.peer_ids[0]))
        assert not validated.errors
        return build(self.kind.kind_tag, self.peer_ids[0], seed, validated.config)


class TestRingWorker(_Job):
    kind = KIND_WORKER
    kind_config: ClassVar[dict[str, Any]] = {"strategy": "ring", "guards": False}
    peer_ids = ("a", "b", "hub")

    def messages(self) -> st.SearchStrategy[Any]:
        state = st.builds(StateTransfer, HEAD, SMALL, st.just(24), SMALL, st.just(bytes(40)), st.just(bytes(40)))
        travelling = CONTRIBUTIONS.map(contributions_bytes)
        chunk = st.builds(Chunk, HEAD, st.integers(3, 4), st.integers(0, 1), WORKERS, travelling, VECTOR)
        return st.one_of(
            st.builds(View, FROM_HUB, SMALL, SMALL, DIGEST, st.just(1), MEMBERS),
            st.builds(StepCommit, FROM_HUB, DIGEST),
            st.builds(ChunkRequest, HEAD.map(lambda head: head._replace(sender=1)), st.integers(3, 4), WORKERS),
            st.builds(StateRequest, HEAD.map(lambda head: head._replace(sender=1))),
            state,
            chunk,
        )


class TestServedWorker(_Job):
    kind = KIND_WORKER
    kind_config: ClassVar[dict[str, Any]] = {"strategy": "ps"}
    peer_ids = ("a", "b", "hub")

    def messages(self) -> st.SearchStrategy[Any]:
        return st.builds(Params, FROM_HUB, SMALL, DIGEST, IDS, VECTOR)


class TestRingHub(_Job):
    kind = KIND_HUB
    kind_config: ClassVar[dict[str, Any]] = {"strategy": "ring", "guards": False, "min_workers": 1}
    peer_ids = ("hub", "a", "b")

    def messages(self) -> st.SearchStrategy[Any]:
        return st.one_of(
            st.builds(Heartbeat, HEAD, HOLDING, HOLDING, st.integers(0, 5), SMALL),
            st.builds(Ready, HEAD, DIGEST, DIGEST, CONTRIBUTIONS),
            st.builds(Suspect, HEAD, WORKERS),
        )


class TestServerHub(_Job):
    kind = KIND_HUB
    kind_config: ClassVar[dict[str, Any]] = {"strategy": "ps", "min_workers": 1}
    peer_ids = ("hub", "a", "b")

    def messages(self) -> st.SearchStrategy[Any]:
        return st.one_of(
            st.builds(Heartbeat, HEAD, HOLDING, HOLDING, st.integers(0, 5), SMALL),
            st.builds(Push, HEAD, SMALL, DIGEST, SMALL, IDS, st.just(bytes(40))),
        )


FILE = """
name = "t"
seed = 1
duration_ns = 500_000_000
[default_tick]
period_ns = 10_000_000
[default_link]
latency_ns = 500_000
jitter_stddev_ns = 0
loss_prob_ppm = 0
reorder_prob_ppm = 0
bandwidth_bps = 100_000_000
cold_dial_penalty_ns = 0
cache_warm_after_ns = 0
cache_invalidate_after_idle_ns = 30_000_000_000
[training]
strategy = "ring"
{table}
[[meshes]]
shape = "full"
{peers}
"""


def file_with(
    table: str = "", peers: tuple[tuple[str, str], ...] = (("hub", HUB_KIND), ("w0", WORKER_KIND), ("w1", WORKER_KIND))
) -> str:
    """Return a scenario of these peers with these further lines in `[training]`."""
    entries = [f'[[peers]]\nid = "{name}"\nkind = "{kind}"\ninitial_state = "alive"\n' for name, kind in peers]
    return FILE.format(table=table, peers="".join(entries))


BAD = [
    ("shard_sizes = [4, 5]\nsamples = 10", "training.shard_sizes", "must sum to samples (9 is not 10)"),
    ("shard_sizes = [4, 5, 6]", "training.shard_sizes", "3 sizes for 2 workers"),
    ("shard_sizes = [4, 4]", "training.shard_sizes", "full batches of one size from all workers"),
    ("steps = 2", "training.steps", "more steps would show it"),
    ("shard_sizes = [0, 0]", "training.shard_sizes", "at least one worker needs a sample"),
    ("learning_rate = 0.1", "training.learning_rate", "[numerator, denominator]"),
    ("learning_rate = [-1, 2]", "training.learning_rate[0]", "not negative"),
    ("momentum = [1, 3]", "training.momentum", "power of two"),
    ("momentum = [1.0, 2]", "training.momentum[0]", "integers"),
    ("lease_ns = 29_999_999", "training.lease_ns", "at least 3 ticks"),
    ('strategy = "ps"\nbackup_workers = 2', "training.backup_workers", "less than the number of workers (2 of 2)"),
    ("backup_workers = 1", "training.backup_workers", 'needs strategy = "ps"'),
    ("min_workers = 3", "training.min_workers", "at most the number of workers (2)"),
    ("features = 17", "training.features", "must be an integer from 1 to 16"),
    ("features = 0", "training.features", "must be an integer from 1 to 16"),
    ("learning_rate = [1152921504606846976, 1]", "training.learning_rate[0]", "both at most 2**53"),
    ("backup_grace_ns = 7", "training.backup_grace_ns", 'needs strategy = "ps"'),
    ("hidden = 5", "training.hidden", 'needs model = "mlp"; linear has no hidden units'),
    (
        'bugs = ["STALE_PUSH"]',
        "training.bugs[0]",
        'is a bug of strategy = "ps"; a ring job has no code for it',
    ),
    ('strategy = "ps"\nbugs = ["RECIPROCAL"]', "training.bugs[0]", 'is a bug of strategy = "ring"'),
    ('bugs = ["RECIPROCAL", "RECIPROCAL"]', "training.bugs[1]", "RECIPROCAL is there twice"),
    ('bugs = ["STATS_MEAN_OF_MEANS"]', "training.bugs[0]", "needs track_stats = true"),
    ('bugs = ["MICRO_BATCH_MEANS"]', "training.bugs[0]", "needs micro_batch_size"),
    ('data_policy = "reshard"\nsamples = 16', "training.samples", "another number of samples than 16"),
    ('data_policy = "reshard"\nbatch_size = 1\nshard_sizes = [1, 3]', "training.samples", "number of samples than 4"),
    ("shard_sizes = [8, 8]", "training.shard_sizes", "allow_even = true only switches this check off"),
    ('model = "mlp"\nfeatures = 16\nhidden = 16', "training.hidden", "at most 256"),
    ('model = "payload"', "training.model", "record_state"),
    ("samples = 5000", "training.samples", "from 1 to 4096"),
    ("batch_size = [1, 2, 3]", "training.batch_size", "3 sizes for 2 workers"),
    ("batch_size = 0", "training.batch_size", "from 1 to 4096"),
    ("loss_scale = 3", "training.loss_scale", "power of two"),
    ('bugs = ["NONE"]', "training.bugs[0]", "UNWEIGHTED_MEAN"),
    ('init = "ones"', "training.init", "zeros, grid"),
    ("initial_weights = [1]", "training.initial_weights", "1 numbers for 5 parameters"),
    (
        "data = { features = [[1], [2], [3]], targets = [1, 2] }\nfeatures = 1",
        "training.data.targets",
        "2 targets for 3 rows",
    ),
    (
        "data = { features = [[1, 2], [3]], targets = [1, 5] }\nfeatures = 1",
        "training.data.features[0]",
        "2 numbers for 1",
    ),
    ("pace = 1", "training.pace", "unknown field"),
    ("guards = 1", "training.guards", "must be a boolean, not an integer"),
    ("retry_ns = 0", "training.retry_ns", "from 1"),
]


@pytest.mark.parametrize(("table", "field", "rule"), BAD, ids=[table.replace("\n", " ") for table, *_ in BAD])
def test_bad_tables(table: str, field: str, rule: str) -> None:
    """Each is refused at load, once, with the field of the table and the rule."""
    text = file_with(table).replace('strategy = "ring"\nstrategy = "ps"', 'strategy = "ps"')
    with pytest.raises(ScenarioError) as caught:
        loads(text, Kinds())
    (problem,) = caught.value.problems
    assert problem.field == field
    assert rule in problem.rule


def test_a_strategy_is_required() -> None:
    """What is missing is said to be missing."""
    with pytest.raises(ScenarioError) as caught:
        loads(file_with().replace('strategy = "ring"', ""), Kinds())
    (problem,) = caught.value.problems
    assert (problem.field, problem.rule) == ("training.strategy", "missing; this field is required")


@pytest.mark.parametrize(
    "table",
    [
        "shard_sizes = [5, 5]",  # 8 samples, then 2
        "batch_size = 1",  # the shorter shard is used up first
        "shard_sizes = [2, 2]",  # no batch is ever full
        'shard_sizes = [4, 4]\n[[mutations]]\nkind = "peer_kill"\npeer = "w1"\nat_ns = 50_000_000',
    ],
)
def test_even_jobs_that_show_a_wrong_divisor(table: str) -> None:
    """Both workers have equal counts, or none, in each step; the number of samples in a step still differs from the planned one."""
    loads(file_with(table), Kinds())


def test_every_bug_has_its_strategies() -> None:
    """A bug that only one strategy has is refused in a job of the other; the kill table has each where it is taken."""
    for bug in TrainingBug:
        searched = {planted.variant.removesuffix(", guards") for planted in BUGS if planted.name == bug}
        only = STRATEGY_OF.get(bug)
        assert searched == {only} if only else bug == "NO_SYNC" or searched == {"ring", "ps"}


@pytest.mark.parametrize(
    ("peers", "rule"),
    [
        ((("hub", HUB_KIND), ("other", HUB_KIND), ("w0", WORKER_KIND)), "'hub' is one already"),
        ((("w0", WORKER_KIND), ("w1", WORKER_KIND)), "needs a peer of kind train_hub"),
        ((("hub", HUB_KIND),), "needs at least one peer of kind train_worker"),
    ],
)
def test_bad_groups(peers: tuple[tuple[str, str], ...], rule: str) -> None:
    """A job has one hub and at least one worker."""
    with pytest.raises(ScenarioError) as caught:
        loads(file_with("shard_sizes = [7, 2]", peers), Kinds())
    assert any(rule in problem.rule and problem.field.endswith("kind") for problem in caught.value.problems)


def test_peers_of_a_job_agree() -> None:
    """A field that a peer writes otherwise is refused at that peer."""
    text = file_with() + "[peers.kind_config]\nbatch_size = 3\n"
    with pytest.raises(ScenarioError) as caught:
        loads(text, Kinds())
    assert [problem.field for problem in caught.value.problems] == ["peers[2].kind_config.batch_size"]


def test_emission_is_the_same_scenario() -> None:
    """§8.4: a table and its resolved emission load to the same value."""
    data = "data = { features = [[1], [2], [3]], targets = [1, 2, 3] }\nfeatures = 1\nshard_sizes = [1, 2]"
    for table in ("", data, "batch_size = [2, 3]\ntrack_stats = true\ninitial_weights = [1, 2, 3, 4, 5]"):
        scenario = loads(file_with(table), Kinds())
        assert loads(emit(scenario), Kinds()) == scenario


def host(kind_tag: str, name: str, **fields: Any) -> TrainHost:
    """Build a host by its table."""
    facts = PeerFacts(id=name, initial_state="alive", tick_period_ns=TICK, peer_ids=("a", "b", "hub"))
    validated = resolve_config(KIND_WORKER, {"strategy": "ps", **fields}, facts)
    assert not validated.errors
    return build(kind_tag, name, 1, validated.config)


def test_slow_scales_computing_only() -> None:
    """`SlowedDown` stretches what is computed from now on."""
    worker = host(WORKER_KIND, "a")
    params = Params(Header(0, 1, 0, 1, 0xFFFF), 0, bytes(16), (1, 2, 3), bytes(40))
    assert worker.recv(SlowedDown(250), 5) == ()
    actions = worker.recv(Received(params), 1_000)
    assert [action for action in actions if isinstance(action, ScheduleTimer)] == [ScheduleTimer(1_000 + 7_500_000, 1)]
    assert [action.event["kind"] for action in actions if isinstance(action, RecordEvent)] == ["TrainAdopt"]


def test_a_lost_timer_is_made_up_for_by_a_tick() -> None:
    """A preserved restart loses timers; the deadline is state, so the first tick after it acts as the timer."""
    worker = host(WORKER_KIND, "a")
    worker.recv(Received(Params(Header(0, 1, 0, 1, 0xFFFF), 0, bytes(16), (1, 2, 3), bytes(40))), 0)
    assert [type(action) for action in worker.tick(2_999_999)] == [Send]
    assert [action.message.__class__ for action in worker.tick(3_000_000) if isinstance(action, Send)] == [
        Push,
        Heartbeat,
    ]
    assert worker.recv(TimerFired(1), 3_000_001) == [], "it is done"


def test_guards_end_the_run() -> None:
    """What cannot be stops the process: an abort that names the guard, the host and the time."""
    worker = host(WORKER_KIND, "a", strategy="ring")
    members = (Member(0, 1),)
    start = worker.process.replica.digest  # type: ignore[union-attr]
    view = View(Header(0, 1, 0, 1, 0xFFFF, 1), 0, 0, start, 0, members)
    worker.recv(Received(view), 0)
    worker.tick(10**9)
    with pytest.raises(EngineAbort, match="training-guard-reduction") as caught:
        worker.recv(Received(StepCommit(Header(0, 1, 0, 1, 0xFFFF), b"x" * 16)), 10**9 + 5)
    assert (caught.value.host_id, caught.value.at_ns) == ("a", 10**9 + 5)


@pytest.mark.slow
def test_swim_needs_no_numpy(tmp_path: Path) -> None:
    """Neither checking nor running a SWIM scenario imports numpy or the training system."""
    code = (
        "import sys\nfrom simharness.cli.main import main\n"
        f"main(['check', {str(ROOT / 'scenarios/smoke/mesh3.toml')!r}])\n"
        f"main(['run', {str(ROOT / 'scenarios/parity/own_form.toml')!r}, '--out', {str(tmp_path / 'out')!r}])\n"
        "loaded = [name for name in sys.modules if name.startswith(('simharness.systems.training.', 'numpy'))]\n"
        "print([name for name in loaded if '.commands' not in name])\n"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, check=True, text=True)
    assert done.stdout.splitlines()[-1] == "[]", done.stdout
    assert (tmp_path / "out").is_dir()


@pytest.mark.parametrize("name", ["clean_own", "clean_own_ps", "clean_reshard", "clean_reshard_ps"])
@pytest.mark.slow
def test_runs_are_deterministic(name: str, tmp_path: Path) -> None:
    """Two runs of a file have one digest; the server's twin differs from it in strategy alone."""
    path = ROOT / "scenarios" / "training" / f"{name}.toml"
    digests = [run_to_bundle(load(path, Kinds()), tmp_path / str(at), Kinds()).bundle_digest for at in range(2)]
    assert digests[0] == digests[1]
    ring, served = (
        load(path.with_name(f"{name.removesuffix('_ps')}{end}.toml"), Kinds()).scenario for end in ("", "_ps")
    )
    for one, other in zip(ring.peers, served.peers, strict=True):
        assert one.kind_config | {"strategy": "ps"} == other.kind_config
