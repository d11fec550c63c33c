"""A report quotes a whole statement, although a frame names only one of its lines."""

from pathlib import Path

import pytest

from simharness.processes.host.origins import statement_at


@pytest.mark.parametrize(
    ("source", "line", "expected"),
    [
        ("def f():\n    row.save()\n", 2, "row.save()"),
        (
            "def f():\n    # why\n    return query(\n        a,  # first\n        b=1\n    ).all()\n",
            6,
            "return query(a, b=1).all()",
        ),
        ("rows = (\n    query()\n    .all()\n)", 3, "rows = (query().all())"),
        ('run("""SELECT 1\n    FROM t""")\n', 1, 'run("""SELECT 1 FROM t""")'),
        ("if exists(\n    a\n):\n    pass\n", 1, "if exists(a):"),
        ("rows = [\n" + "    load(),\n" * 20 + "]\n", 5, "load(),"),
        ("<p>it's ( {{ user.name }}\n", 1, "<p>it's ( {{ user.name }}"),
        ("", 3, ""),
    ],
)
def test_the_statement_at_a_line(tmp_path: Path, source: str, line: int, expected: str) -> None:
    file = tmp_path / "views.py"
    file.write_text(source)
    assert statement_at(str(file), line) == expected
