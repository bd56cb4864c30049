"""An operator sees a kept shard copy in a check, gets its rows back into a table, and dismisses it."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import trio

from cratepy.server.cli import main
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script

COLUMNS = """(id INT, ts TIMESTAMPTZ, day TIMESTAMPTZ GENERATED ALWAYS AS date_trunc('day', ts),
    region TEXT, o OBJECT, tags TEXT[], price NUMERIC(8, 2), note TEXT DEFAULT 'none' INDEX USING FULLTEXT)
    CLUSTERED INTO 1 SHARDS PARTITIONED BY (day, region)"""
FAILING = "SELECT description FROM sys.node_checks WHERE id = 210 AND NOT passed"


def test_the_rows_of_a_kept_copy_can_be_imported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    async def script(node: LocalNode) -> None:
        await node.sql(f"CREATE TABLE t {COLUMNS}")
        await node.sql(f"CREATE TABLE found {COLUMNS}")
        await node.sql(
            "INSERT INTO t (id, ts, region, o, tags, price, note) "
            "SELECT g, '2024-05-06 07:08', 'eu', {a = g}, ['x', NULL], 1.25, NULL FROM generate_series(1, 300) g"
        )
        await node.sql("DELETE FROM t WHERE id = 2")
        await node.sql("REFRESH TABLE t")
        rows = await fetch(node, "SELECT * FROM t ORDER BY id")
        store = node.statements.store
        (copy,) = store.shards()
        kept = await trio.to_thread.run_sync(store.keep_copy, copy.definition, 0, copy.allocation_id)

        assert await trio.to_thread.run_sync(main, ["node", "export-kept", str(kept)]) == 0
        (tmp_path / "rows.json").write_text(capsys.readouterr().out)
        assert await node.sql(f"COPY found FROM 'file://{tmp_path}/rows.json'") == 299
        await node.sql("REFRESH TABLE found")
        assert await fetch(node, "SELECT * FROM found ORDER BY id") == rows

        assert kept.name in (await node.sql(FAILING))[0][0]
        shutil.rmtree(kept)
        assert await fetch(node, FAILING) == []

    run_local_script(script, tmp_path / "data")


def test_another_directory_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["node", "export-kept", str(tmp_path)]) == 1
    assert "not the directory of a kept shard copy" in capsys.readouterr().err
