"""A shared module has read the variables that the peer has at its own import, as on Linux."""

import shutil
import sys
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path

import pytest
from markupsafe import _speedups

from tests.processes import running
from tests.processes.executable import support

READ = "import os\nLEVEL = os.environ.get('LEVEL')\n"
LIBRARIES = {
    "reader.py": READ,
    "importer.py": "from reader import LEVEL",
    "second_importer.py": "import importlib\nLEVEL = importlib.import_module('reader').LEVEL",
    "mode_reader.py": "import os\nHAS_MODE = b'MODE' in os.environb",
    "writer.py": "import os\nos.environ.setdefault('COLOR', 'red')",
    "color_reader.py": "import os\nCOLOR = os.getenv('COLOR')",
    "counter.py": "import os\nCOUNT = len(os.environ)",
    "package/__init__.py": "",
    "package/part.py": READ,
    "package/sibling.py": "from . import part",
    "lazy/__init__.py": "def __getattr__(name):\n    global LEVEL\n    from .part import LEVEL\n    return LEVEL",
    "lazy/part.py": READ,
    "lazy_user.py": "from lazy import LEVEL",
    "second_lazy_user.py": "from lazy import LEVEL",
    "native/__init__.py": f"{READ}from . import _speedups",
    "env_loader.py": "import os\ndef load_dotenv(): os.environ.update(OMP_NUM_THREADS='1', LEVEL='1')",
    "deprecated.py": "import warnings\nwarnings.warn('old', stacklevel=2)",
}
PRELOAD = [
    *("reader", "importer", "second_importer", "mode_reader", "writer", "color_reader", "counter"),
    *("package.part", "package.sibling", "lazy_user", "second_lazy_user", "native"),
]
SET = "os.environ.update(LEVEL='new')\n"
CASES = {
    "absent": (f"{SET}import reader; print(reader.LEVEL)", "new"),
    "deleted": ("del os.environ['MODE']; import mode_reader; print(mode_reader.HAS_MODE)", "False"),
    "all": (f"{SET}import counter; print(counter.COUNT == len(os.environ))", "True"),
    "importers": (f"{SET}import second_importer, importer; print(second_importer.LEVEL, importer.LEVEL)", "new new"),
    "import_module": (f"{SET}print(importlib.import_module('reader').LEVEL)", "new"),
    "submodule": (f"import package\n{SET}from package import sibling; print(sibling.part.LEVEL)", "new"),
    "lazy_attribute": (f"import lazy\n{SET}print(lazy.LEVEL)", "new"),
    "cached_lazy_attribute": (f"{SET}import second_lazy_user; print(second_lazy_user.LEVEL)", "new"),
    "set_too_late": (f"import importer\n{SET}import reader; print(reader.LEVEL)", "None"),
    "used_lazy_attribute": (f"import lazy; lazy.LEVEL\n{SET}import lazy.part; print(lazy.part.LEVEL)", "None"),
    "write": ("print(os.getenv('COLOR'), end=' '); import writer; print(os.getenv('COLOR'))", "None red"),
    "write_of_another": ("import color_reader; print(color_reader.COLOR)", "None"),
    "unrelated": (
        f"shared = sys.modules['color_reader']\n{SET}import writer, color_reader; print(color_reader is shared)",
        "True",
    ),
    "traceback": (
        "try: import missing\nexcept ImportError as error: print(error.__traceback__.tb_next)",
        "None",
    ),
    "warning": (
        "with warnings.catch_warnings(record=True) as seen: import deprecated\nprint(seen[0].filename)",
        "<string>",
    ),
}
"""Code, and what it prints on Linux. `exec` hides the code from the search for imports."""
NODE = "import importlib, os, sys, warnings\ndef main(): exec(sys.argv[1])\nif __name__ == '__main__': main()"
SETTINGS = {"preload": PRELOAD, "env": {"MODE": "test"}}


@pytest.fixture(scope="module", autouse=True)
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """A working directory with a program, and a directory of installed libraries."""
    directory = tmp_path_factory.mktemp("project")
    directory.joinpath("app").mkdir()
    directory.joinpath("app/node.py").write_text(NODE)
    packages = tmp_path_factory.mktemp("libraries") / "site-packages"
    for name, text in LIBRARIES.items():
        (packages / name).parent.mkdir(parents=True, exist_ok=True)
        (packages / name).write_text(text)
    shutil.copy(_speedups.__file__, packages / "native")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(directory)
        patch.setattr(sys, "path", [str(packages), *sys.path])
        yield


@pytest.mark.parametrize("case", CASES)
def test_a_program_imports_as_on_linux(case: str) -> None:
    code, expected = CASES[case]
    ran = running.run("app.node:main", args=[code], **SETTINGS)
    assert ran.failures() == []
    assert ran.printed() == [expected]


@pytest.mark.slow
def test_a_command_imports_as_on_linux() -> None:
    peers = {case: support.python("app/node.py", code, **SETTINGS) for case, (code, _) in CASES.items()}
    ran = support.run(peers)
    assert {case: ran.printed(case) for case in CASES} == {case: [expected] for case, (_, expected) in CASES.items()}


def test_a_stale_extension_fails_the_run_even_if_the_error_is_caught() -> None:
    ran = running.run("app.node:main", args=[f"{SET}try: import native\nexcept ImportError: pass"], **SETTINGS)
    (failure,) = ran.of("a", "ProgramFailed")
    assert "native may read the variable LEVEL on import" in failure["error"]
    assert "Give LEVEL its final value in `env`" in failure["error"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("variable", "is_contained"), [("NPY_DISABLE_CPU_FEATURES", True), ("DISABLE_CPU_FEATURES", False)]
)
def test_c_code_that_contains_a_changed_name_is_stale(variable: str, is_contained: bool) -> None:
    code = f"print('numpy' in sys.modules); os.environ['{variable}'] = ''; import numpy"
    ran = running.run("app.node:main", args=[code], preload=["numpy"])
    # Each peer imports numpy 1 by itself, so its C code reads the new value.
    is_shared = not version("numpy").startswith("1.")
    assert ran.printed()[0] == str(is_shared)
    errors = [failure["error"] for failure in ran.of("a", "ProgramFailed")]
    assert bool(errors) == (is_shared and is_contained)
    assert all(f"Give {variable} its final value in `env`" in error for error in errors)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "change"),
    [
        ("loop", "for name in ['OMP_NUM_THREADS', 'LEVEL']: os.environ[name] = '1'"),
        ("env_file", "import env_loader; env_loader.load_dotenv()"),
    ],
)
def test_c_code_is_not_shared_if_the_source_shows_the_change(name: str, change: str) -> None:
    Path("app/.env").write_text("OMP_NUM_THREADS=1\nexport LEVEL=1\n")
    main = "def main(): print(native.LEVEL, 'numpy' in shared)\nif __name__ == '__main__': main()"
    source = f"import os, sys\nshared = list(sys.modules)\n{change}\nimport native, numpy\n{main}"
    Path(f"app/{name}.py").write_text(source)
    assert running.run(f"app.{name}:main").printed() == ["1 False"]
    assert support.run({"a": support.python(f"app/{name}.py")}).printed("a") == ["1 False"]


def test_the_hooks_of_the_simulator_apply_to_a_module_that_runs_again() -> None:
    """Otherwise errors in that module would go unnoticed."""
    hook = "from simharness.processes.guest.hooks import after_import; after_import('reader', lambda m: print(m.LEVEL))"
    ran = running.run("app.node:main", args=[f"{hook}\n{SET}import reader"], **SETTINGS)
    assert ran.printed() == ["None", "new"]
