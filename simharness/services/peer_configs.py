"""Translate the services of `sim.system(...)` into each peer's settings, for `scenarios.py`.

A peer is one replica of a service, or the *test peer*, which runs the test function. The settings
here always describe a Linux executable; the caller converts them if it uses another runtime.

Paths have three bases. For example, if pytest runs in `/repo`, and the test is in the package `/repo/tests/shop`:

    base                example            paths that start there
    test_dir            /repo/tests/shop   those that the user writes: "api.py"
    working directory   /repo              those in a scenario: "tests/shop/api.py"
    import_root         /repo/tests        scripts in a scenario's shell commands: "shop/api.py"

A scenario stores relative paths so that a saved file works on other machines.

`_ConfigBuilder._peer_config` merges the settings of a peer. `_StartDirectory` has all that depends on
`sim.system(directory=...)`.
"""

import dataclasses
import os
import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, Literal, TypedDict, cast

from simharness.processes.executable.command import objection_to_directory
from simharness.processes.net.names import service_of
from simharness.processes.shared import module_search
from simharness.processes.shared.env_files import fingerprint, variables_of
from simharness.processes.shared.program_events import EXECUTABLE_KIND
from simharness.processes.shared.service_events import TEST_PEER
from simharness.services.scenario_file.runner_settings import with_runner
from simharness.services.shared.commands import COMMAND_PORT
from simharness.services.shared.service_table import PROJECT_FILES
from simharness.services.system.definitions import Service, ServiceSystem, as_tuple, service_words
from simharness.services.system.settings import strategies_in
from simharness.simulator.scenario_files.scenario_secrets import strings_in
from simharness.support.env_file import read_variables
from simharness.support.errors import ArgumentError
from simharness.support.secret_sources import variables_read_for

_SCRIPT_IN_SHELL: Final = re.compile(r"\A#.*|(?P<python>\bpython3? +)(?P<script>[\w.][\w./-]*\.py)\b")
"""Matches `python script.py` in a shell command. The first alternative consumes a leading
comment, which is the command's title and must not be rewritten."""
_IMPORT_ROOT_IN_SHELL: Final = "${PYTHONPATH%%:*}"
"""The shell expands this to PYTHONPATH up to its first colon. A peer's PYTHONPATH starts with the absolute
paths of `python_path`, so the result is `import_root`. This keeps absolute paths out of the scenario."""


class PeerConfig(TypedDict, total=False):
    """The settings that this module computes. The user's other `Service.settings` pass through."""

    command: list[str]
    commands: dict[str, list[str]]
    """Commands that `world.run` starts, by name."""
    command_port: int
    setup: list[list[str]]
    """Commands to run before `command`."""
    env: dict[str, str]
    env_files: list[dict[str, str]]
    files: dict[str, str]
    """Maps paths on the peer's disk to their real sources."""
    directory: str
    """The real directory in which the commands start, unless `start_in_home` is set."""
    start_in_home: bool
    python_path: list[str]
    preload: Sequence[str]
    """Modules to import once, in the template process from which peers are forked."""
    thread_order: Literal["first", "drawn"]
    """Which thread runs next: the one that has waited longest (the default), or a random one."""
    forwarded_ports: dict[str, list[int]]
    """The ports of other peers that this peer can reach at `localhost`."""


def configs_for_sim_test(
    system: ServiceSystem, *, test_dir: Path, import_root: Path, test_module: str
) -> dict[str, PeerConfig]:
    """Return the settings of a `@sim.test`, by peer. This also adds their `python_path` to `sys.path`."""
    defaults = PeerConfig(python_path=_python_path(import_root), thread_order="drawn")
    module_search.extend_search_path(defaults["python_path"])
    start_directory = _StartDirectory(system, test_dir, import_root)
    configs = _ConfigBuilder(system, test_dir, start_directory).build(defaults, test_module)
    # The test peer imports the test module again, so it needs the shell variables from which the system was built.
    if read := variables_read_for("\n".join([*strings_in(configs), *_reprs_of_strategies(system)])):
        given = variables_of(configs[TEST_PEER])
        configs[TEST_PEER]["env"] |= {name: value for name, value in read.items() if name not in given}
    return configs


