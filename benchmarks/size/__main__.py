"""Runs some parts of the benchmark of metrics at size."""

from __future__ import annotations

import argparse
from pathlib import Path

from benchmarks.common import print_claims
from benchmarks.promql.report import PEERS
from benchmarks.size.report import PARTS, run
from benchmarks.size.stores import Options


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.size", description=__doc__)
    add = parser.add_argument
    add("parts", nargs="*", choices=[*PARTS, []], help="the parts to run (default: all)")
    add("--size", type=float, default=Options.size, help="a factor for the number of pods (default: BENCH_SIZE, or 1)")
    add("--without", action="append", choices=PEERS, default=[], help="leave this server out")
    add("--alone", dest="without", action="store_const", const=tuple(PEERS), help="leave all other servers out")
    add("--no-install", dest="is_installed", action="store_false", help="run the working tree in this environment")
    add("--commit", help="run this version of cratepy instead of the working tree")
    add("--data", type=lambda text: Path(text).resolve(), help="keep the samples in this directory for later runs")
    print_claims(run(Options(**vars(parser.parse_args()))))


if __name__ == "__main__":
    main()
