"""A cluster that is restored on other nodes works afterwards, and a restore that does not succeed starts nothing."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest import mock

import pytest
import trio

from cratepy.cluster.allocation.allocation import shard_counts
from cratepy.cluster.allocation.deciders import Deciders
from cratepy.cluster.allocation.new_shards import list_eligible_nodes
from cratepy.errors import RepositoryFailed
from cratepy.model.catalog.names import RelationName
from cratepy.shards.snapshots.creation import SnapshotCreator
from cratepy.shards.snapshots.restoring import ShardFetcher
from tests.named_limits import limits
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.disks import Disks
from tests.simulation.database.layouts import DAY_MS
from tests.simulation.nodes.protocol_clients import Refused
from tests.simulation.nodes.receivers import Receivers
from tests.simulation.nodes.world import World

WAIT = "WITH (wait_for_completion = true)"
SNAPSHOT = f"CREATE SNAPSHOT r.s ALL {WAIT}"
RESTORE = f"RESTORE SNAPSHOT r.s ALL {WAIT}"
ONE_SHARD = "CLUSTERED INTO 1 SHARDS"
ALLOCATION = "cluster.routing.allocation"


def _play(script: Callable[[Cluster], Awaitable[None]], *, nodes: int = 1) -> None:
    disks = Disks()

    async def run(world: World) -> None:
        world.network.delay_s = (0.0002, 0.005)
        cluster = Cluster(world, disks)
        await cluster.start()
        await cluster.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        with trio.fail_after(600):
            await script(cluster)

    World(1, nodes=nodes, make_process=disks.make_process).run(run)


async def _run(cluster: Cluster, *statements: str) -> str:
    """Run statements, and return the warnings of the last."""
    for statement in statements:
        reply = await cluster.ask(statement)
    return "\n".join(reply.get("warnings", ()))


async def _lose(cluster: Cluster, *, nodes: int = 1) -> None:
    await cluster.replace_nodes(nodes)
    await cluster.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r', readonly = true)")


async def _value(cluster: Cluster, statement: str) -> Any:
    return (await cluster.sql(statement))[0][0]


async def _failure(cluster: Cluster, check_id: int, user: str = "crate") -> str:
    rows = await cluster.sql(f"SELECT description FROM sys.checks WHERE id = {check_id} AND NOT passed", user=user)
    return rows[0][0] if rows else ""


@contextmanager
def _held_download(table: str, *, then_fails: bool = False) -> Iterator[trio.Event]:
    """Hold the restore of a table up until the event is set."""
    download = ShardFetcher._download
    released = trio.Event()

    async def held(fetcher: ShardFetcher, *arguments: Any) -> None:
        if fetcher._cluster.state.tables[arguments[-1].table_uuid].definition.name.name == table:
            await released.wait()
            if then_fails:
                raise RepositoryFailed("damaged")
        await download(fetcher, *arguments)

    with mock.patch.object(ShardFetcher, "_download", held):
        yield released


async def _wait_for_restores(cluster: Cluster) -> None:
    await cluster.wait_until(
        lambda: not any(restore.is_running for restore in cluster.state.restores.values()), "a restore does not end"
    )
    await cluster.wait_until_settled()


# --- numbers ---------------------------------------------------------------------------------------------------------


def test_numbers_that_are_issued_during_a_snapshot_or_given_by_hand_are_not_repeated() -> None:
    async def script(cluster: Cluster) -> None:
        await _run(
            cluster,
            "CREATE SEQUENCE down INCREMENT BY -2",
            "CREATE SEQUENCE unused START WITH 7",
            f"CREATE TABLE t (id INT GENERATED ALWAYS AS IDENTITY, n INT DEFAULT nextval('down'), v INT) {ONE_SHARD}",
            f"CREATE TABLE by_hand (id SERIAL, v INT) {ONE_SHARD}",
            "INSERT INTO by_hand (v) VALUES (1)",
            "INSERT INTO by_hand VALUES (90000, 2)",
        )
        upload = SnapshotCreator._upload_shards

        async def write_and_upload(*arguments: Any) -> Any:
            await cluster.sql("INSERT INTO t (v) SELECT * FROM generate_series(1, 500)")
            await _run(cluster, "REFRESH TABLE t", "DELETE FROM t WHERE id > 400", "SELECT setval('down', -1)")
            return await upload(*arguments)

        with mock.patch.object(SnapshotCreator, "_upload_shards", write_and_upload):
            await cluster.sql(SNAPSHOT)
        await _lose(cluster)
        await cluster.sql(RESTORE)
        ((up, down),) = await cluster.sql("INSERT INTO t (v) VALUES (0) RETURNING id, n")
        assert up > 500
        assert down < -999
        assert await _value(cluster, "INSERT INTO by_hand (v) VALUES (3) RETURNING id") == 90001
        assert await _value(cluster, "SELECT nextval('unused')") == 7

    _play(script)


def test_a_table_or_partition_brings_its_counters_and_never_moves_one_back() -> None:
    create = (
        "CREATE SEQUENCE s",
        f"CREATE TABLE t (id SERIAL, n INT DEFAULT nextval('s'), day INT) {ONE_SHARD} PARTITIONED BY (day)",
    )
    insert = "INSERT INTO t (day) VALUES (2) RETURNING least(id, n)"

    async def script(cluster: Cluster) -> None:
        await _run(cluster, *create, "CREATE SEQUENCE other", "INSERT INTO t (day) VALUES (1), (1), (1)")
        await _run(cluster, f"CREATE SNAPSHOT r.s TABLE t {WAIT}", "DROP TABLE t", "DROP SEQUENCE s, other")
        await _run(cluster, *create, insert)  # The node now has ranges with the numbers of the snapshot.
        await cluster.sql(f"RESTORE SNAPSHOT r.s TABLE t PARTITION (day = 1) {WAIT}")
        assert await _value(cluster, insert) > 3

        restore = f"RESTORE SNAPSHOT r.s TABLE t {WAIT}"
        assert not await _run(cluster, "SELECT setval('s', 5000)", "DROP TABLE t", restore)
        assert await _value(cluster, "SELECT nextval('s')") == 5001

        await _run(cluster, "DROP TABLE t", "DROP SEQUENCE s", restore)
        assert await _value(cluster, insert) > 3
        assert await cluster.sql("SELECT sequencename FROM pg_sequences ORDER BY 1") == [["s"], ["t_id_seq"]]

        warnings = await _run(cluster, "DROP TABLE t", "DROP SEQUENCE s", "CREATE VIEW s AS SELECT 1", restore)
        assert "Sequence 'doc.s' was not restored" in warnings

    _play(script)


def test_a_restore_leaves_a_sequence_alone_that_its_user_may_not_change() -> None:
    async def script(cluster: Cluster) -> None:
        await _run(cluster, "CREATE SEQUENCE hr.staff", "SELECT setval('hr.staff', 500)", SNAPSHOT)
        await _run(cluster, "CREATE USER ann", "GRANT DDL TO ann", "DENY DDL ON SCHEMA hr TO ann")
        await cluster.sql("SELECT setval('hr.staff', 1)")
        reply = await cluster.ask(f"RESTORE SNAPSHOT r.s TABLES {WAIT}", user="ann")
        assert reply["warnings"] == ["The sequences on which 'ann' is denied DDL were not restored"]
        assert await _value(cluster, "SELECT nextval('hr.staff')") == 2

    _play(script)


def test_a_script_may_create_the_sequences_and_schemas_that_earlier_snapshots_lacked() -> None:
    async def script(cluster: Cluster) -> None:
        for name in ("low", "high", "optional", "used"):
            await _run(cluster, f"CREATE SEQUENCE {name}", f"SELECT setval('{name}', 500)")
        await _run(cluster, "CREATE SCHEMA empty", SNAPSHOT)
        await _lose(cluster)
        await _run(cluster, RESTORE, RESTORE, "SELECT nextval('used')")
        statements = ("CREATE SCHEMA empty", "CREATE SEQUENCE low START 9", "CREATE SEQUENCE high START 9000")
        await _run(cluster, *statements, "CREATE SEQUENCE IF NOT EXISTS optional START 8000")
        for statement in (*statements, "CREATE SEQUENCE used"):
            with pytest.raises(Refused, match="already exists"):
                await cluster.sql(statement)
        assert await cluster.sql("SELECT nextval('low'), nextval('high'), nextval('optional')") == [[501, 9000, 8000]]

    _play(script)


def test_a_row_with_the_largest_id_does_not_exhaust_a_restored_column() -> None:
    async def script(cluster: Cluster) -> None:
        await _run(cluster, f"CREATE TABLE t (id SERIAL, v INT) {ONE_SHARD}", "INSERT INTO t (v) VALUES (1)")
        await _run(cluster, "INSERT INTO t VALUES (2147483647, 2)", SNAPSHOT, "DROP TABLE t", RESTORE)
        assert 1 < await _value(cluster, "INSERT INTO t (v) VALUES (3) RETURNING id") < 1000

    _play(script)


# --- placement -------------------------------------------------------------------------------------------------------


def test_three_nodes_are_restored_on_one_that_takes_the_next_partition() -> None:
    async def script(cluster: Cluster) -> None:
        await _run(
            cluster,
            f"""SET GLOBAL PERSISTENT "{ALLOCATION}.awareness.attributes" = 'rack0',
            "{ALLOCATION}.exclude._name" = 'broken', "{ALLOCATION}.total_shards_per_node" = 3""",
            """CREATE TABLE t (day INT) CLUSTERED INTO 2 SHARDS PARTITIONED BY (day) WITH (number_of_replicas = 1,
            "routing.allocation.include._name" = 'n?', "write.wait_for_active_shards" = 2)""",
            "INSERT INTO t VALUES (1)",
            f"""SET GLOBAL PERSISTENT "{ALLOCATION}.disk.watermark.high" = '2gb'""",
            SNAPSHOT,
        )
        await _lose(cluster)
        warnings = await _run(cluster, RESTORE)
        for name in ("awareness", "total_shards", "include._name", "wait_for_active", "watermark", "of_replicas"):
            assert name in warnings
        assert cluster.state.settings_persistent == {f"{ALLOCATION}.exclude._name": "broken"}
        assert await _failure(cluster, 126) == ""
        await _run(cluster, "INSERT INTO t VALUES (1), (2)", "REFRESH TABLE t")
        assert await _value(cluster, "SELECT count(*) FROM t") == 3

    _play(script, nodes=3)


def test_zones_that_the_nodes_have_fail_no_check_and_survive_a_restore() -> None:
    async def script(cluster: Cluster) -> None:
        setting = f"{ALLOCATION}.awareness.attributes"
        await _run(cluster, f"""SET GLOBAL PERSISTENT "{setting}" = 'zone'""", "CREATE TABLE t (v INT)", SNAPSHOT)
        assert await _failure(cluster, 126) == ""
        table = cluster.state.table(RelationName("doc", "t")).definition
        # Automatic shards grow up to the number of these nodes.
        assert len(list_eligible_nodes(Deciders(cluster.state, shard_counts(cluster.state)), table)) == 3
        await _lose(cluster, nodes=3)
        assert "awareness" not in await _run(cluster, RESTORE)
        assert setting in cluster.state.settings_persistent

    _play(script, nodes=3)


def test_a_check_fails_while_a_new_shard_would_find_no_node() -> None:
    async def script(cluster: Cluster) -> None:
        await cluster.sql("CREATE TABLE t (day INT) CLUSTERED INTO 2 SHARDS PARTITIONED BY (day)")
        await _run(cluster, "CREATE USER ann", "GRANT DQL ON SCHEMA sys TO ann")
        for name, value, expected in (
            (f"{ALLOCATION}.awareness.attributes", "'room'", "new tables (the node has no attribute [room]"),
            (f"{ALLOCATION}.enable", "'none'", "new tables ([routing.allocation.enable] is [none]"),
            (f"{ALLOCATION}.total_shards_per_node", "1", "Affected: new partitions of doc.t ([total_shards_per_node]"),
            ("cluster.max_shards_per_node", "1", "Affected: new partitions of doc.t ([cluster.max_shards_per_node]"),
        ):
            await cluster.sql(f'SET GLOBAL "{name}" = {value}')
            assert expected in await _failure(cluster, 126)
            assert "(" not in await _failure(cluster, 126, "ann")
            await cluster.sql(f'RESET GLOBAL "{name}"')
            assert await _failure(cluster, 126) == ""
        await cluster.sql("""ALTER TABLE t SET ("routing.allocation.require.disk" = 'ssd')""")
        assert "require.disk" in await _failure(cluster, 126)
        assert await _failure(cluster, 126, "ann") == ""

    _play(script)


# --- what acts by itself ---------------------------------------------------------------------------------------------


async def _save_rule_and_lose(cluster: Cluster, *, nodes: int = 1) -> None:
    await _run(
        cluster,
        f"CREATE TABLE slow (v INT) {ONE_SHARD}",
        "CREATE USER ann",
        "GRANT ALL TO ann",
        "CREATE TOKEN agent FOR ann",
        "SET GLOBAL PERSISTENT cluster.retention.interval = '5m', stats.jobs_log_size = 5",
    )
    await cluster.sql("CREATE RULE GROUP g WITH (interval = '1s') AS RECORD up AS (SELECT 1 AS value)", user="ann")
    await cluster.wait_until(lambda: len(cluster.state.tables) > 2, "the rule records nothing")
    await cluster.sql(SNAPSHOT)
    await _lose(cluster, nodes=nodes)


@pytest.mark.parametrize("ending", ["fails", "is cancelled"])
def test_a_restore_that_does_not_succeed_can_be_repeated(ending: str) -> None:
    async def script(cluster: Cluster) -> None:
        await _save_rule_and_lose(cluster)
        with _held_download("slow", then_fails=True) as released:
            await cluster.sql("RESTORE SNAPSHOT r.s ALL")
            await trio.sleep(3)
            if ending == "is cancelled":
                await cluster.sql("DROP TABLE slow")
            released.set()
            await _wait_for_restores(cluster)
        if ending == "is cancelled":
            assert "rules are paused" in await _value(cluster, "SELECT reason FROM sys.snapshot_restore")
            await cluster.sql("DROP TABLE prometheus.samples")
        else:
            assert not cluster.state.settings_persistent
            assert not cluster.state.roles["ann"].tokens
        await trio.sleep(5)
        assert not cluster.state.tables
        assert "Tokens" not in await _run(cluster, RESTORE)
        assert "agent" in cluster.state.roles["ann"].tokens
        assert await cluster.sql("SELECT enabled FROM sys.rules") == [[True]]

    _play(script)


def test_a_partition_whose_restore_fails_displaces_no_other_under_a_limit_on_size() -> None:
    async def script(cluster: Cluster) -> None:
        await _run(
            cluster,
            f"CREATE TABLE slow (v INT) {ONE_SHARD}",
            f"CREATE TABLE t (day TIMESTAMPTZ, body TEXT) {ONE_SHARD} PARTITIONED BY (day)",
            "INSERT INTO t VALUES ('2020-01-01', 'old'), ('2020-01-03', 'new')",
            "INSERT INTO t SELECT '2020-01-02', md5(n::text) FROM generate_series(1, 3000) AS numbers (n)",
            "OPTIMIZE TABLE t",
            SNAPSHOT,
            "DROP TABLE slow",
            "DELETE FROM t WHERE day = '2020-01-02'",
            """ALTER TABLE t SET ("retention.column" = 'day', "retention.max_size" = '20kb')""",
            "SET GLOBAL cluster.retention.interval = '1s'",
        )
        with _held_download("slow", then_fails=True) as released:
            await cluster.sql("RESTORE SNAPSHOT r.s TABLE slow, t PARTITION (day = '2020-01-02')")
            await trio.sleep(2 * limits.RETENTION_WATCH_S + 10)
            released.set()
            await _wait_for_restores(cluster)
        assert await cluster.sql("SELECT body FROM t ORDER BY day") == [["old"], ["new"]]

    _play(script)


def test_rules_and_settings_wait_for_the_end_of_the_restore_also_under_a_new_master() -> None:
    async def script(cluster: Cluster) -> None:
        await _save_rule_and_lose(cluster, nodes=3)
        with _held_download("slow") as released:
            await _run(cluster, "RESTORE SNAPSHOT r.s ALL", "SET GLOBAL PERSISTENT cluster.retention.interval = 0")
            assert await cluster.sql("SELECT * FROM sys.rules") == []
            with pytest.raises(Refused, match="is being restored"):
                await cluster.sql("DROP USER ann")
            cluster.world.crash(cluster.state.nodes[cluster.state.master_id].name, is_power_cut=True)
            released.set()
            await cluster.start()
            await _wait_for_restores(cluster)
        assert await cluster.sql("SELECT enabled FROM sys.rules") == [[True]]
        assert cluster.state.collect_settings() == {"cluster.retention.interval": 0, "stats.jobs_log_size": 5}

    _play(script)


def test_a_drill_pauses_the_rules_that_would_notify_its_receivers() -> None:
    async def script(cluster: Cluster) -> None:
        for name in ("paging", "dev.quiet"):
            await cluster.sql(f"CREATE ALERT {name} WITH (interval = '1s') AS SELECT 1 AS value")
        await cluster.sql(SNAPSHOT)
        await _lose(cluster)
        await cluster.sql("CREATE RECEIVER team TYPE webhook WITH (url = 'http://hook.invalid/hidden')")
        assert "would notify this cluster's receivers: doc.paging." in await _run(cluster, RESTORE)
        rules = "SELECT name, enabled FROM sys.rules ORDER BY 1"
        assert await cluster.sql(rules) == [["paging", False], ["quiet", True]]
        await trio.sleep(5)
        assert not receivers.hooked
        await _run(cluster, "ALTER RULE GROUP paging RESUME", RESTORE)
        await cluster.wait_until(lambda: receivers.list_changes("paging"), "the resumed rule notifies nobody")
        assert await cluster.sql(rules) == [["paging", True], ["quiet", True]]

    with Receivers(lambda: 0).listen() as receivers:
        _play(script)


def test_a_check_names_the_alerts_that_a_restore_has_paused_and_recording_goes_on() -> None:
    query = "SELECT 1 AS value WHERE false"

    async def script(cluster: Cluster) -> None:
        await _run(cluster, f"CREATE ALERT a AS {query}", f"CREATE ALERT b AS {query}")
        await _run(cluster, f"CREATE RULE GROUP g AS RECORD up AS ({query})", SNAPSHOT)
        await _lose(cluster)
        await cluster.sql("CREATE RECEIVER team TYPE webhook WITH (url = 'http://hook.invalid/hidden')")
        await _run(cluster, f"CREATE ALERT b WITH (receivers = []) AS {query}", RESTORE)
        assert await cluster.sql("SELECT name FROM sys.rules WHERE enabled") == [["up"]]
        await cluster.sql(f"CREATE OR REPLACE ALERT a AS {query}")
        assert "doc.a (paused by a restore), doc.b (paused by a restore)." in await _failure(cluster, 130)
        await _run(cluster, "ALTER ALERT a RESUME", "ALTER RULE GROUP b PAUSE")
        assert await _failure(cluster, 130) == ""

    with Receivers(lambda: 0).listen():
        _play(script)


# --- a cluster without a backup --------------------------------------------------------------------------------------


@pytest.mark.parametrize("nodes", [1, 2])
def test_several_nodes_report_days_without_a_backup_until_that_is_acknowledged(nodes: int) -> None:
    async def script(cluster: Cluster) -> None:
        cluster.world.first_wall_ms += 9 * DAY_MS  # Days without data do not count.
        await _run(cluster, f"CREATE TABLE t (v INT) {ONE_SHARD}", "INSERT INTO t VALUES (1)")
        await trio.sleep(limits.DATA_AGE_LOOK_S + 1)
        assert await _failure(cluster, 127) == ""
        for name in cluster.world.names:
            cluster.world.crash(name, is_power_cut=False)
        cluster.world.first_wall_ms += 3 * DAY_MS
        await cluster.start()
        assert ("has had data for 3 days" in await _failure(cluster, 127)) == (nodes > 1)
        await cluster.sql("SET GLOBAL PERSISTENT cluster.backups.warn_after = 0")
        assert await _failure(cluster, 127) == ""
        await cluster.sql("RESET GLOBAL cluster.backups.warn_after")
        assert bool(await _failure(cluster, 127)) == (nodes > 1)
        await cluster.sql(SNAPSHOT)
        await cluster.wait_until_settled()
        assert await _failure(cluster, 127) == ""

    _play(script, nodes=nodes)
