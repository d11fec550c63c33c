"""Turn a service test into fault-free scenarios, with one peer per replica and one for the test.

`scenarios_of` serves `sim.test`, and `peers_of_pytest` serves `pytest --simulate`, which simulates
an ordinary pytest test. Both take three steps:

1. `peer_configs.py` computes each peer's settings as an *executable*, a traced Linux process.
2. One *runtime* is chosen for all peers: executables, or *programs*, which are Python code with a
   simulated standard library. `choose_runtime` prefers programs.
3. `_build_peers` converts the settings to that runtime, and validates them.

A scenario has two seeds. `Scenario.seed` governs the *start*, in which the services boot, and
`Scenario.test.seed` is mixed in when the test function begins. This lets different examples (runs
of the test) resume from one snapshot of the started services.
"""

import dataclasses
import os
import re
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.processes.executable.command import commands_of, find_program, objection_to_directory
from simharness.processes.net.names import service_of
from simharness.processes.shared.env_files import variables_of
from simharness.processes.shared.program_events import DIRECTORY_ADVICE, EXECUTABLE_KIND, PROGRAM_KIND
from simharness.processes.shared.service_events import TEST_PEER
from simharness.search.draws.numbers import ints, seeds
from simharness.search.scenario_parts import declare_peers, links
from simharness.search.unshared_imports import with_own_imports
from simharness.services.arguments import argument_text, require_plain_arguments
from simharness.services.drawn_settings import DrawnSettings, has_drawn_program
from simharness.services.peer_configs import PeerConfig, configs_for_pytest, configs_for_sim_test
from simharness.services.runtime import Runtime, as_program, choose_runtime
from simharness.services.shared.service_table import DJANGO_SETTINGS, ServiceDecl, ServiceTestDecl, table_of
from simharness.services.system.definitions import Service, ServiceSystem, ServiceTest
from simharness.simulator.scenario.links import LinkPolicy
from simharness.simulator.scenario.scenario import MeshDecl, PeerDecl, Scenario
from simharness.simulator.scenario_files.scenario_secrets import secrets_of_peers
from simharness.support.errors import ArgumentError, Problem, ScenarioError, UnavailableError
from simharness.support.units import NS_PER_MS, NS_PER_S

_PEER_FIELD: Final = re.compile(r"peers\[(?P<index>\d+)\]\.kind_config\.(?P<entry>entry)?")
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
    sources = dict(table_of(scenario).arguments if arguments is None else arguments)
    test = replace(table_of(scenario), seed=seed, latency_ns=_latency_ns(seed), arguments=sources)
    return replace(scenario, seed=start.seed, default_link=start.link, test=test)


def _latency_ns(seed: int) -> int:
    """Derive the link latency after the start from the example's seed.

    Some bugs need a slow or a fast link, and a search has too few starts to cover the range.
    """
    return (1 + seed % _MAX_LATENCY_MS) * NS_PER_MS


def scenarios_of(
    test: ServiceTest, arguments: Mapping[str, st.SearchStrategy[Any]], runtime: Runtime | None = None
) -> st.SearchStrategy[Scenario]:
    """Return the scenarios of a test, without faults. `runtime` defaults to `runtime_of(test)`.

    Raises:
        InputError: If a file or a command is missing, or a setting is wrong.
        UnavailableError: If the server of a preset is not installed.
    """
    system = test.system
    resolved = _resolve_test(test)
    peers = _build_peers(system, resolved.configs, runtime or runtime_of(test))
    secrets_of_peers(peers, test.bound_name())  # before a setup command can print one
    services = services_of(system)
    function = f"{resolved.module}:{test.bound_name()}"
    require_plain_arguments(test, arguments)
    # The test peer runs no pytest plugins, so pass on the settings module that pytest-django uses.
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
            peers=with_own_imports(peers),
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


def settings_of(test: ServiceTest, runtime: Runtime) -> DrawnSettings:
    """Return what draws the settings for the scenarios of a test.

    Raises:
        InputError: If a drawn program is missing.
    """

    def build_peers(system: ServiceSystem) -> tuple[PeerDecl, ...]:
        peers = _build_peers(system, _resolve_test(test, system).configs, runtime)
        secrets_of_peers(peers, test.bound_name())
        return peers

    configs = _resolve_test(test).configs
    return DrawnSettings(test.system, build_peers, lambda peer: variables_of(configs[peer]))


