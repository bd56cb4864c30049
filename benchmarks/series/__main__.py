"""Runs parts of the series benchmark, at any size."""

from __future__ import annotations

import argparse
from pathlib import Path

from benchmarks.common import print_claims
from benchmarks.options import Options
from benchmarks.series.report import OTHER_SERVERS, PARTS, run


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.series", description=__doc__)
    add = parser.add_argument
    add("parts", nargs="*", choices=[*PARTS, []], help="the parts to run (default: all)")
    add("--size", type=float, default=Options.size, help="a factor for the amount of data (default: BENCH_SIZE, or 1)")
    add("--without", action="append", choices=OTHER_SERVERS, default=[], help="leave this server out")
    add("--alone", dest="without", action="store_const", const=OTHER_SERVERS, help="leave all other servers out")
    add("--no-install", dest="is_installed", action="store_false", help="run the working tree in this environment")
    add("--profile", dest="is_profiled", action="store_true", help="show where cratepy's time goes; needs py-spy")
    add("--data", type=lambda text: Path(text).resolve(), help="keep the servers' files in this directory")
    print_claims(run(Options(**vars(parser.parse_args()))))


if __name__ == "__main__":
    main()
