"""Tests that a node with a full disk rejects writes with 53100, still serves reads, recovers when there is space, and
loses no row.
"""

from __future__ import annotations

import contextlib
import os
import random
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from harness.processes import Cluster, Node, SqlError, polls
from tests.effort import choose

STATES = "SELECT DISTINCT state FROM sys.shards WHERE table_name = 'filled'"


@pytest.fixture
def small(tmp_path: Path) -> Iterator[Cluster]:
    """A node on a tmpfs of 32 MB. Repositories are allowed on that disk and next to it."""
    if os.geteuid() != 0:
        pytest.skip("only root may mount a tmpfs")
    data = tmp_path / "node-1"
    data.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=32m", "tmpfs", str(data)]
    mounted = subprocess.run(mount, capture_output=True, text=True, check=False)
    if mounted.returncode:
        pytest.skip(f"a tmpfs cannot be mounted here: {mounted.stderr.strip()}")
    try:
        places = f"path.repo={tmp_path / 'repos'},{data / 'repos'}"
        with Cluster(tmp_path, size=1, settings=(places,)) as cluster:
            yield cluster
    finally:
        subprocess.run(["umount", "-l", str(data)], check=True)


def fill(node: Node, first: int) -> tuple[int, SqlError]:
    """Insert rows until one is rejected, and return that row's number and the error."""
    for number in range(first, first + 10_000):
        try:
            node.sql("INSERT INTO filled VALUES (?, ?)", [number, f"{number}" * 2_000])
        except SqlError as error:
            return number, error
    raise AssertionError("the disk does not fill up")


def count(node: Node) -> int:
    found: int = node.sql("SELECT count(*) FROM filled")["rows"][0][0]
    return found


