"""Compares random interleavings of blocks with PostgreSQL, and prints a shrunk schedule for each failure."""

import argparse
import contextlib
import itertools
import math
import sys
import tempfile
import time
from pathlib import Path

from harness.postgres import postgres_server
from harness.processes import Cluster
from tests.isolation.search import GENERATORS, Search
from tests.isolation.sessions import Cratepy, Postgres
from tests.nightly.progress import report_progress


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.isolation", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=500, help="the number of seeds, each with one schedule of a kind")
    parser.add_argument("--kinds", nargs="+", choices=GENERATORS, default=list(GENERATORS))
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=math.inf, help="begin no schedule after this time")
    parser.add_argument("--no-shrinking", action="store_true", help="print the whole schedule of a failure")
    options = parser.parse_args()
    deadline = time.monotonic() + options.seconds
    passed = failed = 0
    with contextlib.ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="isolation-"))
        postgres = Postgres(stack.enter_context(postgres_server()).dsn)
        cluster = stack.enter_context(Cluster(Path(directory), size=options.nodes))
        cratepy = Cratepy([node.dsn for node in cluster.nodes])
        search = Search(postgres, cratepy, nodes=options.nodes, shrinks=not options.no_shrinking)
        for seed, kind in itertools.product(range(options.seed, options.seed + options.seeds), options.kinds):
            if report := search.try_seed(kind, seed):
                print(report, flush=True)
            failed += bool(report)
            passed += not report
            if time.monotonic() > deadline:
                break
        cluster.discard()
    report_progress(passed + failed, "schedules")
    print(", ".join(f"{what} {count:,}" for what, count in search.counts.most_common()))
    print(f"{passed} passed, {failed} failed")
    return bool(failed)


if __name__ == "__main__":
    sys.exit(main())
