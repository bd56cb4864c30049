"""Tests retention by size on simulated nodes."""

import hashlib
from unittest import mock

import pytest
import trio

from cratepy.cluster.state.features import find_reader_level, find_unknown_feature
from cratepy.errors import CrateError, ShardUnavailable
from cratepy.protocols.node.capabilities import Capability
from cratepy.storage import shard_stats
from cratepy.storage.maintenance.merger import ShardMerger
from cratepy.upkeep.retention import retention_schedule
from tests.named_limits import limits
from tests.simulation.nodes.scenarios import find_master, wait_all_started, wait_members, wait_until
from tests.simulation.nodes.scripts import fetch
from tests.simulation.nodes.serving import ServingProcess
from tests.simulation.nodes.world import World

DAY_MS = 86_400_000
AGES = "SELECT DISTINCT age FROM t ORDER BY age"
#: This form writes the segments, and merges none.
FLUSH = "OPTIMIZE TABLE t WITH (only_expunge_deletes = true)"
STATE = "SELECT state, reason FROM sys.retention WHERE table_name = 't'"


def run_script(script, *, nodes=1):
    async def start_and_run(world):
        for name in world.names:
            world.start(name)
        await wait_until(lambda: all(node.is_ready for node in world.living))
        await wait_members(world, nodes)
        await world.living[0].sql("SET GLOBAL cluster.retention.interval = '100d'")
        await script(*world.living)

    World(1, nodes=nodes, make_process=ServingProcess).run(start_and_run)


async def create(node, *, by="day", replicas=0, shards=1):
    await node.sql(
        "CREATE TABLE t (age INT, ts TIMESTAMPTZ, site TEXT, body TEXT, day AS date_trunc('day', ts)) "
        f"CLUSTERED INTO {shards} SHARDS PARTITIONED BY ({by}) "
        f"""WITH (number_of_replicas = {replicas}, "retention.column" = 'ts')"""
    )


async def write(node, *ages, site="a", rows=20, is_flushed=True):
    """Write partitions of about the same size, each so many days before now."""
    ((now,),) = await fetch(node, "SELECT (extract(epoch FROM now()) * 1000)::bigint")
    values = ", ".join(
        f"({'NULL, NULL' if age is None else f'{age}, {now - age * DAY_MS}'}, '{site}', "
        f"'{hashlib.shake_128(f'{age} {row}'.encode()).hexdigest(500)}')"
        for age in ages
        for row in range(rows)
    )
    await node.sql(f"INSERT INTO t (age, ts, site, body) VALUES {values}")
    await node.sql("OPTIMIZE TABLE t" if is_flushed else "REFRESH TABLE t")


async def measure(node, *ages):
    """Return the bytes of the primaries' segments in the partitions with these ages, without asking retention."""
    days = await fetch(node, f"SELECT DISTINCT day::bigint FROM t WHERE age IN ({', '.join(map(str, ages))})")
    sizes = await fetch(
        node,
        """SELECT "values"['day']::bigint, size FROM sys.segments JOIN information_schema.table_partitions
        USING (table_name, partition_ident) WHERE table_name = 't' AND "primary\"""",
    )
    return sum(size for day, size in sizes if (day,) in days)


async def limit(node, size_bytes, setting="max_size"):
    await node.sql(f"""ALTER TABLE t SET ("retention.{setting}" = '{size_bytes}b')""")


async def run_rounds(node, count=1):
    """Let the master complete at least so many rounds of retention."""
    retention = find_master(node.world).retention
    last = retention.begun_rounds + count
    await node.sql("SET GLOBAL cluster.retention.interval = '1s'")
    await wait_until(lambda: retention.ended_rounds >= last)
    await node.sql("SET GLOBAL cluster.retention.interval = '100d'")
    await wait_until(lambda: retention.ended_rounds == retention.begun_rounds)
    await trio.sleep(1)


async def list_ages(node):
    return [age for (age,) in await fetch(node, AGES)]


async def alter_partition(node, age, change):
    ((day,),) = await fetch(node, f"SELECT DISTINCT day::bigint FROM t WHERE age = {age}")
    await node.sql(f"ALTER TABLE t PARTITION (day = {day}) {change}")
    return day


