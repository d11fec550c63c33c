"""Run a job from an empty checkpoint directory to its end, restarting it after each crash."""

import os
import shlex
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from simharness.support.errors import UnavailableError
from simharness.systems.training.pytorch.job import Job, leading_imports, restart_arguments, words_of
from simharness.systems.training.pytorch.records import torchrun_variables
from simharness.systems.training.pytorch.runner.attempt import Attempt, run_attempt
from simharness.systems.training.pytorch.runner.crashes import Crash
from simharness.systems.training.pytorch.runner.requests import StartRank
from simharness.systems.training.pytorch.runner.templates import TEMPLATES
from simharness.systems.training.pytorch.runner.workspace import Workspace

_HASH_SEEDS: Final = ("1", "2")
"""Each new interpreter orders a set of strings differently, but forks agree. So the ranks and attempts alternate
between two interpreters. Otherwise a vocabulary from `list(set(words))` would survive every restart."""


class Runner:
    """Runs one job in its real directory `project`."""

    def __init__(self, job: Job, project: Path) -> None:
        self.job = job
        self._project = project
        self._command = job.parsed_command()
        self._imports = leading_imports(self._command, project)

    def run(self, crashes: Sequence[Crash]) -> list[Attempt]:
        """Return the attempts of a run. It ends early if an attempt fails by itself, or finishes before its crash."""
        attempts: list[Attempt] = []
        ranks = self.job.ranks
        with self._workspace() as workspace:
            for crash in (*crashes, None):
                resume = restart_arguments(self.job.resume, workspace.checkpoints) if attempts else ()
                arguments = self.arguments_for(ranks) + resume
                attempt = self._attempt(workspace, ranks, arguments, crash=crash, number=len(attempts))
                attempt.resume_arguments = workspace.with_short_paths(shlex.join(resume))
                attempts.append(attempt)
                if crash is None or attempt.error or not attempt.held_at:
                    break
                ranks = crash.restart_ranks or self.job.ranks
        return attempts

    def run_once(self, ranks: int, arguments: tuple[str, ...], *, is_frozen: bool = False, number: int = 0) -> Attempt:
        """Return the only attempt of a run without crashes. Attempts with odd and even numbers differ in their hash seeds."""
        with self._workspace() as workspace:
            return self._attempt(workspace, ranks, arguments, number=number, is_frozen=is_frozen)

    def arguments_for(self, ranks: int) -> tuple[str, ...]:
        """Return the further arguments that the job declares for a number of ranks."""
        return words_of(self.job.other_ranks.get(ranks, ()), "other_ranks")

    @contextmanager
    def _workspace(self) -> Iterator[Workspace]:
        job = self.job
        if find_spec("torch") is None:
            raise UnavailableError("this test needs PyTorch: pip install 'simharness[torch]'")
        with tempfile.TemporaryDirectory(prefix="simharness-", ignore_cleanup_errors=True) as root:
            env = {**os.environ, **job.environment()}
            workspace = Workspace(Path(root).resolve(), self._project, job.checkpoints, job.writable, env)
            # A script may find its checkpoints through `Path(__file__).resolve()`, which follows a link.
            for name in self._command.source_files():
                workspace.copy(Path(os.path.normpath(self._project / name)))
            yield workspace

    def _attempt(
        self,
        workspace: Workspace,
        ranks: int,
        arguments: tuple[str, ...],
        *,
        number: int,
        crash: Crash | None = None,
        is_frozen: bool = False,
    ) -> Attempt:
        request = StartRank(
            env={"TMPDIR": str(workspace.temporary), "PWD": str(workspace.working_directory)},
            command=self._command.with_arguments(arguments),
            project=str(workspace.project),
            working_directory=str(workspace.working_directory),
            is_frozen=is_frozen,
        )
        try:
            starts = []
            for rank in range(ranks):
                env = {"PYTHONHASHSEED": _HASH_SEEDS[(number + rank) % len(_HASH_SEEDS)], **self.job.environment()}
                template = TEMPLATES.get(
                    env,
                    self._project,
                    {} if self.job.ranks == ranks == 1 else torchrun_variables(rank, ranks),
                    self._imports,
                )
                starts.append((template, request))
            return run_attempt(starts, workspace, crash, self.job.timeout_seconds)
        except BaseException:
            TEMPLATES.close()  # their channels may hold answers that nothing will read
            raise
