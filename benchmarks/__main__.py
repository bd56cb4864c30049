"""``python -m benchmarks [name …]``: run the benchmarks and print one line per claim."""

from __future__ import annotations

import argparse
import sys

from benchmarks import (
    aged,
    agents,
    aggregates,
    analytics,
    bulk_insert,
    clicks,
    cliffs,
    cold,
    container,
    copy_csv,
    exchange,
    expressions,
    fair_shares,
    files,
    foreign_keys,
    growth,
    idle,
    join_order,
    loads_and_keys,
    mirrors,
    overload,
    partitions,
    point_read,
    regression,
    replication,
    rollups,
    round_trips,
    shapes,
    single_insert,
    small_requests,
    snapshots,
    statement_totals,
    tails,
    time_series,
    tpcds,
    tpch,
    transactions,
    unique,
    unnest_insert,
    watching,
)
from benchmarks.access_paths import report as access_paths
from benchmarks.common import Claim, print_claims
from benchmarks.fan_out import report as fan_out
from benchmarks.live import report as live
from benchmarks.logs import report as logs
from benchmarks.machine_data import report as machine_data
from benchmarks.month import report as month
from benchmarks.promql import report as promql
from benchmarks.requests import report as requests
from benchmarks.scale import report as scale
from benchmarks.search import report as search
from benchmarks.search import vectors
from benchmarks.series import report as series
from benchmarks.shop import report as shop
from benchmarks.size import report as size
from benchmarks.spread import report as spread
from benchmarks.traces import report as traces

BENCHMARKS = {
    "shop": shop.run,
    "transactions": transactions.run,
    "foreign_keys": foreign_keys.run,
    "machine_data": machine_data.run,
    "series": series.run,
    "requests": requests.run,
    "nodes": scale.run_small_requests,
    "fan_out": fan_out.run,
    "promql": promql.run,
    "size": size.run,
    "live": live.run,
    "month": month.run,
    "agents": agents.run,
    "point_read": point_read.run,
    "statement_totals": statement_totals.run,
    "single_insert": single_insert.run,
    "unnest_insert": unnest_insert.run,
    "unique": unique.run,
    "tails": tails.run,
    "bulk_insert": bulk_insert.run,
    "copy_csv": copy_csv.run,
    "files": files.run,
    "search": search.run,
    "vectors": vectors.run_on_a_million,
    "tpch": tpch.run,
    "tpcds": tpcds.run,
    "clicks": clicks.run,
    "regression": regression.run,
    "small_requests": small_requests.run,
    "loads_and_keys": loads_and_keys.run,
    "logs": logs.run,
    "traces": traces.run,
    "container": container.run,
    "fair_shares": fair_shares.run,
    "overload": overload.run,
    "exchange": exchange.run,
    "spread": spread.run,
    "round_trips": round_trips.run,
    "growth": growth.run,
    "scale": scale.run,
    "analytics": analytics.run,
    "aggregates": aggregates.run,
    "expressions": expressions.run,
    "shapes": shapes.run,
    "cliffs": cliffs.run,
    "time_series": time_series.run,
    "rollups": rollups.run,
    "join_order": join_order.run,
    "idle": idle.run,
    "watching": watching.run,
    "partitions": partitions.run,
    "aged": aged.run,
    "replication": replication.run,
    "failover": replication.run_failover,
    "snapshots": snapshots.run,
    "cold": cold.run,
    "mirrors": mirrors.run,
    "access_paths": access_paths.run,
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("names", nargs="*", choices=[*BENCHMARKS, []], help="benchmarks to run (default: all)")
    names = parser.parse_args().names or list(BENCHMARKS)
    claims: list[Claim] = []
    for name in names:
        print(f"— {name}", flush=True)
        found = BENCHMARKS[name]()
        print_claims(found)
        claims += found
    met = sum(1 for claim in claims if claim.is_met)
    print(f"{met} passed, {len(claims) - met} failed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