def _reprs_of_strategies(system: ServiceSystem) -> Iterator[str]:
    """Yield texts that have the values of the settings, whether or not they are drawn."""
    for name, service in system.services.items():
        replicas = system.peers(name)
        commands = [service.command(peer, replicas) for peer in replicas] if callable(service.command) else []
        arguments = {} if service.recipe is None else service.recipe.arguments
        yield from [repr(strategy) for _, strategy in strategies_in([arguments, *commands])]


def configs_for_pytest(system: ServiceSystem, folder: Path) -> dict[str, PeerConfig]:
    """Return the settings of an ordinary test under `pytest --simulate`, by peer."""
    defaults = PeerConfig(python_path=_python_path(folder))
    start_directory = _StartDirectory(system, test_dir=folder, import_root=folder)
    configs = _ConfigBuilder(system, folder, start_directory).build(defaults, test_module="")
    # The test peer runs its own pytest session, which finds the test's modules and changes to the
    # directory from which pytest was called.
    configs[TEST_PEER]["python_path"] = []
    configs[TEST_PEER].update(start_directory.home_settings())
    return configs


@dataclasses.dataclass(frozen=True)
class _StartDirectory:
    """Where commands start: in `system.directory` if it is set, and otherwise in each peer's home directory."""

    system: ServiceSystem
    test_dir: Path
    import_root: Path
    """Where the test module is imported from. It must be the first entry of `python_path`."""

    def common_settings(self, python_path: Sequence[str]) -> PeerConfig:
        """Return the settings that all peers need to start there."""
        if not self.system.directory:
            return {}
        path = self.test_dir.joinpath(self.system.directory)
        if rule := objection_to_directory(str(path)):
            raise ArgumentError("sim.system(directory)", f"{rule}. A relative path starts at the test module")
        directory = os.path.relpath(path.resolve())
        # With the directory on its search path, the template process can find the project's modules
        # and preload the packages that they import.
        return PeerConfig(directory=directory, python_path=list(dict.fromkeys((*python_path, directory))))

    def home_settings(self) -> PeerConfig:
        """Return the additional settings of a peer that must always start in its home directory."""
        return PeerConfig(start_in_home=True) if self.system.directory else {}

    def locate_scripts(self, words: Sequence[str]) -> list[str]:
        """Return a command that finds its Python scripts. In `system.directory`, it already does so as written."""
        if self.system.directory:
            return list(words)
        return _with_script_path(words, self.test_dir, self.import_root)


@dataclasses.dataclass(frozen=True)
class _ConfigBuilder:
    """Builds each config in layers: defaults, the start directory, then the service. Later layers win."""

    system: ServiceSystem
    test_dir: Path
    start_directory: _StartDirectory

    def build(self, defaults: PeerConfig, test_module: str) -> dict[str, PeerConfig]:
        """Return the settings of all peers. `test_module` is empty under `pytest --simulate`."""
        common = defaults | self.start_directory.common_settings(defaults["python_path"])
        configs: dict[str, PeerConfig] = {}
        for peer, service in self.system.by_peer.items():
            configs[peer] = self._peer_config(common, service, peer, self.system.peers(service_of(peer)))
        configs[TEST_PEER] = self._test_peer_config(common, test_module)
        return configs

    def _test_peer_config(self, common: PeerConfig, test_module: str) -> PeerConfig:
        """Configure the test peer like a service whose command is our test runner."""
        config = self._peer_config(common, self.system.test, TEST_PEER, replicas=(TEST_PEER,))
        published_ports = {peer: list(service.ports) for peer, service in self.system.by_peer.items() if service.ports}
        if published_ports:
            config["forwarded_ports"] = published_ports
        config["preload"] = as_tuple(config.get("preload", ()), "preload")
        return cast("PeerConfig", with_runner(config, EXECUTABLE_KIND, test_module))

    def _peer_config(self, common: PeerConfig, service: Service, peer: str, replicas: Sequence[str]) -> PeerConfig:
        """Merge the settings of one peer. Each step replaces whole values, even lists such as `python_path`."""
        command = service_words(service.command(peer, replicas)) if callable(service.command) else service.command
        config = common.copy()
        config.update(cast("PeerConfig", service.settings))  # validated later, when the peers are declared
        config["command"] = self.start_directory.locate_scripts(command)
        config.update(_environment(self.system, service, self.test_dir))
        config.update(self._additional_commands(service))
        config.update(self._files(service))
        is_preset = service.usual_port is not None  # a ready-made server, such as PostgreSQL
        if is_preset:
            # The server's `data` directory must not collide with one in the project.
            config.update(self.start_directory.home_settings())
        return config

    def _additional_commands(self, service: Service) -> PeerConfig:
        locate_scripts = self.start_directory.locate_scripts
        config = PeerConfig()
        if service.commands:
            config["commands"] = {name: locate_scripts(words) for name, words in service.commands.items()}
            config["command_port"] = COMMAND_PORT
        if service.setup:
            config["setup"] = [locate_scripts(words) for words in service.setup]
        return config

    def _files(self, service: Service) -> PeerConfig:
        files = service.settings.get("files")
        if not isinstance(files, Mapping):
            return {}
        sources = {target: _scenario_path(path, self.test_dir) if path else path for target, path in files.items()}
        return PeerConfig(files=sources)


