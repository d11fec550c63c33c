"""Read and validate the `[test]` table, which makes a scenario a service test.

In a service test, the *test peer* runs a test function against services, and each replica of a
service is another peer. The table names the function, its arguments and the services.

The loader calls `complete_test_peer` for each peer, and then `read_test`. Both pass mistakes to
`complain` instead of raising.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from simharness.processes.shared.program_events import PROCESS_KINDS
from simharness.processes.shared.service_events import TEST_PEER
from simharness.services.scenario_file.runner_settings import COMMAND_SETTINGS, is_test_peer, with_runner
from simharness.services.shared.service_table import ServiceDecl, ServiceTestDecl
from simharness.simulator.scenario.scenario import PeerDecl
from simharness.simulator.scenario_files.error_text import key_shown, quote_text, type_word
from simharness.simulator.scenario_files.schema import Complain, read, spec_of

_FUNCTION_REFERENCE: Final = re.compile(r"\w+(\.\w+)*:\w+")


def complete_test_peer(
    table: object, peer_id: str, kind: str, config: Mapping[str, Any], complain: Complain
) -> Mapping[str, Any]:
    """Return a peer's `kind_config`, with the runner added if it is the test peer of a service test."""
    if not is_test_peer(peer_id, kind):
        return config
    for key in COMMAND_SETTINGS:
        if key in config:
            complain(f"kind_config.{key}", "the table [test] says what this peer runs; remove this setting")
    function = table.get("function", "") if isinstance(table, dict) else ""  # `read_test` reports wrong types
    test_module, _, _ = str(function).partition(":")
    return with_runner(config, kind, test_module)


def read_test(table: object, peers: Sequence[PeerDecl] | None, complain: Complain) -> ServiceTestDecl | None:
    """Return the parsed `[test]` table, or None if it has an invalid field. `peers` is None if one of them is invalid."""
    mistakes: list[tuple[str, str]] = []
    values = _read_fields(table, lambda field, rule: mistakes.append((field, rule)))
    for field, rule in mistakes:
        complain(field, rule)
    if mistakes:
        return None
    test = ServiceTestDecl(**values)
    _check_what_runs(complain, test)
    _check_consistency_trial(complain, test)
    if peers is not None:
        _check_peers(complain, test, peers)
    return test


def _read_fields(table: object, complain: Complain) -> dict[str, Any]:
    values = _read_table(complain, "test", table, ServiceTestDecl)
    if "function" in values and not _FUNCTION_REFERENCE.fullmatch(values["function"]):
        complain("test.function", "must be `module:function`")
    for name, value in values.get("arguments", {}).items():
        if type(value) is not str:
            complain(f"test.arguments.{key_shown(name)}", f"must be Python in a string, not {type_word(value)}")
    values["services"] = {
        name: ServiceDecl(**_read_table(complain, f"test.services.{key_shown(name)}", service, ServiceDecl))
        for name, service in values.get("services", {}).items()
    }
    return values


def _read_table(complain: Complain, field: str, table: object, kind: Any) -> dict[str, Any]:
    if not isinstance(table, dict):
        complain(field, f"must be a table, not {type_word(table)}")
        return {}
    values, _ = read(spec_of(kind), table, lambda key, rule: complain(f"{field}.{key}", rule))
    return values


def _check_consistency_trial(complain: Complain, test: ServiceTestDecl) -> None:
    """Check `[test.consistency]`, which selects one or two of the test's requests by position."""
    trial = test.consistency
    if trial is None:
        return
    if len(trial.requests) not in (1, 2) or 0 in trial.requests:
        complain("test.consistency.requests", "must have one or two positions, counted from 1")
    elif trial.names and len(trial.names) != len(trial.requests):
        complain("test.consistency.names", "must have one name for each request")


def _check_what_runs(complain: Complain, test: ServiceTestDecl) -> None:
    if not test.function and test.pytest is None:
        complain("test.function", "missing: name the test function as `module:function`")
    elif test.function and test.pytest is not None:
        complain("test.function", "the table [test.pytest] already says which test runs; remove one of the two")


def _check_peers(complain: Complain, test: ServiceTestDecl, peers: Sequence[PeerDecl]) -> None:
    """Report replicas without a peer, and processes that nothing would start."""
    if not any(is_test_peer(peer.id, peer.kind) for peer in peers):
        complain("test", f"needs a program or an executable `{TEST_PEER}`, which runs the test")
    if sum(service.replicas for service in test.services.values()) > len(peers):
        complain("test.services", "has more replicas than the scenario has peers")
        return
    processes = [peer.id for peer in peers if peer.kind in PROCESS_KINDS and peer.id != TEST_PEER]
    replicas = test.service_by_peer()
    for peer, name in replicas.items():
        if peer not in processes:
            complain(f"test.services.{key_shown(name)}", f"needs a program or an executable {quote_text(peer)}")
    for peer in processes:
        if peer not in replicas:
            complain("test.services", f"has no service with the peer {quote_text(peer)}, so it would never start")
