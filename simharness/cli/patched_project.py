"""`simharness bugs PATCH_DIR`: apply each patch to a copy of the project in the working directory, and run its tests there."""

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
from simharness.report.artefacts import not_written, put_folder
from simharness.search.failure_paths import VIEW
from simharness.simulator.bundle.files import structured_io
from simharness.support.child_process import run_module
from simharness.support.errors import InputError, Problem, RefusedError, UsageError
from simharness.support.units import NS_PER_S

_SUFFIXES: Final = (".patch", ".diff")
_FAILED: Final = re.compile(r"^(?:FAILED|ERROR) (.+?)(?: - .*)?$", re.MULTILINE)
_NOT_IMPORTED: Final = re.compile(
    r"^(?:ERROR \S+\.py(?: - .*)?$|ImportError while loading conftest.*"
    r"|(?:FAILED|ERROR) .* - (?:Syntax|Indentation|Tab|Import|ModuleNotFound)Error.*)",
    re.MULTILINE,
)
"""In the output of pytest if a test module, or a module that a test needs, cannot be imported."""
_WRONG_PATH: Final = re.compile(r"invalid path|No such file")
"""In the error of git if a patch names no file of the project."""
_HINT: Final = ". The path after `+++` is relative to the project, as in `+++ b/my_project/store.py`"
_NO_TEST: Final = re.compile(r"no tests ran|not found: ")
"""In the last line of pytest if a patch has removed the tests."""
_REPLAY: Final = re.compile(r"## Replay\s+(?:PYTHONHASHSEED=(?P<hash_seed>\d+) )?(?P<words>simharness run .*)")
"""In the report of a failure that one run of its file shows."""
_TESTS_FAILED: Final = (1, 2)
"""Exit codes of pytest if a test fails, or a test module cannot be imported."""
_MAX_SLOWDOWN: Final = 10
_MIN_LIMIT_S: Final = 60
"""The tests may take a minute, and ten times as long as without a patch. Then they count as failed."""


class PatchResult(NamedTuple):
    """The result of the tests."""

    failed: bool
    detail: str
    """The first test that failed, or a module that no test imports, or why no test ran."""
    seconds: int
    ran: bool = True
    import_error: str = ""
    """The line of pytest that says that a module cannot be imported, if there is one."""
    view: str = ""
    """The page of the failed property, if there is one."""
    shrunk: str = ""
    """The outcomes of the failed property's shrunk file with the patch and without it; empty if there is no file."""

    @property
    def is_wrong(self) -> bool:
        """Whether the shrunk file does not show the bug of the patch."""
        return self.shrunk.startswith("WRONG")


def run(args: argparse.Namespace) -> int:
    """Run the tests for each patch; exit 1 if they all pass with a patch, or if its shrunk file does not show its bug."""
    planted = {"--system": args.system != "all", "--bug": args.bug, "--list": args.list, "--jobs": args.jobs}
    planted["--out"] = args.out is not None
    for option, given in planted.items():
        if given:
            raise UsageError(option, "applies only to packaged systems; omit it with PATCH_DIR")
    patches = _patches(Path(args.patches))
    limit_s = _check_project(patches, args.tests)
    rows: list[tuple[Path, PatchResult]] = []
    width = max(len(patch.name) for patch in patches)
    if not args.json:
        print(f"{'patch':<{width}}  noticed  seconds  detail")
    for patch in patches:
        tested = _test_patch(patch, args.tests, limit_s)
        rows.append((patch, tested))
        if not args.json:
            noticed = "yes" if tested.failed else "NO"
            print(f"{patch.name:<{width}}  {noticed:<7}  {tested.seconds:>7}  {tested.detail}".rstrip(), flush=True)
            if tested.shrunk:
                print(f"{'':<{width}}  shrunk file: {tested.shrunk}", flush=True)
            if tested.view:
                print(f"{'':<{width}}  look at: {tested.view}", flush=True)
    noticed_count = sum(tested.failed for _, tested in rows)
    if args.json:
        formatting.print_json([_as_json(patch, tested) for patch, tested in rows])
    else:
        print(f"noticed      {noticed_count} of {len(rows)}")
        if noticed_count < len(rows):
            print(
                "A search draws different examples each time. `pytest --sim-profile=nightly` tries twenty times as many."
            )
    return PASSED if noticed_count == len(rows) and not any(tested.is_wrong for _, tested in rows) else FAILED


