"""`simharness bugs PATCH_DIR`: mutation testing with hand-written patches.

Each patch plants one bug in the project in the working directory. We first check that the tests
pass without any patch. Then each patch is applied to a fresh temporary copy of the project, and
counts as "noticed" if pytest fails there.

A failing simharness test also writes a shrunk (minimised) scenario file. We replay that file with
and without the patch, to confirm that it shows the planted bug rather than some other failure.
"""

import argparse
import ast
import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.metadata import entry_points
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple

from simharness.cli import formatting, progress
from simharness.cli.exit_codes import ABORTED, BAD_INPUT, FAILED, PASSED
from simharness.report.artefacts import not_written, writing_folder
from simharness.search.failure_paths import VIEW
from simharness.simulator.bundle.files import structured_io
from simharness.support.child_process import run_module
from simharness.support.errors import InputError, Problem, RefusedError, UsageError
from simharness.support.units import NS_PER_S

_SUFFIXES: Final = (".patch", ".diff")
_FAILED_TEST: Final = re.compile(r"^(?:FAILED|ERROR) (.+?)(?: - .*)?$", re.MULTILINE)
_NOT_IMPORTED: Final = re.compile(
    r"^(?:ERROR \S+\.py(?: - .*)?$|ImportError while loading conftest.*"
    r"|(?:FAILED|ERROR) .* - (?:Syntax|Indentation|Tab|Import|ModuleNotFound)Error.*)",
    re.MULTILINE,
)
"""Matches pytest's output if a test module, or a module that it needs, cannot be imported."""
_WRONG_PATH: Final = re.compile(r"invalid path|No such file")
"""Matches git's error if a patch names a file that the project does not have."""
_WRONG_PATH_HINT: Final = ". The path after `+++` is relative to the project, as in `+++ b/my_project/store.py`"
_NO_TEST: Final = re.compile(r"no tests ran|not found: ")
"""Matches pytest's last line if it found no tests to run."""
_REPLAY: Final = re.compile(r"## Replay\s+(?:PYTHONHASHSEED=(?P<hash_seed>\d+) )?(?P<words>simharness run .*)")
"""Matches the replay command in a failure's report. Only failures that a single run shows have one."""
_TESTS_FAILED: Final = (1, 2)
"""Exit codes of pytest if a test fails, or a test module cannot be imported."""
_MAX_SLOWDOWN: Final = 10
_MIN_LIMIT_S: Final = 60
"""Patched tests time out, and count as failed, after this long plus `_MAX_SLOWDOWN` times their usual time."""


class _ShrunkCheck(NamedTuple):
    """The result of replaying a shrunk scenario with and without its patch."""

    text: str
    is_wrong: bool = False
    """Whether the replays prove that the scenario does not show the patch's bug."""


class PatchResult(NamedTuple):
    """The result of one pytest run in a copy of the project."""

    failed: bool
    detail: str
    """The first test that failed, or a module that no test imports, or why pytest did not finish."""
    seconds: int
    ran: bool = True
    """False if pytest ended with an error before it reported any failed test."""
    import_error: str = ""
    """The line of pytest's output that reports a failed import, if any."""
    view: str = ""
    """The path of the failure's HTML page or folder, if a test wrote one."""
    shrunk: _ShrunkCheck | None = None


def run(args: argparse.Namespace) -> int:
    """Test every patch. Exit with 1 if a patch goes unnoticed or its shrunk scenario is wrong."""
    _reject_unused_options(args)
    patches = _find_patches(Path(args.patches))
    limit_s = _check_project(patches, args.tests)
    rows: list[tuple[Path, PatchResult]] = []
    width = max(len(patch.name) for patch in patches)
    if not args.json:
        print(f"{'patch':<{width}}  noticed  seconds  detail")
    for patch in patches:
        result = _test_patch(patch, args.tests, limit_s)
        rows.append((patch, result))
        if not args.json:
            _print_row(patch, result, width)

    noticed_count = sum(result.failed for _, result in rows)
    if args.json:
        formatting.print_json([_as_json(patch, result) for patch, result in rows])
    else:
        print(f"noticed      {noticed_count} of {len(rows)}")
        if noticed_count < len(rows):
            print(
                "A search draws different examples each time. `pytest --sim-profile=nightly` tries twenty times as many."
            )
    has_wrong_scenario = any(result.shrunk is not None and result.shrunk.is_wrong for _, result in rows)
    return FAILED if noticed_count < len(rows) or has_wrong_scenario else PASSED


