"""Tests writes whose row another client changes after their search has found it."""

from __future__ import annotations

from unittest import mock

import pytest

from cratepy.errors import VersionConflict
from cratepy.execution.routing_retry import RoutingRetrier
from cratepy.execution.writes.update_delete import UpdateDeleteExecutor
from tests.simulation.nodes.scripts import fetch, run_local_script, run_script

MERGE = "MERGE INTO t USING (SELECT 1 AS id, 7 AS amount) s ON t.id = s.id "
TAKE = MERGE + "WHEN MATCHED AND n >= amount THEN UPDATE SET n = n - amount "
DELETED = None
#: The row starts with ``shop = 1`` and ``n = 10``. Shop 1 has a fee of 5, and shop 2 one of 8. Each case has the
#: statement, what the other client sets, the row count, and the row's ``n`` afterwards.
CASES = [
    ("DELETE FROM t WHERE n = 10 AND shop IN (SELECT id FROM shops)", "n = 0", 0, 0),
    ("DELETE FROM t WHERE shop IN (SELECT id FROM shops)", "shop = 3", 0, 10),
    ("DELETE FROM t WHERE shop IN (SELECT id FROM shops)", "shop = 2", 1, DELETED),
    ("DELETE FROM t WHERE shop = ANY(ARRAY(SELECT id FROM shops))", "shop = 3", 0, 10),
    ("DELETE FROM t WHERE shop NOT IN (SELECT id + 1 FROM shops)", "shop = 2", 0, 10),
    ("DELETE FROM t WHERE (shop, n) IN (SELECT id, fee * 2 FROM shops)", "shop = 2, n = 16", 1, DELETED),
    ("DELETE FROM t WHERE n < 0 OR EXISTS (SELECT 1 FROM shops s WHERE s.id = shop)", "shop = 3", 0, 10),
    ("DELETE FROM t USING shops s WHERE s.id = shop AND n > fee", "n = 5", 0, 5),
    ("DELETE FROM t WHERE o['a'] = (SELECT min(id) FROM shops)", "o['a'] = 2", 0, 10),
    ("DELETE FROM t WHERE o['a'] IN (SELECT id FROM shops)", "o['a'] = 3", 0, 10),
    ("DELETE FROM t WHERE _raw LIKE '%10%'", "n = 3", 0, 3),
    ("DELETE FROM t WHERE _id <> '' AND n = 10", "n = 3", 0, 3),
    ("UPDATE t SET n = n - 5 WHERE id = 1 AND n >= (SELECT fee FROM shops WHERE id = 1)", "n = 4", 0, 4),
    ("UPDATE t SET n = n - 5 WHERE id = 1 AND n >= (SELECT fee FROM shops WHERE id = 1)", "n = 6", 1, 1),
    ("UPDATE t SET n = n - fee FROM shops s WHERE s.id = shop AND n >= fee", "n = 6", 1, 1),
    ("UPDATE t SET n = n - fee FROM shops s WHERE s.id = shop AND n >= fee", "shop = 2", 1, 2),
    ("UPDATE t SET n = (SELECT fee FROM shops s WHERE s.id = shop)", "shop = 2", 1, 8),
    ("UPDATE t SET n = (SELECT n + 1) WHERE id = 1", "n = 20", 1, 21),
    ("UPDATE t SET n = (SELECT n + 1) + (SELECT n FROM t WHERE id = 1)", "n = 20", 1, 31),
    ("UPDATE t SET n = CASE WHEN n > 10 THEN (SELECT 10 / fee FROM shops s WHERE s.id = t.id) END", "n = 11", 1, 2),
    ("UPDATE t SET n = x FROM unnest([n + 1]) u (x)", "n = 20", 1, 21),
    ("UPDATE t SET n = n + 1 WHERE n = (SELECT max(n) FROM t)", "n = 20", 0, 20),
    ("UPDATE t SET n = length(_raw) - length(replace(_raw, '7', ''))", "n = 777", 1, 3),
    ("UPDATE t SET n = 0 WHERE shop IN (SELECT id FROM shops)", DELETED, 0, DELETED),
    ("WITH u AS (UPDATE t SET n = (SELECT n * 2) RETURNING n) INSERT INTO seen SELECT n FROM u", "n = 4", 1, 8),
    ("DELETE FROM t WHERE n <= (SELECT [n] FROM t WHERE id = 1)[1]", "n = 11", 0, 11),
    ("UPDATE t SET n = (SELECT t.n + (SELECT n FROM t WHERE id = 1))", "n = 20", 1, 30),
    (MERGE + "WHEN MATCHED AND n = (SELECT n FROM t WHERE id = 1) THEN DELETE", "n = 11", 0, 11),
    (TAKE, "n = 6", 0, 6),
    (TAKE, "n = 8", 1, 1),
    (TAKE + "WHEN MATCHED THEN DELETE", "n = 6", 1, DELETED),
    (TAKE + "WHEN NOT MATCHED THEN INSERT (id, n) VALUES (s.id, amount)", DELETED, 1, 7),
    (MERGE + "WHEN MATCHED AND n = 0 THEN DO NOTHING WHEN MATCHED THEN DELETE", "n = 0", 0, 0),
    (MERGE + "AND shop = 1 WHEN MATCHED THEN DELETE", "shop = 2", 0, 10),
    (MERGE + "WHEN MATCHED AND shop IN (SELECT id FROM shops) THEN UPDATE SET n = (SELECT n + 1)", "shop = 2", 1, 11),
    (MERGE + "WHEN MATCHED AND to_json(s)::text NOT LIKE '%target%' THEN DELETE", "n = 1", 1, DELETED),
    ("MERGE INTO t USING doc.shops ON t.id = doc.shops.id WHEN MATCHED THEN UPDATE SET n = n + fee", "n = 1", 1, 6),
]
TABLES = {
    "key": "PRIMARY KEY (id))",
    "no key": "CHECK (true)) CLUSTERED BY (id)",
    "partitions": "PRIMARY KEY (id)) PARTITIONED BY (id)",
}


