"""What this package adds to the core: the table `[test]`, and all that service tests need."""

from simharness.simulator.plugins.plugin import Plugin

PLUGIN = Plugin(
    driver="simharness.services.driver_kind:DRIVER_KIND",
    hooks={
        "coverage": "simharness.services.coverage:add_coverage",
        "failure": "simharness.services.failure:refine_failure",
    },
)
