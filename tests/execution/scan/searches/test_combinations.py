"""Compares searches that combine filters, MATCH and knn_match with the naive answers of :mod:`model`."""

from __future__ import annotations

import json
import random
from unittest import mock

import pytest

from cratepy.execution.scan.searches import selection
from cratepy.storage.text import hits
from tests.execution.scan.searches import model
from tests.execution.scan.searches.model import WORDS, Answer, Combination, Nearest, Predicate, list_leaves
from tests.simulation.nodes.scripts import fetch, run_local_script

ROWS = 6_000
#: The sort key of a row with its score. Rows are compared by their keys, because ties may come in any order.
ORDERS = {
    "_score DESC": lambda row, score: [-score],
    "_score DESC, price, id": lambda row, score: [-score],
    "_score": lambda row, score: [score],
    "_score * shop DESC": lambda row, score: [-score * row.shop],
    "price, id": lambda row, score: [row.price is None, row.price or 0, row.id],
    "price DESC, id DESC": lambda row, score: [row.price is not None, -(row.price or 0), -row.id],
    "id DESC": lambda row, score: [-row.id],
    "shop, tag, id": lambda row, score: [row.shop, row.tag is None, row.tag or "", row.id],
}


async def load(node, directory, chance, *, parts):
    """Fill a table with several segments in each shard, and with deleted rows. Return its rows by their keys."""
    await node.sql(
        "CREATE TABLE t (id int, part int, shop int, price int, tag text, body text INDEX USING FULLTEXT, "
        "place geo_point, v float_vector(2)) CLUSTERED INTO 1 SHARDS PARTITIONED BY (part)"
    )
    await node.sql(f"CREATE TABLE shops AS SELECT * FROM unnest({list(model.LISTED_SHOPS)}) u (id)")
    await node.sql("CREATE VIEW plain AS SELECT *, _score FROM t WHERE shop < 15")
    await node.sql("CREATE VIEW guarded WITH (security_barrier) AS SELECT *, _score FROM t WHERE shop < 15")
    rows = [model.make_row(chance, key, parts=parts) for key in range(ROWS)]
    for batch in (rows[:4_500], rows[4_500:]):
        (directory / "rows.json").write_text("\n".join(json.dumps(row._asdict()) for row in batch))
        await node.sql(f"COPY t FROM '{directory / 'rows.json'}'")
        await node.sql("REFRESH TABLE t")
        await node.sql("SELECT count(*) FROM t WHERE MATCH(body, 'oak')")  # This writes a segment.
    await node.sql("DELETE FROM t WHERE id % 37 = 0")
    await node.sql("REFRESH TABLE t, shops")
    return {row.id: row for row in rows if row.id % 37}


async def fetch_scores(node):
    """Return the scores of each word alone, which the index gives without a selection."""
    sql = "SELECT id, _score FROM t WHERE MATCH(body, '{}') ORDER BY _score DESC LIMIT 9999"
    return {word: dict(await fetch(node, sql.format(word))) for word in WORDS}


async def check_search(node, chance, rows, word_scores):
    condition = model.make_condition(chance, chance.randrange(4), has_nearest=chance.random() < 0.6)
    if chance.random() < 0.3 or "match(" not in condition.sql.lower():
        condition = Combination("AND", [model.make_match(chance.choice(["oak", "pine"])), condition])
    source = chance.choice(["t", "t", "plain", "guarded"])
    answer = Answer(condition, {key: row for key, row in rows.items() if source == "t" or row.shop < 15})
    leaves = list(list_leaves(condition))
    scores = {
        key: sum(word_scores[leaf.word].get(key, 0) for leaf in leaves if isinstance(leaf, Predicate) and leaf.word)
        + sum(leaf.score(rows[key]) for leaf in leaves if isinstance(leaf, Nearest) and key in answer.neighbours[leaf])
        for key in answer.keys
    }
    # The model does not know the scores of search().
    is_scored = "search(" not in condition.sql and chance.random() < 0.7
    sql = f"SELECT id, body, {'_score' if is_scored else 0} FROM {source} WHERE {condition.sql}"
    count, offset = chance.choice([1, 10, 10, 70]), chance.choice([0, 0, 20])
    if chance.random() < 0.25:
        found = await fetch(node, sql)
        assert len(found) == len(scores), sql
    elif chance.random() < 0.1:
        found = await fetch(node, sql := f"{sql} LIMIT {count}")
        assert len(found) == min(count, len(scores)), sql
    else:
        order = chance.choice([*ORDERS, *list(ORDERS)[:2] * 3] if is_scored else list(ORDERS)[4:])
        found = await fetch(node, sql := f"{sql} ORDER BY {order} LIMIT {count} OFFSET {offset}")
        wanted = sorted(ORDERS[order](rows[key], score) for key, score in scores.items())[offset : offset + count]
        keys = [ORDERS[order](rows[key], score) for key, _, score in found]
        assert keys == [pytest.approx(key, rel=1e-5) if "_score" in order else key for key in wanted], sql
    assert len({key for key, _, _ in found} & answer.keys) == len(found), sql
    assert all(body == rows[key].body for key, body, _ in found), sql
    assert not is_scored or all(abs(score - scores[key]) < 1e-4 for key, _, score in found), sql


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 20))])
def test_random_combinations_agree_with_the_model(seed, tmp_path):
    async def script(node):
        chance = random.Random(seed)
        rows = await load(node, tmp_path, chance, parts=3 if seed % 2 else 1)
        word_scores = await fetch_scores(node)
        for _ in range(80):
            await check_search(node, chance, rows, word_scores)

    run_local_script(script, tmp_path / "node")