def changing_once(node, change: str, owner: type = UpdateDeleteExecutor, method: str = "_candidates", calls: int = 0):
    """Return a patch by which another client runs a statement before a call of a method, after so many calls."""
    original, pending = getattr(owner, method), [change, *[None] * calls]

    async def change_and_call(*arguments, **options):
        if pending and (text := pending.pop()):
            assert await node.sql(text) == 1
        return await original(*arguments, **options)

    return mock.patch.object(owner, method, change_and_call)


async def create_tables(node, ending: str) -> None:
    await node.sql(f"CREATE TABLE t (id INT, shop INT, n INT, o OBJECT AS (a INT), {ending}")
    await node.sql("CREATE TABLE shops (id INT PRIMARY KEY, fee INT)")
    await node.sql("CREATE TABLE seen (n INT)")
    await node.sql("INSERT INTO shops VALUES (1, 5), (2, 8)")


@pytest.mark.parametrize(("table", "nodes"), [("key", 3), ("no key", 1), ("partitions", 1)])
def test_a_write_decides_on_the_version_that_it_replaces(table: str, nodes: int) -> None:
    async def script(node, *others) -> None:
        other = (*others, node)[0]
        await create_tables(node, TABLES[table])
        wrong = []
        for text, values, count, n in CASES:
            change = "DELETE FROM t WHERE n = 10" if values is DELETED else f"UPDATE t SET {values} WHERE id = 1"
            patches = [changing_once(other, change)]
            if text.startswith("MERGE"):  # Its row can also change between the join and the branch.
                patches.append(changing_once(other, change, RoutingRetrier, "run_query_with_retries", calls=1))
            for patch in patches:
                await node.sql("DELETE FROM t WHERE n >= 0")
                await node.sql("INSERT INTO t VALUES (1, 1, 10, {a = 1})")
                with patch:
                    changed = await node.sql(text)
                await node.sql("REFRESH TABLE t")
                if (found := (changed, await fetch(node, "SELECT n FROM t"))) != (count, [] if n is None else [(n,)]):
                    wrong.append((text, values, found))
        assert wrong == []

    run_script(script, nodes=nodes)


def test_set_and_returning_read_the_system_columns_of_the_replaced_version() -> None:
    async def script(node) -> None:
        await create_tables(node, TABLES["key"])
        await node.sql("INSERT INTO t (id, shop, n) VALUES (4, 1, 10)")
        with changing_once(node, "UPDATE t SET n = 0 WHERE id = 4"):
            text = "UPDATE t SET n = _version * 100 + _seq_no * 10 + _id::int RETURNING n"
            assert await fetch(node, text) == [(214,)]
        with changing_once(node, "UPDATE t SET shop = 2 WHERE id = 4"):
            text = "DELETE FROM t WHERE shop IN (SELECT id FROM shops) RETURNING shop, _version"
            assert await fetch(node, text) == [(2, 4)]

    run_script(script)


def test_a_branch_of_a_merge_does_not_see_what_another_has_written() -> None:
    async def script(node) -> None:
        await create_tables(node, TABLES["key"])
        await node.sql("INSERT INTO t (id, n) VALUES (1, 10)")
        await node.sql(
            "MERGE INTO t USING shops s ON t.id = s.id WHEN MATCHED THEN UPDATE SET n = 0 "
            "WHEN NOT MATCHED THEN INSERT (id, n) VALUES (s.id, (SELECT n FROM t WHERE id = 1))"
        )
        assert await fetch(node, "SELECT n FROM t WHERE id IN (1, 2) ORDER BY id") == [(0,), (10,)]

    run_script(script)


