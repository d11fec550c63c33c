"""Explain a failing example, and keep it so that the next session tries it first."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import msgspec

from simharness.support.errors import InputError
from simharness.support.output_directory import ignore_in_git
from simharness.support.safe_repr import counted
from simharness.support.secret_sources import known_secrets
from simharness.systems.training.pytorch.crash_search import Example, Result
from simharness.systems.training.pytorch.runner.attempt import Attempt
from simharness.systems.training.pytorch.runner.crashes import Crash, Point


def describe_failure(example: Example, result: Result) -> str:
    """Return what has failed, and the crashes that led to it."""
    headline, _, details = str(result.error).partition("\n")
    lines = [headline]
    for number, (crash, attempt) in enumerate(zip(example, result.attempts, strict=False)):
        lines += (f"  {line}" for line in _describe_crash(crash, attempt, is_restart=number > 0))
        if number + 1 < len(result.attempts):
            lines.append(f"  {_describe_restart(crash, result.attempts[number + 1])}")
    return "\n".join([*lines, details]).rstrip()


def _describe_crash(crash: Crash, attempt: Attempt, *, is_restart: bool) -> Iterator[str]:
    victims = "all ranks" if crash.rank is None else f"rank {crash.rank}"
    ranks_by_place: dict[str, list[str]] = {}
    for rank, point in sorted(attempt.held_at.items()):
        ranks_by_place.setdefault(_describe_point(point, is_restart=is_restart), []).append(str(rank))
    for place, ranks in ranks_by_place.items():
        if crash.rank is not None or len(ranks) == len(attempt.logs):
            yield f"{crash.signal.value} for {victims} {place}"
        else:
            yield f"{crash.signal.value} for all ranks, with rank {' and '.join(ranks)} {place}"


def _describe_restart(crash: Crash, restarted: Attempt) -> str:
    changes = []
    if crash.restart_ranks is not None:
        changes.append(counted(crash.restart_ranks, "rank"))
    if restarted.resume_arguments:
        changes.append(f"`{restarted.resume_arguments}`")
    return f"restart with {' and '.join(changes)}" if changes else "restart"


def _describe_point(point: Point, *, is_restart: bool) -> str:
    steps = point.position.steps
    since = " since the restart" if is_restart else ""
    if point.is_exit:
        return "just before the exit"
    if point.change is None:
        return f"before the update of step {steps + 1}{since}"
    when = f"after step {steps}{since}" if steps else f"before the first step{since}"
    return f"{when}, just before `{point.change.operation} {point.change.path}`"


class SavedFailure:
    """The files of a test's failing example: `crashes.json`, and what each rank has printed in each attempt."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._crashes = directory / "crashes.json"

    def load(self) -> Example | None:
        """Return the example, if one is saved.

        Raises:
            InputError: If the file is damaged.
        """
        try:
            return msgspec.json.decode(self._crashes.read_bytes(), type=Example) or None
        except (FileNotFoundError, NotADirectoryError):
            return None
        except (OSError, msgspec.DecodeError) as error:
            raise InputError(file=str(self._crashes), field="(content)", rule=f"{error}. Remove the file") from None

    def save(self, example: Example, result: Result) -> bool:
        """Write the files, and return whether that was possible."""
        self.remove()
        try:
            self.directory.mkdir(parents=True, exist_ok=True)
            ignore_in_git(self.directory)
            self._crashes.write_bytes(msgspec.json.format(msgspec.json.encode(example)))
            for number, attempt in enumerate(result.attempts, 1):
                for rank, output in enumerate(attempt.outputs):
                    self.directory.joinpath(f"attempt{number}-rank{rank}.log").write_text(
                        known_secrets().mask(output), encoding="utf-8"
                    )
        except OSError:
            return False
        return True

    def remove(self) -> None:
        """Remove the files."""
        with suppress(OSError):
            for path in (*sorted(self.directory.glob("attempt*.log")), self._crashes):
                path.unlink()
            self.directory.rmdir()
