"""Mask the secrets in the records of a run when they are stored.

The engine, the checks and the comparison of two runs see the real values. `post_run.py` restores
them when it reads a bundle.
"""

import hashlib

from msgspec.structs import replace

from simharness.simulator.bundle.reader import Bundle
from simharness.simulator.engine.records import EventRecord, Record, SnapshotRecord
from simharness.simulator.scenario_files.resolved import read_resolved
from simharness.simulator.scenario_files.scenario_secrets import secrets_of
from simharness.support.canonical_json import compact, parse
from simharness.support.secret_lookup import revealed
from simharness.support.secret_masks import OPENING, Secrets
from simharness.support.secret_sources import known_secrets


def secrets_of_file(scenario_toml: str) -> Secrets:
    """Return the secrets of a resolved scenario file."""
    try:
        return secrets_of(read_resolved(scenario_toml), scenario_toml)
    except (ValueError, TypeError, LookupError):  # the file, or a peer's settings in it, are malformed
        return known_secrets()


def masked_record(record: Record, secrets: Secrets) -> Record:
    """Return a record as a bundle stores it."""
    if isinstance(record, SnapshotRecord):
        try:
            return replace(record, snapshot=masked_json(record.snapshot, secrets))
        except (ValueError, TypeError, AttributeError):  # it is not a JSON object, so the encoder refuses it
            return record
    if type(record.event) is not dict:  # the encoder refuses it
        return record
    event = secrets.mask_fields(record.event)
    if event is record.event:
        return record
    return EventRecord(record.virtual_time_ns, record.sequence, record.host_id, record.kind_tag, event)  # type: ignore[arg-type]  # a mutation has no host


def masked_json(data: bytes, secrets: Secrets) -> bytes:
    """Return one JSON object with masked values."""
    if not secrets:
        return data
    # Without escapes, the quotes delimit the strings, and searching those is faster than walking the object.
    if b"\\" not in data and all(secrets.mask(text) == text for text in dict.fromkeys(data.decode().split('"')[1::2])):
        return data
    fields = parse(data)
    masked = secrets.mask_fields(fields)
    return data if masked == fields else compact(masked)


def recorded_events_digest(bundle: Bundle) -> str:
    """Return the digest that the events of a bundle had before they were masked. It equals `Run.digest`."""
    digest = hashlib.sha256()
    for line in bundle.lines():
        is_masked = OPENING.encode() in line
        digest.update(compact(revealed(parse(line))) + b"\n" if is_masked else line)
    return digest.hexdigest()
