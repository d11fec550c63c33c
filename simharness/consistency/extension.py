"""What this package adds to service tests. Any of them may reach `world.check_consistency`, so all of them get these parts."""

from simharness.simulator.plugins.plugin import Plugin

PLUGIN = Plugin(
    driver="simharness.consistency.driver_kind:DRIVER_KIND",
    hooks={
        "check_block": "simharness.consistency.guest.block:ConsistencyBlock",
        "failure": "simharness.consistency.findings.trial_failure:refine_failure",
        "service_search": "simharness.consistency.search:with_check",
        "story": "simharness.consistency.findings.trial_story:choose_story",
    },
)
