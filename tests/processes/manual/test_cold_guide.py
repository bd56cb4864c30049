"""Runs the examples of docs/operations/cold-partitions.md on a table that an agent has created."""

from __future__ import annotations

from pathlib import Path

import pytest

from harness.processes import Cluster, SqlError
from tests.processes.guides import run_shell, sql_blocks

SEND = """curl -fsS http://127.0.0.1:4200/jsonlines -d '{"ts": "2026-03-05T09:00:00Z", "msg": "old"}'"""


def test_a_partition_moves_both_ways_and_stays_cold_in_a_new_cluster(tmp_path: Path) -> None:
    page = sql_blocks("operations/cold-partitions.md")
    policy, defaults, (listing,), (move_out,), (move_back,), cache, snapshot, restore, (release,), damage, _ = page
    settings = (f"path.repo={tmp_path / 'backups'}",)
    with Cluster(tmp_path / "old", size=1, settings=settings) as old:
        node = old.nodes[0]
        run_shell(SEND, node, tmp_path)
        for statement in (*policy, *defaults):
            node.sql(statement)
        for move, tier in ((move_out, "COLD"), (move_back, "LOCAL"), (move_out, "COLD")):
            node.sql(move)
            assert [row[1] for row in node.sql(listing)["rows"]] == [tier]
        for statement in (*cache, *snapshot, *damage):
            node.sql(statement)
        for move in (move_back, move_out):  # The snapshot does not have the files of this move.
            node.sql(move)
    with Cluster(tmp_path / "new", size=1, settings=settings) as new:
        node = new.nodes[0]
        *_, dry_run = [node.sql(statement) for statement in restore]
        assert [row[:4] for row in dry_run["rows"]] == [["otel", "logs", {"time_partition": 1772323200000}, 1]]
        assert [row[1] for row in node.sql(listing)["rows"]] == ["COLD"]
        assert node.sql("SELECT body FROM otel.logs")["rows"] == [["old"]]
        with pytest.raises(SqlError, match="silent for 180 s"):
            node.sql(release)
