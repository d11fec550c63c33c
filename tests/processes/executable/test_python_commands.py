"""Python commands: their warm start, and what they keep of a `program`."""

import compileall
import sys
import venv
from pathlib import Path
from textwrap import dedent

import pytest

from simharness.processes.executable import python_command
from simharness.processes.executable.command import find_program
from simharness.processes.executable.python_command import SharedImports
from simharness.processes.faults.delays import Stall
from simharness.processes.tracer.shared.protocol import PythonStart
from simharness.processes.tracer.shared.unshared_imports import MANY_MODULES
from simharness.simulator.scenario.faults.peers import PeerKill
from simharness.support.run_context.process_snapshots import drop_snapshots, using_snapshots
from tests.processes.executable.support import needs, python, run, shell
from tests.processes.running import MS, S

pytestmark = pytest.mark.slow
late_signal = pytest.mark.xfail(
    sys.version_info >= (3, 14),
    reason="Python 3.14 handles no signal after a call with keywords, so its system calls are attributed to later code",
    raises=AssertionError,
    strict=True,
)


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty working directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path[:])  # a run adds its directory
    return tmp_path


def write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(dedent(text))


def test_a_warm_command_sees_what_a_cold_one_sees(project: Path) -> None:
    """A module, a script of the project and a text get the arguments, path, globals and variables of a real start."""
    code = """
        import os, sys
        print(sys.argv, sys.path, sorted(set(globals()) - {"__annotations__"}), __name__, sys.flags, os.getcwd())
        print(sorted((name, value) for name, value in os.environ.items() if name not in "PEER HOSTNAME GLIBC_TUNABLES"))
        print("simharness.processes.tracer.guest.template" in sys.modules)
        sys.exit(3)
    """
    write(project / "tool.py", code)
    for arguments in (["-m", "tool"], ["tool.py"], ["-c", dedent(code)]):
        cold = [
            "env",
            sys.executable,
            *[str(project / word) if word == "tool.py" else word for word in arguments],
            "-x",
        ]
        path = {"PATH": str(Path(sys.executable).parent) + ":/usr/bin"}
        ran = run({"a": python(*arguments, "-x", env=path), "b": {"command": cold, "env": path}})
        assert ran.printed("a")[:-1] == ran.printed("b")[:-1]
        assert (ran.printed("a")[-1], ran.printed("b")[-1]) == ("True", "False")
        assert [event["signature"] for event in ran.of("a", "ProgramFailed")] == ["exit status 3"]


def test_a_launcher_needs_the_packages_of_its_arguments(project: Path) -> None:
    """A console script starts warm, with what it imports and what the project's module in an argument imports."""
    write(project / "serve", f"#!{sys.executable}\nimport wave\n")
    write(project / "site_app.py", "import colorsys\n")
    start = python_command.parse([str(project / "serve"), "--app=site_app:app", "json"])
    assert start == PythonStart("script", str(project / "serve"), ("--app=site_app:app", "json"))
    assert python_command.imports_for(start, (), ()).names == ("wave", "colorsys")
    assert python_command.parse([sys.executable, "-O", "-m", "site_app"]) is None


