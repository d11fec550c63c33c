"""A template shares numpy and torch, and each copy gets the random seeds that an import would draw."""

from importlib.metadata import version
from pathlib import Path
from textwrap import dedent

import pytest

from tests.processes.executable.support import needs, python, run

pytestmark = pytest.mark.slow
LIBRARIES = [
    pytest.param("numpy.random", "numpy.random.rand()", "numpy.random.seed(1)", marks=needs(packages=("numpy",))),
    pytest.param(
        "torch", "torch.rand(1).item()", "torch.manual_seed(1)", marks=[needs(packages=("torch",)), pytest.mark.nightly]
    ),
]


@pytest.fixture
def packages(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty directory of installed packages."""
    (tmp_path / "any-1.dist-info").mkdir()
    monkeypatch.syspath_prepend(tmp_path)
    return tmp_path


@pytest.mark.parametrize(("library", "draw", "seed"), LIBRARIES)
def test_each_copy_has_its_own_seed(packages: Path, library: str, draw: str, seed: str) -> None:
    """A fork inherits the state. A package that draws or seeds on import runs in each peer."""
    (packages / "draws.py").write_text(f"import {library}\nVALUE = {draw}")
    (packages / "seeds.py").write_text(f"import {library}\n{seed}")
    code = f"""
        import os, sys
        print([name for name in ("{library}", "draws", "seeds") if name in sys.modules])
        import {library}, draws
        print(draws.VALUE)
        if child := os.fork():
            os.wait()
        print({draw})
        if not child:
            os._exit(0)
        import seeds
        print({draw})
    """
    peers = dict.fromkeys("ab", python("-c", dedent(code)))
    ran = run(peers)
    shared, on_import, in_child, in_parent, seeded = zip(ran.printed("a"), ran.printed("b"), strict=True)
    # The template knows the harmless uses of numpy 2 only, so each peer imports numpy 1 by itself.
    is_numpy_1 = library == "numpy.random" and version("numpy").startswith("1.")
    assert shared == ("[]" if is_numpy_1 else f"['{library}']",) * 2
    assert len({*on_import, *in_parent}) == 4
    assert in_child == in_parent
    assert seeded[0] == seeded[1]
    assert run(peers).digest == ran.digest
    assert run(peers, seed=2).printed("a")[1] != on_import[0]


@pytest.mark.parametrize(
    "code",
    [
        pytest.param("import numpy.random as r; SEED = r.get_state()[1][1]", marks=needs(packages=("numpy",))),
        pytest.param(
            "import torch; SEED = torch.initial_seed()", marks=[needs(packages=("torch",)), pytest.mark.nightly]
        ),
    ],
)
def test_a_package_that_reads_the_seed_runs_in_each_peer(packages: Path, code: str) -> None:
    (packages / "reads.py").write_text(code)
    ran = run(dict.fromkeys("ab", python("-c", "import reads; print(reads.SEED)")))
    assert ran.printed("a") != ran.printed("b")


@pytest.mark.parametrize(("first_call", "is_shared"), [("int", True), ("os.getpid", False)])
def test_a_harmless_use_excuses_no_other(packages: Path, first_call: str, is_shared: bool) -> None:
    """Both calls are made before Python can run a signal handler, as in the C code of another version."""
    module = packages / "numpy/_core/multiarray.py"
    module.parent.mkdir(parents=True)
    (packages / "numpy/__init__.py").touch()
    module.write_text(
        f"import functools, operator, os\nlist(map(operator.call, [{first_call}, functools.partial(os.fstat, 1)]))"
    )
    code = "import sys; print('numpy._core.multiarray' in sys.modules); import numpy._core.multiarray"
    assert run({"a": python("-c", code)}).printed() == [str(is_shared)]


@pytest.mark.parametrize(("variable", "printed"), [("OTHER", "True"), ("TQDM_DISABLE", "False")])
def test_tqdm_depends_only_on_its_own_variables(packages: Path, variable: str, printed: str) -> None:
    sources = {
        "__init__.py": "from . import std",
        "utils.py": "import os\ndef envwrap(): return [name for name, _ in os.environ.items() if 'TQDM_' in name]",
        "std.py": "from . import utils\nNAMES = utils.envwrap()\nclass tqdm:\n    def __init__(self, disable): ...",
    }
    (packages / "tqdm").mkdir()
    for name, text in sources.items():
        (packages / "tqdm" / name).write_text(text)
    code = f"""
        import os, sys
        is_shared = "tqdm" in sys.modules
        os.environ["{variable}"] = "1"
        import tqdm
        print(is_shared)
        print("TQDM_NCOLS" in tqdm.std.NAMES, tqdm.utils.os is os)
    """
    assert run({"a": python("-c", dedent(code), env={"TQDM_NCOLS": "9"})}).printed() == [printed, "True True"]


@pytest.mark.parametrize(
    ("variable", "printed"), [("OTHER", ["True", "False False"]), ("TMPDIR", ["False", "True True"])]
)
def test_dill_is_shared_unless_the_temporary_directory_changes(
    packages: Path, variable: str, printed: list[str]
) -> None:
    sources = {
        "__init__.py": "from . import _dill, session",
        "_dill.py": "",
        "session.py": "from tempfile import gettempdir\nDIRECTORY = gettempdir()",
    }
    (packages / "dill").mkdir()
    for name, text in sources.items():
        (packages / "dill" / name).write_text(text)
    code = f"""
        import os, sys
        is_shared = "dill" in sys.modules
        os.environ["{variable}"] = "/var/tmp"
        import dill
        print(is_shared)
        print("var" in dill.session.DIRECTORY, "var" in dill.session.gettempdir())
    """
    assert run({"a": python("-c", dedent(code))}).printed() == printed


@needs(packages=("torch",))
@pytest.mark.nightly
def test_a_stale_module_of_torch_is_refused() -> None:
    code = "import os, torch; print(); getattr(os, 'environ')['torchinductor_cache_dir'.upper()] = 'x'; import torch._dynamo"
    [failure] = run({"a": python("-c", code)}).failures()
    assert "Give TORCHINDUCTOR_CACHE_DIR its final value in `env`" in failure
