"""Checks of output paths, and atomic writes of files (rulings B9, B19)."""

import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

from simharness.bundle.atomic_write import aside, is_hidden
from simharness.bundle.regular_file import read_regular
from simharness.model.canonical_json import parse
from simharness.model.errors import InputError

MANIFEST: Final = "manifest.json"
SCENARIO: Final = "scenario.toml"
EVENTS: Final = "events.ndjson"
MESSAGES: Final = "messages.ndjson"
SNAPSHOTS: Final = "snapshots"
VERDICTS: Final = "verdicts.json"
SCRATCH: Final = ".scratch"

_INTERNAL: Final = r"\.[0-9]+\.partial(/|$)"
_ENTRIES: Final = (MANIFEST, SCENARIO, EVENTS, MESSAGES, SNAPSHOTS, VERDICTS)


@contextmanager
def structured_io(path: Path) -> Iterator[None]:
    """Turn errors of the operating system into structured errors.

    Raises:
        InputError: In place of any OSError.
    """
    try:
        yield
    except OSError as error:
        raise InputError(file=str(path), field="(io)", rule=_refusal(error, path)) from None


def _refusal(error: OSError, path: Path) -> str:
    """Describe the error, with the file name unless it is a temporary file."""
    reason = (error.strerror or str(error)).partition("\n")[0]
    about = str(error.filename or path)
    return reason if re.search(_INTERNAL, about) or about == str(path) else f"{reason}: {about}"


def is_bundle(directory: Path) -> bool:
    """Tell whether a directory is a bundle without other files."""
    return _is_bundle(directory) and all(entry.name in _ENTRIES for entry in directory.iterdir())


def check_replaceable(final: Path, ours: Callable[[Path], bool] = is_bundle, what: str = "a simharness bundle") -> None:
    """Check that `final` is free, an empty directory, or one that `ours` recognises, and that its parent directory is writable.

    Raises:
        InputError: If writing there would destroy anything else, or is not possible.
    """
    if _is_directory(final) and any(final.iterdir()) and not ours(final):
        raise _taken(final, f"holds something other than {what}; name a new or an empty directory")


def check_writable(final: Path) -> None:
    """Check that `final` can be written, before any work is done: create a temporary file there and remove it.

    Raises:
        InputError: If the path has no file name (such as `/`), leads through a file, or cannot be written.
    """
    if not final.name:
        raise _taken(final, "names no place of its own; name a new file or directory")
    with structured_io(final):
        parent = final.parent
        while not os.path.lexists(parent):
            parent = parent.parent
        if not parent.is_dir():
            raise InputError(file=str(final), field="(io)", rule=f"{parent} is not a directory")
        _try(parent, final)


def _try(above: Path, final: Path) -> None:
    """Create a hidden directory in `above`, with the missing parent directories of `final` inside it; remove them.

    The real names are not created, because another writer could see them and use them.

    Raises:
        OSError: If the system refuses one of them, for example in /proc, or because a name is too long.
    """
    first, *more = final.relative_to(above).parts
    hidden = [*more[:-1], *(f".{name}.0.partial" for name in more[-1:])]
    with aside(above.joinpath(first)) as made:
        made.joinpath(*[name for name in hidden if name != ".."]).mkdir(parents=True, exist_ok=True)


def check_folder(final: Path, ours: Mapping[str, Callable[[bytes], bool]]) -> None:
    """Check that `final` is free, or a directory with only bundles and files that `ours` recognises by name and content.

    Raises:
        InputError: If the directory holds other files, or cannot be written.
    """
    for entry in sorted(final.iterdir()) if _is_directory(final) else ():
        if entry.name in ours:
            check_own(entry, ours[entry.name], by="this command")
        elif not is_hidden(entry.name) and not (_is_bundle(entry) and not entry.is_symlink()):
            raise _taken(final, f"holds something else than this command writes: {entry.name}; name a new directory")
    for name in ours if final.exists() else ():
        check_writable(final.joinpath(name))


def _is_directory(final: Path) -> bool:
    """Check that `final` can be written, and that no link or file has its name. Tell whether the directory exists."""
    check_writable(final)
    if final.is_symlink() or (final.exists() and not final.is_dir()):
        raise _taken(final, "exists and is not a directory")
    return final.exists()


def check_own(final: Path, ours: Callable[[bytes], bool], *, by: str, field: str = "out") -> None:
    """Check that `final` is free, or a file that the command `by` wrote: `ours` recognises its content. Links are refused.

    Raises:
        InputError: If another file would be overwritten, or the path cannot be written.
    """
    check_writable(final)
    with structured_io(final):
        free = not os.path.lexists(final)
        known = free or (final.is_file() and not final.is_symlink() and ours(final.read_bytes()))
    if not known:
        rule = f"exists and was not written by {by}; name a new file, or remove it"
        raise InputError(file=str(final), field=field, rule=rule)


def put_file(file: Path, data: bytes) -> None:
    """Write `file` atomically: readers see the old content or the new content, even with several writers.

    Raises:
        InputError: If the operating system refuses it.
    """
    with structured_io(file):
        file.parent.mkdir(parents=True, exist_ok=True)
        put_files({file: data})


def put_files(files: Mapping[Path, bytes]) -> None:
    """Write each file atomically, and only after all contents are on disk. So a full disk leaves the old files in place."""
    with ExitStack() as held:
        fresh = {file: held.enter_context(aside(file, directory=False)) for file in files}
        for file, data in files.items():
            fresh[file].write_bytes(data)
        for file, whole in fresh.items():
            whole.replace(file)


def _is_bundle(directory: Path) -> bool:
    try:
        manifest = parse(read_regular(directory.joinpath(MANIFEST)))
    except (OSError, ValueError):
        return False
    return isinstance(manifest, dict) and "events_ndjson_sha256" in manifest and "simulator_version" in manifest


def _taken(path: Path, rule: str) -> InputError:
    return InputError(file=str(path), field="out", rule=rule)