def fill_up(node: Node) -> None:
    """Insert ever smaller rows until none fits on the disk. They are random, so that they stay large in segments."""
    chance = random.Random(0)
    for size in (200_000, 20_000, 2_000):
        for number in range(10_000):
            try:
                node.sql(
                    "INSERT INTO filled VALUES (?, ?)", [size * 10_000 + number, chance.randbytes(size // 2).hex()]
                )
            except SqlError:
                break


def fill_last_pages(path: Path) -> None:
    """Fill the last free pages, which are too few for any row."""
    with (path / "filler").open("ab", buffering=0) as filler, contextlib.suppress(OSError):
        while True:
            filler.write(bytes(4096))


def free_bytes(path: Path) -> int:
    found = os.statvfs(path)
    return found.f_bavail * found.f_frsize


def test_on_a_full_disk_settings_change_and_tables_can_be_dropped_to_free_it(small: Cluster) -> None:
    (node,) = small.nodes
    node.sql("CREATE TABLE other (id INTEGER PRIMARY KEY)")
    node.sql("CREATE TABLE filled (id BIGINT PRIMARY KEY, t TEXT) CLUSTERED INTO 2 SHARDS")
    fill_up(node)
    for number in range(100):
        fill_last_pages(node.data)  # repeated, because flushes free some space
        node.sql(f"SET GLOBAL PERSISTENT stats.jobs_log_size = {number}")
    fill_last_pages(node.data)
    node.sql("CREATE VIEW doc.v AS SELECT 1")
    query = "SELECT id FROM sys.node_checks WHERE NOT passed AND id <> 102 ORDER BY id"
    assert node.sql(query)["rows"] == [[5], [6], [7]]
    # The node also restarts, and can still change the cluster state.
    node.kill()
    node.start()
    small.wait_ready()
    assert node.sql("SELECT settings['stats']['jobs_log_size'] FROM sys.cluster")["rows"] == [[99]]
    node.sql("DROP VIEW doc.v")
    node.sql("DROP TABLE filled")
    for _ in polls(20.0):
        if free_bytes(node.data) > 10 << 20:
            break
    assert free_bytes(node.data) > 10 << 20
    for _ in polls(30.0):
        with contextlib.suppress(SqlError):
            node.sql("INSERT INTO other VALUES (1) ON CONFLICT DO NOTHING")
            break
    node.sql("REFRESH TABLE other")
    assert node.sql("SELECT count(*) FROM other")["rows"] == [[1]]


def test_a_full_disk_refuses_writes_and_recovers(small: Cluster) -> None:
    (node,) = small.nodes
    # This tests what happens beyond the watermarks.
    node.sql("SET GLOBAL cluster.routing.allocation.disk.threshold_enabled = false")
    node.sql("CREATE TABLE filled (id INTEGER PRIMARY KEY, t TEXT) CLUSTERED INTO 2 SHARDS")
    ballast = node.data / "ballast"
    # Half of the disk, so that there is room to flush the whole translog once the ballast is removed.
    ballast.write_bytes(bytes(16 << 20))
    end, error = fill(node, 0)
    for _ in range(20):  # until flushes no longer free any space
        time.sleep(0.5)
        end, error = fill(node, end)
    assert (error.status, error.code) == (403, 4030)
    assert "disk full, writes are refused until there is space again" in error.message
    assert "No space left on device" in error.message
    with (
        psycopg.connect(host=node.host, port=node.psql_port, user="crate", autocommit=True) as connection,
        pytest.raises(psycopg.errors.DiskFull),
    ):
        connection.execute("INSERT INTO filled VALUES (%s, %s)", (end, os.urandom(15_000).hex()))
    assert node.sql(STATES)["rows"] == [["STARTED"]]
    assert node.sql("SELECT id FROM filled WHERE id IN (?, ?, ?)", [0, end - 1, end])["rowcount"] == 2
    ballast.unlink()
    for _ in polls(30.0):  # merges that were running may have to end first
        with contextlib.suppress(SqlError):
            node.sql("REFRESH TABLE filled")
        if count(node) == end:
            break
    assert count(node) == end
    node.sql("INSERT INTO filled VALUES (?, 'again')", [end])
    node.kill()
    node.start()
    small.wait_ready()
    for _ in polls(20.0):
        if node.sql(STATES)["rows"] == [["STARTED"]]:
            break
    node.sql("REFRESH TABLE filled")
    assert count(node) == end + 1
    assert node.sql("SELECT t FROM filled WHERE id = ?", [end])["rows"] == [["again"]]


def test_snapshots_and_restores_that_do_not_fit_fail_with_the_reason_and_leave_nothing(small: Cluster) -> None:
    node = small.nodes[0]
    empty_bytes = free_bytes(node.data)
    waits = "WITH (wait_for_completion = true)"
    node.sql("CREATE TABLE filled (a TEXT, b TEXT) CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO filled SELECT md5(g::text), md5(g::text || 'b') FROM generate_series(1, 100000) g")
    node.sql("CREATE REPOSITORY beside TYPE fs WITH (location = 'r')")
    node.sql(f"CREATE REPOSITORY inside TYPE fs WITH (location = '{node.data / 'repos' / 'r'}')")
    node.sql(f"CREATE SNAPSHOT beside.s TABLE filled {waits}")
    fill_last_pages(node.data)
    with pytest.raises(SqlError, match="No space left"):
        node.sql(f"CREATE SNAPSHOT inside.s TABLE filled {waits}")
    node.sql("DROP TABLE filled")
    (node.data / "filler").unlink()
    # The table's files are removed after the statement has ended.
    assert any(free_bytes(node.data) > empty_bytes - 200_000 for _ in polls(30)), "files are left on the disk"
    # Too little space for the table, but enough for the node to be assigned shards.
    with (node.data / "filler").open("wb") as filler:
        filler.write(bytes(free_bytes(node.data) - 5_300_000))
    with pytest.raises(SqlError, match="No space left"):
        node.sql(f"RESTORE SNAPSHOT beside.s TABLE filled {waits}")
    tables = "SELECT count(*) FROM information_schema.tables WHERE table_schema = 'doc'"
    assert node.sql(tables)["rows"] == [[0]]
    (node.data / "filler").unlink()
    node.sql(f"RESTORE SNAPSHOT beside.s TABLE filled {waits}")
    assert count(node) == 100_000
    node.sql(f"CREATE SNAPSHOT inside.s TABLE filled {waits}")
    assert node.sql("SELECT state FROM sys.snapshots WHERE repository = 'inside' ORDER BY 1")["rows"][-1] == ["SUCCESS"]


_RESIZE = ("SET (number_of_shards = 2)", "its 1 shards")


@pytest.mark.parametrize(
    ("change", "kept"), choose(short=[_RESIZE], long=[_RESIZE, ("ALTER id TYPE TEXT", "its definition")])
)
def test_a_resize_without_disk_space_is_aborted_and_the_table_keeps_its_rows(
    small: Cluster, change: str, kept: str
) -> None:
    (node,) = small.nodes
    node.sql("CREATE TABLE filled (id INT PRIMARY KEY, t TEXT) CLUSTERED INTO 1 SHARDS WITH (codec = 'uncompressed')")
    for part in range(6):
        rows = [[100 * part + number, os.urandom(15_000).hex()] for number in range(100)]
        node.sql("INSERT INTO filled VALUES (?, ?)", bulk_args=rows)
        node.sql("OPTIMIZE TABLE filled")
    with pytest.raises(SqlError, match=f"keeps {kept} and all its rows: a disk is full; make room"):
        node.sql(f"ALTER TABLE filled {change}")
    assert count(node) == 600
    for _ in polls(30):
        if free_bytes(node.data) > 8_000_000:
            break
    assert free_bytes(node.data) > 8_000_000


def test_a_refresh_without_disk_space_fails_visibly_and_the_view_keeps_its_rows(small: Cluster) -> None:
    (node,) = small.nodes
    node.sql("CREATE TABLE filled (id INT, t TEXT) CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO filled VALUES (1, 'first')")
    node.sql("CREATE MATERIALIZED VIEW copied CLUSTERED INTO 1 SHARDS AS SELECT * FROM filled")
    node.sql("INSERT INTO filled VALUES (?, ?)", bulk_args=[[2, os.urandom(15_000).hex()] for _ in range(100)])
    node.sql("OPTIMIZE TABLE filled")
    (node.data / "filler").write_bytes(bytes(free_bytes(node.data) - 500_000))
    with pytest.raises(SqlError, match=r"(?i)space|disk|allow INSERT") as refused:
        node.sql("REFRESH MATERIALIZED VIEW copied")
    ((running, error),) = node.sql("SELECT refreshing_since, last_error FROM sys.materialized_views")["rows"]
    assert running is None
    assert error in refused.value.message
    assert node.sql("SELECT t FROM copied")["rows"] == [["first"]]
    (node.data / "filler").unlink()
    node.sql("""ALTER MATERIALIZED VIEW copied SET ("blocks.read_only_allow_delete" = false)""")
    assert node.sql("REFRESH MATERIALIZED VIEW copied")["rowcount"] == 101