def test_a_page_has_the_rows_of_the_whole_order_and_reads_few_others(tmp_path):
    async def script(node):
        await load(node, tmp_path, random.Random(0), parts=3)
        for order in ("_score DESC, id DESC", "_score DESC, tag, id", "price, id"):
            for condition in ("shop = 3", "price > 500", "id % 4 = 0", "id < 90"):
                sql = f"SELECT id, body, _score FROM t WHERE MATCH(body, 'oak') AND {condition} ORDER BY {order}"
                with (
                    mock.patch.object(hits, "_hit_addresses", wraps=hits._hit_addresses) as listing,
                    mock.patch.object(selection, "read_column", wraps=selection.read_column) as reading,
                ):
                    page = await fetch(node, f"{sql} LIMIT 5 OFFSET 5")
                assert page == (await fetch(node, sql))[5:10], sql
                assert sum(len(call.args[1]) for call in listing.mock_calls) < ROWS / 3, sql
                assert 10 <= sum(call.args[2] for call in reading.mock_calls if call.args[1].name == "body") < 20, sql

        # Pages do not overlap although many rows have the same score.
        sql = "SELECT id FROM t WHERE MATCH(body, 'wood') AND shop < 15 ORDER BY _score DESC LIMIT 7 OFFSET {}"
        assert len({row for page in range(25) for row in await fetch(node, sql.format(7 * page))}) == 7 * 25

    run_local_script(script, tmp_path / "node")


def test_a_large_shard_gives_the_same_rows_for_rare_and_common_words(tmp_path):
    """Its several blocks make the search skip the other indexes for a rare word, and look up rows for a common one."""

    async def script(node):
        await node.sql("CREATE TABLE t (id int, price int, body text INDEX USING FULLTEXT) CLUSTERED INTO 1 SHARDS")
        words = "repeat('oak ', g % 3) || repeat('elm ', g % 5 / 3) || 'n' || g % 999"
        await node.sql(f"INSERT INTO t SELECT g, g * 7919 % 5003, {words} FROM generate_series(1, 70000) g")
        await node.sql("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
        await node.sql("DELETE FROM t WHERE id % 101 = 0")
        await node.sql("REFRESH TABLE t")
        for text in ("body, 'n7')", "(body 2), 'oak elm')", "body, 'oak elm') USING phrase"):
            source = f"FROM t WHERE MATCH({text}"
            everything = await fetch(node, f"SELECT price, id, _score {source} ORDER BY 1, 2")
            assert await fetch(node, f"SELECT price, id {source} ORDER BY 1, 2 LIMIT 5") == [
                r[:2] for r in everything[:5]
            ]
            price = everything[0][0]
            found = await fetch(node, f"SELECT price, id, _score {source} AND price = {price} ORDER BY 3 DESC LIMIT 30")
            assert sorted(found) == [pytest.approx(row) for row in everything if row[0] == price]

    run_local_script(script, tmp_path)


def test_a_readers_condition_never_meets_the_rows_that_a_view_hides(tmp_path):
    async def script(node):
        await node.sql(
            "CREATE TABLE t (n int, body text INDEX USING FULLTEXT, v float_vector(1)) CLUSTERED INTO 1 SHARDS"
        )
        await node.sql("INSERT INTO t VALUES (0, 'oak', [0]), (9, 'oak elm', [1]), (1, 'oak elm', [2])")
        await node.sql("REFRESH TABLE t")
        for visible, count in (("n % 10 > 0", 1), ("MATCH(body, 'elm')", 2), ("MATCH(body, 'elm') OR n > 5", 2)):
            await node.sql(
                f"CREATE OR REPLACE VIEW some_rows WITH (security_barrier) AS SELECT * FROM t WHERE {visible}"
            )
            sql = f"SELECT n FROM some_rows WHERE 9 / n > 1 AND knn_match(v, [0], {count}) AND MATCH(body, 'oak')"
            assert await fetch(node, sql) == [(1,)]

    run_local_script(script, tmp_path)
