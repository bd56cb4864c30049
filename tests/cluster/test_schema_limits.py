"""Tests the limit on the shards of a schema, and the precedence of schemas in PromQL, on simulated clusters."""

from __future__ import annotations

import pytest

from cratepy.errors import BadRequest
from tests.named_limits import limits
from tests.simulation.nodes.scenarios import find_master, run_scenario, wait_all_started
from tests.simulation.nodes.world import World

_ONE = "CLUSTERED INTO 1 SHARDS"
_ALONE = "WITH (number_of_replicas = 0)"


async def _grow_in_every_way(world: World) -> None:
    node = find_master(world)
    day = "day TIMESTAMPTZ GENERATED ALWAYS AS date_trunc('day', at)"
    await node.sql(f"CREATE TABLE a.parts (at TIMESTAMPTZ, {day}) {_ONE} PARTITIONED BY (day) {_ALONE}")
    await node.sql(f"CREATE TABLE a.plain (n INTEGER) {_ONE} {_ALONE}")
    await node.sql(f"CREATE MATERIALIZED VIEW a.kept {_ONE} {_ALONE} AS SELECT 1 AS n")
    await node.sql("INSERT INTO a.parts (at) VALUES (0)")
    await node.sql("SET GLOBAL cluster.max_shards_per_schema = 3, cluster.max_shards_of_schema.b = -1")
    await node.sql(f"CREATE TABLE b.large (n INTEGER) CLUSTERED INTO 4 SHARDS {_ALONE}")
    for statement in (
        f"CREATE TABLE a.more (n INTEGER) {_ONE} {_ALONE}",
        "CREATE TABLE a.more AS SELECT 1 AS n",
        "CREATE MATERIALIZED VIEW a.more AS SELECT n FROM a.plain",
        "INSERT INTO a.parts (at) VALUES ('2020-01-01')",
        "ALTER TABLE a.plain SET (number_of_replicas = 1)",
        "ALTER TABLE a.parts SET (number_of_replicas = 1)",
        "ALTER TABLE a.plain SET (number_of_shards = 2)",
        "ALTER CLUSTER SWAP TABLE b.large TO a.plain",
    ):
        with pytest.raises(BadRequest, match=r"Schema 'a' has \[3\] shard copies"):
            await node.sql(statement)
    # What only replaces or removes shards works even beyond the limit.
    await node.sql("SET GLOBAL cluster.max_shards_per_schema = 1")
    await node.sql("REFRESH MATERIALIZED VIEW a.kept")
    await node.sql("ALTER TABLE a.parts ADD COLUMN n INTEGER")
    await node.sql("ALTER TABLE a.parts ALTER COLUMN n TYPE TEXT")
    await node.sql("DROP TABLE a.parts")
    assert await node.sql("SELECT * FROM sys.schema_shards ORDER BY 1") == [("a", 2, 1), ("b", 4, None)]


def test_no_statement_takes_a_schema_beyond_its_limit() -> None:
    run_scenario(_grow_in_every_way, nodes=1)


async def _refresh_rollups(world: World) -> None:
    node = find_master(world)
    for name, options in (
        ("expiring", """WITH ("retention.column" = 'at', "retention.period" = '99999 days')"""),
        ("lasting", ""),
    ):
        await node.sql(f"CREATE TABLE b.{name} (at TIMESTAMPTZ NOT NULL) {_ONE} {options}")
        await node.sql(
            f"CREATE MATERIALIZED VIEW a.{name} {_ONE} PARTITIONED BY (day) AS "
            f"SELECT date_trunc('day', at) AS day, count(*) AS n FROM b.{name} GROUP BY 1"
        )
    await node.sql("SET GLOBAL cluster.max_shards_of_schema.a = 0")
    for name in ("expiring", "lasting"):
        await node.sql(f"INSERT INTO b.{name} VALUES (now())")
    await node.sql("REFRESH MATERIALIZED VIEW a.expiring")
    with pytest.raises(BadRequest, match="Schema 'a'"):
        await node.sql("REFRESH MATERIALIZED VIEW a.lasting")
    days = ", ".join(f"({day * 86_400_000})" for day in range(limits.ROLLUP_EXTRA_SHARDS_MAX))
    await node.sql(f"INSERT INTO b.expiring VALUES {days}")
    with pytest.raises(BadRequest, match="Schema 'a'"):
        await node.sql("REFRESH MATERIALIZED VIEW a.expiring")


def test_a_rollup_for_which_retention_waits_may_exceed_the_limit_but_not_without_bound() -> None:
    run_scenario(_refresh_rollups, nodes=1)


async def _query_from_each_node(world: World) -> None:
    node = find_master(world)
    columns = "time TIMESTAMPTZ, metric TEXT, labels OBJECT, value DOUBLE"
    await node.sql(f"CREATE TABLE prometheus.samples ({columns}) {_ONE} {_ALONE}")
    await node.sql("CREATE TABLE guest.m (time TIMESTAMPTZ, tags OBJECT, series_id BIGINT, v DOUBLE, w DOUBLE)")
    await node.sql("INSERT INTO prometheus.samples VALUES (0, 'm_v', {host = '0'}, 0)")
    await node.sql("INSERT INTO guest.m SELECT 1000, {host = n::text}, n, 1, 1 FROM generate_series(0, 11) AS t (n)")
    await node.sql("REFRESH TABLE prometheus.samples, guest.m")
    await wait_all_started(world)
    for one in world.living:
        for query, total in (("sum(m_v)", 0), ("sum(m_w)", 12), ('{__name__=~"m_.*"}', 12)):
            assert await one.sql(f"SELECT sum(value) FROM promql('{query}', 2000)") == [(total,)]


def test_every_node_leaves_out_a_metric_that_an_earlier_schema_has_on_one() -> None:
    run_scenario(_query_from_each_node, nodes=2)
