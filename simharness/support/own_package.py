"""Where the files of this package are, for all code that treats some of them specially.

A stale path raises no error: it just stops matching. So a test checks that each such path exists.
Folders end with a slash, for `str.startswith`. Peers import this module early, so it imports almost nothing.
"""

import os

IMPORT_ROOT = os.path.dirname(os.path.dirname(os.path.dirname(__file__)))
"""The entry of `sys.path` that has this package: `site-packages`, or the root of a checkout. It has no final slash."""
PACKAGE = os.path.join(IMPORT_ROOT, "simharness", "")

SYSTEMS = f"{PACKAGE}systems/"
PYTORCH_PROPERTIES = f"{SYSTEMS}training/pytorch/"
"""It is no system under test, but runs and judges a user's script."""
HOST_CALLERS = (
    f"{PACKAGE}simulator/engine/host_runtime.py",
    f"{PACKAGE}simulator/engine/clocks.py",
    f"{PACKAGE}simulator/engine/commands.py",
    f"{PACKAGE}simulator/engine/peer_state.py",
)
"""The parts of the engine that use the return values of hosts."""

# Only a wheel has these two.
WHEEL_LIBRARY = f"{PACKAGE}_library/"
WHEEL_COMMIT = f"{PACKAGE}_commit.txt"


def extensions() -> list[str]:
    """Return the packages that extend the core as plugins, sorted. Each declares its `PLUGIN` in `extension.py`."""
    return [name for name in sorted(os.listdir(PACKAGE)) if os.path.isfile(f"{PACKAGE}{name}/extension.py")]


def is_own_module(name: str) -> bool:
    """Tell whether a module is in this package, including the bundled systems."""
    return name.startswith("simharness.")


def is_harness_file(file: str) -> bool:
    """Tell whether a file is part of the harness. The bundled systems and their properties are code under test."""
    if file.startswith(PYTORCH_PROPERTIES):
        return True
    return file.startswith(PACKAGE) and not file.startswith((SYSTEMS, WHEEL_LIBRARY))
