"""The commands of `simharness`. Systems add their own."""

from typing import Final

from simharness.system import Command

JUDGED: Final = "0 all Pass, 1 a Fail, 2 bad input, 3 nothing worse than Inconclusive"
WRITTEN: Final = "0 written, 2 bad input"

COMMANDS: Final = {
    "new": Command(
        "simharness.cli.new_command",
        "write a small project: a host with a planted bug, a property that finds it, a scenario",
        WRITTEN,
    ),
    "run": Command(
        "simharness.cli.run_command",
        "run scenario files, write their bundles, print verdicts with evidence",
        f"{JUDGED}, 4 engine abort",
    ),
    "live": Command(
        "simharness.cli.live_command",
        "run a scenario in real time: one process a peer, real UDP sockets on loopback",
        f"{JUDGED}, or too late a tick for the run to be believed, 4 a process failed",
    ),
    "check": Command(
        "simharness.cli.check_command", "validate scenario files without running them", "0 sound, 2 bad input"
    ),
    "eval": Command("simharness.cli.eval_command", "judge a bundle again and rewrite its verdicts.json", JUDGED),
    "replay": Command(
        "simharness.cli.replay_command",
        "run a bundle's scenario again and compare the digests",
        "0 the same digest, 1 another, 2 bad input, 4 engine abort",
    ),
    "diff": Command(
        "simharness.cli.diff_command",
        "show where the events of two bundles first differ",
        "0 equal, 1 a difference, 2 bad input",
    ),
    "shrink": Command(
        "simharness.cli.shrink_command",
        "shrink a failing scenario file to a local minimum that fails in the same way, only ever gentler",
        "0 a minimum was reached, 2 bad input, or nothing fails, 3 the runs were used up before",
    ),
    "explain": Command(
        "simharness.cli.explain_command",
        "tell which faults a failure needs, and from when on it was certain",
        "0 explained, 2 bad input, or nothing fails",
    ),
    "sweep": Command(
        "simharness.cli.sweep_command",
        "run the scenarios of many seeds at full engine speed, without Hypothesis",
        "0 clean, 1 a violation, or lost determinism, 2 bad input, 3 something Inconclusive, or never met, 4 a run aborted",
    ),
    "bugs": Command(
        "simharness.cli.bugs_command",
        "check that each planted bug is found; or that your tests notice each patch of a directory",
        "0 all found or exempt, or all patches noticed, 1 a bug was not found, or not as expected, 2 bad input",
    ),
    "view": Command(
        "simharness.cli.view_command",
        "run a scenario, or that of a bundle, again and write one HTML page of what happened",
        WRITTEN,
    ),
    "watch": Command(
        "simharness.cli.watch_command",
        "run a scenario or a property again whenever a source file changes",
        "2 bad input, 130 when it is interrupted",
    ),
}
"""The exit codes are all that a command can give, but for 130, which Ctrl-C gives with each."""
