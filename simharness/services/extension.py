"""What this package adds to the core: the table `[test]`, and all that service tests need."""

from simharness.simulator.plugins.plugin import Plugin, Subcommand

PLUGIN = Plugin(
    driver="simharness.services.driver_kind:DRIVER_KIND",
    faults={
        "operator_action": "simharness.services.shared.operator_faults:OperatorAction",
        "upgrade": "simharness.services.shared.operator_faults:Upgrade",
    },
    hooks={
        "coverage": "simharness.services.coverage:add_coverage",
        "examination": "simharness.services.examination:examine",
        "failure": "simharness.services.failure:refine_failure",
        "story": "simharness.services.cluster_story:choose_story",
    },
    commands={
        "doctor": Subcommand(
            "simharness.services.commands.doctor_command",
            "check that executables can run, and list installed servers",
            "0 executables can run, 2 bad input or they cannot",
            purpose="get started",
        )
    },
    extended_commands={"new": "simharness.services.commands.new_command"},
)
