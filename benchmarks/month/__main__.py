"""Runs the benchmark of a month's panels, at any size."""

from __future__ import annotations

import argparse
from pathlib import Path

from benchmarks.common import print_claims
from benchmarks.month.report import PARTS, run
from benchmarks.options import Options


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.month", description=__doc__)
    add = parser.add_argument
    add("parts", nargs="*", choices=[*PARTS, []], help="the workloads to measure (default: all)")
    add("--size", type=float, default=Options.size, help="a factor for the number of hosts (default: BENCH_SIZE, or 1)")
    add("--only", default="", help="measure only the queries whose name contains this text")
    add("--no-install", dest="is_installed", action="store_false", help="run the working tree in this environment")
    add(
        "--profile", dest="is_profiled", action="store_true", help="show the stages of a query even if it meets its aim"
    )
    add("--data", type=lambda text: Path(text).resolve(), help="keep the samples in this directory for later runs")
    print_claims(run(Options(**vars(parser.parse_args()))))


if __name__ == "__main__":
    main()
