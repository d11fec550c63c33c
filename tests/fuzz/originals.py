"""Real files to start from: what the package itself writes, by reader. Each original is a tree of files."""

import hashlib
import io
import json
import tarfile
from collections.abc import Mapping
from contextlib import redirect_stdout
from functools import cache
from io import StringIO
from pathlib import Path
from tempfile import TemporaryDirectory

from simharness.cli.main import main
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.run import run_to_bundle
from simharness.simulator.scenario_files.loader import load
from simharness.systems.swim.production_format.export import export
from simharness.systems.swim.production_format.open_run import open_bundle
from tests.documents import ROOT

Tree = dict[str, bytes]

_MAX_EVENTS = 60
_TAR_TYPES = {
    "directory": tarfile.DIRTYPE,
    "link": tarfile.SYMTYPE,
    "hard link": tarfile.LNKTYPE,
    "fifo": tarfile.FIFOTYPE,
    "device": tarfile.CHRTYPE,
}

SMALL = """
name = "small"
seed = 1
duration_ns = 1_500_000_000
snapshots = [{ at_ns = 1_000_000_000 }]
[default_tick]
period_ns = 200_000_000
[default_link]
latency_ns = 20_000_000
jitter_stddev_ns = 1_000_000
loss_prob_ppm = 10_000
reorder_prob_ppm = 0
bandwidth_bps = 1_000_000
cold_dial_penalty_ns = 1_000_000
cache_warm_after_ns = 0
cache_invalidate_after_idle_ns = 1_000_000_000
[[relays]]
id = "r"
ingress_capacity_bps = 1_000_000
egress_capacity_bps_per_link = 1_000_000
queue_depth_bytes = 100_000
[[peers]]
id = "a"
kind = "swim"
initial_state = "alive"
kind_config = { probe_interval_ns = 400_000_000, probe_timeout_ns = 200_000_000, suspicion_timeout_ns = 600_000_000 }
[[peers]]
id = "b"
kind = "swim"
initial_state = "alive"
kind_config = { probe_interval_ns = 400_000_000, probe_timeout_ns = 200_000_000, suspicion_timeout_ns = 600_000_000 }
[[peers]]
id = "s"
kind = "stage"
initial_state = "cold"
kind_config = { name = "s", address = "8.8.8.8:53" }
[[links]]
from = "a"
to = "b"
via = "r"
[[links]]
from = "b"
to = "a"
via = "r"
[[mutations]]
kind = "peer_kill"
at_ns = 900_000_000
peer = "b"
[[assertions]]
kind = "all_alive_at"
at_ns = 500_000_000
peers = ["a", "b"]
[[assertions]]
kind = "event_count"
event_kind = "SwimProbeSent"
min = 1
[[assertions]]
kind = "peer_detected_dead_within"
peer = "b"
after_ns = 900_000_000
within_ns = 500_000_000
"""


def tree_of(directory: Path) -> Tree:
    """Return the files below a directory by relative path."""
    files = (path for path in sorted(directory.rglob("*")) if path.is_file())
    return {path.relative_to(directory).as_posix(): path.read_bytes() for path in files}


def scenarios() -> list[Tree]:
    """Return every scenario of the repository that extends no other, and a small one with a relay."""
    texts = [path.read_bytes() for path in sorted(ROOT.joinpath("scenarios").rglob("*.toml"))]
    return [{"x.toml": text} for text in (SMALL.encode(), *texts) if b"[base]" not in text and b"\n[[peers]]" in text]


@cache
def bundles() -> list[Tree]:
    """Return a small bundle of each system."""
    with TemporaryDirectory() as scratch:
        small = Path(scratch, "small.toml")
        small.write_text(SMALL)
        systems = ("supervisor/hold_release_race", "training/clean_own")
        found = []
        for file in (small, *(ROOT.joinpath("scenarios", f"{name}.toml") for name in systems)):
            kinds = Kinds()
            result = run_to_bundle(load(file, kinds), Path(scratch, file.stem), kinds)
            tree = tree_of(result.bundle)
            tree["events.ndjson"] = b"".join(tree["events.ndjson"].splitlines(keepends=True)[:_MAX_EVENTS])
            found.append(resealed(tree))
        return found


def archives() -> list[Tree]:
    """Return the unpacked archive of each bundle."""
    found = []
    for bundle in bundles():
        with TemporaryDirectory() as scratch:
            root = Path(scratch, "bundle")
            write(root, bundle)
            export(open_bundle(root), Path(scratch, "x.tgz"))
            with tarfile.open(Path(scratch, "x.tgz")) as archive:
                archive.extraction_filter = getattr(tarfile, "data_filter", None)  # Debian 12 has no filters
                archive.extractall(Path(scratch, "tree"))  # noqa: S202  # our own archive
            found.append(tree_of(Path(scratch, "tree")))
    return found


def row_files() -> list[Tree]:
    """Return the row files of the three sweeps."""
    commands = (
        ("sweep", "gossip_flap", "--seeds", "0..3"),
        ("sweep", "training", "--seeds", "0..1", "--option=training.max_workers=3"),
        ("sweep", "supervisor", "--seeds", "0..3"),
    )
    found = []
    for command in commands:
        with TemporaryDirectory() as scratch:
            with redirect_stdout(StringIO()):
                main([*command, "--jobs", "1", "--out", f"{scratch}/rows"])
            found.append({"rows": Path(scratch, "rows").read_bytes()})
    return found


def metrics_files() -> list[Tree]:
    """Return every file of published figures."""
    corpus = ROOT / "scenarios" / "calibration" / "corpus"
    return [{"metrics.json": path.read_bytes()} for path in sorted(corpus.rglob("*.json"))]


def write(root: Path, files: Tree) -> None:
    """Write a tree of files; in a bundle `snapshots` may be empty."""
    if "events.ndjson" in files:
        root.joinpath("snapshots").mkdir(parents=True, exist_ok=True)
    for path, data in files.items():
        root.joinpath(path).parent.mkdir(parents=True, exist_ok=True)
        root.joinpath(path).write_bytes(data)


def packed(files: Tree, special: Mapping[str, str]) -> bytes:
    """Return a gzip tar of a tree, in which some entries are no regular files."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:gz", compresslevel=1) as archive:
        for path, data in files.items():
            entry = tarfile.TarInfo(path)
            if path in special:
                entry.type, entry.linkname = _TAR_TYPES[special[path]], "../../outside"
                archive.addfile(entry)
            else:
                entry.size = len(data)
                archive.addfile(entry, io.BytesIO(data))
    return buffer.getvalue()


def resealed(files: Tree) -> Tree:
    """Return a bundle whose manifest has the hashes of its files, if it is still an object."""

    def digest(data: bytes) -> str:
        return hashlib.sha256(data).hexdigest()

    try:
        manifest = json.loads(files["manifest.json"])
        manifest["scenario_sha256"] = digest(files["scenario.toml"])
        manifest["events_ndjson_sha256"] = digest(files["events.ndjson"])
        manifest["snapshot_sha256"] = {path: digest(data) for path, data in files.items() if path.startswith("snap")}
    except (ValueError, TypeError, KeyError, RecursionError):
        return files
    return files | {"manifest.json": json.dumps(manifest).encode(errors="replace")}
