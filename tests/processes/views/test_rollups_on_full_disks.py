"""Tests that retention frees a disk above the flood stage, and that the rollups keep the rows that it removes."""

from __future__ import annotations

import psycopg
import pytest

from harness.processes import Cluster, checked_out
from tests.processes.views.test_rollup_history import HOURLY, ONE_SHARD, Owner, set_period
from tests.processes.waiting import wait_until_green

#: No disk has this much free space.
FULL = ", ".join(
    f"\"cluster.routing.allocation.disk.watermark.{name}\" = '{free}gb'"
    for name, free in (("low", 900002), ("high", 900001), ("flood_stage", 900000))
)
DAILY = "SELECT date_trunc('day', hour) AS day, sum(total) AS total FROM hourly GROUP BY 1"
NEVER = """WITH ("refresh.every" = 'never')"""
BLOCK = '"blocks.read_only_allow_delete"'
#: The last release that put that block on rollups.
BLOCKS_ROLLUPS = "006f5d27"


def fill(db, partition):
    """Create two rollups that have yet to get the partitions for the old rows. The lower one has a period too."""
    db.create_table(partition=partition)
    db.insert(("2200-01-01", "a", 8))
    db.run(
        f"CREATE MATERIALIZED VIEW hourly {ONE_SHARD} PARTITIONED BY (hour) {NEVER} AS {HOURLY}",
        f"CREATE MATERIALIZED VIEW daily {ONE_SHARD} PARTITIONED BY (day) {NEVER} AS {DAILY}",
        set_period("hourly", "3650 days", "hour"),
        set_period("readings", "30 days"),
    )
    db.insert(("2000-01-01 00:10", "a", 1), ("2000-01-01 00:20", "a", 2), ("2025-01-02", "b", 4))


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.long)])
def test_retention_frees_a_full_disk_unless_an_operator_has_blocked_the_rollup(tmp_path, size):
    with Cluster(tmp_path, size=size) as cluster:
        parts, rows, held = (Owner(cluster.nodes[-1], name) for name in ("parts", "single", "held"))
        parts.run("SET GLOBAL cluster.retention.interval = 0")
        fill(parts, "date_trunc('day', ts)")
        fill(rows, "")
        held.create_table()
        held.insert(("2000-01-01", "a", 1))
        held.run(f"CREATE MATERIALIZED VIEW hourly {ONE_SHARD} AS {HOURLY}", set_period("readings", "30 days"))
        held.run(f"ALTER TABLE hourly SET ({BLOCK} = true)")
        parts.run(f"SET GLOBAL {FULL}, cluster.max_shards_per_node = 1")
        parts.wait("SELECT count(*) FROM sys.node_checks WHERE id = 7 AND NOT passed", [(size,)])
        blocked = "SELECT settings['blocks']['read_only_allow_delete'] FROM information_schema.tables"
        rows.wait(f"{blocked} WHERE table_schema = 'single' AND table_name = 'readings'", [(True,)])

        parts.run("SET GLOBAL cluster.retention.interval = '200ms'")
        for db in (parts, rows):
            db.wait("SELECT v FROM readings", [(8,)])
            db.wait("SELECT total FROM hourly ORDER BY hour", [(4,), (8,)])
            assert db.run("SELECT total FROM daily ORDER BY day") == [(3,), (4,), (8,)]
            for refused in ("REFRESH MATERIALIZED VIEW daily", "ALTER TABLE daily SET (number_of_shards = 2)"):
                with pytest.raises(psycopg.Error, match="flood stage"):
                    db.run(refused)
        held.wait("SELECT reason LIKE '%hourly%INSERT%' FROM sys.retention WHERE table_schema = 'held'", [(True,)])
        assert held.run("SELECT v FROM readings") == [(1,)]
        held.run(f"ALTER TABLE hourly RESET ({BLOCK})")
        held.wait("SELECT v FROM readings", [])
        assert held.run("SELECT total FROM hourly") == [(1,)]
        for db in (parts, rows, held):
            db.connection.close()


def fill_disks(db):
    """Put every disk above the flood stage, and wait until ``readings`` is blocked."""
    db.run(f"SET GLOBAL PERSISTENT {FULL}")
    blocked = "SELECT settings['blocks']['read_only_allow_delete'] FROM information_schema.tables"
    db.wait(f"{blocked} WHERE table_name = 'readings'", [(True,)])


def create_stack(db):
    """Create a table and two rollups without retention periods."""
    db.run("SET GLOBAL PERSISTENT cluster.retention.interval = '200ms'")
    db.create_table()
    db.insert(("2000-01-01", "a", 1), ("2200-01-01", "a", 2))
    db.run(
        f"CREATE MATERIALIZED VIEW hourly {ONE_SHARD} AS {HOURLY}",
        f"CREATE MATERIALIZED VIEW daily {ONE_SHARD} PARTITIONED BY (day) AS {DAILY}",
    )


def check_new_periods(db):
    """Give the table and the lower rollup a period, and check that the old row is left in the upper rollup only."""
    db.run(set_period("readings", "30 days"), set_period("hourly", "60 days", "hour"))
    db.wait("SELECT v FROM readings", [(2,)])
    db.wait("SELECT total FROM hourly", [(2,)])
    assert db.run("SELECT total FROM daily ORDER BY day") == [(1,), (2,)]


def test_an_operator_can_change_retention_on_a_full_disk(tmp_path):
    with Cluster(tmp_path, size=1) as cluster:
        db = Owner(cluster.nodes[0], "doc")
        create_stack(db)
        fill_disks(db)
        check_new_periods(db)
        db.run(
            'ALTER TABLE readings RESET ("retention.period")', """ALTER TABLE daily SET ("refresh.every" = 'never')"""
        )
        with pytest.raises(psycopg.Error, match="allow ALTER operations"):
            db.run("""ALTER TABLE readings SET ("retention.period" = '1 day', number_of_shards = 2)""")
        db.connection.close()


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
def test_an_upgrade_releases_the_rollups_that_the_earlier_version_has_blocked(tmp_path, size):
    cluster, prefix = Cluster(tmp_path / "data", size=size), checked_out(BLOCKS_ROLLUPS, tmp_path / "old")
    for node in cluster.nodes:
        node.prefix = prefix
    with cluster:
        db = Owner(cluster.nodes[0], "doc")
        create_stack(db)
        wait_until_green(cluster.nodes[0])
        fill_disks(db)
        db.connection.close()
        for node in cluster.nodes:
            node.stop()
            node.prefix = ()
            node.start()
            cluster.wait_ready()
        db = Owner(cluster.nodes[0], "doc")
        check_new_periods(db)
        db.connection.close()
