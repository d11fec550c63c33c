"""Connects to a Dask scheduler, and turns Dask's errors into errors of a command-line option."""

import logging
from typing import TYPE_CHECKING, Any

from simharness.support.errors import OperationalError, UsageError

if TYPE_CHECKING:
    from distributed import Client


def connect(option: str, address: str, **client_options: Any) -> "Client":
    """Return a client of the scheduler at `address`. An empty address starts a cluster on this machine.

    Raises:
        UsageError: If no scheduler answers at the address.
        OperationalError: If Dask is missing, or cannot start a cluster.
    """
    try:
        from distributed import Client  # noqa: PLC0415  # slow to import, and an extra
    except ImportError:
        remedy = "pip install 'simharness[dask]' (in a clone: pip install -e '.[dask]')"
        raise OperationalError(f"{option} needs the extra `dask`: {remedy}") from None
    for name in ("distributed", "distributed.client"):  # the command reports its errors itself
        logging.getLogger(name).setLevel(logging.CRITICAL)
    try:
        return Client(address or None, **client_options)
    except (OSError, RuntimeError, TypeError, ValueError) as error:
        if address:
            raise UsageError(option, f"no scheduler answers at {address!r}: {error}") from None
        raise OperationalError(f"cannot start a Dask cluster: {error}") from None