def _python_path(import_root: Path) -> list[str]:
    """Return `import_root` and the project's directories on `sys.path`, so that a scenario replays outside pytest."""
    project_root = _find_project_root(import_root)
    folders = [import_root]
    for entry in sys.path:
        if not entry or entry.startswith(sys.prefix):
            continue
        folder = Path(entry).resolve()
        is_in_project = folder.is_relative_to(project_root) or folder.is_relative_to(Path.cwd())
        if not is_in_project or not folder.is_dir():
            continue
        # pytest also adds the folders of the other test modules that it collects.
        is_for_other_tests = not import_root.is_relative_to(folder) and any(folder.glob("test_*.py"))
        if not is_for_other_tests:
            folders.append(folder)
    return [os.path.relpath(folder) for folder in dict.fromkeys(folders)]


def _find_project_root(import_root: Path) -> Path:
    for folder in (import_root, *import_root.parents):
        if any(folder.joinpath(name).exists() for name in PROJECT_FILES):
            return folder
    return import_root


def _scenario_path(path: str, test_dir: Path) -> str:
    """Make a path that exists under `test_dir` relative to the working directory. Leave others unchanged."""
    if test_dir.joinpath(path).exists() and not Path(path).is_absolute():
        return os.path.relpath(test_dir.joinpath(path))
    return str(path)


def _with_script_path(words: Sequence[str], test_dir: Path, import_root: Path) -> list[str]:
    """Rewrite the Python script paths in a command, since the command does not start in `test_dir`.

    With the directories of the example at the top of this module:

        python api.py           becomes   python tests/shop/api.py
        sh -c 'python api.py'   becomes   sh -c 'python "${PYTHONPATH%%:*}/shop/api.py"'
    """

    def rewrite_script_path(match: re.Match[str]) -> str:
        if match["script"] is None:  # the leading comment
            return match[0]
        script = test_dir.joinpath(match["script"])
        if not script.is_file():
            return match[0]
        python = match["python"]
        return f'{python}"{_IMPORT_ROOT_IN_SHELL}/{os.path.relpath(script, import_root)}"'

    if tuple(words[:2]) == ("sh", "-c"):
        return [_SCRIPT_IN_SHELL.sub(rewrite_script_path, word) for word in words]
    # A script is either the command itself or the interpreter's first argument.
    return [
        _scenario_path(word, test_dir) if index <= 1 and word.endswith(".py") else word
        for index, word in enumerate(words)
    ]


def _environment(system: ServiceSystem, service: Service, test_dir: Path) -> PeerConfig:
    """Return a peer's `env` and `env_files` settings.

    From lowest to highest priority: the system's file, the system's `env`, the service's file and
    the service's `env`. A peer applies `env` after all files, so we leave out the system's
    variables that the service's file sets.
    """
    paths = [_scenario_path(file, test_dir) for file in (system.env_file, service.env_file) if file is not None]
    overridden = {} if service.env_file is None else read_variables(paths[-1])
    env = {name: value for name, value in system.env.items() if name not in overridden} | dict(service.env)
    files = [{"path": path, "fingerprint": fingerprint(path)} for path in paths]
    return {"env": env, "env_files": files} if files else {"env": env}
