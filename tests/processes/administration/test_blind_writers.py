"""A user who may write but not read gets no stored value from any node, whichever way a write takes to its rows."""

from __future__ import annotations

from pathlib import Path

import psycopg
import pytest

from harness.processes import Cluster

_SETUP = (
    "CREATE TABLE staff (id int PRIMARY KEY, name text, pay int CHECK (pay > 0)) CLUSTERED INTO 3 SHARDS",
    "INSERT INTO staff SELECT n, 'secret', 1 FROM generate_series(1, 300) AS n",
    "REFRESH TABLE staff",
    "CREATE VIEW numbered AS SELECT id FROM staff WHERE name::int > 0",
    "CREATE USER clerk PASSWORD 'phrase'",
    "GRANT DML ON TABLE staff TO clerk",
    "GRANT DQL ON VIEW numbered TO clerk",
)
#: Each statement fails, with this SQLSTATE, for a row that has the secret.
_FAILING = {
    "UPDATE staff SET pay = -1 WHERE id = %s": "23514",
    "UPDATE staff SET pay = pay - 1 WHERE id >= %s": "23514",
    "UPDATE staff SET pay = name::int WHERE id = %s": "22P02",
    "UPDATE staff SET pay = 2 WHERE id = %s AND name::int = 0": "22P02",
    "UPDATE staff SET pay = 2 WHERE id = %s RETURNING name": "42501",
    "DELETE FROM staff WHERE id = %s AND name::int = 0": "22P02",
    "DELETE FROM staff WHERE id >= %s AND name::int = 0": "22P02",
    "INSERT INTO staff (id) VALUES (%s) ON CONFLICT (id) DO UPDATE SET pay = -1": "23514",
    "INSERT INTO staff (id) SELECT generate_series(%s::int, 300) ON CONFLICT (id) DO UPDATE SET pay = -1": "23514",
    "SELECT * FROM numbered WHERE id = %s": "22P02",
    "SELECT count(*) FROM numbered WHERE id >= %s": "22P02",
}


def test_no_error_quotes_a_row(tmp_path: Path) -> None:
    with Cluster(tmp_path, 3) as cluster:
        for statement in _SETUP:
            cluster.nodes[0].sql(statement)
        for node, mode in zip(cluster.nodes, ("off", "on", "off"), strict=True):
            with psycopg.connect(node.dsn, user="clerk", password="phrase", autocommit=True) as clerk:
                clerk.execute(f"SET transactions = {mode}")
                for statement, sqlstate in _FAILING.items():
                    # The ids are on different shards, and the last ones are sent as a batch.
                    for ids in ([1], [2], [3], [4], [5, 6, 7]):
                        with pytest.raises(psycopg.Error) as failure:
                            clerk.cursor().executemany(statement, [(number,) for number in ids])
                        assert failure.value.sqlstate == sqlstate, (statement, failure.value)
                        assert "secret" not in str(failure.value), statement
                assert clerk.execute("UPDATE staff SET pay = pay * id / id WHERE id = 1").rowcount == 1
        assert cluster.nodes[0].sql("SELECT count(*) FROM sys.jobs_log WHERE error LIKE '%secret%'")["rows"] == [[0]]
