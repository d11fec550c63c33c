"""Reads the configuration option `simharness_services`: the servers that existing tests expect on `localhost`."""

from collections.abc import Mapping
from dataclasses import replace
from inspect import getfullargspec
from typing import Final

import pytest

from simharness.pytest_plugin.session_state import SERVICES
from simharness.services.system.definitions import Service, ServiceSystem, system
from simharness.services.system.presets import PRESETS
from simharness.support.code_reference import load_reference
from simharness.support.errors import InputError

_KEYWORDS: Final = getfullargspec(system).kwonlyargs


def system_of_config(config: pytest.Config, env: Mapping[str, str]) -> ServiceSystem:
    """Return the services that the configuration names. `env` has the variables of the test, and wins over those of presets.

    A preset without `ports` publishes its usual port.

    Raises:
        UsageError: If an entry is wrong, or if the services do not form a system.
    """
    services: dict[str, Service] = {}
    for entry in config.getini(SERVICES):
        name = entry.rpartition(":")[2]
        if name in services:
            raise pytest.UsageError(f"{SERVICES}: two entries have the name {name!r}. Remove or rename one")
        if name in _KEYWORDS:
            raise pytest.UsageError(f"{SERVICES}: {entry!r}: {name!r} is an option of `sim.system`. Rename the service")
        service = _load(entry, config)
        ports = service.ports or (() if service.usual_port is None else (service.usual_port,))
        services[name] = replace(service, ports=ports)
        env = {**service.client_env, **env}
    try:
        return system(test={"env": env}, **services)  # type: ignore[arg-type]  # no name is a keyword
    except InputError as error:
        raise pytest.UsageError(f"{SERVICES}: {error}") from None


def _load(entry: str, config: pytest.Config) -> Service:
    if entry in PRESETS:
        return PRESETS[entry]()
    if ":" not in entry:
        choices = f"{', '.join(PRESETS)}, or `module:name` of a `sim.service(...)`"
        raise pytest.UsageError(f"{SERVICES}: {entry!r} is not a preset. Write {choices}")
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.syspath_prepend(config.rootpath)  # an entry means the same from each working directory
            patch.chdir(config.rootpath)
            service = load_reference(entry, installed_only=True)
    except InputError as error:
        raise pytest.UsageError(f"{SERVICES}: {entry!r} {error.problems[0].rule}") from None
    if not isinstance(service, Service):
        wanted = "the result of `sim.service(...)` or of a preset, such as `sim.postgres()`"
        raise pytest.UsageError(f"{SERVICES}: {entry!r} must be {wanted}, not a {type(service).__name__}")
    return service
