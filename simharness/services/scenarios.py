"""Turn a service test into fault-free scenarios, with one peer per replica and one for the test.

`scenarios_of` serves `sim.test`, and `peers_of_pytest` serves `pytest --simulate`. Both first build
each peer's *config*, its settings as a Linux executable, and convert the configs if `runtime.py`
decides that the peers can run as Python programs.

Two directories recur below. `folder` contains the test module, and the user's relative paths start
there. `root` is where that module is imported from, above its outermost package. Paths in a
scenario are relative to the working directory, so that a saved file works on other machines.
"""

import dataclasses
import os
import re
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.processes.executable.command import find_program, objection_to_directory
from simharness.processes.net.names import service_of
from simharness.processes.shared import module_search
from simharness.search.draws.numbers import ints, seeds
from simharness.search.scenario_parts import declare_peers, links
from simharness.services.arguments import argument_text, require_plain_arguments
from simharness.services.runtime import Runtime, as_program, choose_runtime
from simharness.services.system.definitions import Service, ServiceSystem, ServiceTest, as_tuple, service_words
from simharness.simulator.process_formats.program_events import DIRECTORY_ADVICE, EXECUTABLE_KIND, PROGRAM_KIND
from simharness.simulator.process_formats.service_test import (
    DJANGO_SETTINGS,
    PROJECT_FILES,
    TEST_PEER,
    ServiceDecl,
    ServiceTestDecl,
)
from simharness.simulator.scenario.links import LinkPolicy
from simharness.simulator.scenario.scenario import MeshDecl, PeerDecl, Scenario
from simharness.simulator.scenario_files.env_files import fingerprint, read_variables
from simharness.simulator.scenario_files.runner_settings import (
    with_runner,
)
from simharness.support.errors import ArgumentError, Problem, ScenarioError, UnavailableError
from simharness.support.units import NS_PER_MS, NS_PER_S

_SCRIPT_IN_SHELL: Final = re.compile(r"\A#.*|(\bpython3? +)([\w.][\w./-]*\.py)\b")
"""Matches `python script.py`, with the script in group 2. The first alternative consumes a leading
comment, which is the command's title and must not be rewritten."""
_PEER_FIELD: Final = re.compile(r"peers\[(\d+)\]\.kind_config\.(entry)?")
_MAX_LATENCY_MS: Final = 10
_LINKS: Final = links(latency_ms=ints(1, _MAX_LATENCY_MS), reorder_ppm=0)


class Start(NamedTuple):
    """The inputs that determine a run until the test function begins. Equal starts can share a snapshot."""

    seed: int
    link: LinkPolicy


def starts() -> st.SearchStrategy[Start]:
    """Return a strategy for the start of an example."""
    return st.builds(Start, seeds(), _LINKS)


def example_of(scenario: Scenario, start: Start, seed: int, arguments: Mapping[str, str] | None = None) -> Scenario:
    """Return `scenario` with another start, and with `seed` for the part of the run after the start.

    `arguments`, if given, replaces the test's arguments. Its values come from `argument_text`.
    """
    assert scenario.test is not None
    sources = dict(scenario.test.arguments if arguments is None else arguments)
    test = replace(scenario.test, seed=seed, latency_ns=_latency_ns(seed), arguments=sources)
    return replace(scenario, seed=start.seed, default_link=start.link, test=test)


def _latency_ns(seed: int) -> int:
    """Derive the link latency after the start from the example's seed.

    Some bugs need a slow or a fast link, and a search has too few starts to cover the range.
    """
    return (1 + seed % _MAX_LATENCY_MS) * NS_PER_MS


def scenarios_of(test: ServiceTest, arguments: Mapping[str, st.SearchStrategy[Any]]) -> st.SearchStrategy[Scenario]:
    """Return the scenarios of a test, without faults.

    Raises:
        InputError: If a file or a command is missing, or a setting is wrong.
        UnavailableError: If the server of a preset is not installed.
    """
    system = test.system
    resolved = _resolve_test(test)
    peers = _build_peers(system, resolved.configs, resolved.runtime)
    services = services_of(system)
    function = f"{resolved.module}:{test.bound_name()}"
    require_plain_arguments(test, arguments)
    django_settings = os.environ.get(DJANGO_SETTINGS) if "pytest_django" in sys.modules else None

    @st.composite
    def scenarios(draw: st.DrawFn) -> Scenario:
        start = draw(starts())
        seed = draw(seeds())
        sources = {name: argument_text(test, name, draw(strategy)) for name, strategy in arguments.items()}
        return Scenario(
            name=test.bound_name(),
            seed=start.seed,
            duration_ns=system.timeout_seconds * NS_PER_S,
            default_link=start.link,
            peers=peers,
            meshes=(MeshDecl(),),
            test=ServiceTestDecl(
                function=function,
                arguments=sources,
                seed=seed,
                latency_ns=_latency_ns(seed),
                services=services,
                django_settings=django_settings,
            ),
        )

    return scenarios()


