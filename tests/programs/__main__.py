"""Compares random client programs with PostgreSQL. It needs Debian's postgresql and pgbouncer."""

import argparse
import contextlib
import math
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

from harness.postgres import postgres_server
from harness.processes import Cluster, checked_out
from tests.nightly.progress import report_progress
from tests.programs.comparison import NODE_SETTINGS, comparing
from tests.programs.generator import USUAL_LENGTH, write_program
from tests.programs.interleaved import comparison as interleaved
from tests.programs.interleaved.generator import USUAL_LENGTH as INTERLEAVED_LENGTH


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.programs", description=__doc__)
    parser.add_argument("--programs", type=int, default=2000)
    parser.add_argument("--seed", type=int, default=0, help="the seed of the first program")
    parser.add_argument("--length", type=int, help="the number of parts of a program")
    parser.add_argument("--interleaved", action="store_true", help="run programs in which several sessions take turns")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--seconds", type=float, default=math.inf, help="begin no program after this time")
    parser.add_argument("--commit", help="test this earlier commit, to see which of its faults the programs find")
    options = parser.parse_args()
    deadline = time.monotonic() + options.seconds
    start_comparing = interleaved.comparing if options.interleaved else _comparing_ways
    length = options.length or (INTERLEAVED_LENGTH if options.interleaved else USUAL_LENGTH)
    kinds = Counter()
    passed = failed = 0
    with tempfile.TemporaryDirectory(prefix="programs-") as directory:
        cluster = Cluster(Path(directory), size=options.nodes, settings=NODE_SETTINGS)
        prefix = checked_out(options.commit, Path(directory) / "source") if options.commit else ()
        for node in cluster.nodes:
            node.prefix = prefix
        with (
            postgres_server() as postgres,
            cluster,
            start_comparing(cluster, postgres) as compare,
        ):
            for seed in range(options.seed, options.seed + options.programs):
                differences = compare(seed, length)
                for difference in differences:
                    kinds[difference.kind] += 1
                    if kinds[difference.kind] == 1:
                        print(difference, flush=True)
                failed += bool(differences)
                passed += not differences
                if (passed + failed) % 100 == 0:
                    print(f"{passed + failed} programs, of which {failed} differ", flush=True)
                if time.monotonic() > deadline:
                    break
    report_progress(passed + failed, "programs")
    for kind, count in kinds.most_common():
        print(f"{count} runs differ first at: {kind}")
    print(f"{passed} passed, {failed} failed")
    return bool(failed)


@contextlib.contextmanager
def _comparing_ways(cluster, postgres):
    with comparing(cluster, postgres, has_pools=True) as compare:
        yield lambda seed, length: compare(write_program(seed, length))


if __name__ == "__main__":
    sys.exit(main())
