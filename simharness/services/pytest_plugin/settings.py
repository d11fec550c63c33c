"""What the parts of this plugin share: the names of its ini options, and how it recognises a service test."""

from types import FunctionType
from typing import Any, Final

import pytest

ENV_INI: Final = "simharness_env"
"""The ini option that lists the environment variables of a test under `--simulate`."""
SERVICES_INI: Final = "simharness_services"
"""The ini option that lists the servers to start under `--simulate`."""


def service_test_of(obj: object) -> Any:
    """Return the `ServiceTest` of a function with `@sim.test`; None for anything else that a module holds."""
    return obj.__dict__.get("service_test") if type(obj) is FunctionType else None


def is_service_test(item: pytest.Item) -> bool:
    """Return whether a collected test is a function with `@sim.test`."""
    return service_test_of(getattr(item, "function", None)) is not None
