"""Measures what more nodes gain for large queries, in parts and at any size."""

from __future__ import annotations

import argparse
from pathlib import Path

from benchmarks.common import print_claims
from benchmarks.spread.report import PARTS, Options, run


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks.spread", description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    default = Options()
    parser.add_argument("parts", nargs="+", choices=PARTS, help="the parts to run")
    parser.add_argument("--nodes", nargs="+", type=int, default=default.nodes, help="the clusters beside one node")
    parser.add_argument("--factor", type=float, default=default.factor, help="the scale factor of TPC-H")
    parser.add_argument("--runs", type=int, default=default.runs, help="the measured executions of each query")
    parser.add_argument("--only", default=default.only, help="a regular expression for the names of the queries")
    parser.add_argument("--memory", default=default.memory, help="the memory.limit of each node")
    parser.add_argument("--keep", type=Path, help="a folder that keeps the loaded tables for the next run")
    parser.add_argument("--no-install", dest="is_installed", action="store_false", help="run these sources")
    arguments = vars(parser.parse_args())
    parts = arguments.pop("parts")
    print_claims(run(parts, Options(**arguments)))


if __name__ == "__main__":
    main()
