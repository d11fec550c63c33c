"""The changes of several databases form one state."""

from types import SimpleNamespace

from simharness.processes.shared.table_changes import TableChanges, read_changes


def test_a_write_to_one_shard_differs_from_the_same_write_to_another():
    change = {"orders": TableChanges(removed=[], added=[{"id": 1}], key=["id"])}
    idle, written = (SimpleNamespace(tables=["orders"], changes=state.copy) for state in ({}, change))
    assert list(read_changes({"db.a": written, "db.b": idle})) == ["orders"]
    assert list(read_changes({"db.a": idle, "db.b": written})) == ["db.b.orders"]
    assert list(read_changes({"db.a": written, "db.b": written})) == ["orders", "db.b.orders"]


def test_id_tables_follow_the_label_of_their_table():
    change = {"lines": TableChanges(added=[{"order": 1}], id_tables={"order": "orders"})}
    idle, written = (SimpleNamespace(tables=["orders"], changes=state.copy) for state in ({}, change))
    assert read_changes({"a": idle, "b": written})["lines"].id_tables == {"order": "b.orders"}