def peers_of_pytest(system: ServiceSystem, folder: str, runtime: Runtime) -> tuple[PeerDecl, ...]:
    """Return the peers of an ordinary test under `pytest --simulate`.

    The services find their files and modules from `folder`. The test finds its modules as pytest does.

    Raises:
        InputError: If a command is missing, or a setting is wrong.
        UnavailableError: If the server of a preset is not installed, or if a service cannot use `runtime`.
    """
    # Only executables have the `directory` setting. Start them in `folder`, if it is usable.
    if runtime.kind != PROGRAM_KIND and not objection_to_directory(folder):
        system = dataclasses.replace(system, directory=".")
    configs = configs_for_pytest(system, Path(folder))
    if runtime.kind == PROGRAM_KIND:
        # The caller has already chosen programs, so refuse any service that cannot be one.
        service_configs = {peer: configs[peer] for peer in system.by_peer}
        needed = choose_runtime(service_configs, _forced_executables(system.services), Path(folder))
        if needed.kind != PROGRAM_KIND:
            raise UnavailableError(f"{needed.reason}. That needs executables: {runtime.reason}")
    return _build_peers(system, configs, runtime)


def _forced_executables(services: Mapping[str, Service]) -> list[str]:
    return [name for name, service in services.items() if service.executable]


def runtime_of(test: ServiceTest) -> Runtime:
    """Return the runtime with which a test's search starts, and the reason for it."""
    resolved = _resolve_test(test)
    forced = _forced_executables({**test.system.services, TEST_PEER: test.system.test})
    for name in test.system.services:
        if has_drawn_program(test.system, name):
            return Runtime(EXECUTABLE_KIND, f"the program of {name} is drawn")
    return choose_runtime(resolved.configs, forced, resolved.import_root)


class _ResolvedTest(NamedTuple):
    """The name of a test's module, the directory from which it is imported, and its peers' settings as executables."""

    module: str
    import_root: Path
    configs: dict[str, PeerConfig]


def _resolve_test(test: ServiceTest, drawn_system: ServiceSystem | None = None) -> _ResolvedTest:
    file = Path(test.namespace["__file__"]).resolve()
    system = drawn_system or test.system
    # The module is imported from the directory above its outermost package.
    import_root = next(folder for folder in file.parents if not folder.joinpath("__init__.py").exists())
    module = ".".join(file.relative_to(import_root).with_suffix("").parts)
    configs = configs_for_sim_test(system, test_dir=file.parent, import_root=import_root, test_module=module)
    return _ResolvedTest(module, import_root, configs)


def _build_peers(system: ServiceSystem, configs: dict[str, PeerConfig], runtime: Runtime) -> tuple[PeerDecl, ...]:
    if runtime.kind == PROGRAM_KIND:
        return _declare_peers(runtime.kind, {peer: as_program(config) for peer, config in configs.items()})
    for peer, service in system.by_peer.items():
        for words in commands_of(configs[peer]):
            _require_program(words[0], peer, service, configs[peer])
    return _declare_peers(runtime.kind, configs)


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


def _declare_peers(kind: str, configs: Mapping[str, Mapping[str, Any]]) -> tuple[PeerDecl, ...]:
    """Declare the peers, rewording errors such as `peers[0].kind_config.entry` to the user's `api.command`."""

    def name_service_field(match: re.Match[str]) -> str:
        peer = list(configs)[int(match["index"])]
        field = "command" if match["entry"] else ""
        return f"{service_of(peer)}.{field}"

    try:
        return declare_peers({peer: (kind, config) for peer, config in configs.items()}, tick_ns=0)
    except ScenarioError as error:
        problems = [
            Problem(None, _PEER_FIELD.sub(name_service_field, field), rule) for _, field, rule in error.problems
        ]
        raise ScenarioError(dict.fromkeys(problems)) from None  # replicas repeat the same problem


def _require_program(name: str, peer: str, service: Service, config: PeerConfig) -> None:
    """Raise if a program that a peer runs is missing. With install instructions, the error skips the test."""
    if find_program(name, {"files": {}, **config}) is not None:
        return
    if service.install:
        raise UnavailableError(f"the command {name!r} of {peer} is not installed. To install it: {service.install}")
    is_relative_path = "/" in name and not name.startswith("/")
    advice = f" ({DIRECTORY_ADVICE})" if is_relative_path and "directory" not in config else ""
    raise ArgumentError(f"service {peer}", f"there is no command {name!r}. Correct it, or install it{advice}")
