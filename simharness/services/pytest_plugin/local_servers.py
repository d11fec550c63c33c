"""Reads the ini option `simharness_services`: the servers that tests expect on `localhost`.

`pytest --simulate` starts these servers inside the simulation. Each entry is either a built-in
preset, such as `postgres`, or a `module:name` reference to a service that the project defines.
"""

from collections.abc import Mapping
from dataclasses import replace
from inspect import getfullargspec
from typing import Final

import pytest

from simharness.services.pytest_plugin.settings import SERVICES_INI
from simharness.services.system.definitions import Service, ServiceSystem, system
from simharness.services.system.presets import PRESETS
from simharness.support.code_reference import load_reference
from simharness.support.errors import InputError

_RESERVED_NAMES: Final = getfullargspec(system).kwonlyargs
"""Services are passed to `system` as keyword arguments, so they cannot have these names."""


def system_of_config(config: pytest.Config, env: Mapping[str, str]) -> ServiceSystem:
    """Return the system that consists of the configured services and the test.

    `env` holds the test's environment variables. They take precedence over the variables that a
    service provides for its clients. A preset without `ports` publishes its usual port.

    Raises:
        UsageError: If an entry is wrong, or if the services do not form a system.
    """
    services: dict[str, Service] = {}
    for entry in config.getini(SERVICES_INI):
        name = entry.rpartition(":")[2]
        if name in services:
            raise pytest.UsageError(f"{SERVICES_INI}: two entries have the name {name!r}. Remove or rename one")
        if name in _RESERVED_NAMES:
            raise pytest.UsageError(
                f"{SERVICES_INI}: {entry!r}: {name!r} is an option of `sim.system`. Rename the service"
            )
        service = _load_service(entry, config)
        ports = service.ports
        if not ports and service.usual_port is not None:
            ports = (service.usual_port,)
        services[name] = replace(service, ports=ports)
        env = {**service.client_env, **env}
    try:
        return system(test={"env": env}, **services)  # type: ignore[arg-type]  # no name is a keyword
    except InputError as error:
        raise pytest.UsageError(f"{SERVICES_INI}: {error}") from None


def _load_service(entry: str, config: pytest.Config) -> Service:
    if entry in PRESETS:
        return PRESETS[entry]()
    if ":" not in entry:
        choices = f"{', '.join(PRESETS)}, or `module:name` of a `sim.service(...)`"
        raise pytest.UsageError(f"{SERVICES_INI}: {entry!r} is not a preset. Write {choices}")
    try:
        with pytest.MonkeyPatch.context() as patch:
            # Resolve the entry from the project root, wherever pytest was started.
            patch.syspath_prepend(config.rootpath)
            patch.chdir(config.rootpath)
            service = load_reference(entry, installed_only=True)
    except InputError as error:
        raise pytest.UsageError(f"{SERVICES_INI}: {entry!r} {error.problems[0].rule}") from None
    if not isinstance(service, Service):
        wanted = "the result of `sim.service(...)` or of a preset, such as `sim.postgres()`"
        raise pytest.UsageError(f"{SERVICES_INI}: {entry!r} must be {wanted}, not a {type(service).__name__}")
    return service
