"""Tests NOT NULL, DEFAULT and CHECK on sub-columns in a table definition."""

from __future__ import annotations

import pytest

from cratepy.model.catalog.schema import SubcolumnDefault, TableDefinition
from cratepy.model.catalog.table_text import create_table_text
from cratepy.protocols.node.capabilities import Capability
from cratepy.sql.session_view import SessionView
from cratepy.sql.upgrades import make_target
from tests.sql.analyze.helpers import error_of, with_tables

TABLE = (
    'create table p (id int, o object as (a int default 1 + 1 not null, n object as ("b\'" text not null), '
    "c text default 'x' check (o['c'] <> 'no')))"
)


def defined(*texts: str) -> TableDefinition:
    (table,) = with_tables(*texts).tables.values()
    return table.definition


def test_constraints_are_stored_by_path() -> None:
    table = defined(TABLE)
    assert table.required_parts == ("o['a']", "o['n']['b''']")
    assert table.part_defaults == (SubcolumnDefault("o['a']", "1 + 1"), SubcolumnDefault("o['c']", "'x'"))
    ((name, sql),) = [(check.name, check.sql) for check in table.checks]
    assert name.startswith("doc_p_o_c_check_")
    assert sql == "\"o\"['c'] <> 'no'"


def test_show_create_table_recreates_the_constraints() -> None:
    table = defined(TABLE)
    text = create_table_text(table)
    assert '"a" INTEGER DEFAULT 1 + 1 NOT NULL,' in text
    again = defined(text)
    assert (again.columns, again.required_parts, again.part_defaults, again.checks) == (
        table.columns,
        table.required_parts,
        table.part_defaults,
        table.checks,
    )


def test_constraints_are_renamed_and_dropped_with_their_column() -> None:
    renamed = defined(TABLE, "alter table p rename column o to q")
    assert renamed.required_parts == ("q['a']", "q['n']['b''']")
    assert [part.path for part in renamed.part_defaults] == ["q['a']", "q['c']"]
    dropped = defined(TABLE, "alter table p drop column o")
    assert (dropped.required_parts, dropped.part_defaults, dropped.checks) == ((), (), ())


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (
            "create table x (o array(object as (a int as 1)))",
            "UnsupportedFeatureException[Cannot create generated column o['a'] within an array of objects]",
        ),
        (
            "create table x (o object as (a int as 1), b text as o::text)",
            "ColumnValidationException[Validation failed for b: Generated column cannot be based on generated column",
        ),
        ("create table x (o object as (a int, b int as a + 1))", "ColumnUnknownException[Column a unknown"),
        (
            "create table x (o object as (a int default 'x'))",
            ("SQLParseException[Cannot cast `'x'` of type `text` to type `integer`]"),
        ),
        (
            "create table x (b int, o object as (a int check (b > 1)))",
            ("UnsupportedFeatureException[CHECK constraint on column `o['a']` cannot refer to column `b`."),
        ),
    ],
)
def test_unsupported_subcolumn_constraints_are_refused(text: str, error: str) -> None:
    assert error_of(text, with_tables(TABLE)).startswith(error)


@pytest.mark.parametrize(
    "text",
    [
        "create table x (o array(object as (a int not null)))",
        "create table x (o object as (a array(object as (b int default 1))))",
        "create table x (o array(object as (a int)), check (o['a'] > 0))",
        "create table x (o object as (a int as 1))",
        "alter table p add column o['z'] int not null",
        "alter table p add column q object as (a int default 1)",
    ],
)
def test_rules_that_older_nodes_would_misread_wait_for_the_upgrade(text: str) -> None:
    mixed = SessionView(target=make_target(Capability.KEY_RULES - 1))
    assert "upgraded" in error_of(text, with_tables(TABLE), session=mixed)
