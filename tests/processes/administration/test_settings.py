"""Tests that node settings take effect, and that a client is warned about settings without effect."""

from __future__ import annotations

from pathlib import Path

import psycopg
import pytest

from harness.processes import Cluster, SqlError

LIMITS = ("http.max_content_length=300kb", "statement_max_length=280000")
PORTS = ("http.publish_port=7777", "psql.publish_port=7778")
WARNING = 'Setting "cluster.info.update.interval" has no effect in this version'


def test_limits_ports_and_warnings(tmp_path: Path) -> None:
    with Cluster(tmp_path, size=1, settings=(*LIMITS, *PORTS)) as cluster:
        (node,) = cluster.nodes
        assert node.sql(f"SELECT length('{'x' * 270_000}')")["rows"] == [[270_000]]
        with pytest.raises(SqlError, match=r"`statement_max_length` \(280000 allowed"):
            node.sql(f"SELECT length('{'x' * 280_000}')")
        with pytest.raises(ValueError, match="Expecting value"):  # the 413 response is not JSON
            node.sql("SELECT length(?)", ["x" * 300 * 1024])
        ((ports,),) = node.sql("SELECT port FROM sys.nodes")["rows"]
        assert ports == {"http": 7777, "psql": 7778, "transport": node.transport_port}
        statement = "SET GLOBAL \"cluster.info.update.interval\" = '7s'"
        assert node.sql(statement)["warnings"] == [WARNING]
        notices: list[str | None] = []
        with psycopg.connect(host="127.0.0.1", port=node.psql_port, user="crate", autocommit=True) as connection:
            connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
            connection.execute(statement)
        assert notices == [WARNING]
