"""Runs parts of the scale benchmark, at any size."""

from __future__ import annotations

import argparse

from benchmarks.common import print_claims
from benchmarks.scale.growing import LOADS
from benchmarks.scale.options import Options
from benchmarks.scale.report import PARTS, run


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.scale", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    default = Options()
    parser.add_argument("parts", nargs="*", choices=[*PARTS, []], help="the parts to run, or else all")
    parser.add_argument("--nodes", nargs="+", type=int, default=default.nodes, help="clusters, day: their sizes")
    parser.add_argument("--loads", nargs="+", choices=LOADS, default=default.loads, help="clusters: their loads")
    parser.add_argument("--rows", type=int, default=default.rows, help="clusters, dashboard: metrics for each node")
    parser.add_argument("--queries", type=int, default=default.queries, help="clusters, dashboard: queries")
    parser.add_argument("--node-factor", type=float, default=default.node_factor, help="clusters: TPC-H factor a node")
    parser.add_argument("--hosts", type=int, default=default.hosts, help="day: hosts for each node, with 500 series")
    parser.add_argument("--past-scrapes", type=int, default=default.past_scrapes, help="day: scrapes that precede it")
    parser.add_argument("--scrapes", type=int, default=default.scrapes, help="day, heavy: scrapes that are measured")
    parser.add_argument("--heavy-hosts", type=int, default=default.heavy_hosts, help="heavy: hosts after the growth")
    parser.add_argument("--exchange-rows", type=int, default=default.exchange_rows, help="exchange: rows of the table")
    parser.add_argument("--ingest-rows", type=int, default=default.ingest_rows, help="cores: rows that are written")
    parser.add_argument("--spill-rows", type=int, default=default.spill_rows, help="spill: rows of the larger table")
    parser.add_argument("--start-nodes", type=int, default=default.start_nodes, help="start: nodes started at once")
    parser.add_argument("--shards", type=int, default=default.shards, help="shards: their number on one node")
    parser.add_argument("--factor", type=float, default=default.factor, help="tpch: the scale factor")
    parser.add_argument(
        "--no-install", dest="is_installed", action="store_false", help="run these sources where a part can"
    )
    arguments = vars(parser.parse_args())
    parts = arguments.pop("parts")
    print_claims(run(parts, Options(**arguments)))


if __name__ == "__main__":
    main()
