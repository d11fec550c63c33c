"""Reads the inputs of the training commands: scenario files by path or bare name, rows of a sweep, a table of planted bugs."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from simharness.simulator.bundle.files import read_named, structured_io
from simharness.simulator.plugins.registry import Kinds
from simharness.simulator.scenario_files.build import Reconfigure
from simharness.simulator.scenario_files.loader import Loaded, load
from simharness.support.errors import InputError, Problem, RefusedError, ScenarioError, UsageError
from simharness.support.safe_repr import printable, text_of
from simharness.sweep.planted_bugs import BugRow
from simharness.sweep.row_file import read_rows
from simharness.systems.training.report.report_schema import TrainingRow
from simharness.systems.training.report.runner import File, reference_job

SCENARIOS: Final = Path("scenarios", "training")
_T = TypeVar("_T")


def files_of(names: Sequence[str], kinds: Kinds) -> list[File]:
    """Return scenario files: those given, or all of the default place; each holds a training job.

    Raises:
        InputError: If there is none.
        ScenarioError: If any cannot be read or is refused, with the mistakes of all of them: nothing has been run then.
    """
    paths = [_path(name) for name in names] or sorted(SCENARIOS.glob("*.toml"))
    if not paths:
        what = "holds no scenario" if SCENARIOS.is_dir() else "is not a directory here: go to where it is"
        raise UsageError("NAME", f"{SCENARIOS} {what}, or name scenario files")
    files: list[File] = []
    problems: list[Problem] = []
    for path in paths:
        try:
            files.append(File(printable(path.stem), _text(path), partial(_load, path, kinds), printable(str(path))))
            reference_job(files[-1], files[-1].load(None).scenario)
        except RefusedError as error:
            problems += error.problems
    if problems:
        raise ScenarioError(problems)
    return files


def _path(name: str) -> Path:
    """Return a file, which may be named by its bare name if it is in the default place.

    Raises:
        InputError: If it is a directory, or a bare name that nothing there has.
    """
    path = Path(name)
    if path.is_dir():
        raise InputError(file=printable(name), field="NAME", rule="is a directory; name its scenario files")
    if path.suffix == ".toml" or len(path.parts) != 1 or path.exists():
        return path
    shipped = SCENARIOS.joinpath(f"{name}.toml")
    if not shipped.exists():
        known = [each.stem for each in sorted(SCENARIOS.glob("*.toml"))]
        rule = f"neither a file nor a scenario of {SCENARIOS}" + (f", which are {', '.join(known)}" if known else "")
        raise InputError(file=printable(name), field="NAME", rule=rule)
    return shipped


def read_input(name: str) -> bytes:
    """Read a file that the user names."""
    with structured_io(Path(name)):
        return read_named(Path(name))


def read_json(name: str, form: type[_T], where: str = "(root)") -> _T:
    """Read a JSON document that the user names.

    Raises:
        InputError: If it does not have the form.
    """
    return _decoded(name, where, read_input(name), form)


def _text(path: Path) -> str:
    try:
        return read_input(str(path)).decode()
    except UnicodeDecodeError:
        raise InputError(file=printable(str(path)), field="(root)", rule="not valid UTF-8") from None


def _load(path: Path, kinds: Kinds, reconfigure: Reconfigure | None) -> Loaded:
    return load(path, kinds, reconfigure=reconfigure)


# --- rows that a report includes -------------------------------------------------------------------------------------


def sweep_rows(name: str) -> tuple[TrainingRow, ...]:
    """Read the rows that `sweep training --out` has written.

    Raises:
        InputError: If there is none, or one is cut off, malformed or there twice.
    """
    by_key: dict[tuple[int, str, str], TrainingRow] = {}
    for number, plain in read_rows(Path(name))[1]:
        line = f"line {number}"
        row = _decoded(name, line, msgspec.json.encode(plain), TrainingRow)
        key = row.seed, row.strategy, row.policy
        if key in by_key:
            rule = f"seed {row.seed}, {row.strategy}, {row.policy} stands in a line before"
            raise _refused(name, line, rule)
        by_key[key] = row
    return tuple(_some(name, list(by_key.values())))


def bug_rows(name: str) -> tuple[BugRow, ...]:
    """Read the table that `simharness bugs --json` has printed.

    Raises:
        InputError: If it has no row, or one is malformed or there twice.
    """
    by_key: dict[tuple[str, str, str], BugRow] = {}
    for number, item in enumerate(read_json(name, list[msgspec.Raw], "(rows)"), 1):
        row = _decoded(name, f"row {number}", bytes(item), BugRow)
        key = row.system, row.bug, row.variant
        if key in by_key:
            raise _refused(name, f"row {number}", f"{row.bug} is in an earlier row")
        by_key[key] = row
    return tuple(_some(name, list(by_key.values())))


def _decoded(name: str, where: str, data: bytes, form: type[_T]) -> _T:
    try:
        return msgspec.json.decode(data, type=form)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise _refused(name, where, text_of(error)) from None


def _some(name: str, rows: list[_T]) -> list[_T]:
    if not rows:
        raise _refused(name, "(rows)", "it holds no row")
    return rows


def _refused(name: str, where: str, rule: str) -> InputError:
    return InputError(file=printable(name), field=where, rule=rule)
