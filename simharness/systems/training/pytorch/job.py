"""`Job`: a user's description of a training script."""

import ast
import os
import re
import shlex
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from importlib.machinery import PathFinder
from pathlib import Path, PurePath
from typing import Final

from simharness.support.checked import checked
from simharness.support.errors import ArgumentError
from simharness.support.project import is_library_file
from simharness.support.safe_repr import shown
from simharness.support.value_types import PositiveInt
from simharness.systems.training.pytorch.records import Command, Import

Arguments = str | Sequence[str | os.PathLike[str]]
"""Command-line arguments, as a string that is split like a shell's, or as a list of words."""

_PYTHON: Final = re.compile(r"python[\d.]*")
_DEFAULT_ENV: Final = {
    "CUDA_VISIBLE_DEVICES": "",  # GPU kernels are not deterministic, and a process that uses them cannot fork
    "OMP_NUM_THREADS": "1",  # as under torchrun
}


@checked
@dataclass(frozen=True, eq=False)
class Job:
    """How to run a training script. Give it arguments that make it finish in a few steps, on a CPU.

    Attributes:
        command: The script and its arguments, as you would give them to `torchrun`: `"train.py --epochs 2"` or
            `"-m lab.train"`.
        ranks: The number of processes. They get the variables of `torchrun`, unless there is only one.
        checkpoints: The directory in which the script saves, relative to `directory`. Each run starts with an empty
            one, and yours is never changed. `"."` gives the script an empty working directory.
            None means that the script cannot resume, and leaves out the properties about crashes.
        one_worker: Further arguments that give a single rank the same global batch. None leaves out the comparison.
        resume: Further arguments for a restart, or a function that returns them for the checkpoint directory.
            They are used only if that directory is not empty.
        other_ranks: For each other number of ranks with which the job may resume, the further arguments that keep
            the global batch.
        directory: The script's working directory, relative to the test module. The script changes only a private copy.
        env: More environment variables.
        writable: Real directories that the script may change, besides the caches in your home directory.
        timeout_seconds: The job hangs if it takes no step for this long.

    Raises:
        InputError: If an argument has the wrong type or value.

    Example:
        >>> job = Job(
        ...     "train.py --batch 4 --output out",
        ...     ranks=2,
        ...     checkpoints="out",
        ...     resume="--resume out/last.pt",
        ...     one_worker="--batch 8",
        ...     other_ranks={4: "--batch 2"},
        ... )
    """

    command: Arguments
    _: KW_ONLY
    ranks: PositiveInt
    checkpoints: str | None
    one_worker: Arguments | None = None
    resume: Arguments | Callable[[Path], Arguments] = ()
    other_ranks: Mapping[PositiveInt, Arguments] = field(default_factory=dict)
    directory: str | os.PathLike[str] = "."
    env: Mapping[str, str] = field(default_factory=dict)
    writable: Sequence[str] = ()
    timeout_seconds: PositiveInt = 60

    def __post_init__(self) -> None:
        """Refuse arguments with which the job cannot run."""
        self.parsed_command()
        self._require(
            "checkpoints",
            self.checkpoints is None or _is_below_directory(self.checkpoints),
            "a relative path without `..`. Make the script save there with one of its arguments",
        )
        if self.one_worker is not None:
            self._require("one_worker", self.ranks > 1, "left out, because the job has only one rank")
            words_of(self.one_worker, "one_worker")
        if not callable(self.resume):
            words_of(self.resume, "resume")
        self._require("other_ranks", self.ranks not in self.other_ranks, "about other numbers than `ranks`")
        for arguments in self.other_ranks.values():
            words_of(arguments, "other_ranks")
        if self.checkpoints is None and (self.resume or self.other_ranks):
            raise ArgumentError("Job.checkpoints", "must name a directory if the job has `resume` or `other_ranks`")

    def _require(self, name: str, is_valid: bool, description: str) -> None:  # noqa: FBT001  # reads like an `assert`
        if not is_valid:
            raise ArgumentError(f"Job.{name}", f"must be {description}; it is {shown(getattr(self, name))}")

    def parsed_command(self) -> Command:
        """Return the script or module, and its arguments.

        :meta private:
        """
        words = words_of(self.command, "command")
        if words and _PYTHON.fullmatch(PurePath(words[0]).name):
            words = words[1:]
        match words:
            case ["-m", module, *arguments]:
                return Command(module, is_module=True, arguments=tuple(arguments))
            case [script, *arguments] if script.endswith(".py"):
                return Command(script, is_module=False, arguments=tuple(arguments))
        rule = 'must be a script or a module with its arguments, such as "train.py --epochs 2" or "-m lab.train"'
        raise ArgumentError("Job.command", f"{rule}. Leave out the launcher, such as `torchrun`")

    def environment(self) -> dict[str, str]:
        """Return the variables that all ranks get.

        :meta private:
        """
        return {**_DEFAULT_ENV, **self.env}


