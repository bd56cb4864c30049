"""Runs parts of the machine data benchmark, at any size."""

from __future__ import annotations

import argparse
from pathlib import Path

from benchmarks.common import print_claims
from benchmarks.machine_data.report import PARTS, Options, run


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.machine_data", description=__doc__)
    parser.add_argument(
        "parts", nargs="*", choices=[*PARTS, []], help="the parts to run (default: all but history and soak)"
    )
    parser.add_argument("--hours", type=int, default=Options.hours, help="hours of metrics, 72,000 rows each")
    parser.add_argument("--data", type=lambda text: Path(text).resolve(), help="keep the loaded data here for reuse")
    parser.add_argument("--alone", dest="is_alone", action="store_true", help="leave the earlier version out")
    parser.add_argument("--only", default="", help="measure only the loads and queries whose name contains this")
    parser.add_argument("--runs", type=int, default=Options.runs, help="how often each query is timed")
    parser.add_argument("--rounds", type=int, default=Options.rounds, help="how many turns each version takes")
    parser.add_argument("--seconds", type=float, default=Options.seconds, help="the length of each mixed run")
    parser.add_argument("--soak-minutes", type=float, default=Options.soak_minutes, help="the length of the soak run")
    parser.add_argument("--interval-s", type=float, default=Options.interval_s, help="how often the soak run reports")
    arguments = vars(parser.parse_args())
    print_claims(run(Options(**arguments | {"parts": tuple(arguments["parts"]) or Options.parts})))


if __name__ == "__main__":
    main()
