"""Read and validate the files that a user passes to `simharness training`.

These are scenario files, the results of a sweep (a run of many random seeds), and the results of
`simharness bugs`. A scenario in `scenarios/training` may be given by its *bare name*, without the
directory and `.toml`. All input is read up front, so that mistakes are reported before a long run.
"""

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
    """Open and validate the named scenarios, or all of `SCENARIOS` if `names` is empty.

    Raises:
        InputError: If a name is unknown, or there are no scenarios.
        ScenarioError: If any file is not a valid training job. It lists the problems of all files.
    """
    paths = [_resolve_scenario(name) for name in names] or sorted(SCENARIOS.glob("*.toml"))
    if not paths:
        reason = "holds no scenario" if SCENARIOS.is_dir() else "is not a directory here: go to where it is"
        raise UsageError("NAME", f"{SCENARIOS} {reason}, or name scenario files")
    files: list[File] = []
    problems: list[Problem] = []
    for path in paths:
        try:
            file = File(
                name=printable(path.stem),
                text=_read_text(path),
                load=partial(_load, path, kinds),
                shown=printable(str(path)),
            )
            reference_job(file, file.load(None).scenario)  # raises unless it is a training job
            files.append(file)
        except RefusedError as error:
            problems += error.problems
    if problems:
        raise ScenarioError(problems)
    return files


def _resolve_scenario(name: str) -> Path:
    """Return the path of a scenario that is given by its path or its bare name.

    Raises:
        InputError: If `name` is a directory or an unknown bare name.
    """
    path = Path(name)
    if path.is_dir():
        raise InputError(file=printable(name), field="NAME", rule="is a directory; name its scenario files")
    if path.suffix == ".toml" or len(path.parts) != 1 or path.exists():
        return path
    shipped = SCENARIOS.joinpath(f"{name}.toml")
    if not shipped.exists():
        rule = f"neither a file nor a scenario of {SCENARIOS}"
        known_names = [file.stem for file in sorted(SCENARIOS.glob("*.toml"))]
        if known_names:
            rule += f", which are {', '.join(known_names)}"
        raise InputError(file=printable(name), field="NAME", rule=rule)
    return shipped


def read_input(name: str) -> bytes:
    """Read a file that the user names."""
    with structured_io(Path(name)):
        return read_named(Path(name))


def read_json(name: str, schema: type[_T], where: str = "(root)") -> _T:
    """Read a JSON document that the user names.

    Raises:
        InputError: If the document does not match `schema`. The error names `where` as its field.
    """
    return _decode_json(name, where, read_input(name), schema)


def _read_text(path: Path) -> str:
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
        InputError: If there are no rows, or a row is truncated, malformed or a duplicate.
    """
    by_key: dict[tuple[int, str, str], TrainingRow] = {}
    _, numbered_rows = read_rows(Path(name))
    for number, plain in numbered_rows:
        line = f"line {number}"
        row = _decode_json(name, line, msgspec.json.encode(plain), TrainingRow)
        key = row.seed, row.strategy, row.policy
        if key in by_key:
            rule = f"seed {row.seed}, {row.strategy}, {row.policy} stands in a line before"
            raise _input_error(name, line, rule)
        by_key[key] = row
    return tuple(_require_rows(name, list(by_key.values())))


def bug_rows(name: str) -> tuple[BugRow, ...]:
    """Read the table that `simharness bugs --json` has printed.

    Raises:
        InputError: If there are no rows, or a row is malformed or a duplicate.
    """
    by_key: dict[tuple[str, str, str], BugRow] = {}
    for number, item in enumerate(read_json(name, list[msgspec.Raw], "(rows)"), 1):
        row = _decode_json(name, f"row {number}", bytes(item), BugRow)
        key = row.system, row.bug, row.variant
        if key in by_key:
            raise _input_error(name, f"row {number}", f"{row.bug} is in an earlier row")
        by_key[key] = row
    return tuple(_require_rows(name, list(by_key.values())))


def _decode_json(name: str, where: str, data: bytes, schema: type[_T]) -> _T:
    try:
        return msgspec.json.decode(data, type=schema)
    except (msgspec.MsgspecError, RecursionError) as error:
        raise _input_error(name, where, text_of(error)) from None


def _require_rows(name: str, rows: list[_T]) -> list[_T]:
    if not rows:
        raise _input_error(name, "(rows)", "it holds no row")
    return rows


def _input_error(name: str, where: str, rule: str) -> InputError:
    return InputError(file=printable(name), field=where, rule=rule)
