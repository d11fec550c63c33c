"""Register Raft's host kinds, checks, property and planted bugs with the simulator.

The values are `module:name` references, so each module is imported only when it is needed.
"""

from typing import Final

from simharness.extension import Option, Plugin
from simharness.simulator.plugins.registry import LIBRARY

SYSTEM: Final = Plugin(
    kinds={
        "raft": "simharness.systems.raft.kind:KIND_SERVER",
        "raft_client": "simharness.systems.raft.kind:KIND_CLIENT",
    },
    checks={
        "leader_stays": "simharness.systems.raft.checks:leader_stays",
        "one_leader_per_term": "simharness.systems.raft.checks:one_leader_per_term",
        "same_commands_applied": "simharness.systems.raft.checks:same_commands_applied",
    },
    properties={
        "raft_under_faults": f"{LIBRARY}/raft/test_raft.py:RaftUnderFaults",
    },
    bugs="simharness.systems.raft.planted_bugs:BUGS",
    options={
        "bug": Option({"raft": "bugs", "raft_client": "bugs"}, "simharness.systems.raft.bugs:BUG_CLASSES", is_list=True)
    },
)
