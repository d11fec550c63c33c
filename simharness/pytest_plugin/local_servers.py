"""Reads the configuration option `simharness_services`: the servers that existing tests expect on `localhost`."""

from dataclasses import replace

import pytest

from simharness.model.code_reference import load_reference
from simharness.model.errors import InputError
from simharness.pytest_plugin.session_state import SERVICES
from simharness.services.definitions import Service, system
from simharness.services.presets import PRESETS


def services_of_config(config: pytest.Config) -> dict[str, Service]:
    """Return the services that the configuration names, by host name. A preset without `ports` publishes its usual port.

    Raises:
        UsageError: If an entry is wrong, or if the services do not form a system.
    """
    services: dict[str, Service] = {}
    for entry in config.getini(SERVICES):
        name = entry.rpartition(":")[2]
        if name in services:
            raise pytest.UsageError(f"{SERVICES}: two entries have the name {name!r}. Remove or rename one")
        service = _load(entry, config)
        ports = service.ports or (() if service.usual_port is None else (service.usual_port,))
        services[name] = replace(service, ports=ports)
    try:
        system(**services)  # type: ignore[arg-type]  # it checks the names
    except InputError as error:
        raise pytest.UsageError(f"{SERVICES}: {error}") from None
    return services


def _load(entry: str, config: pytest.Config) -> Service:
    if entry in PRESETS:
        return PRESETS[entry]()
    if ":" not in entry:
        choices = f"{', '.join(PRESETS)}, or `module:name` of a `sim.service(...)`"
        raise pytest.UsageError(f"{SERVICES}: {entry!r} is no preset. Write {choices}")
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.syspath_prepend(config.rootpath)  # an entry means the same from each working directory
            service = load_reference(entry, installed_only=True)
    except InputError as error:
        raise pytest.UsageError(f"{SERVICES}: {entry!r} {error.problems[0].rule}") from None
    if not isinstance(service, Service):
        wanted = "the result of `sim.service(...)` or of a preset, such as `sim.postgres()`"
        raise pytest.UsageError(f"{SERVICES}: {entry!r} must be {wanted}, not a {type(service).__name__}")
    return service