def _reject_unused_options(args: argparse.Namespace) -> None:
    is_given = {
        "--system": args.system != "all",
        "--bug": bool(args.bug),
        "--list": args.list,
        "--jobs": args.jobs is not None,
        "--out": args.out is not None,
    }
    for option, given in is_given.items():
        if given:
            raise UsageError(option, "applies only to packaged systems; omit it with PATCH_DIR")


def _print_row(patch: Path, result: PatchResult, width: int) -> None:
    noticed = "yes" if result.failed else "NO"
    print(f"{patch.name:<{width}}  {noticed:<7}  {result.seconds:>7}  {result.detail}".rstrip(), flush=True)
    if result.shrunk is not None:
        print(f"{'':<{width}}  shrunk file: {result.shrunk.text}", flush=True)
    if result.view:
        print(f"{'':<{width}}  look at: {result.view}", flush=True)


def _as_json(patch: Path, result: PatchResult) -> dict[str, object]:
    return {
        "patch": str(patch),
        "noticed": result.failed,
        "detail": result.detail,
        "seconds": result.seconds,
        "shrunk": None if result.shrunk is None else result.shrunk.text,
        "view": result.view or None,
    }


def _find_patches(directory: Path) -> list[Path]:
    """Return the patches of a directory, sorted by name.

    Raises:
        InputError: If there is none.
    """
    with structured_io(directory):
        patches = sorted(path.resolve() for path in directory.iterdir() if path.suffix in _SUFFIXES and path.is_file())
    if not patches:
        raise InputError(file=str(directory), field="PATCH_DIR", rule=f"holds no {' or '.join(_SUFFIXES)} file")
    return patches


def _check_project(patches: Sequence[Path], tests: Sequence[str]) -> int:
    """Check that every patch applies and that the unpatched tests pass.

    Returns:
        The time limit for the patched tests, in seconds.

    Raises:
        RefusedError: If a patch does not apply, or a test fails.
    """
    with _project_copy() as copy:
        problems = []
        for patch in patches:
            if git_error := _git_apply(copy, patch, "--check"):
                hint = _WRONG_PATH_HINT if _WRONG_PATH.search(git_error) else ""
                problems.append(Problem(str(patch), "(patch)", f"does not apply: {git_error}{hint}"))
        if problems:
            raise RefusedError(problems)
        progress.step("running the tests without a patch first, which must pass")
        result = _run_pytest(copy, tests, limit_s=None)
        progress.step("")
    if not result.ran:
        raise InputError(file="(tests)", field="pytest", rule=f"cannot run the tests: {result.detail}")
    if result.failed:
        raise InputError(file="(tests)", field=result.detail, rule="fails without a patch; the tests must pass")
    return _MIN_LIMIT_S + _MAX_SLOWDOWN * result.seconds


@contextmanager
def _project_copy() -> Iterator[Path]:
    """Copy the project, without hidden directories, caches, virtual environments and special files."""

    def ignored(directory: str, names: list[str]) -> list[str]:
        return [name for name in names if not _is_copied(Path(directory, name))]

    with TemporaryDirectory(prefix="simharness-") as scratch:
        copy = Path(scratch, "project")
        with structured_io(Path.cwd()):
            shutil.copytree(Path.cwd(), copy, ignore=ignored, ignore_dangling_symlinks=True)
        yield copy


def _is_copied(path: Path) -> bool:
    if not path.is_dir():
        return path.is_file()
    if path.name.startswith((".", "__pycache__")) or path.joinpath("pyvenv.cfg").exists():
        return False
    # Following a link to one of its own ancestors would recurse forever.
    links_to_ancestor = path.is_symlink() and path.parent.resolve().is_relative_to(path.resolve())
    return not links_to_ancestor


def _git_apply(copy: Path, patch: Path, *options: str) -> str | None:
    """Run `git apply` in the copy. Return the first line of its error, or None on success."""
    argv = ["git", "apply", *options]
    strip_count = _strip_count(patch)
    if strip_count != 1:  # git's default
        argv.append(f"-p{strip_count}")
    argv.append(str(patch))
    # Keep git from finding a repository around the copy, and from translating its errors.
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    environment |= {"GIT_CEILING_DIRECTORIES": str(copy.parent.resolve()), "LC_ALL": "C"}
    with structured_io(Path("git")):
        child = subprocess.run(argv, cwd=copy, env=environment, capture_output=True, text=True, check=False)  # noqa: S603  # no shell
    if child.returncode == 0:
        return None
    first_line, _, _ = child.stderr.strip().partition("\n")
    return first_line.removeprefix("error: ")


