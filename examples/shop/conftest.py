"""Skips the test where its packages are not installed."""

from importlib.util import find_spec

import pytest


def pytest_pycollect_makemodule():
    for module in ("fastapi", "httpx", "psycopg", "redis", "sqlalchemy", "uvicorn"):
        if find_spec(module) is None:  # an import would cost a second, and only the services need these
            pytest.skip(f"needs {module}; install the extra `servers` of simharness", allow_module_level=True)
