"""Reads the code blocks of the documentation, and follows a page as a reader does.

The line before each block is a marker, `<!-- KIND: NAME -->`:

- `file: PATH`: the reader saves the block as this file.
- `edit: PATH`: the block is a diff without line numbers, which the reader applies to this file.
- `play: NAME`: the reader types the commands, and sees the output.
- `from: PATH`: the block is a part of this file, of the reader's or else of the repository.
- Any other kind: a test that names the page reads the block.

A reader starts in an empty directory, or in a copy of the repository if the page has the line `<!-- in a clone -->`.
A page with the line `<!-- needs: PACKAGE -->` is skipped without that package.
With the line `<!-- starts as: PATH -->`, the reader starts in a copy of that example.
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parent.parent
PAGES = [
    path.relative_to(ROOT).as_posix()
    for pattern in ("*.md", "docs/**/*.md", "examples/**/README.md")
    for path in sorted(ROOT.glob(pattern))
    if ".pytest_cache" not in path.parts
]
STEPS = ("file", "edit", "play", "from")
WITH_SERVERS = {
    "docs/tutorials/postgres.md": (("postgres", "psql"), ("psycopg",)),
    "docs/how-to/debug_a_cluster.md": (("etcd", "etcdctl"), ()),
    "docs/how-to/run_real_servers.md": (("redis-server", "redis-cli"), ()),
}
"""The pages that need servers and packages. The tests of executables follow them."""
_FENCE = re.compile(r"^```(?P<language>\S*)$")
_PROGRESS = re.compile(r"^simharness: .*\n(?:  .*\n)*", re.MULTILINE)  # a slower machine prints more of it
_MARKER = re.compile(r"^<!-- (?P<kind>[a-z]+): (?P<name>.+) -->$")


class Block(NamedTuple):
    """One fenced block. `kind` and `name` come from the marker on the line before, both empty if there is none."""

    kind: str
    name: str
    language: str
    text: str
    line: int


def blocks(document: str) -> list[Block]:
    """Return every fenced block of a document of this repository, in order; `line` counts from 1 and is that of the fence."""
    lines = ROOT.joinpath(document).read_text(encoding="utf-8").splitlines()
    found: list[Block] = []
    start: int | None = None
    for number, line in enumerate(lines):
        fence = _FENCE.match(line)
        if start is not None:
            if line == "```":
                before = _MARKER.match(lines[start - 1]) if start else None
                kind, name = (before["kind"], before["name"]) if before else ("", "")
                opening = _FENCE.match(lines[start])
                assert opening is not None
                text = "".join(f"{inner}\n" for inner in lines[start + 1 : number])
                found.append(Block(kind, name, opening["language"], text, start + 1))
                start = None
        elif fence is not None:
            start = number
    assert start is None, f"{document}: the block at line {start} never ends"
    return found


def block(document: str, kind: str, name: str) -> Block:
    """Return the one block with this marker."""
    (found,) = [item for item in blocks(document) if (item.kind, item.name) == (kind, name)]
    return found


class Typed(NamedTuple):
    """One line of a console block: what is typed, how it exits, what it prints (`...` stands for anything)."""

    command: str
    code: int
    output: tuple[str, ...]


def typed(text: str) -> list[Typed]:
    """Return the commands of a console block. `# exits with N` at the end of a line is a comment to the shell too."""
    found: list[Typed] = []
    for line in text.splitlines():
        if line.startswith("$ "):
            code = re.search(r" # exits with (\d+)$", line)
            found.append(Typed(line.removeprefix("$ "), int(code[1]) if code else 0, ()))
        else:
            found[-1] = found[-1]._replace(output=(*found[-1].output, line))
    return found


def pattern(lines: tuple[str, ...]) -> str:
    """Return the regular expression of a printed output; a line of `...` alone stands for any number of lines."""
    first, *others = "".join(line if line == "..." else f"{line}\n" for line in lines).split("...")
    # The first match of each part is as good as any other. Without atomic groups, a mismatch takes exponential time.
    return re.escape(first) + "".join(f"(?>.*?{re.escape(part)})" for part in others) + ".*"


def play(text: str, directory: Path, package_root: Path = ROOT) -> Path:
    """Type the commands of a console block. Return the directory in which they end.

    Each exits and prints as it is shown, and writes nothing but progress to standard error.
    """
    lines = typed(text)
    assert lines
    with tempfile.TemporaryDirectory() as commands:
        for name, arguments in (("simharness", "-m simharness"), ("pytest", "-P -m pytest"), ("python", "")):
            script = Path(commands, name)
            script.write_text(f'#!/bin/sh\nexec "{sys.executable}" {arguments} "$@"\n', encoding="utf-8")
            script.chmod(0o755)
        path = os.pathsep.join((commands, str(Path(sys.executable).parent), "/usr/bin", "/bin"))
        for line in lines:
            if re.fullmatch(r"cd \S+", line.command):
                directory = directory.joinpath(line.command[3:]).resolve(strict=True)
                continue
            outcome = subprocess.run(
                ["sh", "-c", line.command],
                cwd=directory,
                # The pages show shrunk files, which must be the same on a slow machine.
                env={"PATH": path, "PYTHONPATH": str(package_root), "PYTEST_ADDOPTS": "--sim-shrink-seconds=86400"},
                check=False,
                capture_output=True,
                text=True,
            )
            context = f"$ {line.command}\n{outcome.stdout}{outcome.stderr}"
            assert (outcome.returncode, _PROGRESS.sub("", outcome.stderr).strip()) == (line.code, ""), context
            assert re.fullmatch(pattern(line.output), outcome.stdout, re.DOTALL), context
    return directory


def apply_diff(diff: str, file: Path) -> None:
    """Apply each hunk of a diff to its one place in the file. A line `@@` separates hunks."""
    text = file.read_text("utf-8")
    for hunk in diff.split("@@\n"):
        old, new = ("".join(f"{line[1:]}\n" for line in hunk.splitlines() if line[:1] != other) for other in "+-")
        assert text.count(old) == 1, f"{file} has this {text.count(old)} times:\n{old}"
        text = text.replace(old, new)
    file.write_text(text, "utf-8")
    # Python trusts its bytecode if the size and the second of the change are the same.
    shutil.rmtree(file.parent / "__pycache__", ignore_errors=True)


def follow(page: str, directory: Path) -> None:
    """Do the steps of a page in their order, starting in an empty directory.

    If the page has the line `<!-- ends as: PATH -->`, the reader ends with the Python files of that example.
    """
    text, package_root = ROOT.joinpath(page).read_text("utf-8"), ROOT
    if "<!-- in a clone -->" in text:
        package_root = directory
        left_out = shutil.ignore_patterns(".*", "__pycache__", "build", "dist", "docs")
        shutil.copytree(ROOT, directory, ignore=left_out, dirs_exist_ok=True)
    if example := re.search(r"<!-- starts as: (\S+) -->", text):
        shutil.copytree(ROOT / example[1], directory, ignore=shutil.ignore_patterns(".*", "__*"), dirs_exist_ok=True)
    for step in blocks(page):
        file = directory / step.name
        if step.kind == "file":
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(step.text, "utf-8")
        elif step.kind == "edit":
            apply_diff(step.text, file)
        elif step.kind == "play":
            directory = play(step.text, directory, package_root)
        elif step.kind == "from":
            source = (file if file.exists() else ROOT / step.name).read_text("utf-8")
            shown, whole = (re.sub(r"(?m)^ +", "", code) for code in (step.text, source))  # an excerpt may be dedented
            assert re.search(pattern(tuple(shown.splitlines())), whole, re.DOTALL), f"{page}:{step.line}"
    if example := re.search(r"<!-- ends as: (\S+) -->", text):
        files = [file for file in sorted(ROOT.joinpath(example[1]).rglob("*.py")) if file.name != "conftest.py"]
        assert files
        for file in files:
            assert directory.joinpath(file.relative_to(ROOT / example[1])).read_text("utf-8") == file.read_text("utf-8")
