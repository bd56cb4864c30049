"""Runs the statements of docs/operations/backups.md verbatim and in order.

Only the server's address and secret and the name of the policy's repository are replaced. The weekly policy and the
query of the policies run in tests/processes/storage/test_background_work.py.
"""

from __future__ import annotations

import re
import shutil
from pathlib import Path

from harness.processes import Cluster, Node, polls
from tests.processes.guides import sql_blocks
from tests.processes.waiting import wait_for
from tests.storage.repository.s3_server import SECRET_KEY, S3Server

GUIDE = Path(__file__).parents[3] / "docs" / "operations" / "backups.md"
READINGS = [[number, f"value {number}"] for number in range(1, 4)]


def _check(node: Node) -> None:
    node.sql("REFRESH TABLE readings, logs")
    assert node.sql("SELECT id, v FROM readings ORDER BY id")["rows"] == READINGS
    assert node.sql("SELECT v FROM logs ORDER BY v")["rows"] == [["a"], ["b"]]


def test_each_procedure_of_the_guide_does_what_it_says(tmp_path: Path) -> None:
    (directory,) = re.findall(r"^ *path.repo: (.*)$", GUIDE.read_text(), re.MULTILINE)
    settings = (f"path.repo={tmp_path}{directory}",)
    statements = [
        statement.replace("REPOSITORY backups", "REPOSITORY hourly")
        for block in sql_blocks("operations/backups.md")
        for statement in block
        if "POLICY weekly" not in statement and "sys.snapshot_policies" not in statement
    ]
    there = next(place for place, text in enumerate(statements) if "readonly = true" in text)
    takeover = statements.index("RESET GLOBAL cluster.retention.interval")
    back = next(place for place, text in enumerate(statements) if text.startswith("CREATE REPOSITORY offsite"))
    with Cluster(tmp_path / "old", size=1, settings=settings) as old, S3Server() as server:
        node = old.nodes[0]
        node.sql("CREATE TABLE readings (id INTEGER PRIMARY KEY, v TEXT)")
        node.sql("CREATE TABLE logs (day TIMESTAMP, v TEXT) PARTITIONED BY (day)")
        node.sql("INSERT INTO readings SELECT g, 'value ' || g FROM generate_series(1, 3) g")
        node.sql("INSERT INTO logs VALUES ('2026-01-01', 'a'), ('2026-01-02', 'b')")
        for statement in statements[:there]:
            if statement.startswith("INSERT"):
                node.sql("DELETE FROM readings WHERE id = 2")
            result = node.sql(statement)
            if statement.startswith("CREATE SNAPSHOT POLICY"):
                # Its first snapshot begins at once, and would be partial if a later step dropped a table meanwhile.
                wait_for(node, "SELECT state FROM sys.snapshots WHERE repository = 'hourly'", [["SUCCESS"]])
            if statement.startswith("SELECT"):
                assert [row[:2] for row in result["rows"]] == [["monday", "SUCCESS"]]
        _check(node)
        shutil.copytree(f"{tmp_path}{directory}/nightly", tmp_path / "copy" / "nightly")
        with Cluster(tmp_path / "new", size=1, settings=(f"path.repo={tmp_path / 'copy'}",)) as new:
            successor = new.nodes[0]
            results = [successor.sql(statement) for statement in statements[there:takeover]]
            answers = [[row[:2] for row in result["rows"]] for result in results if result["cols"]]
            assert answers == [[["monday", "SUCCESS"]], [["monday", "SUCCESS"]], [[3, 3]]]
            _check(successor)
            successor.sql("VERIFY SNAPSHOT nightly.monday")
            for statement in statements[takeover:back]:
                successor.sql(statement)
            states = "SELECT state FROM sys.snapshots"
            assert any(successor.sql(states)["rows"] == [["SUCCESS"], ["SUCCESS"]] for _ in polls(60))
        for statement in statements[back:]:
            node.sql(statement.replace("http://10.0.0.9:9000", server.endpoint).replace("…", SECRET_KEY))
        left = "SELECT repository, state FROM sys.snapshots"
        assert any(node.sql(left)["rows"] == [["hourly", "SUCCESS"]] for _ in polls(60))
        assert any(request.startswith("PUT cluster-1/") for request in server.requests)
