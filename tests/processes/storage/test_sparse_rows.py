"""Tests the answers of a wide table whose large writes and merges leave out their empty columns."""

from harness.processes import Cluster


def test_empty_columns_read_as_null_and_can_be_filled_later(tmp_path):
    with Cluster(tmp_path, size=1, settings=("memory.limit=512mb",)) as cluster:
        (node,) = cluster.nodes
        columns = ", ".join(f"c{number} int" for number in range(200))
        others = "words text INDEX USING FULLTEXT, o object AS (k int), v float_vector(2)"
        node.sql(f"CREATE TABLE t (id int PRIMARY KEY, {others}, {columns}) CLUSTERED INTO 1 SHARDS")
        node.sql("INSERT INTO t (id) VALUES (0)")
        node.sql("ALTER TABLE t ADD COLUMN late int DEFAULT 7")
        node.sql("ALTER TABLE t ALTER COLUMN late DROP DEFAULT")
        lines = [f'{{"id": {number}, "c5": 1}}' for number in range(1, 12_000)]
        lines[11_110] = '{"id": "wrong"}'
        (tmp_path / "rows.json").write_text("\n".join(lines))
        assert "[11111]" in str(node.sql(f"COPY t FROM '{tmp_path}/rows.json' RETURN SUMMARY")["rows"])

        def check(*, filled, fives):
            for step in ("REFRESH TABLE t", "OPTIMIZE TABLE t WITH (max_num_segments = 1)"):
                node.sql(step)
                totals = node.sql("SELECT count(*), sum(late), count(c5), count(c9), count(o['k']) FROM t")["rows"]
                assert totals == [[11_999, 7, fives, filled, filled]]
                for condition in ("MATCH (words, 'fox')", "o['k'] = 1", "c9 IS NOT NULL", "knn_match(v, [1, 2], 5)"):
                    assert node.sql(f"SELECT id FROM t WHERE {condition}")["rows"] == [[3]] * filled

        check(filled=0, fives=11_998)
        node.sql("UPDATE t SET words = 'a fox', o = {k = 1}, v = [1, 2], c9 = 1 WHERE id = 3")
        upsert = "ON CONFLICT (id) DO UPDATE SET c5 = excluded.c5"
        node.sql(f"INSERT INTO t (id) SELECT * FROM generate_series(1, 1500) {upsert}")
        check(filled=1, fives=10_498)
        cluster.discard()
