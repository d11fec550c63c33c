"""Awkward statements, as the parser of reports and the scanner of runs read them."""

import subprocess
import sys

import pytest

from simharness.consistency.findings.sql_parser import parse_sql
from simharness.processes.protocols.sql import effect_of

TAG = "/*controller='edit',framework='django'*/"
ID = {"id": "1"}


@pytest.mark.parametrize(
    ("dialect", "text", "columns", "row"),
    [
        ("postgres", "UPDATE stock SET n = 4 WHERE id = 1", {"n"}, ID),
        ("postgres", f"UPDATE stock SET n = 4 WHERE id = 1 {TAG}", {"n"}, ID),
        ("postgres", f"{TAG} UPDATE stock SET n = 4 WHERE id = 1", {"n"}, ID),
        ("postgres", "UPDATE stock AS s SET n = 4 WHERE s.id = 1", {"n"}, ID),
        ("postgres", "UPDATE ONLY stock SET n = 4 WHERE id = 1", {"n"}, ID),
        ("postgres", "UPDATE stock SET n = 4 FROM shops WHERE id = 1", {"n"}, ID),
        ("postgres", "UPDATE stock SET n = 4 FROM shops WHERE shops.id = 9", {"n"}, {}),
        ("postgres", "UPDATE stock SET n = 4 WHERE stock.id = '1'::uuid", {"n"}, ID),
        ("postgres", "WITH c AS (SELECT 1) UPDATE stock SET n = 4 WHERE id = 1", {"n"}, ID),
        ("postgres", "UPDATE stock SET n = (SELECT 4 FROM shops WHERE id = 9) WHERE sku = 1", {"n"}, {"sku": "1"}),
        ("postgres", "UPDATE stock SET note = 'a where id = 7' WHERE sku = 1", {"note"}, {"sku": "1"}),
        ("postgres", "UPDATE stock SET n = 4 WHERE id = 1 + 1", {"n"}, {}),
        ("postgres", "UPDATE stock SET (n, m) = (2, 3) WHERE id = 1 OR id = 2", {"n", "m"}, {}),
        ("postgres", 'UPDATE public."Stock" SET "N" = 4 WHERE (id = 1 AND n > 0)', {"n"}, ID),
        ("postgres", "SELECT * INTO stock FROM old_stock", set(), {}),
        ("postgres", "WITH c AS (DELETE FROM stock RETURNING id) SELECT count(*) FROM c", set(), {}),
        ("postgres", "MERGE INTO stock USING b ON stock.id = b.id WHEN MATCHED THEN UPDATE SET n = b.n", set(), {}),
        ("postgres", "INSERT INTO stock AS s (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET n = 1", {"n"}, ID),
        ("mysql", r"UPDATE stock SET name = 'O\'Brien', n = 4 WHERE id = 1", {"name", "n"}, ID),
        ("mysql", "INSERT INTO `stock` (id) VALUES (1) ON DUPLICATE KEY UPDATE n = 1", {"n"}, ID),
        ("sqlite", "UPDATE OR IGNORE stock SET n = 4 WHERE id = 1", {"n"}, ID),
    ],
)
def test_a_write_has_its_table_its_columns_and_its_row(dialect, text, columns, row):
    parsed = parse_sql(text, dialect)
    assert (parsed.written_tables, parsed.assigned_columns, parsed.row) == (("stock",), columns, row)
    assert effect_of(text).can_write


@pytest.mark.parametrize("text", ["", "UPDATE t SET 'n", "VACUUM t", "SELECT " + "(" * 2_000, "(unknown statement)"])
def test_a_statement_that_is_not_understood_has_no_result_and_no_warning(text, caplog):
    assert parse_sql(text, "postgres") is None
    assert not caplog.records


@pytest.mark.parametrize(
    "text", ["UPDATE a JOIN b ON a.id = b.a SET n = 1", "UPDATE a, b SET b.n = 1", "DELETE b FROM a JOIN b USING (id)"]
)
def test_a_write_to_joined_tables_is_not_attributed_to_the_first(text):
    assert parse_sql(text, "mysql") is None


def test_only_a_report_imports_sqlglot():
    code = "import sys, simharness.consistency.findings.trial_report; sys.exit('sqlglot' in sys.modules)"
    subprocess.run([sys.executable, "-c", code], check=True)