@pytest.fixture
def framework(project: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a directory of installed packages, with a launcher that loads a project as Django does."""
    packages = project / "site-packages"
    sources = {
        "frame-1.dist-info/METADATA": "Name: frame\nRequires-Dist: gevent; extra == 'green'\n",
        "frame/__init__.py": "",
        "frame/cli.py": """
            def main():
                import frame.server, sys
                if not sys.argv:
                    import frame.unused
                __import__(sys.argv[1])
        """,
        "frame/conf.py": "import os\nNAME = os.environ.get('FRAME_SETTINGS')",
        "frame/models.py": "import builtins, frame\nframe.runs = getattr(frame, 'runs', 0) + 1\nbuiltins.IS_SET_UP",
        **{f"frame/{name}.py": "" for name in ("server", "unused", "middleware", "http")},
    }
    for name, text in sources.items():
        write(packages / name, text)
    write(project / "serve", f"#!{sys.executable}\nfrom frame.cli import main\nmain()\n")
    (project / "serve").chmod(0o755)
    write(project / "web/__init__.py", "")
    write(project / "web/settings.py", "URLS, MORE = 'web.urls', ['frame.middleware.Check', 'frame.internal']")
    write(project / "web/urls.py", "import frame.conf, frame.models, frame.http")
    write(
        project / "web/wsgi.py",
        """
        import builtins, os, sys
        print(*sorted(name for name in sys.modules if name.startswith(("frame.", "web.settings"))))
        os.environ.setdefault("FRAME_SETTINGS", "web.settings")
        builtins.IS_SET_UP = True
        __import__("web.urls")
        print(sys.modules["frame.conf"].NAME, sys.modules["frame"].runs)
        """,
    )
    monkeypatch.syspath_prepend(packages)
    return packages


def test_a_launcher_shares_what_its_settings_name(project: Path, framework: Path) -> None:
    """But no module that reads the variable of the settings, or whose import fails before the program has run."""
    ran = run({"a": {"command": [str(project / "serve"), "web.wsgi"]}})
    assert ran.printed() == ["frame.cli frame.http frame.middleware frame.server", "web.settings 1"]
    assert (
        framework / "frame" / "__pycache__"
    ).exists() != sys.dont_write_bytecode  # the next process compiles nothing


@pytest.mark.parametrize("change", ["", "import sys; sys.path.insert(0, 'vendor')\n"])
def test_a_script_shares_what_its_settings_name(project: Path, framework: Path, change: str) -> None:
    """As `manage.py` does. Its own later imports must see what the settings change."""
    write(project / "web/settings.py", f"{change}URLS = 'web.urls'")
    write(project / "manage.py", "import os\nos.environ.setdefault('FRAME_SETTINGS', 'web.settings')\nimport frame.cli")
    shared = python_command.imports_for(PythonStart("script", str(project / "manage.py"), ()), (), ())
    assert ("frame.http" in shared.names, "frame.cli" in shared.names) == (not change, not change)
    assert shared.watched_variables == ("FRAME_SETTINGS",)
    assert [cause.module for cause in shared.unshared] == ["web.settings"] * bool(change)


def test_a_launcher_may_load_an_env_file(project: Path, framework: Path) -> None:
    write(project / ".env", "# a comment\nPGHOST=db\n")
    shared = python_command.imports_for(PythonStart("script", str(project / "serve"), ()), (), ())
    assert shared.watched_variables == ("PGHOST",)


def test_the_other_imports_of_an_unshared_package_are_shared(framework: Path) -> None:
    """Unless it has changed the environment, or is going to change the search path. A costly package is reported."""
    parts = [f"part{number}" for number in range(MANY_MODULES)]
    sources = {
        "large/__init__.py": f"from . import owner, {', '.join(parts)}",
        "large/owner.py": "import os\nPID = os.getpid()",
        **{f"large/{name}.py": "import frame.http\nif not frame: import frame.unused" for name in parts},
        "early.py": "import os\nos.environ['MODE'] = 'test'\nos.getpid()",
        "late.py": "import os, sys\nos.getpid()\nsys.path.insert(0, 'vendor')",
    }
    for name, text in sources.items():
        write(framework / name, text)
    code = "import sys; print([name for name in sys.modules if name.startswith(('frame.', 'large'))]); import "
    imports = {"a": "early, frame.http", "b": "late, frame.http", "c": "large"}
    with using_snapshots() as use:
        ran = run({peer: python("-c", code + names) for peer, names in imports.items()})
    drop_snapshots()
    assert [ran.printed(peer) for peer in imports] == [["[]"], ["[]"], ["['frame.http']"]]
    assert use.slow_start.endswith("because large.owner uses the system call getpid on import")


@late_signal
@needs(packages=("pydantic",))
def test_the_package_with_the_first_schema_of_pydantic_is_shared(framework: Path) -> None:
    write(
        framework / "models.py",
        "from pydantic.plugin._schema_validator import create_schema_validator as create\n"
        "create({'type': 'int'}, int, '', '', 'TypeAdapter')",
    )
    code = "import sys; print('models' in sys.modules); import models"
    ran = run({"a": python("-c", code)})
    assert ran.printed("a") == ["True"]


@needs(packages=("pydantic",))
@pytest.mark.parametrize(
    "next_line",
    [
        "",
        "import rich",
        "pydantic.TypeAdapter(int)",
        "create({'type': 'int'}, int, '', '', 'TypeAdapter')",
    ],
)
def test_harmless_code_does_not_excuse_the_line_before_it(next_line: str, framework: Path) -> None:
    source = f"""
        import os, pydantic.types
        from pydantic.plugin._schema_validator import create_schema_validator as create
        KEY = os.getrandom(size=8)
        {next_line}
    """
    write(framework / "keys.py", source)
    command = python("-c", "import keys; print(keys.KEY.hex())")
    ran = run({"a": command, "b": command})
    assert ran.printed("a") != ran.printed("b")


def test_each_path_to_this_python_starts_warm(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """But a link to the interpreter alone is another virtual environment."""
    own = Path(sys.executable)
    (project / "link").symlink_to(own.parents[1])
    (project / "python").symlink_to(own)
    paths = [str(own), f"{own.parent}/../bin/{own.name}", f"{project}/link/bin/{own.name}"]
    for path in paths:
        write(project / "serve", f"#!{path}\n")
        assert python_command.parse([str(project / "serve")])
        assert find_program(path, {"env": {}, "files": {}}) == str(own)
    for path in paths:
        monkeypatch.setattr(sys, "executable", path)
        assert all(python_command.parse([other, "-m", "app"]) for other in paths)
        assert python_command.parse([str(project / "python"), "-m", "app"]) is None


def test_nothing_is_imported_ahead_of_monkey_patching(project: Path, framework: Path) -> None:
    """A module would keep the sockets and locks that the program, or its launcher, replaces."""
    write(framework / "gevent/__init__.py", "")
    launcher = PythonStart("script", str(project / "serve"), ("web.wsgi",))
    assert python_command.imports_for(launcher, (), ()).names == ("frame.cli", "frame.cli.main")
    program = PythonStart("code", "from gevent import monkey\nmonkey.patch_all()\nimport frame", ())
    assert python_command.imports_for(program, (), ()).names == ("gevent", "gevent.monkey")


@needs(packages=("fastapi", "sqlalchemy", "psycopg"))
def test_late_imports_are_shared(project: Path) -> None:
    """FastAPI with its extension in Rust, the driver that SQLAlchemy imports late, and the modules of `preload`."""
    code = """
        import sys
        print([name for name in ("fastapi", "psycopg", "tabnanny", "wave") if name not in sys.modules])
        import fastapi, sqlalchemy
    """
    assert run({"a": python("-c", dedent(code), preload=["wave"])}).printed() == ["['tabnanny']"]


def test_the_order_of_a_table_changes_nothing() -> None:
    """A written file has sorted keys, and its run must be that of the example."""
    tables = {"env": {"B": "", "A": ""}, "files": {"b": "", "a": ""}}
    command = "-c", "import os; print(*os.environ)"
    ordered = {name: dict(sorted(table.items())) for name, table in tables.items()}
    assert run({"a": python(*command, **tables)}).events == run({"a": python(*command, **ordered)}).events


USES = {
    "nothing": "VALUE = None",
    "generator": "import random; GENERATOR = random.Random(); VALUE = None",
    "hash_seed": "import os; VALUE = os.getrandom(16, 4)",  # as Rust does, with GRND_INSECURE
    "home": "import os; VALUE = os.environ['HOME']",
    "fixed_file": "import pathlib; VALUE = [pathlib.Path(f'/proc/{name}').read_text() for name in ('self/cgroup', 'cpuinfo')]",
    "installation": "import ctypes.util, platform; VALUE = platform.architecture(), ctypes.util.find_library('c')",
    "host_file": "import pathlib; VALUE = pathlib.Path('/etc/hostname').read_text()",
    "process_file": "import pathlib; VALUE = pathlib.Path('/proc/self/stat').read_text()",
    "variable": "import os; VALUE = os.environ.get('PEER')",
    "host": "import socket; VALUE = socket.gethostname()",
    "node": "import platform; VALUE = platform.node()",
    "pid": "import os; VALUE = os.getpid()",
    "bytes": "import os; VALUE = os.urandom(8)",
    "drawn": "import random; VALUE = random.random()",
    "file": "import os; VALUE = os.path.exists('/peer/x')",
    "relative": "import os; VALUE = os.listdir('.')",
    "thread": "import threading, time; threading.Thread(target=time.sleep, args=(9,), daemon=True).start(); VALUE = 1",
    "pipe": "import os; VALUE = os.pipe()",
    "output": "print('imported'); VALUE = 1",
}


def test_an_import_that_uses_the_peer_is_not_shared(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each peer imports such a module itself. Generators without a seed are shared, and each peer seeds them."""
    for name, code in USES.items():
        write(project / f"uses_{name}.py", code)
    names = tuple(f"uses_{name}" for name in USES)
    monkeypatch.setattr(
        python_command, "imports_for", lambda *_, **__: SharedImports(names[::-1])
    )  # as if they were installed
    code = f"""
        import random, sys, uuid
        print(*[name for name in {names} if name in sys.modules])
        import {", ".join(names)}
        print(uses_variable.VALUE, uses_host.VALUE, uses_node.VALUE)
        print(uses_generator.GENERATOR.random(), random.random(), uuid.uuid4(), uses_drawn.VALUE, sep="\\n")
    """
    ran = run(dict.fromkeys("ab", python("-c", dedent(code))))
    for peer in "ab":
        assert ran.printed(peer)[:3] == [
            "uses_nothing uses_generator uses_hash_seed uses_home uses_fixed_file uses_installation",
            "imported",
            f"{peer} {peer} {peer}",
        ]
    assert len({*ran.printed("a")[3:], *ran.printed("b")[3:]}) == 8


def test_records_and_errors_are_events_also_in_a_forked_worker(project: Path) -> None:
    """A record is one event although a handler prints it. An error has its traceback, and `tolerate` names it."""
    code = """\
        import logging, multiprocessing, threading
        logging.basicConfig()
        def work():
            logging.warning("worker %d", 1)
            logging.debug({"kind": "Worked", "share": 0.5})
            {}["key"]
        worker = multiprocessing.get_context("fork").Process(target=work)
        worker.start()
        worker.join()
        threading.Thread(target=lambda: [][0]).start()
        1 / 0
    """
    write(project / "job.py", code)
    ran = run({"a": python("job.py", tolerate=["IndexError"])})
    assert [event["text"] for event in ran.of("a", "ProgramLogged")] == ["worker 1"]
    assert not [line for line in ran.printed() if "worker 1" in line]
    assert len(ran.of("a", "Worked")) == 1
    failures = ran.of("a", "ProgramFailed")
    assert [event["signature"] for event in failures] == ["KeyError at job.py:6", "ZeroDivisionError at job.py:11"]
    assert 'File "job.py", line 11, in <module>\n    1 / 0' in failures[1]["traceback"]
    assert [event["signature"] for event in ran.of("a", "ProgramErrorTolerated")] == ["IndexError at job.py:10"]
    assert ran.of("a", "ProgramEnded") == [{"kind": "ProgramEnded", "status": 1}]


def test_a_process_that_starts_by_exec_has_the_same_events(project: Path) -> None:
    """Also without variables, and with a hook or a `sitecustomize` of its own. Another Python shows only its exit."""
    code = """\
        import logging, sys
        logging.info({"kind": "Worked"})
        if sys.argv[1:]:
            sys.excepthook = lambda *_: None
        {}["key"]
    """
    write(project / "job.py", code)
    write(project / "sitecustomize.py", "print('customized')")
    venv.create(project / "other", symlinks=True)
    ran = run(
        {
            "a": shell(f"python {project}/job.py; true"),
            "b": shell(f"exec env -i {sys.executable} -I {project}/job.py hook"),
            "c": shell("exec python -m job", tolerate=["KeyError"]),
            "d": shell(f"{project}/other/bin/python -m job; true"),
        }
    )
    assert [len(ran.of(peer, "Worked")) for peer in "abcd"] == [1, 1, 1, 0]
    signatures = [[event["signature"] for event in ran.of(peer, "ProgramFailed")] for peer in "abcd"]
    assert signatures == [["KeyError at job.py:5"], ["KeyError at job.py:5"], [], ["exit status 1"]]
    assert 'File "job.py", line 5, in <module>' in ran.of("a", "ProgramFailed")[0]["traceback"]
    assert ran.printed("a") == ["customized"]
    assert "KeyError: 'key'" in ran.printed("d")


def test_a_parent_judges_an_exit_status_and_a_probe(project: Path) -> None:
    """It can still read the traceback. An error in the project's code fails the run, and so does one of a spawned worker."""
    write(project / "broken.py", "1 / 0")
    code = """\
        import multiprocessing, subprocess, sys
        def work():
            pass
        for text in ("raise SystemExit(3)", "import missing", "import broken"):
            child = subprocess.run([sys.executable, "-c", text], capture_output=True, text=True)
            print(child.returncode, *child.stderr.splitlines()[-1:])
        worker = multiprocessing.get_context("spawn").Process(target=work)
        worker.start()
        worker.join()
    """
    ran = run({"a": python("-c", dedent(code))})
    assert ran.printed()[:3] == [
        "3",
        "1 ModuleNotFoundError: No module named 'missing'",
        "1 ZeroDivisionError: division by zero",
    ]
    assert [
        [event["signature"].split()[0] for event in ran.of("a", kind)]
        for kind in ("ProgramErrorTolerated", "ProgramFailed")
    ] == [["ModuleNotFoundError"], ["ZeroDivisionError", "AttributeError"]]


def test_the_digest_does_not_depend_on_bytecode_or_earlier_runs(project: Path) -> None:
    """Times and the order of sets stay, in a warm command and in its child, whether a module was compiled before or not."""
    write(project / "many.py", "".join(f"class C{number}: pass\n" for number in range(300)))
    code = """
        import os, subprocess, sys, time, many
        print(os.stat(os.path.dirname(many.__file__))[3:], end=" ")
        print(os.listdir(os.path.dirname(many.__file__)), [id(bytes(size)) for size in range(2, 200, 16)], end=" ")
        print(time.monotonic_ns(), [type(item).__name__ for item in {many.C1(), many.C2(), many.C3(), many.C4()}])
        subprocess.run([sys.executable, "-c", "import many, time; print(time.monotonic_ns(), id(many.C299))"])
    """
    peers = {"a": python("-c", dedent(code))}
    first = run(peers)
    assert len(first.printed()) == 2
    assert not (project / "__pycache__").exists()
    assert compileall.compile_dir(project, quiet=1)
    for name in (".hypothesis", ".pytest_cache", ".simharness"):  # the first test of a project creates them
        (project / name).mkdir()
    run({"a": python("-c", "import decimal, many")})
    assert run(peers).events == first.events


def test_python_ends_in_its_usual_way(project: Path) -> None:
    """Finalizers run, also under a stall fault, and can still hash, log and fail."""
    code = """\
        import logging
        class Resource:
            def __del__(self):
                logging.getLogger("app").warning("closed %d", len({self}))
                raise OSError
        resource = Resource()
    """
    write(project / "ending.py", code)
    rare = Stall(at_ns=0, peer="a", duration_ns=S, delay_ns=MS, prob_ppm=1)
    ran = run({"a": python("ending.py")}, mutations=(rare,))
    assert [event["text"] for event in ran.of("a", "ProgramLogged")] == ["closed 1"]
    assert [event["signature"] for event in ran.of("a", "ProgramFailed")] == ["OSError at ending.py:5"]
    assert not [line for line in ran.printed() if "simharness" in line]


RACE = """\
    import sys, threading, time
    balance = 0
    def add(amount):
        return amount + 1
    def pay():
        global balance
        for _ in range(10):
            time.sleep(0.1)
            balance = add(balance)
    threads = [threading.Thread(target=pay, name=name) for name in "xy"]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    print(balance)
"""


def test_running_threads_stall_at_lines(project: Path) -> None:
    """A fault that begins later shows a lost update. Each stall names thread and line, and a fault for that line repeats it."""
    write(project / "race.py", RACE)
    peers = {"a": python("race.py")}
    assert run(peers).printed() == ["20"]
    often = Stall(at_ns=150 * MS, peer="a", duration_ns=S, delay_ns=250 * MS, prob_ppm=1_000_000)
    ran = run(peers, mutations=(often,))
    assert int(*ran.printed()) < 20
    assert run(peers, mutations=(often,)).events == ran.events
    stalls = {(event["thread"], event["code"]) for event in ran.of("a", "ProgramStalled")}
    assert {thread for thread, _ in stalls} >= {"thread x", "thread y"}
    assert "at race.py:3 in add: def add(amount):" in {code for _, code in stalls}
    for line in ("race.py in add: def add(amount):", "race.py in pay: time.sleep(0.1)"):
        single = Stall(at_ns=150 * MS, peer="a", duration_ns=S, delay_ns=S, line=line, nth=1)
        ((at_ns, event),) = [
            (at_ns, event) for at_ns, _, event in run(peers, mutations=(single,)).events if "nth" in event
        ]
        assert (event["line"], at_ns // (100 * MS)) == (line, 2)


VISITS = """\
    import os, sys, time
    from simharness.processes.guest.stall_points import visited_lines
    from simharness.processes.tracer.shared.visit_batch import VisitBatch
    add, is_batched, listed = VisitBatch.add, sys.argv[1] == "1", []
    VisitBatch.add = lambda *arguments: is_batched and add(*arguments) and not listed.append(1)
    def step(): pass
    def work():
        for _ in range(600):
            step()
    work()
    if not os.fork():
        work()
        os.kill(os.getpid(), 9)
    os.wait()
    time.sleep(1)
    work()
    print(*[line["visits"] for line in visited_lines() if "in step" in line["line"]], len(listed) > 1_500)
"""


def test_batches_of_visits_change_no_stall(project: Path) -> None:
    """A fork repeats no visit, a kill loses none, and a later fault finds a line that was in batches before."""
    write(project / "visits.py", VISITS)
    drawn = Stall(at_ns=0, peer="a", duration_ns=3 * S, delay_ns=MS, prob_ppm=5_000)
    line = "visits.py in step: def step(): pass"
    single = Stall(at_ns=S // 2, peer="a", duration_ns=S, delay_ns=7 * MS, line=line, nth=300)
    plain, batched = (run({"a": python("visits.py", flag)}, mutations=(drawn, single)) for flag in "01")
    assert (plain.printed(), batched.printed()) == (["1800 False"], ["1800 True"])
    assert batched.of("a", "ProgramStalled") == plain.of("a", "ProgramStalled")
    assert 7 * MS in [event["delay_ns"] for event in batched.of("a", "ProgramStalled")]


def test_a_process_that_starts_by_exec_stalls_at_lines(project: Path) -> None:
    """Also if the fault has begun before it."""
    write(project / "race.py", RACE)
    line = "race.py in add: def add(amount):"
    single = Stall(at_ns=0, peer="a", duration_ns=S, delay_ns=S, line=line, nth=1)
    ran = run({"a": shell("python -m race; true")}, mutations=(single,))
    assert [event["line"] for event in ran.of("a", "ProgramStalled")] == [line]
    assert int(*ran.printed()) < 20


TASKS = """\
    import asyncio, os, sys
    async def fail():
        raise LookupError
    async def main():
        task = asyncio.create_task(fail())
        await asyncio.sleep(int(sys.argv[1]))
        try:
            await task
        except LookupError:
            await asyncio.Event().wait()
    if not os.fork():
        asyncio.run(main())
    os.wait()
"""


def test_the_end_shows_waiting_tasks_and_unread_errors(project: Path) -> None:
    """Also in a forked worker. An error that the program would read soon after the end is none; a kill shows it at once."""
    write(project / "tasks.py", TASKS)
    peers = {"a": python("tasks.py", "15"), "b": python("tasks.py", "999"), "c": python("tasks.py", "15")}
    often = Stall(at_ns=0, peer="a", duration_ns=S, delay_ns=MS, prob_ppm=1_000_000)
    ran = run(peers, mutations=(often, PeerKill(at_ns=S, peer="c")))
    assert ran.of("a", "ProgramWaiting")[0]["places"] == [
        "thread MainThread at tasks.py:13 in <module>: os.wait()",
        "task Task-1 at tasks.py:6 in main: await asyncio.sleep(int(sys.argv[1]))",
    ]
    assert "the event loop of thread MainThread" in {event["thread"] for event in ran.of("a", "ProgramStalled")}
    assert [[event["signature"] for event in ran.of(peer, "ProgramFailed")] for peer in peers] == [
        [],
        ["LookupError at tasks.py:3 (unread)"],
        ["LookupError at tasks.py:3 (unread)"],
    ]


def test_offsets_of_a_directory_do_not_depend_on_real_ones_that_were_listed() -> None:
    code = (
        "import os, sys; sys.argv[1] and os.listdir(sys.argv[1]); os.makedirs('d/x'); directory = os.open('d', 0); "
        "names = os.scandir(directory); next(names); print(os.lseek(directory, 0, os.SEEK_CUR))"
    )
    ran = run({"a": python("-c", code, ""), "b": python("-c", code, "/usr")})
    assert ran.printed("a") == ran.printed("b") != []
