"""The file names of a bundle, and the format of its manifest (§9.4).

A bundle is the directory that holds the results of one run. Its manifest says what ran and how the
run ended, and has the hashes of the recorded files. `BundleWriter` writes the result of `manifest`,
and `Bundle` validates the file against `Manifest`, so a new key belongs in both.
"""

import hashlib
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any, Final, Literal, NotRequired, TypedDict

import msgspec

from simharness.simulator.bundle.files import check_output_directory, read_regular
from simharness.simulator.engine.execution import Termination
from simharness.support.canonical_json import parse

MANIFEST: Final = "manifest.json"
SCENARIO: Final = "scenario.toml"
EVENTS: Final = "events.ndjson"
MESSAGES: Final = "messages.ndjson"
SNAPSHOTS: Final = "snapshots"
VERDICTS: Final = "verdicts.json"

_Count = Annotated[int, msgspec.Meta(ge=0)]
_Sha256 = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{64}\Z")]


class End(TypedDict):
    """How the run ended."""

    reason: Literal["duration", "early", "aborted"]
    at_ns: _Count
    detail: NotRequired[str]
    source: NotRequired[str]


class SourceEntry(TypedDict):
    """A scenario file of the run: its path relative to the scenario tree, and its SHA-256 in hex."""

    path: str
    sha256: _Sha256


class Manifest(TypedDict):
    """The manifest as readers use it: only the keys that they need, with their types."""

    simulator_version: str
    scenario_path: str
    scenario_sha256: _Sha256
    source: list[SourceEntry]
    seed: _Count
    duration_ns: _Count
    time_unit: Literal["ns"]
    defects: NotRequired[list[str]]
    """The planted bugs that were switched on."""
    termination: End
    finalize_received: bool
    """Whether all hosts were finalised. It is false if a peer was dead at the end, or the run was aborted."""
    substitutions: list[str]
    events_ndjson_sha256: _Sha256
    messages_ndjson_sha256: NotRequired[_Sha256]
    snapshot_sha256: dict[str, _Sha256]
    host_architecture: str


class RunFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The facts in the manifest that the bundle writer cannot know by itself."""

    simulator_version: str
    scenario_path: str
    source: tuple[SourceEntry, ...]
    seed: int
    duration_ns: int
    host_architecture: str
    bugs: tuple[str, ...] = ()
    """The bugs that were switched on."""
    substitutions: tuple[str, ...] = ()
    """Notes on the values for which virtual time stands in for real time (§9.5)."""
    termination_source: str | None = None
    """`live` for a run over real sockets."""


def manifest(
    facts: RunFacts,
    *,
    scenario_sha256: str,
    termination: Termination,
    finalize_received: bool,
    events_sha256: str,
    messages_sha256: str | None,
    snapshot_sha256: Mapping[str, str],
) -> dict[str, Any]:
    """Return the content of `manifest.json`. The order of its keys is part of the format."""
    end = msgspec.to_builtins(termination)
    if facts.termination_source is not None:
        end["source"] = facts.termination_source
    table = {
        "simulator_version": facts.simulator_version,
        "scenario_path": facts.scenario_path,
        "scenario_sha256": scenario_sha256,
        "source": facts.source,
        "seed": facts.seed,
        "duration_ns": facts.duration_ns,
        "time_unit": "ns",
        "defects": facts.bugs or None,
        "termination": end,
        "finalize_received": finalize_received,
        "substitutions": facts.substitutions,
        "events_ndjson_sha256": events_sha256,
        "messages_ndjson_sha256": messages_sha256,
        "snapshot_sha256": snapshot_sha256,
        "host_architecture": facts.host_architecture,
    }
    return {key: value for key, value in table.items() if value is not None}


def sha256_hex(data: bytes) -> str:
    """Return the SHA-256 of `data` in hex."""
    return hashlib.sha256(data).hexdigest()


def is_bundle(directory: Path) -> bool:
    """Tell whether a directory is a bundle without other files."""
    try:
        content = parse(read_regular(directory.joinpath(MANIFEST)))
    except (OSError, ValueError):
        return False
    is_ours = isinstance(content, dict) and "events_ndjson_sha256" in content and "simulator_version" in content
    names = (MANIFEST, SCENARIO, EVENTS, MESSAGES, SNAPSHOTS, VERDICTS)
    return is_ours and all(entry.name in names for entry in directory.iterdir())


def check_bundle_output(target: Path) -> None:
    """Check that a bundle can be written at `target`: it is free, an empty directory, or an older bundle.

    Raises:
        InputError: If anything else would be overwritten, or the path cannot be written.
    """
    check_output_directory(target, is_bundle, "a simharness bundle")
