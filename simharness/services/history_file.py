"""Keep the `History` of a service test between sessions, in a file under `history/` in the output directory.

Only a search with a random seed resumes, and only such a session adds to the history. The order of
its examples then depends on its seed and on the history at its start. So the file also keeps the
starts of the latest searches, by seed, and `--sim-resume` repeats a search from there.
"""

import os
from pathlib import Path
from typing import Final

import msgspec

from simharness.search.options import Options, Resumed
from simharness.services.faults.history import History
from simharness.services.result import ServiceResult
from simharness.simulator.bundle.files import write_file
from simharness.support.errors import InputError, RefusedError
from simharness.support.output_directory import ignore_in_git
from simharness.support.secret_lookup import revealed
from simharness.support.secret_masks import map_strings
from simharness.support.secret_sources import known_secrets

_KEPT_STARTS: Final = 20
"""A known failure has a copy of its own, so it can be repeated for longer."""


class _Content(msgspec.Struct, forbid_unknown_fields=True):
    latest: History
    starts: dict[str, History]
    """The history with which each search began, by its seed, oldest first."""


def history_of(options: Options) -> History:
    """Return the history with which a search begins. A damaged one counts as empty, since it only orders the search."""
    try:
        return msgspec.convert(msgspec.to_builtins(options.history), History)
    except msgspec.ValidationError:
        return History()


class HistoryFile:
    """The history of one test. Call `start_of` before its searches, and `add` after each.

    Each test has its own file, which is replaced atomically. If two sessions run the same test at
    once, the worst outcome is that some entries are tried again early.

    Args:
        path: The file, which need not exist.
        options: The options of the session.
        result: The result of the test's search. It has the log to save, and receives warnings.
    """

    def __init__(self, path: str | Path, options: Options, result: ServiceResult) -> None:
        self._path = Path(path)
        self._display_path = os.path.relpath(path, options.directory)
        self._result = result
        self._is_resuming = False

    def start_of(self, options: Options) -> Resumed:
        """Return the history for the main search, whose seed is already in `options`."""
        return msgspec.convert(msgspec.to_builtins(self._start_of(options)), Resumed)

    def _start_of(self, options: Options) -> History:
        self._is_resuming = options.seed == options.random_seed
        if self._is_resuming:
            content = self._read()
            # A search that starts again in the same session, as with executables, must keep its order.
            return content.starts.get(str(options.seed), content.latest)
        if not options.repeats_resumed:
            return History()
        start = self._read().starts.get(str(options.seed))
        if start is None:
            self._note(f"--sim-resume did not repeat a search: {self._display_path} has none with this seed")
            return History()
        return start

    def add(self, options: Options) -> None:
        """Save what a search has tried, even if it has failed or was interrupted."""
        fault_list = self._result.fault_list
        if not (self._is_resuming and fault_list.examples):  # the first example does not depend on the history
            return
        content = self._read()
        seed = str(options.seed)
        # A repeat becomes the newest. The search of a known failure may have had this seed without resuming.
        earlier_start = content.starts.pop(seed, History())
        content.starts[seed] = history_of(options) or earlier_start
        kept_starts = dict(list(content.starts.items())[-_KEPT_STARTS:])
        plain = msgspec.to_builtins(_Content(content.latest.after(fault_list.log), kept_starts))
        try:
            write_file(self._path, msgspec.json.encode(map_strings(plain, known_secrets().mask, keeps_fields=True)))
        except (OSError, InputError, RefusedError):
            self._note(f"the next search cannot resume: {self._display_path} cannot be written")
        ignore_in_git(self._path)

    def _read(self) -> _Content:
        try:
            return msgspec.convert(revealed(msgspec.json.decode(self._path.read_bytes())), _Content)
        except (FileNotFoundError, NotADirectoryError):
            pass
        except (OSError, ValueError, RecursionError, msgspec.MsgspecError):
            self._note(f"the history {self._display_path} cannot be read, so the search began at the top of its list")
        return _Content(History(), {})

    def _note(self, note: str) -> None:
        if note not in self._result.notes:
            self._result.notes.append(note)
