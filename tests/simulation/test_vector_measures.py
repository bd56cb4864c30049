"""Tests the measures of vector columns, and pgvector's spellings, through SQL."""

import math

import pytest

from cratepy.errors import CrateError
from tests.simulation.nodes.scripts import fetch, run_script

ROWS = "(1, [2, 1]), (2, [9, 0]), (3, [12, 16]), (4, [0, 0]), (5, [-2, 0]), (6, NULL)"
#: The rows in order, with their scores for the vector [2, 0].
SCORES = {
    "euclidean": {1: 1 / 2, 4: 1 / 5, 5: 1 / 17, 2: 1 / 50, 3: 1 / 357},
    "cosine": {2: 1, 1: 0.5 + 1 / math.sqrt(5), 3: 0.8, 5: 0},
    "dot_product": {3: 25, 2: 19, 1: 5, 4: 1, 5: 1 / 5},
}


async def check_measure(node, table, measure):
    await node.sql(f"REFRESH TABLE {table}")
    for score in ("_score", f"vector_similarity(v, [2, 0], '{measure}')"):
        found = dict(await fetch(node, f"SELECT id, {score} FROM {table} WHERE knn_match(v, [2, 0], 9)"))
        assert found == pytest.approx(SCORES[measure])


def test_a_measure_is_kept_until_it_is_changed():
    async def script(node, other):
        column = "v FLOAT_VECTOR(2) INDEX USING hnsw WITH (similarity = 'cosine')"
        await node.sql(f"CREATE TABLE t (id int, {column}, p AS id % 2) CLUSTERED INTO 2 SHARDS PARTITIONED BY (p)")
        ((shown,),) = await fetch(node, "SHOW CREATE TABLE t")
        await node.sql(shown.replace('"t"', "shown"))
        await node.sql("CREATE TABLE added (id int) CLUSTERED INTO 1 SHARDS")
        await node.sql(f"ALTER TABLE added ADD {column.replace('(2)', '(3)')}")
        await node.sql("ALTER TABLE added ALTER v TYPE vector(2) USING NULL")
        for table in ("t", "shown", "added"):
            await node.sql(f"INSERT INTO {table} (id, v) VALUES {ROWS}")
            await check_measure(other, table, "cosine")
        for statement, said in {
            "SELECT id FROM t WHERE knn_match(v, [0, 0], 1)": "zeros",
            "ALTER TABLE t ALTER v SET INDEX USING hnsw WITH (similarity = 'cos')": "not 'cos'",
            "ALTER TABLE t ALTER id SET INDEX USING hnsw": "float_vector",
            "ALTER TABLE t ADD w FLOAT_VECTOR(4097)": "cannot exceed 4096",
            "SELECT v <-> [1] FROM t": "same length",
        }.items():
            with pytest.raises(CrateError, match=said):
                await node.sql(statement)
        await node.sql("CREATE INDEX ON t USING hnsw (v public.vector_ip_ops) WITH (m = 16)")
        await check_measure(other, "t", "cosine")
        await node.sql("ALTER TABLE t ALTER v SET INDEX USING hnsw WITH (similarity = 'dot_product')")
        await check_measure(other, "t", "dot_product")
        await node.sql("ALTER TABLE t ALTER v SET INDEX USING hnsw WITH (similarity = 'l2_norm')")
        await check_measure(other, "t", "euclidean")

    run_script(script, nodes=2)


def test_the_queries_of_pgvector_run():
    async def script(node):
        await node.sql("CREATE EXTENSION IF NOT EXISTS vector")
        await node.sql("CREATE TABLE t (id int, v vector(2))")
        await node.sql("INSERT INTO t VALUES " + ROWS.replace("[", "'[").replace("]", "]'"))
        await node.sql("REFRESH TABLE t")
        for key, ids in {
            "v<->'[2,0]'": [1, 4, 5, 2, 3, 6],
            "v <=> '[2, 0]'::vector": [2, 1, 3, 5, 4, 6],
            "[2, 0] <#> v": [3, 2, 1, 4, 5, 6],
            "v <=> NULL, id": [1, 2, 3, 4, 5, 6],
            "vector_similarity(v, [2, 0], if(id < 3, 'cosine', 'dot_product'))": [5, 1, 2, 4, 3, 6],
        }.items():
            assert await fetch(node, f"SELECT id FROM t ORDER BY {key}, id") == [(number,) for number in ids]
        values = "v <-> [9, 12], v <-> [12, 15], inner_product(v, v), vector_norm(v), vector_dims(v)"
        assert await fetch(node, f"SELECT {values} FROM t WHERE v <=> [3, 4] < 0.01") == [(5, 1, 400, 20, 2)]
        assert await fetch(node, "SELECT ('[' || id || ',0.5]')::vector::real[] FROM t WHERE id = 3") == [([3, 0.5],)]

    run_script(script)
