"""Runs parts of the shop benchmark, at any size."""

from __future__ import annotations

import argparse

from benchmarks.common import print_claims
from benchmarks.options import Options
from benchmarks.shop.report import PARTS, run


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.shop", description=__doc__)
    add = parser.add_argument
    add("parts", nargs="*", choices=[*PARTS, []], help="the parts to run (default: all)")
    add("--size", type=float, default=Options.size, help="a factor for the rows and calls (default: BENCH_SIZE, or 1)")
    add("--no-install", dest="is_installed", action="store_false", help="run the working tree in this environment")
    print_claims(run(Options(**vars(parser.parse_args()))))


if __name__ == "__main__":
    main()
