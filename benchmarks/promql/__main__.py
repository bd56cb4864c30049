"""Runs the benchmark of PromQL, at any size."""

from __future__ import annotations

import argparse
from pathlib import Path

from benchmarks.common import print_claims
from benchmarks.options import Options
from benchmarks.promql.report import PEERS, run


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.promql", description=__doc__)
    add = parser.add_argument
    add("--size", type=float, default=Options.size, help="a factor for the number of hosts (default: BENCH_SIZE, or 1)")
    add("--only", default="", help="measure only the queries whose name contains this text")
    add("--without", action="append", choices=PEERS, default=[], help="leave this server out")
    add("--alone", dest="without", action="store_const", const=tuple(PEERS), help="leave all other servers out")
    add("--no-install", dest="is_installed", action="store_false", help="run the working tree in this environment")
    add("--profile", dest="is_profiled", action="store_true", help="show where cratepy's time goes; needs py-spy")
    add("--data", type=lambda text: Path(text).resolve(), help="keep the samples in this directory for later runs")
    print_claims(run(Options(**vars(parser.parse_args()))))


if __name__ == "__main__":
    main()
