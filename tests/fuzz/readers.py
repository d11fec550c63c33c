"""Mutated real files for each reader: `python -m tests.fuzz.readers [READER...] [--files N] [--seconds S] [--seed N]`.

A reader accepts a file or refuses it with a structured error. A finding is anything else: another exception, a write outside of the
place that it was given, more than 10 s or 1 GiB for one file. Findings are kept in `.simharness/fuzz/`.
"""

# ruff: noqa: S311, T201  # a batch that can be repeated, and a command that prints

import argparse
import os
import resource
import shutil
import signal
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import chdir, redirect_stderr, redirect_stdout, suppress
from io import StringIO
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple, NoReturn

from simharness.cli.main import main as simharness
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.emit import emit
from simharness.simulator.scenario_files.loader import loads
from simharness.support.errors import SimharnessError
from simharness.sweep.row_file import read_rows
from simharness.sweep.target import Totals
from simharness.systems.swim.calibration.compare import against_figures
from simharness.systems.swim.calibration.corpus import read_reference, tolerances_for
from simharness.systems.swim.calibration.metrics import Metrics
from simharness.systems.training.commands.inputs import sweep_rows
from tests.fuzz import originals
from tests.fuzz.folder import Folder
from tests.fuzz.mutate import mutated, rearranged
from tests.fuzz.originals import Tree
from tests.systems.swim.calibration.shipped import tolerances

_LONGEST_S = 10
_MAX_MEMORY = 2**30
_MEMORY = Path("/dev/shm")  # noqa: S108  # a file system in memory, if there is one
_PACKED = 0.3
"""How many of the archives are packed: packing takes longer than reading."""
_KINDS = Kinds()


class Case(NamedTuple):
    """One mutated tree of files."""

    files: Tree
    special: dict[str, str]
    """Entries that are no regular files, with their kinds."""
    folder: Folder
    rng: Random

    def written(self, files: Tree) -> str:
        """Write these files of the tree; return the name of their directory."""
        return str(self.folder.hold(files, self.special))

    def packed(self) -> str:
        """Write the tree as an archive; return the name of the file."""
        Path("packed.tgz").write_bytes(originals.packed(self.files, self.special))
        return "packed.tgz"


def _command(*argv: str) -> None:
    """Run a command; every exit code but that of a traceback is an answer."""
    with redirect_stdout(StringIO()) as out, redirect_stderr(StringIO()) as err:
        code = simharness(argv)
    assert code in (0, 1, 2, 3, 4), code
    for text in (out.getvalue(), err.getvalue()):
        assert all(char in "\n\t" or char.isprintable() for char in text), f"a control character is printed: {text!r}"


def _scenario(case: Case) -> None:
    """What is accepted is written down and read again."""
    text = case.files["x.toml"].decode(errors="replace")
    scenario = loads(text, _KINDS)
    assert loads(emit(scenario), _KINDS) == scenario


def _bundle(case: Case) -> None:
    """The hashes are made anew, so that the content is read."""
    root = case.written(originals.resealed(case.files))
    commands = (
        ("eval", root),
        ("swim", "export", "--to", "production", root, "--out", "out.tgz"),
        ("swim", "render", root, "--out", "rendered"),
    )
    _command(*case.rng.choice(commands))


def _archive(case: Case) -> None:
    source = case.packed() if case.rng.random() < _PACKED else case.written(case.files)
    _command("swim", "render", source, "--out", "rendered")


def _rows(case: Case) -> None:
    name = case.written(case.files) + "/rows"
    _command("sweep", "supervisor", "--seeds", "0..3", "--merge", name)
    with suppress(SimharnessError):
        Totals(row for _, row in read_rows(Path(name))[1])
    with suppress(SimharnessError):
        sweep_rows(name)


def _metrics(case: Case) -> None:
    """The figures are compared with those of an empty run."""
    reference = read_reference(case.files["metrics.json"], "metrics.json")
    empty = Metrics(numbers={}, distributions={}, counts={}, labels={}, paths={})
    against_figures("x", empty, reference, tolerances_for(reference, tolerances()))


READERS: dict[str, tuple[Callable[[], list[Tree]], Callable[[Case], None]]] = {
    "scenario": (originals.scenarios, _scenario),
    "bundle": (originals.bundles, _bundle),
    "archive": (originals.archives, _archive),
    "rows": (originals.row_files, _rows),
    "metrics": (originals.metrics_files, _metrics),
}


class Tried:
    """What came of the files of one reader."""

    def __init__(self) -> None:
        self.files = self.accepted = 0
        self.findings = Counter[str]()
        self.slowest_s = 0.0


