"""Reads the table `[test]`, which makes a scenario a service test (§6.8)."""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from simharness.simulator.process_formats.program_events import PROCESS_KINDS
from simharness.simulator.process_formats.service_test import TEST_PEER, ServiceDecl, ServiceTestDecl
from simharness.simulator.scenario.scenario import PeerDecl
from simharness.simulator.scenario_files.error_text import key_shown, quote_text, type_word
from simharness.simulator.scenario_files.merged_tables import Document
from simharness.simulator.scenario_files.runner_settings import (
    COMMAND_SETTINGS,
    is_test_peer,
    with_runner,
)
from simharness.simulator.scenario_files.schema import Complain, read, spec_of

_FUNCTION: Final = re.compile(r"\w+(\.\w+)*:\w+")


def complete_test_peer(
    document: Document, peer_id: str, kind: str, config: Mapping[str, Any], complain: Complain
) -> Mapping[str, Any]:
    """Return a peer's `kind_config`, with the runner added if it is the test peer of a service test."""
    if "test" not in document.values or not is_test_peer(peer_id, kind):
        return config
    for key in COMMAND_SETTINGS:
        if key in config:
            complain(f"kind_config.{key}", "the table [test] says what this peer runs; remove this setting")
    table = document.values["test"]
    function = table.get("function", "") if isinstance(table, dict) else ""  # `read_test` reports wrong types
    return with_runner(config, kind, str(function).partition(":")[0])


def read_test(document: Document, peers: Sequence[PeerDecl]) -> ServiceTestDecl | None:
    """Return the table; None if the scenario has none, or after reporting its mistakes."""
    if "test" not in document.values:
        return None
    before = len(document.problems)
    values = _table(document, "test", document.values["test"], ServiceTestDecl)
    if "function" in values and not _FUNCTION.fullmatch(values["function"]):
        document.at_leaf("test.function", "must be `module:function`")
    for name, value in values.get("arguments", {}).items():
        if type(value) is not str:
            document.at_leaf(f"test.arguments.{key_shown(name)}", f"must be Python in a string, not {type_word(value)}")
    services = {
        name: ServiceDecl(**_table(document, f"test.services.{key_shown(name)}", table, ServiceDecl))
        for name, table in values.get("services", {}).items()
    }
    if len(document.problems) > before:
        return None
    values["services"] = services
    test = ServiceTestDecl(**values)
    _check_what_runs(document, test)
    if test.consistency is not None and (
        len(test.consistency.requests) not in (1, 2) or 0 in test.consistency.requests
    ):
        document.at_leaf("test.consistency.requests", "must have one or two positions, counted from 1")
    elif test.consistency is not None and len(test.consistency.names) not in (0, len(test.consistency.requests)):
        document.at_leaf("test.consistency.names", "must have one name for each request")
    if len(peers) == len(document.entries("peers")):  # else a wrong peer is reported already
        _check_peers(document, test, peers)
    return test


def _table(document: Document, field: str, table: object, kind: Any) -> dict[str, Any]:
    if not isinstance(table, dict):
        document.at_leaf(field, f"must be a table, not {type_word(table)}")
        return {}
    return read(spec_of(kind), table, lambda key, rule: document.at_leaf(f"{field}.{key}", rule))[0]


def _check_what_runs(document: Document, test: ServiceTestDecl) -> None:
    if not test.function and test.pytest is None:
        document.at_leaf("test.function", "missing: name the test function as `module:function`")
    elif test.function and test.pytest is not None:
        document.at_leaf("test.function", "the table [test.pytest] already says which test runs; remove one of the two")


def _check_peers(document: Document, test: ServiceTestDecl, peers: Sequence[PeerDecl]) -> None:
    """Report replicas without a peer, and processes that nothing would start."""
    if not any(is_test_peer(peer.id, peer.kind) for peer in peers):
        document.at_leaf("test", f"needs a program or an executable `{TEST_PEER}`, which runs the test")
    if sum(service.replicas for service in test.services.values()) > len(peers):
        document.at_leaf("test.services", "has more replicas than the scenario has peers")
        return
    processes = [peer.id for peer in peers if peer.kind in PROCESS_KINDS and peer.id != TEST_PEER]
    replicas = test.service_by_peer()
    for peer, name in replicas.items():
        if peer not in processes:
            document.at_leaf(f"test.services.{key_shown(name)}", f"needs a program or an executable {quote_text(peer)}")
    for peer in processes:
        if peer not in replicas:
            document.at_leaf(
                "test.services", f"has no service with the peer {quote_text(peer)}, so it would never start"
            )
