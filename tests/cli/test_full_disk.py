"""A write that the system refuses ends each command alike. A limit on the size of files stands in for a full disk."""

import subprocess

import pytest

from simharness.sweep.row_file import read_rows
from tests.cli.support import HOLDS, Terminal, command, environment
from tests.optional_packages import needs_packages


@pytest.mark.slow
@pytest.mark.parametrize(
    ("argv", "file"),
    [
        (("sweep", "gossip_flap", "--seeds", "0..40", "--jobs", "1", "--out", "rows"), "rows"),
        pytest.param(
            ("sweep", "supervisor", "--seeds", "0..300", "--jobs", "1", "--out", "rows"),
            "rows",
            marks=needs_packages("systems/supervisor"),
        ),
        (("replay", "x"), "/"),
        (("swim", "export", "--to", "production", "x", "--out", "x.tgz"), "x.tgz"),
    ],
)
def test_a_full_disk_is_bad_input(simharness: Terminal, argv: tuple[str, ...], file: str) -> None:
    """Exit code 2, file and rule; the rows so far are whole, and nothing else is left."""
    simharness.bundle("x", HOLDS, duration_ns=4_000_000_000)
    before = sorted(simharness.directory.rglob("*"))
    done = subprocess.run(
        ["/bin/sh", "-c", 'ulimit -f 4; exec "$@"', "sh", *command(*argv)],
        cwd=simharness.directory,
        env=environment() | {"PYTHONDONTWRITEBYTECODE": "1"},  # Python does not notice that it cut its own files
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stdout) == (2, ""), done.stderr
    assert done.stderr.startswith(f"file: {file}")
    assert done.stderr.endswith("field: (io)\nrule: File too large\n")
    left = [path for path in sorted(simharness.directory.rglob("*")) if path not in before]
    rows = simharness.directory / "rows"
    assert [path for path in left if path.name != ".simharness"] == ([rows] if file == "rows" else [])
    if file == "rows":
        assert rows.read_bytes().endswith(b"\n")
        assert [*read_rows(rows)[1]]
