"""Runs parts of the search benchmark, at any size."""

from __future__ import annotations

import argparse

from benchmarks.common import print_claims
from benchmarks.search.options import Options
from benchmarks.search.report import PARTS, measure


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.search", description=__doc__)
    add = parser.add_argument
    add("parts", nargs="*", choices=[*PARTS, []], help="the parts to run (default: all)")
    add("--size", type=float, default=Options.size, help="a factor for the rows (default: BENCH_SIZE, or 1)")
    add("--only", default="", help="measure only the queries and analyzers whose title has this text")
    add("--budget", dest="budget_s", type=float, default=Options.budget_s, help="processor seconds for each query")
    add("--no-install", dest="is_installed", action="store_false", help="run both versions in this environment")
    for claim in measure(Options(**vars(parser.parse_args()))):
        print_claims([claim])


if __name__ == "__main__":
    main()
