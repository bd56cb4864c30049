"""Runs some parts of the benchmark of logs."""

from __future__ import annotations

from benchmarks.common import print_claims
from benchmarks.logs.report import PARTS, PEERS, run
from benchmarks.size.options import parse_options

if __name__ == "__main__":
    print_claims(run(parse_options("python -m benchmarks.logs", __doc__, parts=PARTS, peers=PEERS)))
