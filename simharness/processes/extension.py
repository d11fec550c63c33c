"""What this package adds to the core: the host kinds `program` and `executable`, and all that they need."""

from simharness.simulator.plugins.plugin import Plugin

PLUGIN = Plugin(
    kinds={
        "program": "simharness.processes.program.kind:KIND",
        "executable": "simharness.processes.executable.kind:KIND",
    },
    assertions={"stalls_occur": "simharness.processes.faults.stalls_occur:StallsOccur"},
    faults={
        "stall": "simharness.processes.faults.delays:Stall",
        "connection_reset": "simharness.processes.faults.sockets:ConnectionReset",
        "connection_drop": "simharness.processes.faults.sockets:ConnectionDrop",
        "dns_failure": "simharness.processes.faults.sockets:DnsFailure",
        "dns_delay": "simharness.processes.faults.sockets:DnsDelay",
        "slow_disk": "simharness.processes.faults.delays:SlowDisk",
    },
    hooks={
        "decode_event": "simharness.processes.shared.program_events:untagged",
        "coverage": "simharness.processes.coverage:add_coverage",
        "failure": "simharness.processes.report.failure:refine_failure",
        "describe_event": "simharness.processes.report.event_roles:describe_event",
        "report_errors": "simharness.processes.report.unexplained_errors:report_errors",
        "story": "simharness.processes.report.process_story:choose_story",
        "fault_timing": "simharness.processes.faults.timing:ProgramTiming",
        "job_context": "simharness.processes.host.measured_coverage:CoverageOfJobs",
    },
    extended_commands={
        "run": "simharness.processes.commands.run_command",
        "replay": "simharness.processes.commands.replay_command",
        "watch": "simharness.processes.commands.watch_command",
    },
)
