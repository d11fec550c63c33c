"""Register the job supervisor with simharness: its host kind, assertions, sweep, bugs and command.

The parts are named by import path, so they are only loaded when they are used.
"""

from typing import Final

from simharness.extension import Option, Plugin, Subcommand

SYSTEM: Final = Plugin(
    kinds={"supervisor": "simharness.systems.supervisor.host:KIND"},
    assertions={
        "supervisor_invariants_hold": "simharness.systems.supervisor.assertions:SupervisorInvariantsHold",
        "supervisor_settles_within": "simharness.systems.supervisor.assertions:SupervisorSettlesWithin",
    },
    targets={"supervisor": "simharness.systems.supervisor.sweep:Worlds"},
    bugs="simharness.systems.supervisor.planted_bugs:BUGS",
    options={"bug": Option({"supervisor": "bugs"}, "simharness.systems.supervisor.config:SupervisorBug", is_list=True)},
    commands={
        "supervisor": Subcommand(
            "simharness.systems.supervisor.commands.supervisor",
            "job supervisor: replay a seed or a schedule",
            "0 equal, 1 different or an invariant is violated, 2 bad input",
        )
    },
)
