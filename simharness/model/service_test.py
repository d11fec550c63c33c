"""Names that the parts of a service test share: its peer, its events and its requests (rulings SV1 to SV6)."""

from typing import Final

from simharness.model.scenario import Scenario

TEST_PEER: Final = "test"
"""The peer that runs the test function."""
RUNNER: Final = "simharness.services.runner"
"""The module that this peer runs. Its arguments are `module:function`, then `name=value` for each argument of the function."""

TEST_BEGAN: Final = "TestBegan"
"""The event with `function` and `arguments`. All services are ready."""
TEST_RETURNED: Final = "TestReturned"
TEST_REJECTED: Final = "TestRejected"
"""The event of a failed `assume`, or with a `reason` that of `pytest.skip`. `pytest.xfail` also sets `xfail`."""
SERVICE_READY: Final = "ServiceReady"
"""The event with the peer `service`, also after a restart."""
FAULTS_BEGAN: Final = "FaultsBegan"
"""The event with the `faults` and the `peers` that a block of `world.faults` allows."""
FAULTS_ENDED: Final = "FaultsEnded"
SENDS: Final = " sends "
"""Inside such a block each message is an event, of a kind such as `api sends db: COMMIT`. Faults follow these events."""

REQUEST: Final = "WorldRequest"
"""The log record with which the test calls the orchestrator. It is not recorded."""

MISTAKES: Final = (
    *(AssertionError, AttributeError, IndexError, KeyError, NameError, NotImplementedError),
    *(RecursionError, TypeError, UnboundLocalError, ValueError, ZeroDivisionError),
)
"""Errors that no fault excuses. Their subclasses do not count: a reply that is cut off gives a `JSONDecodeError`."""


def is_message_event(kind: str) -> bool:
    """Tell whether an event only repeats a message, so that faults can follow it."""
    return SENDS in kind


def is_test_event(kind: str) -> bool:
    """Tell whether a service test records a kind of events by itself. Reports leave these out."""
    return kind in (TEST_BEGAN, TEST_RETURNED, SERVICE_READY, FAULTS_BEGAN, FAULTS_ENDED) or is_message_event(kind)


def is_service_test(scenario: Scenario) -> bool:
    """Tell whether a test function drives a scenario. Then the run ends when it returns, and `duration_ns` is its timeout."""
    configs = (peer.kind_config for peer in scenario.peers if peer.id == TEST_PEER)
    return any(RUNNER in (config.get("entry"), *config.get("command", ())) for config in configs)
