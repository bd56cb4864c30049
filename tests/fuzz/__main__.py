"""``python -m tests.fuzz``: compares random statements with PostgreSQL, and reports every kind of difference at the
end, and how often each access path was taken.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import multiprocessing
import os
import signal
import sys
import time
from collections.abc import Iterator
from multiprocessing.connection import Connection
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path

from cratepy.model.settings.access_paths import AccessPath
from cratepy.model.settings.session_settings import CRATEDB, POSTGRES
from cratepy.sql.plan.verification import VERIFY_PLANS
from tests.fuzz import closed_indexes
from tests.fuzz.comparing import Failure
from tests.fuzz.fuzzer import DASHBOARDS, GRAMMARS, OPERANDS, Fuzzer, choose_grammar
from tests.fuzz.operands.checking import SEEDS_PER_SHAPE
from tests.fuzz.report import STATEMENTS, Finding, Report
from tests.fuzz.servers import postgres_dsn
from tests.fuzz.tables import SEEDS_PER_TABLES
from tests.nightly.progress import report_progress

PROGRESS_EVERY = 5_000


def main() -> int:
    os.environ.setdefault(VERIFY_PLANS, "1")
    parser = argparse.ArgumentParser(prog="python -m tests.fuzz", description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="of the first statement; each has its own")
    parser.add_argument("--queries", type=int, default=10_000)
    parser.add_argument("--grammar", choices=GRAMMARS, default="all")
    parser.add_argument("--compatibility", choices=(CRATEDB, POSTGRES), default=CRATEDB, help="of cratepy's sessions")
    parser.add_argument("--workers", type=int, default=os.cpu_count(), help="processes, each with nodes of its own")
    parser.add_argument("--nodes", type=int, default=1, help="the size of each cluster")
    parser.add_argument("--shrink", type=int, default=30, help="how many differences each worker makes smaller")
    parser.add_argument("--seconds", type=float, default=float("inf"), help="end after this time")
    parser.add_argument("--ours", metavar="DSN", help="a node on this machine that runs already; implies one worker")
    parser.add_argument("--report", metavar="FILE", type=Path, help="for python -m tests.fuzz.report to add up")
    parser.add_argument("--add-to-report", action="store_true", help="keep the counts that the report has already")
    parser.add_argument(
        "--close",
        choices=("indexes", *map(str, AccessPath)),
        metavar="PATH",
        help="close only this access path, or any one of the `indexes`, where a grammar would draw some",
    )
    options = parser.parse_args()
    closed_indexes.requested = options.close
    if options.grammar == "differing" and options.compatibility != POSTGRES:
        parser.error("the grammar differing needs --compatibility postgres")
    options.workers = 1 if options.ours else max(1, min(options.workers, options.queries // SEEDS_PER_TABLES))
    if options.add_to_report and not options.report:
        parser.error("--add-to-report needs --report")
    if options.report and not options.add_to_report:
        options.report.unlink(missing_ok=True)  # A run that dies must not leave the report of an earlier one.
    # Treat SIGTERM like Ctrl-C, so that the servers are stopped on exit.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("stopped"))
    started, next_seed = time.monotonic(), multiprocessing.get_context("fork").Value("q", options.seed)
    with postgres_dsn() as postgres, contextlib.ExitStack() as stack:
        if postgres is None:
            print("no PostgreSQL here (apt-get install -y postgresql): answers are compared with each other only")
        workers = [_start_worker(number, options, postgres, next_seed) for number in range(options.workers)]
        pipes = [stack.enter_context(worker) for worker in workers]
        total = sum((pipe.recv() for pipe in pipes), Report())
    report_progress(total.counts.get(STATEMENTS, 0), "statements")
    if options.add_to_report and options.report.exists():
        total += Report.read(options.report)
    if options.report:
        total.write(options.report)
    print("\n".join(total.format_lines()))
    print(f"From seed {options.seed}, in {time.monotonic() - started:.0f} s")
    return 1 if total.findings else 0


@contextlib.contextmanager
def _start_worker(
    number: int, options: argparse.Namespace, postgres: str | None, next_seed: Synchronized[int]
) -> Iterator[Connection]:
    """Start a worker process, and yield the pipe on which it sends its report."""
    receiving, sending = multiprocessing.Pipe(duplex=False)
    arguments = (number, options, postgres, next_seed, sending)
    process = multiprocessing.get_context("fork").Process(target=_work, args=arguments)
    process.start()
    sending.close()
    try:
        yield receiving
        process.join()
    finally:
        process.terminate()
        process.join()


def _work(
    number: int, options: argparse.Namespace, postgres: str | None, next_seed: Synchronized[int], pipe: Connection
) -> None:
    """Check seeds until none is left, and send the report."""
    started, findings = time.monotonic(), []
    seeds = itertools.chain.from_iterable(_claim_seeds(next_seed, options.seed + options.queries))
    fuzzer = Fuzzer(
        postgres, name=f"fuzz_{number}", nodes=options.nodes, ours=options.ours, compatibility=options.compatibility
    )
    with contextlib.closing(fuzzer):
        for done, seed in enumerate(seeds, 1):
            if time.monotonic() - started > options.seconds:
                break
            if failure := fuzzer.check(seed, options.grammar, shrinks=len(findings) < options.shrink):
                findings.append(Finding(seed, failure.kind, str(failure), _format_command(failure, options)))
                print(f"seed {seed}: {failure.kind}", flush=True)
            if done % PROGRESS_EVERY == 0:
                print(f"worker {number}: {done} statements in {time.monotonic() - started:.0f} s", flush=True)
        report = Report(dict(fuzzer.counts), dict(fuzzer.count_paths()), findings)
    pipe.send(report)


def _claim_seeds(next_seed: Synchronized[int], end: int) -> Iterator[range]:
    """Yield the next seeds that no worker has claimed. Those that use the same tables go to the same worker."""
    while True:
        with next_seed.get_lock():
            first = next_seed.value
            next_seed.value = stop = min(end, first - first % SEEDS_PER_TABLES + SEEDS_PER_TABLES)
        if first >= end:
            return
        yield range(first, stop)


def _format_command(failure: Failure, options: argparse.Namespace) -> str:
    """Return the command that repeats a failure. Earlier queries of its shape run too, to fill the caches."""
    period = {DASHBOARDS: SEEDS_PER_TABLES, OPERANDS: SEEDS_PER_SHAPE}.get(
        choose_grammar(failure.seed, options.grammar)
    )
    earlier = failure.seed % period if period else 0
    arguments = f"--grammar {options.grammar} --nodes {options.nodes} --compatibility {options.compatibility}"
    if options.close:
        arguments += f" --close {options.close}"
    return f'make fuzz SEED={failure.seed - earlier} QUERIES={earlier + 1} ARGS="{arguments}"'


if __name__ == "__main__":
    sys.exit(main())