def _as_json(patch: Path, tested: PatchResult) -> dict[str, object]:
    return {
        "patch": str(patch),
        "noticed": tested.failed,
        "detail": tested.detail,
        "seconds": tested.seconds,
        "shrunk": tested.shrunk or None,
        "view": tested.view or None,
    }


def _patches(directory: Path) -> list[Path]:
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
    """Check that every patch applies, and that the tests pass without one. Return the time limit for the tests, in seconds.

    Raises:
        RefusedError: If a patch does not apply, or a test fails.
    """
    with _copy() as copy:
        problems = [
            Problem(
                str(patch), "(patch)", f"does not apply: {git_error}{_HINT if _WRONG_PATH.search(git_error) else ''}"
            )
            for patch in patches
            if (git_error := _git(copy, "apply", "--check", *_depth(patch), str(patch)))
        ]
        if problems:
            raise RefusedError(problems)
        progress.step("running the tests without a patch first, which must pass")
        tested = _test(copy, tests, None)
        progress.step("")
    if not tested.ran:
        raise InputError(file="(tests)", field="pytest", rule=f"cannot run the tests: {tested.detail}")
    if tested.failed:
        raise InputError(file="(tests)", field=tested.detail, rule="fails without a patch; the tests must pass")
    return _MIN_LIMIT_S + _MAX_SLOWDOWN * tested.seconds


@contextmanager
def _copy() -> Iterator[Path]:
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
    hidden = path.name.startswith((".", "__pycache__")) or path.joinpath("pyvenv.cfg").exists()
    return not hidden and not (path.is_symlink() and path.parent.resolve().is_relative_to(path.resolve()))  # no end