def peers_of_pytest(system: ServiceSystem, folder: str, runtime: Runtime) -> tuple[PeerDecl, ...]:
    """Return the peers of an existing test. Threads run in their usual order until a stall changes it.

    The services find their files and modules from `folder`. The test finds its modules as pytest does.

    Raises:
        InputError: If a command is missing, or a setting is wrong.
        UnavailableError: If the server of a preset is not installed, or if a service needs the tracer and there is none.
    """
    root = Path(folder)
    if runtime.kind != PROGRAM_KIND and not objection_to_directory(folder):
        system = dataclasses.replace(system, directory=".")
    configs = _build_configs(system, {"python_path": _python_path(root)}, root, root, test_module="")
    configs[TEST_PEER]["python_path"] = []
    if system.directory:
        configs[TEST_PEER]["start_in_home"] = True  # its session goes to the directory from which pytest was called
    if runtime.kind == PROGRAM_KIND:
        forced = [name for name, service in system.services.items() if service.executable]
        needed = choose_runtime({peer: configs[peer] for peer in system.by_peer}, forced, root)
        if needed.kind != PROGRAM_KIND:
            raise UnavailableError(f"{needed.reason}. That needs executables: {runtime.reason}")
    return _build_peers(system, configs, runtime)


def runtime_of(test: ServiceTest) -> Runtime:
    """Return the runtime of a test's scenarios, with the reason for it."""
    return _resolve_test(test).runtime


class _ResolvedTest(NamedTuple):
    """The name of a test's module, the settings of its peers as executables, and its runtime."""

    module: str
    configs: dict[str, dict[str, Any]]
    runtime: Runtime


def _resolve_test(test: ServiceTest) -> _ResolvedTest:
    file = Path(test.namespace["__file__"]).resolve()
    system = test.system
    root = next(folder for folder in file.parents if not folder.joinpath("__init__.py").exists())
    module = ".".join(file.relative_to(root).with_suffix("").parts)
    shared = {"python_path": _python_path(root), "thread_order": "drawn"}
    module_search.extend_search_path(shared["python_path"])
    configs = _build_configs(system, shared, file.parent, root, module)
    forced = [name for name, service in {**system.services, TEST_PEER: system.test}.items() if service.executable]
    # A consistency check needs executables. Searching the source is only a guess: if the call is
    # in another module, the first run tells the user to pass `executable=True`.
    if "check_consistency" in file.read_text("utf-8", "replace") and system.services:
        return _ResolvedTest(module, configs, Runtime(EXECUTABLE_KIND, "its module uses `check_consistency`"))
    return _ResolvedTest(module, configs, choose_runtime(configs, forced, root))


def _build_configs(
    system: ServiceSystem, common_settings: dict[str, Any], folder: Path, root: Path, test_module: str
) -> dict[str, dict[str, Any]]:
    """Return the settings of all peers as executables. `test_module` is empty for an existing test."""
    if system.directory:
        if rule := objection_to_directory(str(folder.joinpath(system.directory))):
            raise ArgumentError("sim.system(directory)", f"{rule}. A relative path starts at the test module")
        directory = os.path.relpath(folder.joinpath(system.directory).resolve())
        # Peers are forked from a template process. With the directory on its search path, the
        # template can find the project's modules and preload the packages that they import.
        python_path = list(dict.fromkeys((*common_settings["python_path"], directory)))
        common_settings = common_settings | {"directory": directory, "python_path": python_path}

    configs: dict[str, dict[str, Any]] = {}
    for name, service in system.services.items():
        replicas = system.peers(name)
        for peer in replicas:
            configs[peer] = common_settings | _build_config(service, peer, replicas, system, folder, root)
    test_config = common_settings | _build_config(system.test, TEST_PEER, (TEST_PEER,), system, folder, root)
    if published_ports := {peer: list(service.ports) for peer, service in system.by_peer.items() if service.ports}:
        test_config["forwarded_ports"] = published_ports
    test_config["preload"] = as_tuple(test_config.get("preload", ()), "preload")
    configs[TEST_PEER] = with_runner(test_config, EXECUTABLE_KIND, test_module)
    return configs


def _build_peers(system: ServiceSystem, configs: dict[str, dict[str, Any]], runtime: Runtime) -> tuple[PeerDecl, ...]:
    if runtime.kind == PROGRAM_KIND:
        configs = {peer: as_program(config) for peer, config in configs.items()}
    else:
        for peer, service in system.by_peer.items():
            _require_command(peer, service, configs[peer])
    return _validate_peers({peer: (runtime.kind, config) for peer, config in configs.items()})


def services_of(system: ServiceSystem) -> dict[str, ServiceDecl]:
    """Return the services' entries for the scenario's `[test]` table."""
    return {
        name: ServiceDecl(
            replicas=service.replicas,
            restart=service.restart,
            stop_grace_ns=None if service.stop_grace_seconds is None else service.stop_grace_seconds * NS_PER_S,
        )
        for name, service in system.services.items()
    }