def _strip_count(patch: Path) -> int:
    """Return how many leading components to strip from a patch's paths, as with `patch -p`.

    `diff -u` writes paths that are usable as they are. `git diff` writes `b/` followed by the path
    from the repository root, which may be above the project.
    """
    names = _patched_paths(patch)
    if any(Path(name).is_file() for name in names):
        return 0
    with structured_io(Path("git")):
        words = ["git", "rev-parse", "--show-prefix"]
        child = subprocess.run(words, capture_output=True, text=True, check=False)  # noqa: S603  # no shell
    project_prefix = child.stdout.strip()
    if any(name.startswith(f"b/{project_prefix}") for name in names):
        return 1 + project_prefix.count("/")
    return 1


def _patched_paths(patch: Path) -> list[str]:
    """Return the paths on the `+++` lines of a patch."""
    with structured_io(patch):
        return re.findall(r"^\+\+\+ ([^\t\n]+)", patch.read_text("utf-8", errors="replace"), re.MULTILINE)


def _test_patch(patch: Path, tests: Sequence[str], limit_s: int) -> PatchResult:
    """Run the tests with a patch applied. If they fail, save and verify the failure's files."""
    artefacts = Path(".simharness", "bugs", patch.name)
    with _project_copy() as copy:
        _git_apply(copy, patch)
        _check_syntax(copy, patch)
        progress.step(f"running the tests with {patch.name}")
        result = _run_pytest(copy, tests, limit_s, artefacts)
        progress.step("")
        if result.import_error:
            raise _broken_patch_error(patch, result.import_error)
        if not result.failed:
            return result._replace(detail=_note_unimported_module(copy, patch)) if result.ran else result

        failure_folders = sorted(copy.joinpath(artefacts, "failures").glob("*"))
        if not failure_folders:
            return result
        folder = failure_folders[0]
        return result._replace(view=_keep_failure(copy, folder), shrunk=_check_shrunk(copy, folder, limit_s))


def _check_syntax(copy: Path, patch: Path) -> None:
    """Reject a patch with a syntax error. Inside a simulated program, it could look like a real failure."""
    for name in _patched_paths(patch):
        parts = Path(name).parts[_strip_count(patch) :]
        file = copy.joinpath(*parts)
        if file.suffix == ".py" and file.is_file():
            try:
                ast.parse(file.read_bytes(), str(Path(*parts)))
            except (SyntaxError, ValueError) as error:
                raise _broken_patch_error(patch, f"{type(error).__name__}: {error}") from None


def _broken_patch_error(patch: Path, error: str) -> InputError:
    """Return the error for a patch that breaks imports. Any test would notice that, so it proves nothing."""
    rule = f"the patched code cannot be imported, so no test judges it. Correct the patch. {error}"
    return InputError(file=str(patch), field="(patch)", rule=rule)


def _check_shrunk(copy: Path, folder: Path, limit_s: int) -> _ShrunkCheck:
    """Replay the failure saved in `folder`, both in the patched `copy` and in an unpatched copy."""
    replay = _REPLAY.search(folder.joinpath("report.md").read_text("utf-8"))
    if replay is None:
        return _ShrunkCheck("not checked: one run of it does not show this failure")
    words = shlex.split(replay["words"], comments=True)
    hash_seed = replay["hash_seed"]

    def replay_in(project: Path) -> int:
        environment = _environment(project)
        if hash_seed:
            environment["PYTHONHASHSEED"] = hash_seed
        scratch = str(project.parent)
        try:
            child = run_module(*words, scratch=scratch, directory=project, environment=environment, limit_s=limit_s)
        except subprocess.TimeoutExpired:
            return ABORTED
        return child.returncode

    progress.step("replaying the shrunk file with the patch and without it")
    with _project_copy() as unpatched:
        shutil.copytree(folder, unpatched / folder.relative_to(copy), dirs_exist_ok=True)
        with_patch = replay_in(copy)
        without_patch = replay_in(unpatched)
    progress.step("")
    return _judge_replays(with_patch, without_patch)