def test_the_oldest_partitions_go_until_the_primaries_fit_and_each_drop_is_reported(caplog):
    async def script(*nodes):
        node = nodes[0]
        await create(node, replicas=1, shards=2)
        await write(node, 0, 1, 2, 3, 4)
        kept, third = await measure(node, 0, 1, 2), await measure(node, 2)
        await limit(node, kept)
        await run_rounds(node)
        assert await list_ages(node) == [0, 1, 2]
        shown = "SELECT state, max_size, size, local_size, partitions_dropped FROM sys.retention"
        assert await fetch(nodes[1], shown) == [("IDLE", f"{kept}b", kept, kept, 2)]
        ((day,),) = await fetch(node, "SELECT DISTINCT day::bigint FROM t WHERE age = 2")
        await limit(node, kept - 1)
        await run_rounds(node)
        assert await list_ages(node) == [0, 1]
        log = await fetch(
            node, """SELECT "values"['day']::bigint, action, reason, size FROM sys.retention_log ORDER BY 1"""
        )
        assert [row[0] for row in log] == [day - 2 * DAY_MS, day - DAY_MS, day]
        assert log[-1][1:] == ("DROP", f"retention.max_size = '{kept - 1}b'", third)
        assert (
            f"dropped partition {{'day': {day}}} of doc.t (retention.max_size = '{kept - 1}b', {third} bytes)"
            in caplog.text
        )

    caplog.set_level("INFO", logger=retention_schedule.__name__)
    run_script(script, nodes=3)


@pytest.mark.parametrize(
    ("written", "kept"),
    [([0, 1, 2], [0]), ([-400, 0, 1], [-400, 0]), ([-400, -1, 3, 4], [-400, -1, 3]), ([None, 5, 6], [5, None])],
)
def test_the_newest_rows_survive_any_limit_and_so_do_those_of_the_future_and_without_a_time(written, kept):
    async def script(node):
        await create(node)
        await write(node, *written)
        await limit(node, 1)
        await run_rounds(node, count=2)
        assert await list_ages(node) == kept
        ((state, reason),) = await fetch(node, STATE)
        assert (state, "The newest partition" in reason) == ("WAITING", True)
        assert await fetch(node, "SELECT passed FROM sys.checks WHERE id = 114") == [(False,)]

    run_script(script)


def test_the_translog_deleted_rows_and_an_emptied_partition_cost_no_partition_its_place():
    async def script(node):
        await create(node)
        await write(node, 1, 2, 3)
        await limit(node, await measure(node, 1, 2, 3) + 5000)
        await write(node, 0, rows=100, is_flushed=False)
        await run_rounds(node)
        assert await list_ages(node) == [0, 1, 2, 3]
        await node.sql("OPTIMIZE TABLE t")
        await node.sql("DELETE FROM t WHERE age = 0 AND body > '03'")
        await node.sql("REFRESH TABLE t")
        await run_rounds(node)
        assert (await list_ages(node))[-3:] == [1, 2, 3]
        await node.sql("DELETE FROM t WHERE age = 0")
        await node.sql("REFRESH TABLE t")
        await limit(node, 1)
        await run_rounds(node)
        assert await list_ages(node) == [1]

    run_script(script)


def test_segments_do_not_count_while_they_are_being_merged():
    async def script(node):
        await create(node)
        await write(node, 0, 1)
        await limit(node, 1)
        describe = shard_stats.describe_segment

        def describe_as_merging(live, **options):
            return describe(live, **{**options, "merging": {live.segment.number}})

        with mock.patch.object(shard_stats, "describe_segment", describe_as_merging):
            await run_rounds(node)
        assert await list_ages(node) == [0, 1]

    run_script(script)


async def load_series(node, *ages):
    """Write a partition of samples for each age, which merges shrink to a fraction."""
    for age in ages:
        await node.sql(
            f"INSERT INTO t (age, ts, site, packets) SELECT {age}, "
            f"date_trunc('day', now())::bigint - {age * DAY_MS} + n / 20 * 15000, 'web-' || n % 20, n / 20 * 1000 "
            "FROM generate_series(0, 5999) AS numbers (n)"
        )
    await node.sql(FLUSH)


