"""A refresh deletes the stored rows that earlier refreshes have replaced, in either compatibility and precision."""

from __future__ import annotations

from pathlib import Path

import psycopg

from harness.processes import Cluster
from tests.named_limits import limits


def test_a_bucket_that_was_recomputed_counts_once(tmp_path: Path) -> None:
    """With this many refreshes, replaced rows are deleted however little time has passed."""
    with Cluster(tmp_path, size=1) as cluster, psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as connection:
        for compatibility, digits in (("cratedb", 3), ("postgres", 3), ("postgres", 6)):
            name = f"{compatibility}_{digits}"
            connection.execute(f"SET compatibility = {compatibility}")
            connection.execute(f"CREATE TABLE {name} (ts TIMESTAMPTZ({digits})) CLUSTERED INTO 1 SHARDS")
            connection.execute(
                f"CREATE MATERIALIZED VIEW hourly_{name} CLUSTERED INTO 1 SHARDS "
                f"AS SELECT date_trunc('hour', ts) AS hour, count(*) AS samples FROM {name} GROUP BY 1"
            )
            for count in range(1, limits.ROLLUP_REPLACED_GENERATIONS_MAX + 4):
                connection.execute(f"INSERT INTO {name} VALUES ('2026-01-01 {count // 2:02}:15Z')")
                connection.execute(f"REFRESH TABLE {name}")
                connection.execute(f"REFRESH MATERIALIZED VIEW hourly_{name}")
                assert connection.execute(f"SELECT sum(samples) FROM hourly_{name}").fetchall() == [(count,)], name
