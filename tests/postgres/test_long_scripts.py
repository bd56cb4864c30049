"""``statement_max_length`` also bounds a text in another dialect."""

import psycopg
import pytest

from harness.processes import Cluster


def test_a_raised_limit_lets_a_longer_text_be_translated(tmp_path):
    with (
        Cluster(tmp_path, settings=("statement_max_length=300000",)) as cluster,
        psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as session,
    ):
        session.execute("SET sql_dialect = mysql")
        assert session.execute(f"SELECT 'it\\'s' AS `a`{' ' * 270_000}").fetchone() == ("it's",)
        with pytest.raises(psycopg.Error, match="at most 300000 characters"):
            session.execute(f"SELECT 1{' ' * 300_000}")
