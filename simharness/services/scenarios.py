"""Turns a service test into scenarios: a peer for each replica, and one for the test function."""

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
"""A comment in the first line is the title of the command, and is not rewritten."""
_PEER_FIELD: Final = re.compile(r"peers\[(\d+)\]\.kind_config\.(entry)?")
_MAX_LATENCY_MS: Final = 10
_LINKS: Final = links(latency_ms=ints(1, _MAX_LATENCY_MS), reorder_ppm=0)


class Start(NamedTuple):
    """The inputs that determine a run until its test function begins. Examples with the same start share that part."""

    seed: int
    link: LinkPolicy


def starts() -> st.SearchStrategy[Start]:
    """Return a strategy for the start of an example."""
    return st.builds(Start, seeds(), _LINKS)


def example_of(scenario: Scenario, start: Start, seed: int, arguments: Mapping[str, str] | None = None) -> Scenario:
    """Return a scenario of the same test with this start and this seed of the example.

    `arguments` has the source of each value (see `argument_text`). The default is those of `scenario`.
    """
    assert scenario.test is not None
    sources = dict(scenario.test.arguments if arguments is None else arguments)
    test = replace(scenario.test, seed=seed, latency_ns=_latency_ns(seed), arguments=sources)
    return replace(scenario, seed=start.seed, default_link=start.link, test=test)


def _latency_ns(seed: int) -> int:
    """Return the latency of an example. A search has too few starts to try each, and some bugs need a slow or a fast link."""
    return (1 + seed % _MAX_LATENCY_MS) * NS_PER_MS


def scenarios_of(test: ServiceTest, arguments: Mapping[str, st.SearchStrategy[Any]]) -> st.SearchStrategy[Scenario]:
    """Return the scenarios of a test, without faults.

    Raises:
        InputError: If a file or a command is missing, or a setting is wrong.
        UnavailableError: If the server of a preset is not installed.
    """
    system, resolved = test.system, _resolve(test)
    peers, services = _peers(system, resolved.configs, resolved.runtime), services_of(system)
    function = f"{resolved.module}:{test.bound_name()}"
    require_plain_arguments(test, arguments)
    django_settings = os.environ.get(DJANGO_SETTINGS) if "pytest_django" in sys.modules else None

    @st.composite
    def scenarios(draw: st.DrawFn) -> Scenario:
        start, seed = draw(starts()), draw(seeds())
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
    configs = _configs(system, {"python_path": _python_path(root)}, root, root, test_module="")
    configs[TEST_PEER]["python_path"] = []
    if system.directory:
        configs[TEST_PEER]["start_in_home"] = True  # its session goes to the directory from which pytest was called
    if runtime.kind == PROGRAM_KIND:
        forced = [name for name, service in system.services.items() if service.executable]
        needed = choose_runtime({peer: configs[peer] for peer in system.by_peer}, forced, root)
        if needed.kind != PROGRAM_KIND:
            raise UnavailableError(f"{needed.reason}. That needs executables: {runtime.reason}")
    return _peers(system, configs, runtime)


def runtime_of(test: ServiceTest) -> Runtime:
    """Return the runtime of a test's scenarios, with the reason for it."""
    return _resolve(test).runtime


class _Resolved(NamedTuple):
    """The name of a test's module, the settings of its peers as executables, and its runtime."""

    module: str
    configs: dict[str, dict[str, Any]]
    runtime: Runtime


def _resolve(test: ServiceTest) -> _Resolved:
    file, system = Path(test.namespace["__file__"]).resolve(), test.system
    root = next(folder for folder in file.parents if not folder.joinpath("__init__.py").exists())
    module = ".".join(file.relative_to(root).with_suffix("").parts)
    shared = {"python_path": _python_path(root), "thread_order": "drawn"}
    module_search.extend_search_path(shared["python_path"])
    configs = _configs(system, shared, file.parent, root, module)
    forced = [name for name, service in {**system.services, TEST_PEER: system.test}.items() if service.executable]
    # Only a run shows for certain. If the block is in another module, that run asks for `executable=True`.
    if "check_consistency" in file.read_text("utf-8", "replace") and system.services:
        return _Resolved(module, configs, Runtime(EXECUTABLE_KIND, "its module uses `check_consistency`"))
    return _Resolved(module, configs, choose_runtime(configs, forced, root))


def _configs(
    system: ServiceSystem, shared: dict[str, Any], folder: Path, root: Path, test_module: str
) -> dict[str, dict[str, Any]]:
    """Return the settings of all peers as executables. `test_module` is empty for an existing test."""
    if system.directory:
        if rule := objection_to_directory(str(folder.joinpath(system.directory))):
            raise ArgumentError("sim.system(directory)", f"{rule}. A relative path starts at the test module")
        directory = os.path.relpath(folder.joinpath(system.directory).resolve())
        # On the search path, a template finds the project's modules and imports their packages ahead.
        shared = shared | {"directory": directory, "python_path": [*dict.fromkeys((*shared["python_path"], directory))]}
    configs: dict[str, dict[str, Any]] = {
        peer: shared | _config(service, peer, system.peers(name), system, folder, root)
        for name, service in system.services.items()
        for peer in system.peers(name)
    }
    own = shared | _config(system.test, TEST_PEER, (TEST_PEER,), system, folder, root)
    if published := {peer: list(service.ports) for peer, service in system.by_peer.items() if service.ports}:
        own["forwarded_ports"] = published
    own["preload"] = as_tuple(own.get("preload", ()), "preload")
    configs[TEST_PEER] = with_runner(own, EXECUTABLE_KIND, test_module)
    return configs


