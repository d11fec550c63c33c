"""The entry point of Raft."""

from typing import Final

from simharness.extension import Option, Plugin
from simharness.simulator.plugins.registry import LIBRARY

SYSTEM: Final = Plugin(
    kinds={
        "raft": "simharness.systems.raft.kind:KIND_SERVER",
        "raft_client": "simharness.systems.raft.kind:KIND_CLIENT",
    },
    properties={
        "raft_under_faults": f"{LIBRARY}/raft/test_raft.py:RaftUnderFaults",
    },
    bugs="simharness.systems.raft.planted_bugs:BUGS",
    options={
        "bug": Option({"raft": "bugs", "raft_client": "bugs"}, "simharness.systems.raft.bugs:BUG_CLASSES", is_list=True)
    },
)
