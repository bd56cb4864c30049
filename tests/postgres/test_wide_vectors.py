"""Sends vectors of 4,096 dimensions through each way into and out of a table, and tests the notices of measures."""

import numpy as np
import pytest

from harness.processes import SqlError

VECTOR = np.random.default_rng(1).normal(size=4_096).astype(np.float32)
NUMBERS = VECTOR.tolist()


def test_a_wide_vector_arrives_unchanged(cluster, connect, tmp_path):
    node, session = cluster.nodes[0], connect()
    column = "vector(4096) INDEX USING hnsw WITH (similarity = 'cosine')"
    session.execute(f"CREATE TABLE doc.wide (id int, v {column}) CLUSTERED INTO 1 SHARDS")
    insert = "INSERT INTO doc.wide VALUES (1, {})"
    nearest = "SELECT count(*), min(_score), max(v <-> {0}) FROM doc.wide WHERE knn_match(v, {0}, 10000)"

    def send(statement):
        """Yield the statement's rows for each way to write the vector."""
        for literal in (NUMBERS, f"'{NUMBERS}'"):
            yield node.sql(statement.format(literal))["rows"]
        for value in (NUMBERS, str(NUMBERS)):
            for marker in ("$1", "$1::vector"):
                yield node.sql(statement.format(marker), [value])["rows"]
            for marker in ("%(v)t", "%(v)b", "%(v)s::vector"):
                cursor = session.execute(statement.format(marker), {"v": value})
                yield cursor.description and [list(row) for row in cursor]

    count = len(list(send(insert)))
    session.execute("REFRESH TABLE doc.wide")
    for kind in ("text", "csv", "binary"):
        with session.cursor().copy(f"COPY (SELECT * FROM doc.wide LIMIT 1) TO STDOUT (FORMAT {kind})") as copy:
            data = b"".join(copy)
        with session.cursor().copy(f"COPY doc.wide FROM STDIN (FORMAT {kind})") as copy:
            copy.write(data)
        count += 1
    for kind in ("json", "csv", "parquet"):
        (tmp_path / kind).mkdir()
        session.execute("REFRESH TABLE doc.wide")
        option = "" if kind == "json" else f"WITH (format = '{kind}')"
        session.execute(f"COPY doc.wide TO DIRECTORY '{tmp_path / kind}' {option}")
        session.execute(f"COPY doc.wide FROM '{tmp_path / kind}/*' WITH (format = '{kind}', shared = true)")
        count *= 2
    session.execute("REFRESH TABLE doc.wide")
    for rows in send(nearest):
        assert rows == [[count, pytest.approx(1), 0]]
    query = "SELECT v FROM doc.wide LIMIT 1"
    for rows in (node.sql(query)["rows"], *(session.execute(query, binary=form).fetchall() for form in (False, True))):
        assert (np.array(rows, np.float32) == VECTOR).all()
    session.execute("DROP TABLE doc.wide")


def test_strings_are_vectors_in_bulk_and_in_repeated_statements(cluster, connect):
    node, session = cluster.nodes[0], connect()
    node.sql("CREATE TABLE doc.spelled (id int PRIMARY KEY, v vector(2)) CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO doc.spelled VALUES (?, ?)", bulk_args=[[n, "[0,0]"] for n in range(6)])
    node.sql("UPDATE doc.spelled SET v = ? WHERE id = ?", bulk_args=[[f"[{n},1]", n] for n in range(6)])
    node.sql("REFRESH TABLE doc.spelled")
    query = "SELECT id, v <-> {0} FROM doc.spelled WHERE knn_match(v, {0}, 1)"
    session.execute(f"PREPARE near (text) AS {query.format('$1')}")
    for n in range(6):
        assert node.sql(query.format(f"'[{n},3]'"))["rows"] == [[n, 2]]
        assert session.execute(f"EXECUTE near ('[{n},3]')").fetchall() == [(n, 2)]
    node.sql("DELETE FROM doc.spelled WHERE v <-> ? < 1", bulk_args=[[f"[{n},1]"] for n in range(5)])
    node.sql("REFRESH TABLE doc.spelled")
    assert node.sql("SELECT id FROM doc.spelled")["rows"] == [[5]]
    for wrong in ("[1,", "[[1],[2]]", "[a,b]", "[null,1]", "[]"):
        for statement, arguments in ((query.format("$1"), [wrong]), (query.format(f"'{wrong}'"), [])):
            with pytest.raises(SqlError, match=r"\(400\d+\)"):
                node.sql(statement, arguments)
    node.sql("DROP TABLE doc.spelled")


def test_the_clauses_that_an_earlier_release_ignored_say_what_they_do(cluster):
    node = cluster.nodes[0]
    node.sql("CREATE TABLE doc.measured (v float_vector(2)) CLUSTERED INTO 1 SHARDS")
    for column, similarity, said in (
        ("a float_vector(2)", "'cosine'", "not by Euclidean distance"),
        ("b float_vector(2)", "'l1'", "have no effect"),
        ("c float_vector(2)", "1 / 0", "have no effect"),
        ("d AS v", "'cosine'", "declared as float_vector"),
    ):
        reply = node.sql(f"ALTER TABLE doc.measured ADD {column} INDEX USING hnsw WITH (similarity = {similarity})")
        assert said in str(reply["warnings"])
    create = "CREATE INDEX ON doc.measured USING ivfflat (v vector_ip_ops)"
    (notice,) = node.sql(create)["warnings"]
    node.sql(notice.partition(", run ")[2])
    assert "ALTER" not in str(node.sql(create)["warnings"])
    node.sql("DROP TABLE doc.measured")
