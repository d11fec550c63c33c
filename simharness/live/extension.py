"""What this package adds to the core: the command `live`, and the page of a live run."""

from simharness.simulator.plugins.plugin import Plugin, Subcommand

PLUGIN = Plugin(
    commands={
        "live": Subcommand(
            "simharness.live.live_command",
            "run a scenario in real time, with processes and UDP sockets",
            "0 Pass, 1 Fail, 2 bad input, 3 Inconclusive or late ticks, 4 a process failed",
            purpose="run scenarios",
            runs_project_code=True,
        )
    },
    extended_commands={"view": "simharness.live.view_command"},
)