def test_a_row_that_moves_to_another_branch_gets_the_first_value_of_its_subquery() -> None:
    async def script(node) -> None:
        await create_tables(node, TABLES["key"])
        await node.sql("INSERT INTO t (id, shop, n) VALUES (1, 1, 0), (2, 1, 0)")
        action = "THEN UPDATE SET n = (SELECT n + 1 FROM t WHERE id = 1)"
        with changing_once(node, "UPDATE t SET shop = 2 WHERE id = 2"):
            await node.sql(
                f"MERGE INTO t USING shops s ON t.id = s.id WHEN MATCHED AND shop = 1 {action} WHEN MATCHED {action}"
            )
        assert await fetch(node, "SELECT n FROM t WHERE id IN (1, 2)") == [(1,), (1,)]

    run_script(script)


@pytest.mark.parametrize("first", ["0", "random()"])
def test_a_lateral_join_runs_again_for_the_changed_row_alone(first: str) -> None:
    async def script(node) -> None:
        await create_tables(node, TABLES["key"])
        await node.sql("INSERT INTO t (id, shop, n) VALUES (1, 1, 0), (2, 1, 0)")
        dearest = "SELECT fee FROM shops s WHERE s.id <= shop AND fee > r ORDER BY fee DESC LIMIT 1"
        with changing_once(node, "UPDATE t SET shop = 2 WHERE id = 2"):
            await node.sql(f"UPDATE t SET n = n + fee FROM (SELECT {first} AS r) q, LATERAL ({dearest}) d")
        assert await fetch(node, "SELECT n FROM t WHERE id IN (1, 2) ORDER BY id") == [(5,), (8,)]

    run_script(script)


def test_a_merge_can_have_many_branches() -> None:
    async def script(node) -> None:
        await create_tables(node, TABLES["key"])
        await node.sql("INSERT INTO t (id, shop, n) VALUES (1, 1, 10)")
        for count, test in ((40, "true"), (12, "EXISTS (SELECT 1 FROM shops s WHERE s.id = shop)")):
            branches = (f"WHEN MATCHED AND n = {n} AND {test} THEN UPDATE SET n = {n + 1}" for n in range(count))
            assert await node.sql(MERGE + " ".join(branches)) == 1
        assert await fetch(node, "SELECT n FROM t WHERE id = 1") == [(12,)]

    run_script(script)


def test_a_merge_that_cannot_join_a_changed_row_again_fails() -> None:
    async def script(node) -> None:
        await create_tables(node, TABLES["key"])
        await node.sql("INSERT INTO t (id, n) VALUES (1, 10)")
        text = "MERGE INTO t USING shops s ON t._id = s._id WHEN MATCHED AND n > 0 THEN UPDATE SET n = n - fee"
        assert await node.sql(text) == 1
        with changing_once(node, "UPDATE t SET n = 0 WHERE id = 1"), pytest.raises(VersionConflict):
            await node.sql(text)
        assert await fetch(node, "SELECT n FROM t WHERE id = 1") == [(0,)]

    run_script(script)


def test_a_match_is_tested_again_for_a_changed_text(tmp_path) -> None:
    cases = [
        ("MATCH(body, 'red')", "body = 'blue'", 0),
        ("MATCH(body, 'red')", "body = 'dark red'", 1),
        ("MATCH(body, 'red') AND n = 0", "n = 1", 0),
        ("MATCH(body, 'red') OR n < 0", "n = 1", 1),
        ("NOT MATCH(body, 'blue')", "body = 'blue'", 0),
        ("MATCH(words, 'fox')", "title = 'dog'", 0),
        ("MATCH(title, 'fox')", "title = 'dog'", 0),
        ("MATCH(o['text'], 'owl')", "o['text'] = 'cat'", 0),
        ("knn_match(v, [0, 0], 1)", "v = [9, 9]", 0),
        ("knn_match(v, [0, 0], 1)", "v = [1, 1]", 1),
    ]

    async def script(node) -> None:
        await node.sql(
            "CREATE TABLE t (id INT PRIMARY KEY, n INT, title TEXT, body TEXT INDEX USING FULLTEXT, v FLOAT_VECTOR(2), "
            "o OBJECT AS (text TEXT INDEX USING FULLTEXT), INDEX words USING FULLTEXT (title)) CLUSTERED INTO 1 SHARDS"
        )
        await node.sql("INSERT INTO t (id, body, v) VALUES (2, 'blue', [5, 5])")
        for condition, values, count in cases:
            await node.sql("INSERT INTO t VALUES (1, 0, 'fox', 'red', [0, 0], {text = 'owl'})")
            with changing_once(node, f"UPDATE t SET {values} WHERE id = 1"):
                assert await node.sql(f"DELETE FROM t WHERE {condition}") == count, (condition, values)
            await node.sql("DELETE FROM t WHERE id = 1")

    run_local_script(script, tmp_path)
