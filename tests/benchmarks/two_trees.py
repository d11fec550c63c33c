"""The speed of one tree against another, such as an older commit.

`python -m tests.benchmarks.two_trees OLD NEW [WORK...]` takes two folders that each hold `simharness/`, `tests/` and `scenarios/`.
Both work at the same time on one core, so a machine whose speed varies slows both alike. It needs Linux.
"""

import os
import subprocess
import sys
from statistics import median
from typing import Final

LIBRARIES: Final = "import argparse, hashlib, pathlib, shutil, tomllib, msgspec, orjson, siphash24, tomli_w"
"""What every run loads besides this package."""
_COMMAND: Final = """
import subprocess, tempfile
def command(*words):
    done = subprocess.run([sys.executable, "-m", "simharness", *words], capture_output=True)
    assert done.returncode in (0, 1) and b"Traceback" not in done.stderr, done.stderr
def run(file, *options):
    with tempfile.TemporaryDirectory() as place:
        command("run", f"scenarios/{file}.toml", "--out", f"{place}/bundle", *options)
"""
WORK: Final = {
    "echo": "scenario = loaded(echo_text(8, 10**9, records=False))\ndef work(): run_dropping(scenario)",
    "swim": """
scenario = loaded(swim_text(200, 60 * 10**9, snapshots=False))
def work():
    with scratch() as bundles: bundles.run_recording(scenario)
""",
    "start": _COMMAND + "def work(): run('parity/reference', '--json')",
    "flap": _COMMAND + "def work(): run('reproduction/gossip_flap')",
    "training": _COMMAND + "def work(): command('sweep', 'training', '--seeds', '1..5', '--jobs', '1')",
    "supervisor": _COMMAND + "def work(): command('sweep', 'supervisor', '--seeds', '0..200', '--jobs', '1')",
}
"""Source code that defines `work`. It is text, because each tree runs it with its own modules."""
_LIBRARIES_ALONE: Final = _COMMAND + f"def work(): subprocess.run([sys.executable, '-c', {LIBRARIES!r}], check=True)"

_REPEAT: Final = """
import resource, sys, time
from tests.benchmarks.meshes import *
{work}
def used(): return time.process_time() + sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
end = time.monotonic() + {seconds}
while True:
    before = used()
    work()
    print(used() - before)
    if time.monotonic() > end: break
"""


def seconds_of(*works: tuple[str, str], for_s: int = 20) -> list[float]:
    """Repeat all works at once, each in its tree. Return the median processor seconds of each."""
    commands = [([sys.executable, "-c", _REPEAT.format(work=work, seconds=for_s)], tree) for work, tree in works]
    processes = [subprocess.Popen(words, cwd=tree, stdout=subprocess.PIPE, text=True) for words, tree in commands]
    return [median(map(float, process.communicate()[0].split())) for process in processes]


def _write(name: str, old: float, new: float) -> None:
    sys.stdout.write(f"{name:<16} old {old:7.3f} s  new {new:7.3f} s  {old / new:.2f} times as fast\n")
    sys.stdout.flush()


if __name__ == "__main__":
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    for name in sys.argv[3:] or WORK:
        works = [(WORK[name], tree) for tree in sys.argv[1:3]]
        old, new, *libraries = seconds_of(*works, *([(_LIBRARIES_ALONE, sys.argv[2])] if name == "start" else []))
        _write(name, old, new)
        for floor in libraries:
            _write("  less libraries", old - floor, new - floor)