def restart_arguments(resume: Arguments | Callable[[Path], Arguments], checkpoints: Path) -> tuple[str, ...]:
    """Return the further arguments of a restart, given `Job.resume` and the directory as the crash has left it."""
    if not (checkpoints.is_dir() and any(checkpoints.iterdir())):
        return ()
    return words_of(resume(checkpoints) if callable(resume) else resume, "resume")


def words_of(arguments: object, name: str) -> tuple[str, ...]:
    """Split arguments into words. `name` is their attribute of `Job`, for errors."""
    if isinstance(arguments, str):
        try:
            return tuple(shlex.split(arguments))
        except ValueError as error:
            raise ArgumentError(f"Job.{name}", f"cannot be split into words: {error}") from None
    if isinstance(arguments, list | tuple) and all(isinstance(word, str | os.PathLike) for word in arguments):
        return tuple(map(os.fspath, arguments))
    raise ArgumentError(f"Job.{name}", f"must be a string or a list of words; it is {shown(arguments)}")


def _is_below_directory(path: str) -> bool:
    return path != "" and not path.startswith(("/", "~")) and ".." not in PurePath(path).parts


def project_of(job: Job, test_file: str) -> Path:
    """Return the real working directory of a job that is declared in `test_file`.

    Raises:
        InputError: If the directory or the script does not exist.
    """
    project = Path(test_file).parent.joinpath(job.directory).resolve()
    if not project.is_dir():
        raise ArgumentError("Job.directory", f"{project} is not a directory. The path is relative to the test module")
    command = job.parsed_command()
    if not (command.is_module or project.joinpath(command.target).is_file()):
        rule = f"there is no {command.target} in {project}. Set `directory`, which is relative to the test module"
        raise ArgumentError("Job.command", rule)
    return project


def leading_imports(command: Command, project: Path) -> tuple[Import, ...]:
    """Return the libraries that the script imports before any code of the project runs.

    They can be imported once for many starts. A later import cannot: the code before it may set
    a variable that the library reads.
    """
    paths = [project / name for name in command.source_files() if project.joinpath(name).is_file()]
    try:
        statements = [statement for path in paths for statement in ast.parse(path.read_bytes()).body]
    except (OSError, SyntaxError, ValueError):  # the first start reports that
        return ()
    search_path = [str(project if command.is_module else project.joinpath(command.target).parent), *sys.path]
    imports = []
    for imported in _imports_until_code(statements):
        package = imported.module.partition(".")[0]
        spec = PathFinder.find_spec(package, search_path)
        if not (package in sys.stdlib_module_names or (spec and is_library_file(spec.origin or ""))):
            break
        imports.append(imported)
    return tuple(imports)


def _imports_until_code(statements: Sequence[ast.stmt]) -> Iterator[Import]:
    for statement in statements:
        match statement:
            case ast.Import(names=aliases):
                yield from (Import(alias.name, ()) for alias in aliases)
            case ast.ImportFrom(module=str(module), names=aliases, level=0):
                yield Import(module, tuple(alias.name for alias in aliases))
            case ast.Expr(value=ast.Constant()):  # a docstring
                pass
            case _:
                return
