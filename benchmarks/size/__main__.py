"""Runs some parts of the benchmark of metrics at size."""

from __future__ import annotations

from benchmarks.common import print_claims
from benchmarks.promql.report import PEERS
from benchmarks.size.options import parse_options
from benchmarks.size.report import PARTS, run

if __name__ == "__main__":
    print_claims(run(parse_options("python -m benchmarks.size", __doc__, parts=PARTS, peers=PEERS)))
