"""What this package adds to the core: the host kinds `program` and `executable`, and all that they need."""

from simharness.simulator.plugins.plugin import Plugin

PLUGIN = Plugin(
    kinds={
        "program": "simharness.processes.program.kind:KIND",
        "executable": "simharness.processes.executable.kind:KIND",
    },
    assertions={"stalls_occur": "simharness.processes.faults.stalls_occur:StallsOccur"},
    hooks={
        "decode_event": "simharness.processes.shared.program_events:untagged",
        "coverage": "simharness.processes.coverage:add_coverage",
        "failure": "simharness.processes.report.failure:refine_failure",
        "job_context": "simharness.processes.host.measured_coverage:CoverageOfJobs",
    },
)
