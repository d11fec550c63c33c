"""The check refines service tests, so its driver and its hooks come last."""

from simharness.consistency.driver_kind import DRIVER_KIND
from simharness.consistency.extension import PLUGIN
from simharness.services.extension import PLUGIN as SERVICES
from simharness.simulator.plugins.driver_kind import driver_kind
from simharness.simulator.plugins.registry import driver_plugins


def test_the_check_follows_the_plugin_whose_driver_it_extends() -> None:
    assert driver_plugins() == (SERVICES, PLUGIN)
    assert driver_kind() is DRIVER_KIND
