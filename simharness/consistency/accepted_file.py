"""Read and extend the file of accepted findings, which a team commits beside its test module.

For `test_shop.py`, the file is `test_shop.accepted.toml`:

    [[accepted]]
    test = "test_orders"
    requests = "POST /orders twice"
    difference = "products.stock"
    reason = "known, see ticket 812"

Each entry is one exact `Difference`. A name or group of a finding is only a guess, so it is never
accepted as a whole. People edit this file, so we only ever append to it.
"""

import fcntl
import os
import tomllib
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec
import tomli_w
from msgspec.structs import replace

from simharness.consistency.formats import Difference
from simharness.services.shared.service_table import ConsistencyTrial
from simharness.simulator.bundle.files import write_file
from simharness.support.errors import ArgumentError
from simharness.support.safe_repr import printable
from simharness.support.secret_lookup import revealed
from simharness.support.secret_sources import known_secrets

SUFFIX: Final = ".accepted.toml"
_HEADER: Final = (
    "# Findings of `world.check_consistency` that do not fail the test. `pytest --sim-accept` appends new ones.\n"
    "# Give each entry a reason, and delete those that you want to fix.\n"
)


class _Entry(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    test: str
    requests: str
    difference: str = ""
    error: str = ""
    reason: str = ""

    def __post_init__(self) -> None:
        if bool(self.difference) == bool(self.error):
            raise ValueError("An entry needs either `difference` or `error`")

    def as_difference(self) -> Difference:
        return Difference(self.requests, self.difference or self.error, is_error=bool(self.error))


class _Contents(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    accepted: list[_Entry] = []


@dataclass(frozen=True, kw_only=True)
class AcceptedFindings:
    """The entries of one test, as they were when the search began."""

    path: Path
    test: str
    """The name of the test function, with pytest's id of its parameters."""
    differences: tuple[Difference, ...] = ()
    missing_tests: tuple[str, ...] = ()
    """The tests that have entries, but are not in the module."""

    @classmethod
    def read(cls, module_file: str, test: str, names_in_module: Collection[str]) -> "AcceptedFindings":
        """Read the file beside a test module. Without a file, nothing is accepted.

        Raises:
            InputError: If the file is malformed or cannot be read.
        """
        path = Path(module_file).with_suffix(SUFFIX)
        entries = _parse(path, _read_text(path))
        tests = dict.fromkeys(entry.test for entry in entries)
        return cls(
            path=path,
            test=test,
            differences=tuple(dict.fromkeys(entry.as_difference() for entry in entries if entry.test == test)),
            missing_tests=tuple([name for name in tests if name.partition("[")[0] not in names_in_module]),
        )

    @property
    def display_path(self) -> str:
        """The path for messages."""
        return os.path.relpath(self.path)

    def applied_to(self, trial: ConsistencyTrial) -> ConsistencyTrial:
        """Return a trial with the entries for its requests, so that its scenario needs no other file."""
        own = [difference for difference in self.differences if difference.requests == trial.title]
        return replace(
            trial,
            accepted_differences=tuple([difference.subject for difference in own if not difference.is_error]),
            accepted_errors=tuple([difference.subject for difference in own if difference.is_error]),
        )

    def append(self, findings: Iterable[tuple[str, Iterable[Difference]]]) -> int:
        """Add the differences that the file lacks, each finding under its title. Return the number of new entries.

        Raises:
            InputError: If the file is malformed or cannot be written. It is then left as it is.
        """
        with _locked(self.path.parent):  # other tests of the module may run in parallel
            text = _read_text(self.path)
            present = [entry.as_difference() for entry in _parse(self.path, text) if entry.test == self.test]
            additions = ""
            count = 0
            for title, differences in findings:
                new = [difference for difference in differences if difference not in present]
                if new:
                    additions += f"\n# {printable(known_secrets().mask(title))}\n{self._entries_text(new)}"
                    present += new
                    count += len(new)
            if additions:
                extended = (text or _HEADER).removesuffix("\n") + "\n" + additions
                _parse(self.path, extended)  # appending breaks a file that has `accepted = [...]`
                write_file(self.path, extended.encode())
            return count

    def _entries_text(self, differences: Iterable[Difference]) -> str:
        return "\n".join(f"[[accepted]]\n{tomli_w.dumps(self._fields(difference))}" for difference in differences)

    def _fields(self, difference: Difference) -> Mapping[str, str]:
        key = "error" if difference.is_error else "difference"
        mask = known_secrets().mask_setting
        return {"test": self.test, "requests": mask(difference.requests), key: mask(difference.subject), "reason": ""}


def _read_text(path: Path) -> str:
    try:
        return path.read_text("utf-8")
    except FileNotFoundError:
        return ""
    except (OSError, UnicodeDecodeError) as error:
        raise ArgumentError(os.path.relpath(path), f"cannot be read: {getattr(error, 'strerror', error)}") from None


def _parse(path: Path, text: str) -> list[_Entry]:
    try:
        return msgspec.convert(revealed(tomllib.loads(text)), _Contents).accepted
    except (tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
        rule = (
            f"{error}. Correct the file: each `[[accepted]]` table has `test`, `requests`, "
            "either `difference` or `error`, and optionally `reason`"
        )
        raise ArgumentError(os.path.relpath(path), rule) from None


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Lock a folder. The file itself cannot hold the lock, because each write replaces it."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)