def _git(copy: Path, *words: str) -> str:
    """Run git in the copy, outside of any repository; return its first complaint, or nothing."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GIT_")}
    environment |= {"GIT_CEILING_DIRECTORIES": str(copy.parent.resolve()), "LC_ALL": "C"}
    argv = ["git", *words]
    with structured_io(Path("git")):
        child = subprocess.run(argv, cwd=copy, env=environment, capture_output=True, text=True, check=False)  # noqa: S603  # no shell
    return "" if child.returncode == 0 else child.stderr.strip().partition("\n")[0].removeprefix("error: ")


def _depth(patch: Path) -> tuple[str, ...]:
    """Return the option for the paths of a patch.

    Those of `diff -u` are whole. Those of `git diff` begin with a letter, and at the root of the repository, which may be above.
    """
    names = _patched(patch)
    if any(Path(name).is_file() for name in names):
        return ("-p0",)
    with structured_io(Path("git")):
        words = ["git", "rev-parse", "--show-prefix"]
        child = subprocess.run(words, capture_output=True, text=True, check=False)  # noqa: S603  # no shell
    prefix = child.stdout.strip()
    begins_there = bool(prefix) and any(name.startswith(f"b/{prefix}") for name in names)
    return (f"-p{1 + prefix.count('/')}",) if begins_there else ()


def _patched(patch: Path) -> list[str]:
    """Return the names of the files that a patch changes, as it gives them."""
    with structured_io(patch):
        return re.findall(r"^\+\+\+ ([^\t\n]+)", patch.read_text("utf-8", errors="replace"), re.MULTILINE)


def _test_patch(patch: Path, tests: Sequence[str], limit_s: int) -> PatchResult:
    """Run the tests with a patch, and keep what a failed property has written."""
    artefacts = Path(".simharness", "bugs", patch.name)
    with _copy() as copy:
        _git(copy, "apply", *_depth(patch), str(patch))
        _check_syntax(copy, patch)
        progress.step(f"running the tests with {patch.name}")
        tested = _test(copy, tests, limit_s, artefacts)
        progress.step("")
        if tested.import_error:
            raise _broken_patch(patch, tested.import_error)
        if tested.failed:
            return tested._replace(view=_keep_failure(copy, artefacts), shrunk=_check_shrunk(copy, artefacts, limit_s))
        return tested._replace(detail=_unused(copy, patch)) if tested.ran else tested


def _check_syntax(copy: Path, patch: Path) -> None:
    """Refuse a patch that makes a syntax error. Tests may not report it as one: a program imports its modules itself."""
    for name in _patched(patch):
        parts = Path(name).parts[int(next(iter(_depth(patch)), "-p1").removeprefix("-p")) :]
        file = copy.joinpath(*parts)
        if file.suffix == ".py" and file.is_file():
            try:
                ast.parse(file.read_bytes(), str(Path(*parts)))
            except (SyntaxError, ValueError) as error:
                raise _broken_patch(patch, f"{type(error).__name__}: {error}") from None


def _broken_patch(patch: Path, error: str) -> InputError:
    """Return the error for a patch with which the code cannot be imported. Any test would notice it, so it shows nothing."""
    rule = f"the patched code cannot be imported, so no test judges it. Correct the patch. {error}"
    return InputError(file=str(patch), field="(patch)", rule=rule)


def _check_shrunk(copy: Path, artefacts: Path, limit_s: int) -> str:
    """Replay the file of a failed property with the patch and without it (ruling K14). Return the result in words."""
    folder = next(iter(sorted(copy.joinpath(artefacts, "failures").glob("*"))), None)
    if folder is None:
        return ""
    replay = _REPLAY.search(folder.joinpath("report.md").read_text("utf-8"))
    if replay is None:
        return "not checked: one run of it does not show this failure"
    words, hash_seed = shlex.split(replay["words"], comments=True), replay["hash_seed"]

    def exit_code(project: Path) -> int:
        environment = _environment(project) | ({"PYTHONHASHSEED": hash_seed} if hash_seed else {})
        scratch = str(project.parent)
        try:
            child = run_module(*words, scratch=scratch, directory=project, environment=environment, limit_s=limit_s)
        except subprocess.TimeoutExpired:
            return ABORTED
        return child.returncode

    progress.step("replaying the shrunk file with the patch and without it")
    with _copy() as correct:
        shutil.copytree(folder, correct / folder.relative_to(copy), dirs_exist_ok=True)
        with_patch, without_patch = exit_code(copy), exit_code(correct)
    progress.step("")
    if BAD_INPUT in (with_patch, without_patch):
        return f"not checked: `simharness run` refuses it {'with' if with_patch == BAD_INPUT else 'without'} the patch"
    if with_patch not in (FAILED, ABORTED):
        return "WRONG: it does not fail with the patch"
    if without_patch in (FAILED, ABORTED):
        return "WRONG: it fails without the patch too; the code has another bug, or the property is wrong"
    return f"fails with the patch, {'passes' if without_patch == PASSED else 'is inconclusive'} without it"


def _environment(copy: Path) -> dict[str, str]:
    """Return the variables with which imports find the packages of the copy before those that are installed."""
    inside = [Path(entry).resolve() for entry in sys.path if Path(entry).resolve().is_relative_to(Path.cwd())]
    roots = [copy, copy.joinpath("src"), *(copy.joinpath(path.relative_to(Path.cwd())) for path in inside)]
    return {
        "PYTHONPATH": os.pathsep.join(map(str, dict.fromkeys(roots))),
        "PYTHONDONTWRITEBYTECODE": "",  # `_unused` looks at the bytecode
        "PYTHONPYCACHEPREFIX": "",
        "COLUMNS": "500",  # pytest cuts the errors in its summary to this width
    }


def _test(copy: Path, tests: Sequence[str], limit_s: int | None, artefacts: Path | None = None) -> PatchResult:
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
    first = _FAILED.search(output)
    import_error = broken[0] if (broken := _NOT_IMPORTED.search(output)) else ""
    if child.returncode in _TESTS_FAILED and first is not None:
        return PatchResult(failed=True, detail=first[1], seconds=seconds, import_error=import_error)
    last = (output.strip().splitlines() or [f"exit code {child.returncode}"])[-1]
    return PatchResult(
        failed=_NO_TEST.search(last) is None, detail=last, seconds=seconds, ran=False, import_error=import_error
    )


def _keep_failure(copy: Path, artefacts: Path) -> str:
    """Copy the files of a failed property to the same place in the project. Return its page, or its folder, or nothing."""
    failure = next(iter(sorted(copy.joinpath(artefacts, "failures").glob("*"))), None)
    if failure is None:
        return ""
    folder = failure.relative_to(copy)
    try:
        put_folder(folder, {}, lambda new: shutil.copytree(failure, new, dirs_exist_ok=True))
    except RefusedError as error:
        return not_written(error)
    return str(folder / VIEW if failure.joinpath(VIEW).exists() else folder)


def _unused(copy: Path, patch: Path) -> str:
    """Say which patched module the tests did not import, if there is one: it has no bytecode."""
    names = [name.removeprefix("b/") for name in _patched(patch) if name.endswith(".py")]
    names = [name for name in names if copy.joinpath(name).exists()]
    unused = [name for name in names if not [*copy.joinpath(name).parent.glob(f"__pycache__/{Path(name).stem}.*")]]
    return f"no test imports {unused[0]}" if unused else ""
