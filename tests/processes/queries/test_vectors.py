"""Compares knn_match with numpy: exact and indexed, with filters, deleted rows and MATCH, on recovered replicas."""

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from harness.processes import SqlError, polls

ROWS = 20_000
VECTORS = np.random.default_rng(1).normal(size=(ROWS, 8)).astype(np.float32)
IDS = np.arange(ROWS)
IS_LIVE = (IDS % 50 != 1) & (IDS % 40 != 2)


@pytest.fixture(scope="module")
def nodes(cluster, tmp_path_factory):
    node, path = cluster.nodes[0], tmp_path_factory.mktemp("vectors") / "v.parquet"
    vectors = [None if number % 50 == 1 else vector for number, vector in enumerate(VECTORS)]
    pq.write_table(pa.table({"id": IDS, "v": vectors, "t": [f"word{number}" for number in IDS]}), path)
    node.sql(
        "CREATE TABLE points (id int PRIMARY KEY, v FLOAT_VECTOR(8), t text INDEX USING fulltext) "
        "CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)"
    )
    node.sql("COPY points FROM ?", [str(path)])
    node.sql("OPTIMIZE TABLE points WITH (max_num_segments = 1)")
    node.sql("ALTER TABLE points SET (number_of_replicas = 2)")
    assert any(all(any(one.data.rglob("vectors-*")) for one in cluster.nodes) for _ in polls(60, interval_s=0.3))
    node.sql("DELETE FROM points WHERE id % 40 = 2")
    node.sql("REFRESH TABLE points")
    yield cluster.nodes
    node.sql("DROP TABLE points")


def nearest(target, allowed, count):
    order = np.argsort(((VECTORS - target) ** 2).sum(axis=1))
    return order[(IS_LIVE & allowed)[order]][:count].tolist()


@pytest.mark.parametrize("every", [1, 3, 1000])
def test_the_nearest_of_the_rows_that_pass_the_filter_are_found(nodes, every):
    query = (
        "SELECT id, _score, vector_similarity(v, $1) FROM points WHERE knn_match(v, $1, 10) AND id % $2 = 0 "
        "ORDER BY 2 DESC"
    )
    hits = 0
    for number, target in enumerate(VECTORS[:9]):
        ids, scores, similarities = zip(*nodes[number % 3].sql(query, [target.tolist(), every])["rows"], strict=True)
        assert len(ids) == 10
        assert IS_LIVE[list(ids)].all()
        assert scores == pytest.approx(similarities, rel=1e-5)
        hits += len({*ids} & {*nearest(target, IDS % every == 0, 10)})
    assert hits >= 88


def test_knn_match_combines_with_other_conditions(nodes):
    def ids(condition):
        return [
            row[0]
            for row in nodes[0].sql(f"SELECT id FROM points WHERE {condition} ORDER BY _score DESC LIMIT 9")["rows"]
        ]

    near, best = "knn_match(v, (SELECT v FROM points WHERE id = 5), 3)", nearest(VECTORS[5], True, 3)
    assert ids(near) == best
    assert ids(f"{near} OR MATCH(t, 'word77')") == [77, *best]
    assert ids(f"{near} AND MATCH(t, 'word5 word77')") == [5, 77]
    assert nodes[0].sql(f"SELECT count(*) FROM points WHERE NOT {near}")["rows"] == [[ROWS - ROWS // 40 - 3]]
    sorted_all = "SELECT id FROM points ORDER BY vector_similarity(v, ?) DESC NULLS LAST LIMIT 3"
    assert nodes[0].sql(sorted_all, [VECTORS[5].tolist()])["rows"] == [[one] for one in best]


@pytest.mark.parametrize(
    ("call", "said"), [("v, [1], 1", "8 finite"), ("v, [1], 0", "1 to 10000"), ("t, [1], 1", "float_vector")]
)
def test_an_invalid_knn_match_is_refused(nodes, call, said):
    with pytest.raises(SqlError, match=said):
        nodes[0].sql(f"SELECT id FROM points WHERE knn_match({call})")
