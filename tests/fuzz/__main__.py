"""``python -m tests.fuzz``: compares random statements with PostgreSQL, and reports every kind of difference at the
end.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import signal
import sys
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from multiprocessing.connection import Connection

from cratepy.model.settings.session_settings import CRATEDB, POSTGRES
from tests.fuzz.checking import GRAMMARS, SEEDS_PER_TABLES, Failure
from tests.fuzz.servers import open_checker, postgres_dsn

PROGRESS_EVERY = 5_000
SEEDS_SHOWN = 8


@dataclass
class Report:
    """What one worker, or all of them, have found."""

    counts: Counter[str] = field(default_factory=Counter)
    failures: list[Failure] = field(default_factory=list)


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="of the first statement; each has its own")
    parser.add_argument("--queries", type=int, default=10_000)
    parser.add_argument("--grammar", choices=GRAMMARS, default="all")
    parser.add_argument("--compatibility", choices=(CRATEDB, POSTGRES), default=CRATEDB, help="of cratepy's sessions")
    parser.add_argument("--workers", type=int, default=os.cpu_count(), help="processes, each with nodes of its own")
    parser.add_argument("--nodes", type=int, default=1, help="the size of each cluster")
    parser.add_argument("--shrink", type=int, default=30, help="how many differences each worker makes smaller")
    parser.add_argument("--seconds", type=float, default=float("inf"), help="end after this time")
    parser.add_argument("--ours", metavar="DSN", help="a node that runs already; implies one worker")
    options = parser.parse_args()
    if options.grammar == "differing" and options.compatibility != POSTGRES:
        parser.error("the grammar differing needs --compatibility postgres")
    options.workers = 1 if options.ours else max(1, min(options.workers, options.queries // SEEDS_PER_TABLES))
    # Treat SIGTERM like Ctrl-C, so that the servers are stopped on exit.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    started, total = time.monotonic(), Report()
    with postgres_dsn() as postgres, contextlib.ExitStack() as stack:
        if postgres is None:
            print("no PostgreSQL here (apt-get install -y postgresql): answers are compared with each other only")
        pipes = [stack.enter_context(_start_worker(number, options, postgres)) for number in range(options.workers)]
        for pipe in pipes:
            report = pipe.recv()
            total.counts += report.counts
            total.failures += report.failures
    _print_failures(total.failures, options)
    counts = ", ".join(f"{count} {name}" for name, count in total.counts.items())
    print(f"From seed {options.seed}, in {time.monotonic() - started:.0f} s: {counts}; {len(total.failures)} failed")
    return 1 if total.failures else 0


@contextlib.contextmanager
def _start_worker(number: int, options: argparse.Namespace, postgres: str | None) -> Iterator[Connection]:
    """Start a worker process, and yield the pipe on which it sends its report."""
    receiving, sending = multiprocessing.Pipe(duplex=False)
    process = multiprocessing.get_context("fork").Process(target=_work, args=(number, options, postgres, sending))
    process.start()
    sending.close()
    try:
        yield receiving
    finally:
        process.terminate()
        process.join()


def _work(number: int, options: argparse.Namespace, postgres: str | None, pipe: Connection) -> None:
    """Check this worker's seeds. Seeds that use the same tables go to the same worker."""
    seeds = range(options.seed, options.seed + options.queries)
    own = (seed for seed in seeds if seed // SEEDS_PER_TABLES % options.workers == number)
    started, failures = time.monotonic(), []
    with open_checker(
        postgres, name=f"fuzz_{number}", nodes=options.nodes, ours=options.ours, compatibility=options.compatibility
    ) as checker:
        for done, seed in enumerate(own, 1):
            if time.monotonic() - started > options.seconds:
                break
            if failure := checker.check(seed, options.grammar, shrinks=len(failures) < options.shrink):
                failures.append(failure)
                print(f"seed {seed}: {failure.kind}", flush=True)
            if done % PROGRESS_EVERY == 0:
                print(f"worker {number}: {done} statements in {time.monotonic() - started:.0f} s", flush=True)
    pipe.send(Report(checker.counts, failures))


def _print_failures(failures: list[Failure], options: argparse.Namespace) -> None:
    """Print the shortest statement of each kind of failure, and the seeds of the others."""
    kinds: dict[str, list[Failure]] = {}
    for failure in sorted(failures, key=lambda failure: len(failure.statement)):
        kinds.setdefault(failure.kind, []).append(failure)
    for kind, found in kinds.items():
        seeds = ", ".join(str(failure.seed) for failure in found[:SEEDS_SHOWN])
        print(f"\n{len(found)} × {kind} (seeds {seeds})\n{found[0]}")
        arguments = f"--grammar {options.grammar} --nodes {options.nodes} --compatibility {options.compatibility}"
        print(f'  again: make fuzz SEED={found[0].seed} QUERIES=1 ARGS="{arguments}"')


if __name__ == "__main__":
    sys.exit(main())
