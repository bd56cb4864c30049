"""Runs parts of the benchmark of small requests, at any size."""

from __future__ import annotations

import argparse
from pathlib import Path

from benchmarks.common import print_claims
from benchmarks.options import Options
from benchmarks.requests.report import OTHER_SERVERS, PARTS, run


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.requests", description=__doc__)
    add = parser.add_argument
    add("parts", nargs="*", choices=[*PARTS, []], help="the parts to run (default: all)")
    add("--size", type=float, default=Options.size, help="a factor for data and durations (default: BENCH_SIZE, or 1)")
    add("--only", default="", help="measure only the queries and loads whose name contains this text")
    add("--spelled", default="", help="measure only the spellings whose name matches this regular expression")
    add("--without", action="append", choices=OTHER_SERVERS, default=[], help="leave this server out")
    add("--alone", dest="without", action="store_const", const=OTHER_SERVERS, help="leave all other servers out")
    add("--no-install", dest="is_installed", action="store_false", help="run the sources in this environment")
    add("--profile", dest="is_profiled", action="store_true", help="show where cratepy's time goes; needs py-spy")
    add(
        "--data", type=lambda text: Path(text).resolve(), help="keep the loaded tables in this directory for later runs"
    )
    print_claims(run(Options(**vars(parser.parse_args()))))


if __name__ == "__main__":
    main()
