"""Let a template share torch and numpy, whose imports take seconds (see `template.py`).

A template imports a library once for all peers, which are its *copies*. That is wrong if the import
*uses* something that differs between machines, and `processes/guest/sharing.py` watches for that.

Both libraries make such uses. `HARMLESS_USES` lists them: a pair excuses one resource for a module or
function, and a single name excuses all that the function does. Any other use,
as another version may make, still keeps the library from being shared. `NumericLibraries` handles
the uses that are not harmless, including those of the packages that torch imports.

Both also seed a global random generator, so each copy of the template seeds it again. An
import that draws from such a generator, or seeds it on purpose, is not shared. It then runs in
each peer, after the copy has got its seed.
"""

import importlib
import inspect
import os
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from types import SimpleNamespace
from typing import Any, Final, NamedTuple

from simharness.processes.guest.hooks import after_file_import

HARMLESS_USES: Final = (
    # The Fortran runtime of OpenBLAS chooses buffers for the standard streams, which numpy never uses through it.
    ("numpy._core.multiarray", "the file /dev/null"),
    ("numpy._core.multiarray", "the file of stdout"),
    ("numpy._core.multiarray", "the file of stderr"),
    ("numpy.random._pickle", "the system call getrandom"),  # seeds the global generator
    ("torch", "the file /dev/urandom"),  # seeds the global generator
    ("torch", "the file /proc/self/environ"),  # MKL's own `getenv`, which `c_libraries.py` covers like any other
    ("torch", "the system call clock_nanosleep"),  # MKL calls `sleep(0)` while it counts the CPUs
    ("torch._load_global_deps", "the file /proc/self/maps"),  # asks whether it has loaded CUDA's library
    "dill._dill.get_file_type",  # opens /dev/null to learn the classes of files. torch imports dill if it is installed
    "torch._inductor.runtime.cache_dir_utils.cache_dir",  # creates a directory, as each later use of the cache does
    "torch._library.utils.get_source",  # finds its caller's line with `inspect`, which looks at the file of each module
    "torch.distributed._composable.contract.generate_state_key",  # a random name for a private attribute
)
TORCHRUN_VARIABLES: Final = (
    *("RANK", "LOCAL_RANK", "GROUP_RANK", "ROLE_RANK", "ROLE_NAME"),
    *("WORLD_SIZE", "LOCAL_WORLD_SIZE", "GROUP_WORLD_SIZE", "ROLE_WORLD_SIZE"),
    *("TORCHELASTIC_RESTART_COUNT", "TORCHELASTIC_MAX_RESTARTS", "TORCHELASTIC_RUN_ID"),
    *("TORCHELASTIC_ERROR_FILE", "TORCHELASTIC_SIGNALS_TO_HANDLE"),
)
"""Variables of `torchrun`. The template looks them up in its libraries once, to save each worker that search."""


class _Generator(NamedTuple):
    """How to use the global generator of a module."""

    state: Callable[[Any], object]
    seed: Callable[[Any], object]


_GENERATORS: Final = {
    "numpy.random": _Generator(
        state=lambda module: [part.tolist() if hasattr(part, "tolist") else part for part in module.get_state()],
        seed=lambda module: module.seed(),
    ),
    "torch": _Generator(
        state=lambda module: module.default_generator.get_state().tolist(),
        seed=lambda module: module.default_generator.seed(),
    ),
}
_TEMPORARY_DIRECTORY: Final = "/tmp"  # noqa: S108  # each peer has a private /tmp


class NumericLibraries:
    """Follows the libraries that a template imports. Create it before the imports, and call `start_copy` in each copy."""

    def __init__(self) -> None:
        self._is_template = True
        self._checks: list[Callable[[], bool]] = []
        """For each generator, tells whether its state has changed since its module was imported."""
        self._repairs = ExitStack()
        for name, generator in _GENERATORS.items():
            self._after_shared_import(name, partial(self._watch_generator, generator))
        self._after_shared_import("sympy.core.symbol", self._defer_dummy_index)
        self._after_shared_import("torch._inductor.runtime.cache_dir_utils", self._skip_directory_probe)
        self._after_shared_import("dill._dill", _skip_directory_probe_of_dill)
        self._after_shared_import("dill.session", _forget_temporary_directory)
        self._after_shared_import("tqdm.utils", _hide_other_variables_from_tqdm)
        self._after_shared_import("tqdm.std", _read_variables_of_tqdm)

    def has_used_generator(self) -> bool:
        """Return whether an import has drawn from a global generator, or seeded it."""
        return any(has_changed() for has_changed in self._checks)

    def start_copy(self) -> None:
        """Seed the generators from the machine, as an import would."""
        self._is_template = False
        self._repairs.close()

    def _after_shared_import(self, name: str, change: Callable[[Any], None]) -> None:
        after_file_import(name, lambda module: change(module) if self._is_template else None)

    def _watch_generator(self, generator: _Generator, module: Any) -> None:
        first_state = generator.state(module)
        self._checks.append(lambda: generator.state(module) != first_state)
        self._repairs.callback(generator.seed, module)

    def _defer_dummy_index(self, module: Any) -> None:
        """Give each copy its own random start index for the `Dummy` symbols of sympy, which torch imports."""
        dummy = module.Dummy
        dummy._prng.seed()  # it now counts as unused, see `randomness.py`
        self._repairs.callback(lambda: setattr(dummy, "_base_dummy_index", dummy._prng.randint(10**6, 9 * 10**6)))

    def _skip_directory_probe(self, module: Any) -> None:
        """Tell torch the result of `gettempdir`, which would write a file with a random name, and cache its answer."""
        if os.environ.get("TMPDIR") == _TEMPORARY_DIRECTORY:
            self._repairs.callback(setattr, module, "tempfile", module.tempfile)
            module.tempfile = SimpleNamespace(gettempdir=lambda: _TEMPORARY_DIRECTORY)


def _skip_directory_probe_of_dill(_module: Any) -> None:
    """`dill.session`, which dill imports next, calls `gettempdir` too. It keeps the result only as a default path."""
    if os.environ.get("TMPDIR") == _TEMPORARY_DIRECTORY:
        importlib.import_module("tempfile").tempdir = _TEMPORARY_DIRECTORY  # type: ignore[attr-defined]  # a module of any name


def _forget_temporary_directory(_module: Any) -> None:
    importlib.import_module("tempfile").tempdir = None  # type: ignore[attr-defined]  # as above


def _hide_other_variables_from_tqdm(utils: Any) -> None:
    """Keep tqdm, which torch imports if it is installed, from reading all variables to find its own."""
    variables = vars(os.environ)["_data"].items()  # bypasses the watch; `_read_variables_of_tqdm` makes up for that
    own = {os.fsdecode(name): os.fsdecode(value) for name, value in variables if name.startswith(b"TQDM_")}
    utils.os = SimpleNamespace(environ=own)


def _read_variables_of_tqdm(std: Any) -> None:
    """Show the watch which variables tqdm depends on: one for each parameter of a progress bar."""
    vars(sys.modules["tqdm.utils"])["os"] = os
    for parameter in inspect.signature(std.tqdm.__init__).parameters:
        os.environ.get(f"TQDM_{parameter.upper()}")
