"""Runs some parts of the benchmark of a normal day."""

from __future__ import annotations

from benchmarks.common import print_claims
from benchmarks.live.options import parse_options
from benchmarks.live.report import PARTS, run

if __name__ == "__main__":
    print_claims(run(parse_options(PARTS)))
