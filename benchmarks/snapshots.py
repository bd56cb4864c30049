"""Measures how fast a table is snapshotted to a repository on the same disk and restored, compared with copying the
same files.

The copies are fsynced like the repository's files. Rates are unlimited (``max_snapshot_bytes_per_sec = 0``), and the
rows do not compress well. A second snapshot after a small change should cost only as much as that change.
"""

from __future__ import annotations

import os
import shutil
import time
from pathlib import Path
from typing import Final

from benchmarks.common import Claim, cratepy_node
from harness.processes import Node

ROWS: Final = int(os.environ.get("BENCH_ROWS", "3000000"))
ROUNDS: Final = 3
_RATES: Final = "max_snapshot_bytes_per_sec = 0, max_restore_bytes_per_sec = 0"


def run() -> list[Claim]:
    with cratepy_node() as node:
        node.sql("CREATE TABLE t (id BIGINT, a DOUBLE PRECISION, s TEXT) CLUSTERED INTO 4 SHARDS")
        for first in range(0, ROWS, 500_000):
            node.sql(
                (
                    "INSERT INTO t SELECT g, random(), md5(g::text) "
                    f"FROM generate_series({first + 1}, {first + 500_000}) g"
                ),
                timeout_s=600,
            )
        node.sql("OPTIMIZE TABLE t", timeout_s=600)
        places = node.data.parent / "repos"
        best = {"snapshot": 0.0, "restore": 0.0, "copy": 0.0}
        size = 0
        for round_ in range(ROUNDS):
            node.sql(f"CREATE REPOSITORY r{round_} TYPE fs WITH (location = 'r{round_}', {_RATES})")
            snapshot_s = _seconds(node, f"CREATE SNAPSHOT r{round_}.s TABLE t")
            files = [path for path in (places / f"r{round_}" / "data").rglob("*") if path.is_file()]
            size = sum(path.stat().st_size for path in files)
            best["snapshot"] = max(best["snapshot"], size / snapshot_s)
            best["copy"] = max(best["copy"], size / _time_copy(files, places / "copy"))
            node.sql("DROP TABLE t")
            best["restore"] = max(best["restore"], size / _seconds(node, f"RESTORE SNAPSHOT r{round_}.s TABLE t"))
        whole_s = size / best["snapshot"]
        last = f"r{ROUNDS - 1}"
        _seconds(node, f"CREATE SNAPSHOT {last}.full TABLE t")
        node.sql("INSERT INTO t VALUES (0, 0, 'one more row')")
        change_s = _seconds(node, f"CREATE SNAPSHOT {last}.changed TABLE t")
    copy = best["copy"] / 1e6
    return [
        Claim("snapshot", best["snapshot"] / 1e6, copy, "MB/s", "copy of the files", 0.7, False),
        Claim("restore", best["restore"] / 1e6, copy, "MB/s", "copy of the files", 0.7, False),
        Claim("snapshot after one more row", change_s, whole_s, "s", "the first snapshot", 0.5, True),
    ]


def _seconds(node: Node, statement: str) -> float:
    begun = time.perf_counter()
    node.sql(f"{statement} WITH (wait_for_completion = true)", timeout_s=600)
    return time.perf_counter() - begun


def _time_copy(files: list[Path], target: Path) -> float:
    """Copy and fsync the files one after another, and return the seconds it took."""
    target.mkdir()
    begun = time.perf_counter()
    for number, path in enumerate(files):
        copy = target / str(number)
        shutil.copyfile(path, copy)
        with copy.open("rb+") as file:
            os.fsync(file.fileno())
    seconds = time.perf_counter() - begun
    shutil.rmtree(target)
    return seconds
