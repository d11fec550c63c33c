"""A peer's imports see what its program has changed before them, as on Linux, or else the run fails."""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from importlib.metadata import version
from pathlib import Path

import pytest
from markupsafe import _speedups

import simharness as sim
from simharness.support.errors import EngineAbort
from tests.processes import running
from tests.processes.executable import support
from tests.stateful.running import explore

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
    "confstore.py": "import functools, os\nLIMIT = 1\n@functools.cache\ndef setting(name): return os.environ.get(name)",
    "paylib.py": "import confstore\nfrom confstore import LIMIT\nMODE = confstore.setting('PAY_MODE')",
    "sleeper.py": "from time import sleep\ntry: import plugin\nexcept ImportError: plugin = None",
    "namesake.py": "import time\nclass Backend:\n    def sleep(self): time.sleep(1)",
    "patcher.py": "import sys, time\ndef patch(): time.sleep = print\ndef vendor(path): sys.path.insert(0, path)",
    "vendored/reader.py": "LEVEL = 'vendored'",
    "plugins/plugin.py": "",
    "zone.py": "import time\ndef offset(): return time.timezone\nOFFSET = offset()",
    "epoch.py": "from datetime import datetime\nHOUR = datetime.fromtimestamp(0).hour",
    "utc.py": "import time, _strptime\nfrom time import mktime\nfrom datetime import timezone\nUTC = timezone.utc",
    "verbose.py": "import logging\nlog = logging.getLogger('v')\nIS_ON = log.isEnabledFor(10)\nlog.setLevel(30)",
    "root_level.py": "import logging\nLEVEL = logging.getLogger().level",
    "options.py": (
        "OPTIONS = {'db': {'strict': False}}\nHOOKS = []\nTAGS = set()\nURL = None\n"
        "def is_strict(): return OPTIONS['db']['strict']\nCACHE = {}\ndef get(key): return CACHE.setdefault(key, [])\n"
        "class Settings: retries = 1\nsettings = Settings()"
    ),
    "strict.py": "from options import OPTIONS as O\nSTRICT = O['db']['strict']",
    "tuned.py": "import options as o\nSEEN = len(o.HOOKS), len(o.TAGS), o.URL, o.settings.retries",
    "caller.py": "import options\ndef load(): return options.is_strict()\nSTRICT = load()",
    "registrant.py": "import options\noptions.get('a')\noptions.HOOKS.append(1)",
    "modes.py": "_mode = 1\ndef mode(): return _mode\ndef configure(new):\n    global _mode\n    _mode = new",
    "mode_user.py": "from modes import mode\nMODE = mode()",
    "searcher.py": "from importlib.machinery import PathFinder\nFIND = PathFinder.find_spec",
    "holder.py": "from options import OPTIONS\ndef strict(): return OPTIONS['db']['strict']",
    "clients.py": (
        "import functools, modes\nTIMEOUT = 1\n"
        "class Client:\n    def __init__(self): self.timeout = TIMEOUT\n"
        "class Pool:\n    @classmethod\n    def mode(cls): return modes.mode()\n"
        "@functools.singledispatch\ndef limit(_): return TIMEOUT\n"
        "class Config:\n    def __init__(self): self._values, self._level = {'a': 1}, 1\n"
        "    def get(self, key): return self._values[key]\n"
        "    def __getitem__(self, key): return self._values[key]\n"
        "    @property\n    def level(self): return self._level\n"
        "config = Config()\n"
        "class Field:\n    count = _base = 0\n"
        "    def __init__(self): Field.count += 1; self.id = Field._base + Field.count"
    ),
    "built.py": "from clients import Client\nSEEN = Client().timeout",
    "derived.py": "import clients\nclass Mine(clients.Client): pass\nSEEN = Mine().timeout",
    "numbered.py": "from clients import Field\nFIELD = Field()",
    "clamped.py": (
        "from options import settings\ndef clamp(): settings.retries = max(settings.retries, 1); return settings.retries\n"
        "SEEN = clamp()"
    ),
    "by_class.py": "from clients import Pool\nSEEN = Pool.mode()",
    "by_wrapper.py": "from clients import limit\nSEEN = limit(0)",
    "by_method.py": "from clients import config\nSEEN = config.get('a')",
    "by_item.py": "from clients import config\nSEEN = config['a']",
    "by_property.py": "from clients import config\nSEEN = config.level",
    "talker.py": "import logging\nlog = logging.getLogger('app.talker')\nlog.setLevel(40)",
    "deprecated.py": "import warnings\nwarnings.warn('old', stacklevel=2)",
}
PRELOAD = [
    *("reader", "importer", "second_importer", "mode_reader", "writer", "color_reader", "counter"),
    *("package.part", "package.sibling", "lazy_user", "second_lazy_user", "native"),
    *("paylib", "sleeper", "namesake", "patcher"),
    *("zone", "epoch", "utc", "verbose", "root_level", "strict", "tuned", "registrant", "holder", "caller"),
    *("mode_user", "searcher", "talker"),
    *("built", "clamped", "numbered", "derived", "by_class", "by_wrapper", "by_method", "by_item", "by_property"),
]
SET = "os.environ.update(LEVEL='new')\n"
PAY = "os.environ.update(PAY_MODE='unsafe')\n"
VENDOR = "import patcher; patcher.vendor(os.path.dirname(patcher.__file__) + '/{}')\n"
ZONE = "import time; os.environ['TZ'] = 'EST5'; time.tzset()\n"
DEBUG = "import logging; logging.basicConfig(level=logging.DEBUG)\n"
STRICT = "import options; options.OPTIONS['db']['strict'] = True\n"
IS_SHARED = "print('paylib' in sys.modules)"
TIMEOUT = "import clients; clients.TIMEOUT = 2\n"
VALUE = "import clients; clients.config._values['a'] = 2\n"
CONFIGURE = "import logging.config; logging.config.dictConfig({{'version': 1, 'loggers': {}}})\n"
FINDER = """
class Finder:
    def find_spec(name, path, target=None):
        if name == 'reader': raise ImportError(name)
sys.meta_path.insert(0, Finder)
try: import importer
except ImportError as error: print(error)
"""
CASES = {
    "cached_elsewhere": (f"{PAY}import paylib; print(paylib.MODE)", "unsafe"),
    "cached_in_used_module": (f"import confstore\n{PAY}print(confstore.setting('PAY_MODE'))", "unsafe"),
    "cached_in_later_module": (f"{PAY}import confstore; print(confstore.setting('PAY_MODE'))", "unsafe"),
    "extension": (f"{SET}import native; print(native.LEVEL)", "new"),
    "patch": ("import patcher; patcher.patch(); import sleeper; print(sleeper.sleep is print)", "True"),
    "constant": ("import confstore; confstore.LIMIT = 2; import paylib; print(paylib.LIMIT)", "2"),
    "stub": ("sys.modules['plugin'] = os; import sleeper; print(sleeper.plugin is os)", "True"),
    "path": (f"{VENDOR.format('vendored')}import importer; print(importer.LEVEL)", "vendored"),
    "optional": (f"{VENDOR.format('plugins')}import sleeper; print(sleeper.plugin.__name__)", "plugin"),
    "finder": (FINDER, "reader"),
    "time_zone": (f"{ZONE}import zone; print(zone.OFFSET)", "18000"),
    "local_time": (f"{ZONE}import epoch; print(epoch.HOUR)", "19"),
    "log_level": (f"{DEBUG}import verbose; print(verbose.IS_ON)", "True"),
    "root_level": (f"{DEBUG}import root_level; print(root_level.LEVEL)", "10"),
    "dictionary": (f"{STRICT}import strict; print(strict.STRICT)", "True"),
    "called_function": (f"{STRICT}import caller; print(caller.STRICT)", "True"),
    "cache": (f"import options; options.get('b'); import registrant; {IS_SHARED}", "True"),
    "private_setting": ("import modes; modes.configure(2); import mode_user; print(mode_user.MODE)", "2"),
    "constructor": (f"{TIMEOUT}import built; print(built.SEEN)", "2"),
    "inherited_constructor": (f"{TIMEOUT}import derived; print(derived.SEEN)", "2"),
    "patched_constructor": (
        "import clients; clients.Client.__init__ = lambda self: setattr(self, 'timeout', 2); import built; print(built.SEEN)",
        "2",
    ),
    "class_method": ("import modes; modes.configure(2); import by_class; print(by_class.SEEN)", "2"),
    "decorated_function": (f"{TIMEOUT}import by_wrapper; print(by_wrapper.SEEN)", "2"),
    "method": (f"{VALUE}import by_method; print(by_method.SEEN)", "2"),
    "item": (f"{VALUE}import by_item; print(by_item.SEEN)", "2"),
    "property": ("import clients; clients.config._level = 2; import by_property; print(by_property.SEEN)", "2"),
    "unused_by_object": (f"{TIMEOUT}import by_method, by_property; {IS_SHARED}", "True"),
    "counter": (f"from clients import Field; Field(); Field._base = 9; import numbered; {IS_SHARED}", "True"),
    "assigned_setting": ("import options; options.settings.retries = 2; import clamped; print(clamped.SEEN)", "2"),
    "later_logger": (f"{CONFIGURE.format({})}import talker; print(talker.log.disabled)", "False"),
    "later_child_logger": (f"{CONFIGURE.format({'app': {}})}import talker; print(talker.log.level)", "40"),
    "earlier_logger": (f"import talker\n{CONFIGURE.format({})}import talker; print(talker.log.disabled)", "True"),
    "named_logger": (
        f"import logging; logging.getLogger('app.talker')\n{CONFIGURE.format({})}import talker; print(talker.log.disabled)",
        "True",
    ),
    "hook_of_simulator": (f"import searcher; {IS_SHARED}", "True"),
    "set": ("import options; options.TAGS.add(1); import tuned; print(tuned.SEEN[1])", "1"),
    "list": ("import options; options.HOOKS[:] = 1, 2; import tuned; print(tuned.SEEN[0])", "2"),
    "none": ("import options; options.URL = 'db'; import tuned; print(tuned.SEEN[2])", "db"),
    "instance": ("import options; options.settings.retries = 2; import tuned; print(tuned.SEEN[3])", "2"),
    "class": ("import options; options.Settings.retries = 2; import tuned; print(tuned.SEEN[3])", "2"),
    "unrelated_settings": (f"{ZONE}{DEBUG}{STRICT}import utc, holder, registrant, tuned; {IS_SHARED}", "True"),
    "same_log_answer": (f"import logging; logging.root.setLevel(30); import verbose; {IS_SHARED}", "True"),
    "mock": (
        "from unittest import mock\nwith mock.patch('time.sleep'): import sleeper\nprint('paylib' in sys.modules)",
        "True",
    ),
    "unrelated_path": (f"{VENDOR.format('plugins')}import importer; print('paylib' in sys.modules)", "True"),
    "unrelated_patch": ("import patcher; patcher.patch(); import namesake; print('paylib' in sys.modules)", "True"),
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
NODE = (
    "import importlib, os, sys, warnings\ndef main(): exec(sys.argv[1], globals())\nif __name__ == '__main__': main()"
)
SETTINGS = {"preload": PRELOAD, "env": {"MODE": "test"}}


@pytest.fixture(scope="module", autouse=True)
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A working directory with a program. Yields a directory of installed libraries."""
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
        yield packages


@pytest.mark.parametrize("case", CASES)
def test_a_program_imports_as_on_linux(case: str) -> None:
    code, expected = CASES[case]
    ran = running.run("app.node:main", args=[code], **SETTINGS)
    assert ran.failures() == []
    assert ran.printed() == [expected]


@pytest.mark.slow
@pytest.mark.parametrize(
    "case", [case for case, (code, _) in CASES.items() if "shared" not in code and IS_SHARED not in code]
)
def test_plain_python_prints_the_same(case: str, project: Path) -> None:
    code, expected = CASES[case]
    env = {**SETTINGS["env"], "PYTHONPATH": str(project)}
    assert subprocess.check_output([sys.executable, "app/node.py", code], env=env, text=True) == f"{expected}\n"


@pytest.mark.slow
def test_a_command_imports_as_on_linux() -> None:
    """Both runtimes have the same check, and each stale case costs a cold start, so a few stand for all."""
    cases: tuple[str, ...] = (
        "extension",
        "cached_elsewhere",
        "path",
        "write",
        "set_too_late",
        "unrelated_path",
        "traceback",
        "warning",
    )
    cases += ("hook_of_simulator", "time_zone")
    peers = {case: support.python("app/node.py", CASES[case][0], **SETTINGS) for case in cases}
    ran = support.run(peers)
    assert {case: ran.printed(case) for case in cases} == {case: [CASES[case][1]] for case in cases}


@pytest.mark.parametrize("effect", ["import time; time.sleep(1)", "open('log', 'a').close()"])
def test_a_program_that_cannot_start_again_aborts_the_run(effect: str) -> None:
    with pytest.raises(EngineAbort, match="Give LEVEL its final value in `env`"):
        running.run("app.node:main", args=[f"{effect}\n{SET}try: import reader\nexcept ImportError: pass"], **SETTINGS)


@pytest.mark.slow
def test_a_search_starts_again_for_a_program_that_cannot() -> None:
    code = f"import time; time.sleep(1)\n{PAY}import paylib; assert paylib.MODE == 'unsafe'"

    class Late(sim.SimulationMachine):
        scenarios = sim.meshes("program", peers=1, config={"entry": "app.node:main", "args": [code], **SETTINGS})
        faults = sim.faults()
        assertions = (sim.EventCount(event_kind="ProgramFailed", max=0),)
        max_duration_ms, quiet_ms, max_examples = 100, 2_000, 4

    result, error = explore(Late)
    assert (error, result.verdict) == (None, "Pass")


def test_a_second_start_of_a_program_repeats_nothing() -> None:
    ran, again = (running.run("app.node:main", args=[f"print(1)\n{SET}import reader"], **SETTINGS) for _ in range(2))
    assert (ran.printed(), ran.digest) == (["1"], again.digest)


@pytest.mark.slow
def test_a_command_that_cannot_start_again_fails_even_if_it_catches_the_error(tmp_path: Path) -> None:
    effects = {
        "output": "print(1)",
        "file": "open('log', 'a').close()",
        "real-file": f"open('{tmp_path}/log', 'a').close()",
        "event": "import logging; logging.info({'kind': 'Began'})",
        "fork": "os.fork() and os._exit(os.wait()[1])",
    }
    late = f"\n{SET}try: import reader\nexcept ImportError: pass"
    settings = {**SETTINGS, "writable": [str(tmp_path)]}
    ran = support.run({name: support.python("app/node.py", code + late, **settings) for name, code in effects.items()})
    for name in effects:
        (failure,) = ran.of(name, "ProgramFailed")
        assert failure["signature"] == "stale-import"
        assert "Give LEVEL its final value in `env`" in failure["error"]


@pytest.mark.slow
def test_a_package_reads_the_peers_version_of_a_project_file(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    (tmp_path / "any-1.dist-info").mkdir()
    (tmp_path / "configured.py").write_text(f"TEXT = open('{Path.cwd()}/mode.txt').read()")
    monkeypatch.syspath_prepend(tmp_path)
    Path("mode.txt").write_text("real")
    code = "open('mode.txt', 'w').write('own'); import configured; print(configured.TEXT)"
    assert support.run({"a": support.python("-c", code, directory=str(Path.cwd()))}).printed() == ["own"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("change", "is_contained"),
    [
        ("os.environ['NPY_DISABLE_CPU_FEATURES'] = ''", True),
        ("os.putenv('NPY_DISABLE_CPU_FEATURES', '')", True),
        ("os.environ['DISABLE_CPU_FEATURES'] = ''", False),
    ],
)
def test_c_code_that_contains_a_changed_name_is_stale(change: str, is_contained: bool) -> None:
    code = f"shared = 'numpy' in sys.modules; {change}; import numpy; print(shared)"
    ran = running.run("app.node:main", args=[code], preload=["numpy"])
    # Each peer imports numpy 1 by itself.
    assert ran.printed() == [str(not is_contained and not version("numpy").startswith("1."))]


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