def _judge_replays(with_patch: int, without_patch: int) -> _ShrunkCheck:
    """Interpret the exit codes of the two replays."""
    if with_patch == BAD_INPUT:
        return _ShrunkCheck("not checked: `simharness run` refuses it with the patch")
    if without_patch == BAD_INPUT:
        return _ShrunkCheck("not checked: `simharness run` refuses it without the patch")
    if with_patch not in (FAILED, ABORTED):
        return _ShrunkCheck("WRONG: it does not fail with the patch", is_wrong=True)
    if without_patch in (FAILED, ABORTED):
        text = "WRONG: it fails without the patch too; the code has another bug, or the property is wrong"
        return _ShrunkCheck(text, is_wrong=True)
    outcome = "passes" if without_patch == PASSED else "is inconclusive"
    return _ShrunkCheck(f"fails with the patch, {outcome} without it")


def _environment(copy: Path) -> dict[str, str]:
    """Return environment variables that make Python import the copy instead of the original project."""
    roots = [copy, copy.joinpath("src")]
    for entry in sys.path:
        path = Path(entry).resolve()
        if path.is_relative_to(Path.cwd()):
            roots.append(copy.joinpath(path.relative_to(Path.cwd())))
    return {
        "PYTHONPATH": os.pathsep.join(map(str, dict.fromkeys(roots))),
        "PYTHONDONTWRITEBYTECODE": "",  # `_note_unimported_module` looks at the bytecode
        "PYTHONPYCACHEPREFIX": "",
        "COLUMNS": "500",  # pytest cuts the errors in its summary to this width
    }


def _run_pytest(copy: Path, tests: Sequence[str], limit_s: int | None, artefacts: Path | None = None) -> PatchResult:
    """Run pytest in the copy. Failed properties write their files to `artefacts`, if pytest has our plugin."""
    options: tuple[str, ...] = ("-x", "-q", "-rfE", "--tb=no", "--hypothesis-seed=0")
    if artefacts is not None and entry_points(group="pytest11", name="simharness"):
        options += ("--sim-artefacts", str(artefacts))
    started = time.monotonic_ns()
    try:
        child = run_module(
            "pytest",
            *options,
            *tests,
            scratch=str(copy.parent),
            directory=copy,
            environment=_environment(copy),
            limit_s=limit_s,
        )
    except subprocess.TimeoutExpired:
        return PatchResult(failed=True, detail=f"timed out after {limit_s} s", seconds=limit_s or 0)
    seconds = (time.monotonic_ns() - started) // NS_PER_S
    if child.returncode == 0:
        return PatchResult(failed=False, detail="", seconds=seconds)
    output = (child.stdout + child.stderr).decode(errors="replace")
    return _parse_failed_run(output, child.returncode, seconds)


def _parse_failed_run(output: str, returncode: int, seconds: int) -> PatchResult:
    """Work out from pytest's output why it exited with a non-zero code."""
    import_match = _NOT_IMPORTED.search(output)
    import_error = import_match[0] if import_match else ""
    failed_test = _FAILED_TEST.search(output)
    if returncode in _TESTS_FAILED and failed_test is not None:
        return PatchResult(failed=True, detail=failed_test[1], seconds=seconds, import_error=import_error)

    lines = output.strip().splitlines()
    last_line = lines[-1] if lines else f"exit code {returncode}"
    # A patch that crashes pytest counts as noticed. A patch that removes the tests does not.
    found_no_tests = _NO_TEST.search(last_line) is not None
    return PatchResult(
        failed=not found_no_tests, detail=last_line, seconds=seconds, ran=False, import_error=import_error
    )


def _keep_failure(copy: Path, failure: Path) -> str:
    """Copy a failure's folder into the real project. Return the path to show, or why the copy failed."""
    folder = failure.relative_to(copy)
    try:
        with writing_folder(folder, {}) as temporary:
            shutil.copytree(failure, temporary, dirs_exist_ok=True)
    except RefusedError as error:
        return not_written(error)
    return str(folder / VIEW if failure.joinpath(VIEW).exists() else folder)


def _note_unimported_module(copy: Path, patch: Path) -> str:
    """Return a note about the first patched module that no test imported, or "" if there is none."""
    for patched_path in _patched_paths(patch):
        name = "/".join(Path(patched_path).parts[_strip_count(patch) :])
        file = copy.joinpath(name)
        if name.endswith(".py") and file.exists():
            # The copy started without bytecode, so only imported modules have any.
            has_bytecode = any(file.parent.glob(f"__pycache__/{file.stem}.*"))
            if not has_bytecode:
                return f"no test imports {name}"
    return ""
