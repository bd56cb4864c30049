"""Provides tables with every kind of routing, ways to place their shards on three nodes, and their rows."""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence

from msgspec.structs import replace

from cratepy.cluster.metadata.commands import apply
from cratepy.model.cluster.commands import CreatePartitions, NewPartition
from cratepy.model.cluster.state import ClusterState, ShardCopy, ShardRouting, TableState
from cratepy.model.plan.plans import QueryPlan
from cratepy.model.settings.access_paths import CLOSED_PATHS, PlanningScope
from cratepy.sql.analyzed_statements import AnalyzedQuery
from cratepy.sql.plan.cost.estimates import Estimates
from cratepy.sql.plan.planner import PlannerContext, plan_analyzed_query
from tests.sql.analyze.helpers import analysis, with_tables
from tests.sql.plan import building
from tests.sql.plan.planning import unfolded
from tests.sql.plan.simulation import Row

#: Each table has the columns k, v and p. ``parts`` has three partitions.
TABLES = {
    "keyed": "(k int PRIMARY KEY, v int, p int) CLUSTERED INTO 4 SHARDS",
    "strict": "(k bigint NOT NULL, v int, p int) CLUSTERED BY (k) INTO 4 SHARDS",
    "nullable": "(k int, v int, p int) CLUSTERED BY (k) INTO 4 SHARDS",
    "fewer": "(k int, v int, p int) CLUSTERED BY (k) INTO 3 SHARDS",
    "pairs": "(k int, v int, p int, PRIMARY KEY (k, v)) CLUSTERED INTO 4 SHARDS",
    "parts": "(k int NOT NULL, v int, p int) CLUSTERED BY (k) INTO 4 SHARDS PARTITIONED BY (p)",
    "texts": "(k varchar(9), v int, p int) CLUSTERED BY (k) INTO 4 SHARDS",
    "floats": "(k double NOT NULL, v int, p int) CLUSTERED BY (k) INTO 4 SHARDS",
    "made": "(k int GENERATED ALWAYS AS v + 1, v int, p int) CLUSTERED BY (k) INTO 4 SHARDS",
}
UUIDS = {name: f"table-{number}" for number, name in enumerate(TABLES)}
PARTITIONS = tuple(NewPartition(f"part-{number}", (str(number),)) for number in range(3))
CATALOG = apply(
    with_tables(*(f"CREATE TABLE {name} {rest}" for name, rest in TABLES.items())),
    CreatePartitions(table_uuid=UUIDS["parts"], partitions=PARTITIONS),
)
LARGE = dict.fromkeys(UUIDS.values(), 9_000_000)

#: Returns the nodes that hold a shard of a table or partition, with the primary first.
Holders = Callable[[str, int], Sequence[str]]


def place(holders: Holders, counts: Mapping[str, tuple[int, int]] = {}) -> ClusterState:
    """Return a cluster of three nodes. ``counts`` changes the shards and the routing shards of some tables."""
    tables = {}
    for uuid, table in CATALOG.tables.items():
        shards, slots = counts.get(uuid, (table.definition.shards, table.definition.routing_shards))
        routing = []
        for shard in range(0 if table.definition.partitioned_by else shards):
            copies = [
                ShardCopy(allocation_id=node, node_id=node, is_primary=not index, state="started")
                for index, node in enumerate(holders(uuid, shard))
            ]
            routing.append(ShardRouting(shard=shard, primary_term=1, in_sync=(), copies=tuple(copies)))
        tables[uuid] = TableState(replace(table.definition, shards=shards, routing_shards=slots), tuple(routing))
    return replace(building.state(3), tables=tables)


def in_turn(_: str, shard: int) -> list[str]:
    return [f"n{shard % 3 + 1}"]


def at_random(copies: int) -> Holders:
    return lambda uuid, shard: random.Random(f"{uuid}/{shard}").sample(["n1", "n2", "n3"], copies)


def _relocating(state: ClusterState) -> ClusterState:
    """Return the state with a recovering copy of each shard on each node that has none."""

    def add_copies(routing: ShardRouting) -> ShardRouting:
        others = sorted(state.nodes.keys() - {copy.node_id for copy in routing.copies})
        new = (ShardCopy(allocation_id=node, node_id=node, is_primary=False, state="initializing") for node in others)
        return replace(routing, copies=(*routing.copies, *new))

    tables = {uuid: replace(one, routing=tuple(map(add_copies, one.routing))) for uuid, one in state.tables.items()}
    return replace(state, tables=tables)


ALIGNED = place(in_turn)
REPLICATED = place(at_random(2))
SCATTERED = _relocating(place(at_random(1)))
#: The shards are on the same nodes, but have other shares of the hashes.
RESIZED = place(in_turn, {"part-1": (8, 1024), UUIDS["strict"]: (4, 12)})


def _make_rows(name: str, count: int = 30) -> list[Row]:
    convert = {"texts": str, "floats": float}.get(name, int)
    has_nulls = name in ("nullable", "fewer", "texts")
    rows = [(number if name == "keyed" else number % 11, number, number % 3) for number in range(count)]
    return [(None if has_nulls and k in (4, 9) else convert(k), v, p) for k, v, p in rows]


ROWS = {uuid: _make_rows(name) for name, uuid in UUIDS.items() if name != "parts"} | {
    f"part-{number}": [row for row in _make_rows("parts") if row[2] == number] for number in range(3)
}


def analyze(sql: str) -> AnalyzedQuery:
    statement = analysis(sql, CATALOG).statement
    assert isinstance(statement, AnalyzedQuery)
    return statement


def plan_of(sql: str, state: ClusterState, rows: Mapping[str, int] = LARGE, closed: str = "key_reads") -> QueryPlan:
    context = PlannerContext(
        state=state,
        handler_id="n1",
        fold=unfolded,
        estimates=Estimates(rows, state.tables),
        paths=PlanningScope({CLOSED_PATHS: closed}),
    )
    return plan_analyzed_query(analyze(sql), context).plan
