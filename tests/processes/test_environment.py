"""A module sees the same wherever it is installed, and nothing of the shell."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from simharness.processes.program.template_process import TemplateKey, warm_template
from simharness.processes.shared.module_search import imports_of
from simharness.simulator.scenario.faults.peers import PeerKill, PeerResurrect
from simharness.support.errors import EngineAbort
from tests.documents import ROOT
from tests.processes.running import S, run, run_scenario, scenario_of

READINGS = {
    "home": "os.listdir(pathlib.Path.home()), os.path.expanduser('~') == os.getcwd()",
    "tmp": "tempfile.gettempdir()",
    "peer": "os.environ.get('PEER')",
    "peers": "os.getenvb(b'PEERS')",
    "variables": "sorted(os.environ)",
    "uuid": "uuid.uuid4()",
    "uuid1": "uuid.uuid1()",
    "random": "random.random()",
    "generator": "random.Random().random()",
    "seeding": "random.seed(0)",
    "clock": "time.monotonic()",
    "date": "datetime.datetime.now()",
    "host": "socket.gethostname()",
    "node": "platform.node()",
    "pid": "os.getpid()",
    "arguments": "sys.argv[1:]",
    "kept_arguments": "sys.argv",
    "directory": "os.path.abspath('x')",
    "relative": "os.path.exists('started')",
    "write": "pathlib.Path('new').write_text('x')",
    "c_write": "ctypes.CDLL(None).mkdir(b'new', 0o700)",
    "output": "print('imported')",
    "logging": "logging.getLogger('a').info('imported')",
    "thread": "threading.Thread(target=print, args=['thread']).start()",
    "open_file": "os.open(__file__, os.O_RDONLY) > 0",
}
SHARED = {
    "env": "os.environ['DATABASE_URL'], os.environ.get('UNSET')",
    "c_env": "ctypes.PYFUNCTYPE(ctypes.c_char_p, ctypes.c_char_p)(('getenv', ctypes.CDLL(None)))(b'DATABASE_URL')",
    "zone": "time.timezone, time.tzname",
    "log_level": "logging.basicConfig(level='DEBUG'), logging.root",
    "system": "platform.system()",
    "seeded": "random.Random(7).random()",
}
IMPORTS = (
    "import ctypes, datetime, logging, os, pathlib, platform, random, socket, sys, tempfile, threading, time, uuid\n"
)
NODE = """
import importlib, pathlib, sys
def main():
    print(importlib.import_module(sys.argv[1]).VALUE)
    pathlib.Path("started").touch()
"""
ENV = {"DATABASE_URL": "sqlite:///test.db", "TZ": "JST-9"}


@pytest.fixture(scope="module")
def modules(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A working directory with one module for each reading."""
    directory = tmp_path_factory.mktemp("modules")
    directory.joinpath("app").mkdir()
    directory.joinpath("app/node.py").write_text(NODE)
    for name, expression in (READINGS | SHARED).items():
        directory.joinpath(f"reads_{name}.py").write_text(f"{IMPORTS}VALUE = {expression}\n")
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(directory)
        patch.setenv("DATABASE_URL", "production")
        patch.setenv("UNSET", "from the shell")
        yield directory


@pytest.mark.slow
@pytest.mark.usefixtures("modules")
@pytest.mark.parametrize("name", READINGS | SHARED)
def test_preloading_changes_nothing(name: str) -> None:
    """Two peers and a restart give the same events as with an import in each peer."""
    restart = PeerKill(at_ns=S, peer="a"), PeerResurrect(at_ns=2 * S, peer="a")
    options = {"peers": ("a", "b"), "args": [f"reads_{name}"], "env": ENV, "mutations": restart}
    imported_by_each = run("app.node:main", **options)
    assert imported_by_each.failures() == []
    assert run("app.node:main", preload=[f"reads_{name}"], **options).events == imported_by_each.events
    template = warm_template(TemplateKey((f"reads_{name}",), ("importlib", "pathlib", "sys"), (*ENV.items(),), (), ()))
    assert bool(template.not_shared) == (name in READINGS), template.not_shared


@pytest.mark.usefixtures("modules")
def test_each_peer_has_its_own_env() -> None:
    """The values of the shell do not show, and neither do those of another peer."""
    a, b = (
        scenario_of(
            "app.node:main", peers=("a", "b"), args=["reads_env"], preload=["reads_env"], env={"DATABASE_URL": url}
        )
        for url in "12"
    )
    ran = run_scenario(msgspec.structs.replace(a, peers=(a.peers[0], b.peers[1])))
    assert (ran.printed("a"), ran.printed("b")) == (["('1', None)"], ["('2', None)"])


def test_an_unused_generator_is_shared_and_seeded_by_each_peer(modules: Path) -> None:
    """Aiohttp and trio create one while they are imported. A generator with a seed keeps it."""
    modules.joinpath("draws.py").write_text(
        "import random\nfree, seeded = random.Random(), random.Random(7)\ndef main(): print(free.random(), seeded.random())\n"
    )
    ran = run("draws:main.__call__", peers=("a", "b"), preload=["draws"])
    (free_a, seeded_a), (free_b, seeded_b) = (ran.printed(peer)[0].split() for peer in "ab")
    assert free_a != free_b
    assert seeded_a == seeded_b == "0.32383276483316237"
    assert not warm_template(TemplateKey(("draws",), (), (), (), ())).not_shared