def fuzz(name: str, *, files: int, seconds: float, seed: int, keep: Path) -> Tried:
    """Try mutated files on one reader, until there were so many or the processor time is used up."""
    originals_of, read = READERS[name]
    trees, tried = originals_of(), Tried()
    with TemporaryDirectory(dir=_MEMORY if _MEMORY.is_dir() else None) as scratch:
        folders = [Folder(Path(scratch, f"{place}")) for place in range(len(trees))]
        work = Path(scratch, "work")
        work.mkdir()
        _WRITES.places = (scratch, "/dev/")
        started = now = time.process_time()
        while tried.files < files and now - started < seconds:
            rng = Random(f"{name} {seed} {tried.files}")
            place = rng.randrange(len(trees))
            tree = dict(trees[place])
            for path in rng.sample(sorted(tree), min(len(tree), rng.choice((1, 1, 2)))):
                tree[path] = mutated(tree[path], rng)
            special = rearranged(tree, rng) if len(tree) > 1 else {}
            before = time.process_time()
            with chdir(work):  # commands write below the working directory
                finding = _finding(read, Case(tree, special, folders[place], rng))
            now = time.process_time()
            tried.slowest_s = max(tried.slowest_s, now - before)
            tried.files += 1
            tried.accepted += finding == "accepted"
            if finding not in ("accepted", "refused"):
                if not tried.findings[finding]:
                    originals.write(keep / f"{name}-{seed}-{tried.files - 1}", tree)
                    print(f"{name} {seed} {tried.files - 1}: {finding} {special or ''}", flush=True)
                tried.findings[finding] += 1
            for left in work.iterdir():
                shutil.rmtree(left) if left.is_dir() else left.unlink()
    return tried


def _finding(read: Callable[[Case], None], case: Case) -> str:
    signal.setitimer(signal.ITIMER_VIRTUAL, _LONGEST_S)
    _WRITES.watched = True
    try:
        read(case)
    except SimharnessError:
        return "refused"
    except Exception as error:  # noqa: BLE001  # each one is a finding
        frame = traceback.extract_tb(error.__traceback__)[-1]
        return f"{type(error).__name__} ({Path(frame.filename).name}, line {frame.lineno}): {str(error)[:150]!r}"
    finally:
        _WRITES.watched = False
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
    return "accepted"


def _too_long(_number: int, _frame: object) -> NoReturn:
    raise TimeoutError(f"longer than {_LONGEST_S} s")


class _Writes:
    """Refuses each write outside of `places` while a reader is `watched`."""

    places: tuple[str, ...] = ()
    watched = False

    def __call__(self, event: str, operands: tuple[Any, ...]) -> None:
        """Look at an audit event of the interpreter."""
        if not self.watched:
            return
        if event == "open" and isinstance(operands[2], int) and operands[2] & (os.O_WRONLY | os.O_RDWR | os.O_CREAT):
            places = operands[:1]
        elif event in ("os.remove", "os.rmdir") and operands[1] != -1:
            return  # `shutil.rmtree`, which names files relative to a directory that it has opened
        elif event in ("os.mkdir", "os.remove", "os.rmdir", "os.truncate"):
            places = operands[:1]
        elif event in ("os.rename", "os.link"):
            places = operands[:2]
        elif event == "os.symlink":
            places = operands[1:2]
        else:
            return
        for place in places:
            if isinstance(place, str | bytes | os.PathLike) and "__pycache__" not in os.fsdecode(place):
                folder, name = os.path.split(os.fsdecode(place))
                real = f"{os.path.realpath(folder)}/{name}"
                if event == "open":
                    real = os.path.realpath(real)
                if not real.startswith(self.places):
                    raise AssertionError(f"a write outside: {real}")


_WRITES = _Writes()


def main() -> int:
    """Try each reader that is named; return 1 if anything was found."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("readers", nargs="*", metavar="READER", help=", ".join(READERS))
    parser.add_argument("--files", type=int, default=100_000, help="for each reader (100000)")
    parser.add_argument(
        "--seconds", type=float, default=float("inf"), help="of processor time for each reader, at most"
    )
    parser.add_argument("--seed", type=int, default=0)
    args = parser.parse_args()
    signal.signal(signal.SIGVTALRM, _too_long)
    sys.addaudithook(_WRITES)
    os.environ["LANGUAGE"] = "C"  # else `argparse` looks for translations of every text in the file system
    resource.setrlimit(resource.RLIMIT_DATA, (_MAX_MEMORY, _MAX_MEMORY))  # beyond it, a reader raises MemoryError
    found, keep = 0, Path(".simharness/fuzz").absolute()
    for name in args.readers or READERS:
        tried = fuzz(name, files=args.files, seconds=args.seconds, seed=args.seed, keep=keep)
        found += len(tried.findings)
        peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
        print(
            f"{name:<10} {tried.files} files, {tried.accepted} accepted, {len(tried.findings)} findings, "
            f"slowest {tried.slowest_s:.2f} s, {peak_mib} MiB",
            flush=True,
        )
    return int(found > 0)


if __name__ == "__main__":
    raise SystemExit(main())