def _validate_peers(peers: Mapping[str, tuple[str, Mapping[str, Any]]]) -> tuple[PeerDecl, ...]:
    """Declare the peers, rewording errors such as `peers[0].kind_config.entry` to the user's `api.command`."""

    def name_service_field(match: re.Match[str]) -> str:
        peer = list(peers)[int(match[1])]
        field = "command" if match[2] else ""
        return f"{service_of(peer)}.{field}"

    try:
        return declare_peers(peers, tick_ns=0)
    except ScenarioError as error:
        problems = [
            Problem(None, _PEER_FIELD.sub(name_service_field, field), rule) for _, field, rule in error.problems
        ]
        raise ScenarioError(dict.fromkeys(problems)) from None


def _python_path(root: Path) -> list[str]:
    """Return the project's directories on `sys.path`, so that a scenario also replays outside pytest."""
    project_roots = (
        folder for folder in (root, *root.parents) if any(folder.joinpath(name).exists() for name in PROJECT_FILES)
    )
    projects = (next(project_roots, root), Path.cwd())
    folders = [Path(entry).resolve() for entry in sys.path if entry and not entry.startswith(sys.prefix)]
    project_folders = [folder for folder in folders if any(map(folder.is_relative_to, projects)) and folder.is_dir()]
    # Leave out the folders that pytest has added only for other test modules.
    needed = [folder for folder in project_folders if root.is_relative_to(folder) or not any(folder.glob("test_*.py"))]
    return [os.path.relpath(folder) for folder in dict.fromkeys((root, *needed))]


def _build_config(
    service: Service, peer: str, replicas: Sequence[str], system: ServiceSystem, folder: Path, root: Path
) -> dict[str, Any]:
    """Return the settings of a peer as an executable."""

    def locate_scripts(words: Sequence[str]) -> list[str]:
        return list(words) if system.directory else _with_script_path(words, folder, root)

    command = service_words(service.command(peer, replicas)) if callable(service.command) else service.command
    config = {
        **service.settings,
        "command": locate_scripts(command),
        **_environment(system, service, folder),
    }
    if service.setup:
        config["setup"] = [locate_scripts(words) for words in service.setup]
    if system.directory and service.usual_port is not None:
        # This is a preset. Its `data` directory must not collide with one in the project.
        config["start_in_home"] = True
    if isinstance(files := config.get("files"), Mapping):
        config["files"] = {
            target: _scenario_path(source, folder) if source else source for target, source in files.items()
        }
    return config


def _scenario_path(path: str, folder: Path) -> str:
    """Make a path that exists under `folder` relative to the working directory. Leave others unchanged."""
    if folder.joinpath(path).exists() and not Path(path).is_absolute():
        return os.path.relpath(folder.joinpath(path))
    return str(path)


def _with_script_path(words: Sequence[str], folder: Path, root: Path) -> list[str]:
    """Rewrite the Python script paths in a command, since the command does not start in `folder`."""

    def rewrite_script_path(match: re.Match[str]) -> str:
        script = folder.joinpath(match[2] or "")
        if not script.is_file():
            return match[0]
        # The shell takes `root` from the first entry of PYTHONPATH, which keeps absolute paths out
        # of the scenario.
        return f'{match[1]}"${{PYTHONPATH%%:*}}/{os.path.relpath(script, root)}"'

    if tuple(words[:2]) == ("sh", "-c"):
        return [_SCRIPT_IN_SHELL.sub(rewrite_script_path, word) for word in words]
    # A script is either the command itself or the interpreter's first argument.
    return [
        _scenario_path(word, folder) if index <= 1 and word.endswith(".py") else word
        for index, word in enumerate(words)
    ]


def _environment(system: ServiceSystem, service: Service, folder: Path) -> dict[str, Any]:
    """Return a peer's `env` and `env_files` settings. A service's file overrides the system's `env`."""
    paths = [_scenario_path(file, folder) for file in (system.env_file, service.env_file) if file is not None]
    overridden = {} if service.env_file is None else read_variables(paths[-1])
    env = {name: value for name, value in system.env.items() if name not in overridden} | dict(service.env)
    files = [{"path": path, "fingerprint": fingerprint(path)} for path in paths]
    return {"env": env, "env_files": files} if files else {"env": env}


def _require_command(peer: str, service: Service, config: Mapping[str, Any]) -> None:
    """Raise if a peer's command is missing. With install instructions, the error skips the test."""
    name = config["command"][0]
    if find_program(name, {"files": {}, **config}) is not None:
        return
    if service.install:
        raise UnavailableError(f"the command {name!r} of {peer} is not installed. To install it: {service.install}")
    advice = f" ({DIRECTORY_ADVICE})" if name.find("/") > 0 and "directory" not in config else ""
    raise ArgumentError(f"service {peer}", f"there is no command {name!r}. Correct it, or install it{advice}")