def test_what_an_unshared_module_imports_stays_shared(modules: Path) -> None:
    """A small module of settings does not cost the preloading of a large package."""
    modules.joinpath("large.py").write_text("import ctypes\nVALUE = ctypes.CDLL(None).getpid()\n")
    modules.joinpath("small.py").write_text("import os\nfrom large import VALUE\nos.environ['PEER']\n")
    ran = run("app.node:main", peers=("a", "b"), args=["small"], preload=["small"])
    assert ran.printed("a") == ran.printed("b") != []


@pytest.mark.parametrize("call", ["os.remove(__file__)", "ctypes.CDLL(None).unlink(__file__.encode())"])
def test_a_preloaded_module_changes_nothing_real(call: str, modules: Path) -> None:
    """The attempt is reported for the first peer that imports the module."""
    name = f"removes_by_{call.partition('.')[0]}"
    if "ctypes" in call and not warm_template(TemplateKey((), (), (), (), ())).monitor.is_active:
        pytest.skip("needs the notifications of seccomp")
    modules.joinpath(f"{name}.py").write_text(f"{IMPORTS}{call}\n")
    with pytest.raises(EngineAbort, match="outside the peer's directory"):
        run("app.node:main", args=[name], preload=[name])
    assert modules.joinpath(f"{name}.py").exists()


def test_preloading_continues_where_the_program_changes_its_environment(modules: Path) -> None:
    """Each peer checks the variables itself, see `test_stale_imports.py`."""
    modules.joinpath("sets.py").write_text("import os, json\nos.environ['MODE'] = 'test'\nimport csv\n")
    assert imports_of("sets").packages == ("os", "json", "csv", "os.environ")


@pytest.mark.parametrize(
    ("first_line", "config", "is_shared"),
    [("pass", {}, True), ("sys.path.insert(0, 'vendor')", {}, False), ("pass", {"preload": ["os"]}, False)],
)
def test_different_entries_share_a_template(
    modules: Path, first_line: str, config: dict[str, list[str]], is_shared: bool
) -> None:
    """Unless a peer has another `preload`, or changes its search path before it may import a package."""
    report = "print(ctypes.CDLL(None).getppid(), 'colorsys' in sys.modules)"
    client = f"client_{len(first_line)}"
    modules.joinpath("server.py").write_text(f"import colorsys, ctypes, sys\ndef main(): {report}\n")
    modules.joinpath(f"{client}.py").write_text(f"import ctypes, os, sys\ndef main(): {first_line}; {report}\n")
    a = scenario_of("server:main.__call__", peers=("a", "b"))
    b = scenario_of(f"{client}:main.__call__", peers=("a", "b"), **config)  # type: ignore[arg-type]  # settings only
    ran = run_scenario(msgspec.structs.replace(a, peers=(a.peers[0], b.peers[1])))
    (template_a, _), (template_b, is_loaded) = (ran.printed(peer)[0].split() for peer in "ab")
    assert (template_a == template_b, is_loaded) == (is_shared, str(is_shared))


@pytest.mark.parametrize(("env", "hour"), [({}, 0), ({"TZ": "JST-9"}, 9)])
def test_all_local_times_have_one_zone(env: dict[str, str], hour: int) -> None:
    """It is UTC, unless `env` names another."""
    assert run("storing:tells_local_time", env=env).printed() == [f"{[hour] * 4} 0 0.0"]


IN_A_SHELL = """
from tests.processes.running import run
print(run("storing:describes_its_start").printed(), run("storing:tells_local_time").printed())
"""


@pytest.mark.slow
def test_nothing_of_the_shell_reaches_a_program() -> None:
    """Variables, options of Python and the umask are the same in any shell."""
    unusual = {
        "TZ": "JST-9",
        "LC_ALL": "C",
        "LANG": "de_DE",
        "http_proxy": "x",
        "SSL_CERT_FILE": "/none",
        "COLUMNS": "7",
        "PYTHONOPTIMIZE": "1",
        "PYTHONWARNINGS": "ignore",
        "PYTHONDEVMODE": "1",
        "PYTHONDONTWRITEBYTECODE": "1",
    }
    outputs = [
        subprocess.check_output([sys.executable, "-c", IN_A_SHELL], cwd=ROOT, env=env, umask=umask, timeout=60)
        for env, umask in (({**os.environ, **unusual}, 0o077), ({"PATH": os.defpath}, 0o002))
    ]
    assert outputs[0] == outputs[1]
    assert b"0o22" in outputs[0]


@pytest.mark.slow
@pytest.mark.parametrize("package", ["rich.console", "httpx", "fastapi"])
def test_common_packages_are_shared(package: str) -> None:
    """Else each start of a peer would import them, which takes up to a second."""
    pytest.importorskip(package)
    assert warm_template(TemplateKey((package,), (), (), (), ())).not_shared == {}