async def create_series(node):
    await node.sql(
        "CREATE TABLE t (age INT, ts TIMESTAMPTZ, site TEXT, packets INT, day AS date_trunc('day', ts), "
        "PRIMARY KEY (site, ts, day)) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day) "
        """WITH ("retention.column" = 'ts')"""
    )


@pytest.mark.parametrize("cause", ["load", "rewrite", "restore", "restart", "full disk"])
def test_unmerged_segments_cause_no_drop_and_do_not_let_a_table_outgrow_its_limit(cause):
    async def script(node):
        world = node.world
        await create_series(node)
        await load_series(node, 4)
        await node.sql("OPTIMIZE TABLE t")
        bytes_max = await measure(node, 4) * 7 // 2
        await limit(node, bytes_max)
        await load_series(node, 2, 3)
        if cause == "rewrite":
            await node.sql("OPTIMIZE TABLE t")
            with mock.patch.object(limits, "CHANGE_PAGE_BYTES", limits.MIB):  # The simulation's pages are tiny.
                await node.sql("ALTER TABLE t ALTER COLUMN packets TYPE BIGINT USING packets + 1")
            await node.sql(FLUSH)
        elif cause == "restore":
            await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
            await node.sql("CREATE SNAPSHOT r.s TABLE t WITH (wait_for_completion = true)")
            await node.sql("DROP TABLE t")
            await node.sql("RESTORE SNAPSHOT r.s TABLE t WITH (wait_for_completion = true)")
        elif cause == "restart":
            world.crash(node.name, is_power_cut=False)
            world.start(node.name)
            (node,) = world.living
            await wait_until(lambda: node.is_ready)
            await wait_all_started(world)
        elif cause == "full disk":
            with mock.patch.object(ShardMerger, "_missing_bytes", return_value=1):
                await run_rounds(node)
            assert "have to be merged" in (await fetch(node, STATE))[0][1]
        assert await measure(node, 2, 3, 4) > 2 * bytes_max
        await run_rounds(node)
        assert await list_ages(node) == [2, 3, 4]
        assert await fetch(node, "SELECT state, size FROM sys.retention") == [("IDLE", await measure(node, 2, 3, 4))]
        await load_series(node, 1)
        await run_rounds(node)
        assert await list_ages(node) == [1, 2, 3]

    run_script(script)