def _peers(system: ServiceSystem, configs: dict[str, dict[str, Any]], runtime: Runtime) -> tuple[PeerDecl, ...]:
    if runtime.kind == PROGRAM_KIND:
        configs = {peer: as_program(config) for peer, config in configs.items()}
    else:
        for peer, service in system.by_peer.items():
            _require_command(peer, service, configs[peer])
    return _declare({peer: (runtime.kind, config) for peer, config in configs.items()})


def services_of(system: ServiceSystem) -> dict[str, ServiceDecl]:
    """Return the services of a system as the table `[test]` has them."""
    return {
        name: ServiceDecl(
            replicas=service.replicas,
            restart=service.restart,
            stop_grace_ns=service.stop_grace_seconds and service.stop_grace_seconds * NS_PER_S,
        )
        for name, service in system.services.items()
    }


def _declare(peers: Mapping[str, tuple[str, Mapping[str, Any]]]) -> tuple[PeerDecl, ...]:
    """Validate the settings of peers. An error names the service, because the user has written no scenario."""

    def of_service(match: re.Match[str]) -> str:
        return f"{service_of(list(peers)[int(match[1])])}.{'command' if match[2] else ''}"

    try:
        return declare_peers(peers, tick_ns=0)
    except ScenarioError as error:
        problems = [Problem(None, _PEER_FIELD.sub(of_service, field), rule) for _, field, rule in error.problems]
        raise ScenarioError(dict.fromkeys(problems)) from None


def _python_path(root: Path) -> list[str]:
    """Return the directories of the project that pytest has put on the search path. `simharness run` needs them too."""
    marked = (
        folder for folder in (root, *root.parents) if any(folder.joinpath(name).exists() for name in PROJECT_FILES)
    )
    projects = (next(marked, root), Path.cwd())
    folders = [Path(entry).resolve() for entry in sys.path if entry and not entry.startswith(sys.prefix)]
    own = [folder for folder in folders if any(map(folder.is_relative_to, projects)) and folder.is_dir()]
    # pytest also adds the folder of each other test module.
    needed = [folder for folder in own if root.is_relative_to(folder) or not any(folder.glob("test_*.py"))]
    return [os.path.relpath(folder) for folder in dict.fromkeys((root, *needed))]


def _config(
    service: Service, peer: str, replicas: Sequence[str], system: ServiceSystem, folder: Path, root: Path
) -> dict[str, Any]:
    """Return the settings of a peer as an executable."""

    def located(words: Sequence[str]) -> list[str]:
        return list(words) if system.directory else _with_script_path(words, folder, root)

    command = service_words(service.command(peer, replicas)) if callable(service.command) else service.command
    config = {
        **service.settings,
        "command": located(command),
        **_environment(system, service, folder),
    }
    if service.setup:
        config["setup"] = [located(words) for words in service.setup]
    if system.directory and service.usual_port is not None:  # the `data` of a preset is not that of the project
        config["start_in_home"] = True
    if isinstance(files := config.get("files"), Mapping):
        config["files"] = {target: source and _path(source, folder) for target, source in files.items()}
    return config


def _path(path: str, folder: Path) -> str:
    """Return a path of the user as a scenario has it: relative to the working directory."""
    return (
        os.path.relpath(folder.joinpath(path))
        if folder.joinpath(path).exists() and not Path(path).is_absolute()
        else str(path)
    )


def _with_script_path(words: Sequence[str], folder: Path, root: Path) -> list[str]:
    """Return a command that finds the Python scripts beside the test module, although it starts in another directory."""

    def in_shell(match: re.Match[str]) -> str:
        script = folder.joinpath(match[2] or "")
        # `PYTHONPATH` begins with `root`. So the scenario has no path of this machine.
        return f'{match[1]}"${{PYTHONPATH%%:*}}/{os.path.relpath(script, root)}"' if script.is_file() else match[0]

    if tuple(words[:2]) == ("sh", "-c"):
        return [_SCRIPT_IN_SHELL.sub(in_shell, word) for word in words]
    return [_path(word, folder) if index <= 1 and word.endswith(".py") else word for index, word in enumerate(words)]


def _environment(system: ServiceSystem, service: Service, folder: Path) -> dict[str, Any]:
    """Return the settings `env` and `env_files` of a peer. The file of a service wins over the `env` of the system."""
    paths = [_path(file, folder) for file in (system.env_file, service.env_file) if file is not None]
    overridden = {} if service.env_file is None else read_variables(paths[-1])
    env = {name: value for name, value in system.env.items() if name not in overridden} | dict(service.env)
    files = [{"path": path, "fingerprint": fingerprint(path)} for path in paths]
    return {"env": env, "env_files": files} if files else {"env": env}


def _require_command(peer: str, service: Service, config: Mapping[str, Any]) -> None:
    name = config["command"][0]
    if find_program(name, {"files": {}, **config}) is not None:
        return
    if service.install:
        raise UnavailableError(f"the command {name!r} of {peer} is not installed. To install it: {service.install}")
    advice = f" ({DIRECTORY_ADVICE})" if name.find("/") > 0 and "directory" not in config else ""
    raise ArgumentError(f"service {peer}", f"there is no command {name!r}. Correct it, or install it{advice}")
