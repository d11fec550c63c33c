"""Let a template share torch and numpy, whose imports take seconds (see `template.py`).

A template imports a library once for all peers, which are its *copies*. That is wrong if the import
*uses* something that differs between machines, and `processes/guest/sharing.py` watches for that.

Both libraries make such uses. `HARMLESS_USES` lists them: a pair excuses one resource for a module or
function, and a single name excuses all that the function does. Any other use,
as another version may make, still keeps the library from being shared. `NumericLibraries` handles
the uses that are not harmless, including those of the packages that torch imports.

Both also seed a global random generator, so each copy of the template seeds it again. An
import that draws from such a generator, seeds it or reads its state is not shared. It then runs in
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
from simharness.processes.guest.type_entries import replace_in_type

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

    instance: Callable[[Any], object]
    readers: tuple[str, ...]
    """Its methods that show the seed. The module may have them too, as bound methods."""
    state: Callable[[Any], object]
    seed: Callable[[Any], object]


_GENERATORS: Final = {
    "numpy.random": _Generator(
        instance=lambda module: module.mtrand._rand,
        readers=("get_state", "__getstate__"),
        state=lambda module: [part.tolist() if hasattr(part, "tolist") else part for part in module.get_state()],
        seed=lambda module: module.seed(),
    ),
    "torch": _Generator(
        instance=lambda module: module.default_generator,
        readers=("get_state", "initial_seed", "clone_state"),
        state=lambda module: module.default_generator.get_state().tolist(),
        seed=lambda module: module.default_generator.seed(),
    ),
}
_TEMPORARY_DIRECTORY: Final = "/tmp"  # noqa: S108  # each peer has a private /tmp
_BEFORE_DIRECTORY_PROBE: Final = ("torch._inductor.runtime.cache_dir_utils", "dill._dill")
"""Modules that their package imports shortly before it calls `tempfile.gettempdir`."""


class NumericLibraries:
    """Follows the libraries that a template imports. Create it before the imports, and call `start_copy` in each copy."""

    def __init__(self) -> None:
        self._is_template = True
        self._state_reads = 0
        self._checks: list[Callable[[], bool]] = []
        """For each generator, tells whether its state has changed since its module was imported."""
        self._repairs = ExitStack()
        """Each copy runs them, in reverse order, so a function that was replaced twice is restored too."""
        for name, generator in _GENERATORS.items():
            self._after_shared_import(name, partial(self._watch_generator, generator))
        self._after_shared_import("sympy.core.symbol", self._defer_dummy_index)
        for name in _BEFORE_DIRECTORY_PROBE:
            self._after_shared_import(name, self._skip_directory_probe)
        self._after_shared_import("tqdm.utils", _hide_other_variables_from_tqdm)
        self._after_shared_import("tqdm.std", _read_variables_of_tqdm)

    def has_used_generator(self) -> bool:
        """Return whether an import has drawn from a global generator, seeded it or read its state."""
        was_read = self._state_reads > 0
        has_changed = any(check() for check in self._checks)
        self._state_reads = int(was_read)  # the checks read it too
        return was_read or has_changed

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
        instance = generator.instance(module)
        for name in generator.readers:
            if name in vars(type(instance)):
                self._watch_reader(module, instance, name)

    def _watch_reader(self, module: Any, instance: object, name: str) -> None:
        kind = type(instance)
        original = vars(kind)[name]

        def read(generator: object, *arguments: object, **named: object) -> object:
            self._state_reads += generator is instance
            return original(generator, *arguments, **named)

        replace_in_type(kind, {name: read})
        self._repairs.callback(replace_in_type, kind, {name: original})
        if getattr(vars(module).get(name), "__self__", None) is instance:
            setattr(module, name, getattr(instance, name))

    def _defer_dummy_index(self, module: Any) -> None:
        """Give each copy its own random start index for the `Dummy` symbols of sympy, which torch imports."""
        dummy = module.Dummy
        dummy._prng.seed()  # it now counts as unused, see `randomness.py`
        self._repairs.callback(lambda: setattr(dummy, "_base_dummy_index", dummy._prng.randint(10**6, 9 * 10**6)))

    def _skip_directory_probe(self, _module: Any) -> None:
        """Keep `gettempdir` from writing a file with a random name, and from caching its answer for all copies."""
        tempfile: Any = importlib.import_module("tempfile")
        probe: Callable[[], str] = tempfile.gettempdir

        def gettempdir() -> str:  # a library may keep this function, and call it in a copy
            if self._is_template and tempfile.tempdir is None and os.environ.get("TMPDIR") == _TEMPORARY_DIRECTORY:
                return _TEMPORARY_DIRECTORY
            return probe()

        tempfile.gettempdir = gettempdir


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