def test_packed_segments_that_would_shrink_together_cause_no_drop():
    async def script(node):
        await create(node)
        await node.sql("ALTER TABLE t SET (codec = 'best_compression')")
        await write(node, 2)
        for _ in range(5):
            await write(node, 1)  # The same texts each time.
        await limit(node, await measure(node, 1, 2) // 2)
        await run_rounds(node)
        assert await list_ages(node) == [1, 2]

    run_script(script)


def test_the_partitions_of_one_period_go_together():
    async def script(node):
        await create(node, by="site, day")
        await write(node, 1, 2, 3, site="z")
        await write(node, 1, 2, site="a")
        await limit(node, await measure(node, 1, 2) - 1)
        await run_rounds(node)
        assert await fetch(node, "SELECT DISTINCT age, site FROM t ORDER BY 2") == [(1, "a"), (1, "z")]

    run_script(script)


@pytest.mark.parametrize(
    ("hold", "release"), [("CLOSE", "OPEN"), ('SET ("blocks.read_only" = true)', 'RESET ("blocks.read_only")')]
)
def test_a_partition_that_is_held_stays_and_pushes_out_no_newer_one(hold, release):
    async def script(node):
        await create(node)
        await write(node, 0, 1, 2, 3)
        await limit(node, await measure(node, 0, 1))
        day = await alter_partition(node, 3, hold)
        await run_rounds(node, count=2)
        await node.sql(f"ALTER TABLE t PARTITION (day = {day}) {release}")
        assert await list_ages(node) == [0, 1, 3]
        await run_rounds(node)
        assert await list_ages(node) == [0, 1]

    run_script(script)


def test_age_comes_first_and_applies_even_if_no_size_can_be_measured():
    async def script(node):
        await create(node)
        await write(node, 0, 1, 2, 40)
        await limit(node, await measure(node, 0, 1))
        await node.sql(
            """ALTER TABLE t SET ("retention.period" = '30 days', "retention.read_only_after" = '1 second')"""
        )
        with mock.patch.object(retention_schedule, "measure_shards", side_effect=ShardUnavailable("no answer")):
            await run_rounds(node)
        assert await list_ages(node) == [0, 1, 2]
        assert await fetch(node, STATE) == [("FAILED", "no answer")]
        with pytest.raises(CrateError, match=r"blocks\.write"):
            await write(node, 2)
        await run_rounds(node)
        reasons = await fetch(node, "SELECT split_part(reason, ' ', 1) FROM sys.retention_log ORDER BY ts")
        assert reasons == [("retention.period",), ("retention.max_size",)]

    run_script(script)


def test_a_limit_that_is_raised_during_the_measurement_drops_nothing():
    async def script(node):
        await create(node)
        await write(node, 0, 1)
        await limit(node, 1)
        measure_shards = retention_schedule.measure_shards

        async def measure_and_raise(services):
            sizes = await measure_shards(services)
            await limit(node, 10**9)
            return sizes

        with mock.patch.object(retention_schedule, "measure_shards", measure_and_raise):
            await run_rounds(node)
        assert await list_ages(node) == [0, 1]

    run_script(script)


def test_a_rollup_keeps_the_rows_and_an_aggregate_that_cannot_be_merged_gets_whole_buckets():
    async def script(node):
        await create(node)
        await write(node, 0, 1, 800)
        query = "SELECT date_trunc('day', ts) AS bucket, count(*) AS n FROM t GROUP BY 1"
        await node.sql(f"CREATE MATERIALIZED VIEW daily AS {query}")
        await node.sql(
            "CREATE MATERIALIZED VIEW bins AS SELECT date_bin('100 days'::interval, ts, "
            f"{(await fetch(node, 'SELECT max(day)::bigint FROM t'))[0][0] - 50 * DAY_MS}::timestamptz) AS bucket, "
            "count(DISTINCT body) AS n FROM t GROUP BY 1"
        )
        await limit(node, 1)
        await run_rounds(node)
        assert await list_ages(node) == [0, 1]
        assert "whole bucket" in (await fetch(node, STATE))[0][1]
        await node.sql("REFRESH MATERIALIZED VIEW bins")
        assert await fetch(node, "SELECT n FROM bins ORDER BY bucket") == [(20,), (40,)]
        await node.sql("DROP MATERIALIZED VIEW bins")
        await run_rounds(node)
        assert await list_ages(node) == [0]
        await node.sql("REFRESH MATERIALIZED VIEW daily")
        assert await fetch(node, "SELECT n FROM daily") == [(20,)] * 3

    run_script(script)


def test_settings_that_could_drop_too_much_or_nothing_are_refused():
    async def script(node):
        await create(node)
        for value in (
            "50",
            "'50'",
            "'0gb'",
            "'-1gb'",
            "'0.1b'",
            "'10%'",
            "'1 gigabyte'",
            "''",
            "'9999999999tb'",
            "true",
        ):
            for statement in ('ALTER TABLE t SET ("retention.max_size" = {})', "SET GLOBAL ingest.max_local_size = {}"):
                with pytest.raises(CrateError, match="like '50gb'"):
                    await node.sql(statement.format(value))
        policy = """WITH ("retention.column" = 'ts', "retention.max_size" = '1gb')"""
        for statement, words in (
            ("""ALTER TABLE t SET ("retention.max_local_size" = '1gb')""", "needs .retention.cold_repository"),
            ("""ALTER TABLE ONLY t SET ("retention.max_size" = '1gb')""", "whole table"),
            (f"CREATE TABLE u (ts TIMESTAMPTZ) {policy}", "partitioned by their"),
            (f"CREATE TABLE u (ts TIMESTAMPTZ, site TEXT) PARTITIONED BY (site) {policy}", "partitioned by their"),
            (f"CREATE MATERIALIZED VIEW u {policy} AS SELECT ts FROM t", "not for materialized views"),
        ):
            with pytest.raises(CrateError, match=words):
                await node.sql(statement)
        await node.sql(f"CREATE TABLE u (ts TIMESTAMPTZ, h AS extract(hour FROM ts)) PARTITIONED BY (h) {policy}")
        await node.sql("""ALTER TABLE t SET ("retention.max_size" = '1.5 GB')""")
        assert """"retention.max_size" = '1.5 GB'""" in (await fetch(node, "SHOW CREATE TABLE t"))[0][0]
        await run_rounds(node)
        (first, second) = await fetch(node, "SELECT state, reason FROM sys.retention ORDER BY table_name")
        assert (first[0], second[0], "do not determine the time" in second[1]) == ("IDLE", "FAILED", True)

    run_script(script)


def test_a_limit_needs_all_nodes_to_be_upgraded_and_keeps_older_ones_out():
    async def script(node):
        earlier = Capability.RETENTION_BY_SIZE - 1
        await create(node)
        with mock.patch("cratepy.execution.commands.statements.lowest_protocol_level", return_value=earlier):
            for statement in (
                """ALTER TABLE t SET ("retention.max_size" = '1b')""",
                "SET GLOBAL ingest.retention_max_size = '1b'",
            ):
                with pytest.raises(CrateError, match="until all nodes"):
                    await node.sql(statement)
        await write(node, 0, 1)
        assert find_unknown_feature(node.cluster.state, earlier) is None
        await limit(node, 1)
        assert find_reader_level(node.cluster.state) == Capability.RETENTION_BY_SIZE
        with mock.patch.object(retention_schedule, "lowest_protocol_level", return_value=earlier):
            await run_rounds(node)  # A restore can bring the setting into such a cluster.
        assert await list_ages(node) == [0, 1]
        await run_rounds(node)
        await node.sql('ALTER TABLE t RESET ("retention.max_size")')
        assert find_unknown_feature(node.cluster.state, earlier) is not None  # It could not decode the delay.
        await run_rounds(node)
        assert find_unknown_feature(node.cluster.state, earlier) is None

    run_script(script)


def test_the_oldest_local_partitions_become_cold_and_then_count_only_for_the_whole_size():
    tiers = """SELECT coalesce(move, tier) FROM sys.partition_tiers ORDER BY "values"['day']::bigint DESC"""

    async def script(node):
        await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        await create(node)
        await write(node, 0, 1, 2, 3)
        local, three = await measure(node, 0, 1), await measure(node, 0, 1, 2)
        await node.sql("""ALTER TABLE t SET ("retention.cold_repository" = 'r')""")
        await limit(node, local, "max_local_size")
        await run_rounds(node, count=2)
        await trio.sleep(30)
        await run_rounds(node, count=2)
        assert await fetch(node, tiers) == [("LOCAL",), ("LOCAL",), ("COLD",), ("COLD",)]
        assert await fetch(node, "SELECT state, local_size, size > local_size FROM sys.retention") == [
            ("IDLE", local, True)
        ]
        await alter_partition(node, 2, "MOVE TO LOCAL")
        await limit(node, three + 2000)
        await run_rounds(node, count=3)
        assert await fetch(node, tiers) == [("LOCAL",)] * 3
        assert await fetch(node, "SELECT action FROM sys.retention_log ORDER BY ts") == [
            ("MOVE",),
            ("MOVE",),
            ("DROP",),
        ]

    run_script(script)


def test_a_new_master_drops_nothing_for_shards_that_it_cannot_measure_and_goes_on_once_they_are_back():
    async def script(*nodes):
        world = nodes[0].world
        master = find_master(world)
        node = next(node for node in nodes if node is not master)
        await create(node, shards=3)
        await write(node, 0, 1, 2, 3, rows=60)
        two, three = await measure(node, 0, 1), await measure(node, 0, 1, 2)
        await limit(node, three)
        await run_rounds(node)
        await limit(node, two + (three - two) * 9 // 10)
        world.crash(master.name, is_power_cut=False)
        await wait_members(world, 2)
        await run_rounds(node, count=2)
        assert "size is unknown" in (await fetch(node, STATE))[0][1]
        assert await fetch(node, "SELECT count(*) FROM sys.retention_log") == [(1,)]
        world.start(master.name)
        await wait_members(world, 3)
        await wait_all_started(world)
        await run_rounds(node)
        assert await list_ages(node) == [0, 1]
        assert await fetch(node, "SELECT state, size, partitions_dropped FROM sys.retention") == [("IDLE", two, 2)]

    run_script(script, nodes=3)
