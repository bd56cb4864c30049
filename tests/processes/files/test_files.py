"""COPY FROM of ordinary files, over both protocols."""

from __future__ import annotations

from pathlib import Path

import psycopg
import pytest

from harness.processes import Cluster

pytestmark = pytest.mark.one_node


def test_skipped_rows_are_reported_over_both_protocols(cluster: Cluster, tmp_path: Path) -> None:
    node = cluster.nodes[0]
    node.sql("CREATE TABLE left_out (id INTEGER PRIMARY KEY, n INTEGER)")
    file = tmp_path / "rows.csv"
    file.write_text("id,n\n1,1\n2,many\n3,3\n4,more\n")
    told = (
        f"2 of 4 rows could not be written; the first is in line 3 of file://{file}: "
        "Cannot cast value `many` to type `integer`"
    )
    reply = node.sql("COPY left_out FROM ?", [str(file)])
    assert (reply["rowcount"], reply["warnings"]) == (2, [told])
    assert "warnings" not in node.sql(
        "COPY left_out FROM ? WITH (overwrite_duplicates = true) RETURN SUMMARY", [str(file)]
    )
    notices = []
    with psycopg.connect(f"host=127.0.0.1 port={node.psql_port} user=crate", autocommit=True) as connection:
        connection.add_notice_handler(lambda notice: notices.append((notice.severity, notice.message_primary)))
        copied = connection.execute(f"COPY left_out FROM '{file}' WITH (overwrite_duplicates = true)")
        assert copied.rowcount == 2
    assert notices == [("WARNING", told)]
