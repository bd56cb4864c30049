"""Tests that INSERT allows adding rows and nothing else, and how it combines with DML and ALL."""

from __future__ import annotations

import pytest

from cratepy.errors import MissingPrivilege, SchemaUnknown
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import Access
from tests.privileges.node import LocalNode
from tests.privileges.test_rules import with_node
from tests.sql.analyze.admin.test_roles import after

_ROW = "INSERT INTO vault.wages (id, wages_stamp) VALUES"


@with_node("GRANT INSERT")
async def test_insert_adds_rows_and_shows_no_stored_value(node: LocalNode) -> None:
    await node.run(f"{_ROW} (5, ''); {_ROW} (1, '') ON CONFLICT DO NOTHING; COPY own.feed FROM STDIN", "ann")
    await node.run("INSERT INTO vault.shifts (day) SELECT 3", "ann")
    assert await node.run("REFRESH TABLE vault.wages; SELECT id FROM vault.wages ORDER BY 1") == [(1,), (5,)]
    state, data = node.read_state(), await node.read_data()
    for text in (
        f"{_ROW} (6, '') RETURNING id",
        f"{_ROW} (1, '') ON CONFLICT (id) DO UPDATE SET wages_spare = 2",
        f"WITH added AS ({_ROW} (6, '') RETURNING *) SELECT * FROM added",
        f"{_ROW} (6, (SELECT wages_text FROM vault.wages))",
        "INSERT INTO own.decoy SELECT 9, wages_text FROM vault.wages",
        "MERGE INTO vault.wages w USING (SELECT 6 AS id) n ON w.id = n.id"
        " WHEN NOT MATCHED THEN INSERT (id) VALUES (n.id)",
        "CREATE TABLE vault.made (id int)",
        "CREATE TABLE vault.made AS SELECT 1 AS id",
        "ALTER TABLE vault.wages ADD COLUMN more int",
    ):
        with pytest.raises(MissingPrivilege):
            await node.run(text, "ann")
    assert "wages_value" not in await node.attempt(f"{_ROW} (1, '')", "ann")
    assert (node.read_state(), await node.read_data()) == (state, data)
    for table in ("information_schema.table_partitions", "pg_stats"):
        assert await node.run(f"SELECT count(*) FROM {table}", "ann") == [(0,)]
    asked = ", ".join(f"has_table_privilege('vault.wages', '{one}')" for one in ("insert", "update", "select"))
    assert await node.run(f"SELECT {asked}", "ann") == [(True, False, False)]
    assert await node.run("SELECT type FROM sys.privileges WHERE grantee = 'ann'") == [("INSERT",)]

    await node.run("GRANT DQL TO ann")
    assert await node.run(f"{_ROW} (6, '') RETURNING id", "ann") == [(6,)]


@with_node("GRANT INSERT", "GRANT FILES")
async def test_replacing_rows_from_a_file_needs_dml(node: LocalNode) -> None:
    copy = "COPY vault.wages FROM '/no/such/*.json' WITH (overwrite_duplicates = {})"
    for value in ("true", "'T'"):
        with pytest.raises(MissingPrivilege, match="DML"):
            await node.run(copy.format(value), "ann")
    assert "privilege" not in await node.attempt(copy.format("false"), "ann")
    await node.run("GRANT DML TO ann")
    assert "privilege" not in await node.attempt(copy.format("true"), "ann")


@pytest.mark.parametrize(
    ("script", "may_insert", "may_delete"),
    [
        ("GRANT DML TO u", True, True),
        ("GRANT ALL TO u", True, True),
        ("GRANT DML TO u; DENY INSERT TO u", False, True),
        ("GRANT INSERT TO u; DENY DML TO u", False, False),
        ("DENY DML TO u; GRANT INSERT ON SCHEMA doc TO u", True, False),
        ("DENY INSERT TO u; GRANT DML ON TABLE t TO u", True, True),
        ("GRANT INSERT TO u; DENY ALL ON TABLE t TO u", False, False),
        ("GRANT INSERT, DML TO u; REVOKE DML FROM u", True, False),
        ("GRANT INSERT, DML TO u; REVOKE INSERT FROM u", True, True),
        ("GRANT INSERT ON TABLE t TO u; REVOKE ALL ON TABLE t FROM u", False, False),
        ("DENY INSERT TO u; REVOKE ALL FROM u; GRANT DML TO u", True, True),
        ("GRANT INSERT TO r; DENY DML TO s", False, False),
        ("GRANT INSERT TO u; DENY DML TO s", True, False),
    ],
)
def test_the_narrowest_privilege_decides_and_a_denial_wins_a_tie(
    script: str, may_insert: bool, may_delete: bool
) -> None:
    access = Access(_roles_after(script), "u")
    assert (access.may("INSERT", "doc", "t"), access.may("DML", "doc", "t")) == (may_insert, may_delete)


@pytest.mark.parametrize(
    ("script", "may_write", "may_create"),
    [
        ("GRANT INSERT TO r", True, True),
        ("GRANT INSERT ON SCHEMA doc TO u", True, True),
        ("GRANT INSERT ON SCHEMA doc TO u; DENY DDL TO u", True, False),
        ("GRANT INSERT ON TABLE t TO r", True, False),
        ("GRANT DML TO u", True, False),
        ("GRANT DML ON TABLE t TO r; DENY INSERT TO u", False, False),
        ("GRANT DQL TO u; GRANT INSERT ON SCHEMA other TO u", False, False),
    ],
)
def test_who_may_write_and_create_through_an_endpoint(script: str, may_write: bool, may_create: bool) -> None:
    access = Access(_roles_after(script), "u", is_ingest=True)
    assert access.may_insert_somewhere("doc") == may_write
    if may_create:
        access.require_to_create_table(RelationName("doc", "new"))
    else:
        with pytest.raises((MissingPrivilege, SchemaUnknown)):
            access.require_to_create_table(RelationName("doc", "new"))


def _roles_after(script: str) -> dict:
    return after("CREATE USER u", "CREATE ROLE r", "CREATE ROLE s", "GRANT r, s TO u", *script.split("; ")).roles
