"""Reads `pythonpath` from pytest's configuration, so that commands import the same code as the project's tests."""

import shlex
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

_SECTIONS: Final = (
    ("pytest.toml", "pytest"),
    (".pytest.toml", "pytest"),
    ("pytest.ini", "pytest"),
    (".pytest.ini", "pytest"),
    ("pyproject.toml", "tool.pytest"),
    ("pyproject.toml", "tool.pytest.ini_options"),
    ("tox.ini", "pytest"),
    ("setup.cfg", "tool:pytest"),
)
"""The files and sections that pytest reads, in its order. Importing pytest to ask would be too slow."""


def pytest_pythonpath() -> list[str]:
    """Return the absolute directories of `pythonpath`, if pytest is configured in the working directory."""
    for name, section in _SECTIONS:
        with suppress(Exception):  # a missing file or key, or a malformed file, which pytest reports
            text = Path(name).read_text("utf-8") if Path(name).is_file() else ""
            if "pythonpath" in text:  # most projects have none, and need not import a parser
                value = _parse_section(name, text, section)["pythonpath"]
                folders = shlex.split(value) if isinstance(value, str) else value
                return [str(Path(folder).resolve()) for folder in folders]
    return []


def _parse_section(name: str, text: str, section: str) -> Any:
    if name.endswith(".toml"):
        import tomllib  # noqa: PLC0415  # slow to import

        table = tomllib.loads(text)
        for key in section.split("."):
            table = table[key]
        return table
    import configparser  # noqa: PLC0415  # slow to import

    parser = configparser.ConfigParser(interpolation=None)
    parser.read_string(text)
    return parser[section]
