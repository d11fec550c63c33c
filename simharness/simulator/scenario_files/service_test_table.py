"""Read and validate the `[test]` table, which makes a scenario a service test.

In a service test, the *test peer* runs a test function against services, and each replica of a
service is another peer. The table names the function, its arguments and the services.

`build.py` calls `complete_test_peer` for each peer, and then `read_test`. Both report mistakes to
the `Document` instead of raising.
"""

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

_FUNCTION_REFERENCE: Final = re.compile(r"\w+(\.\w+)*:\w+")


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
    test_module, _, _ = str(function).partition(":")
    return with_runner(config, kind, test_module)


def read_test(document: Document, peers: Sequence[PeerDecl]) -> ServiceTestDecl | None:
    """Return the parsed `[test]` table, or None if it is absent or has an invalid field."""
    if "test" not in document.values:
        return None
    problems_before = len(document.problems)
    values = _read_table(document, "test", document.values["test"], ServiceTestDecl)
    if "function" in values and not _FUNCTION_REFERENCE.fullmatch(values["function"]):
        document.report_field("test.function", "must be `module:function`")
    for name, value in values.get("arguments", {}).items():
        if type(value) is not str:
            document.report_field(
                f"test.arguments.{key_shown(name)}", f"must be Python in a string, not {type_word(value)}"
            )
    services = {
        name: ServiceDecl(**_read_table(document, f"test.services.{key_shown(name)}", table, ServiceDecl))
        for name, table in values.get("services", {}).items()
    }
    if len(document.problems) > problems_before:
        return None
    values["services"] = services
    test = ServiceTestDecl(**values)
    _check_what_runs(document, test)
    _check_consistency_trial(document, test)
    # An invalid peer has been reported already, and would look missing here.
    if len(peers) == len(document.entries("peers")):
        _check_peers(document, test, peers)
    return test


def _read_table(document: Document, field: str, table: object, kind: Any) -> dict[str, Any]:
    if not isinstance(table, dict):
        document.report_field(field, f"must be a table, not {type_word(table)}")
        return {}
    values, _ = read(spec_of(kind), table, lambda key, rule: document.report_field(f"{field}.{key}", rule))
    return values


def _check_consistency_trial(document: Document, test: ServiceTestDecl) -> None:
    """Check `[test.consistency]`, which selects one or two of the test's requests by position."""
    trial = test.consistency
    if trial is None:
        return
    if len(trial.requests) not in (1, 2) or 0 in trial.requests:
        document.report_field("test.consistency.requests", "must have one or two positions, counted from 1")
    elif trial.names and len(trial.names) != len(trial.requests):
        document.report_field("test.consistency.names", "must have one name for each request")


def _check_what_runs(document: Document, test: ServiceTestDecl) -> None:
    if not test.function and test.pytest is None:
        document.report_field("test.function", "missing: name the test function as `module:function`")
    elif test.function and test.pytest is not None:
        document.report_field(
            "test.function", "the table [test.pytest] already says which test runs; remove one of the two"
        )


def _check_peers(document: Document, test: ServiceTestDecl, peers: Sequence[PeerDecl]) -> None:
    """Report replicas without a peer, and processes that nothing would start."""
    if not any(is_test_peer(peer.id, peer.kind) for peer in peers):
        document.report_field("test", f"needs a program or an executable `{TEST_PEER}`, which runs the test")
    if sum(service.replicas for service in test.services.values()) > len(peers):
        document.report_field("test.services", "has more replicas than the scenario has peers")
        return
    processes = [peer.id for peer in peers if peer.kind in PROCESS_KINDS and peer.id != TEST_PEER]
    replicas = test.service_by_peer()
    for peer, name in replicas.items():
        if peer not in processes:
            document.report_field(
                f"test.services.{key_shown(name)}", f"needs a program or an executable {quote_text(peer)}"
            )
    for peer in processes:
        if peer not in replicas:
            document.report_field(
                "test.services", f"has no service with the peer {quote_text(peer)}, so it would never start"
            )
