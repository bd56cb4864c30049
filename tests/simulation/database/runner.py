"""Runs a range of seeds in worker processes. It goes on after a failure, and shrinks the first of each kind."""

from __future__ import annotations

import argparse
import gc
import math
import multiprocessing
import os
import time
from typing import Final

from tests.nightly.progress import report_progress
from tests.simulation.database.generator import draw_setup
from tests.simulation.database.history import explore
from tests.simulation.database.pairs import find_unmet_pairs, predict_pairs
from tests.simulation.database.results import Results
from tests.simulation.database.shrinking import shrink

#: A process is replaced after so many histories, because the nodes that have died in it leave memory behind.
_HISTORIES_PER_PROCESS: Final = 250
#: The search for the rarest pairs looks at so many seeds for each one in the range.
_SEARCHED_PER_HISTORY: Final = 10


def run_histories(options: argparse.Namespace) -> bool:
    """Run the histories that have not passed yet, until the time is over. Return False if a process has crashed."""
    deadline = time.monotonic() + options.seconds
    share, shares = map(int, options.share.split("/"))
    passed = {key for key, result in Results(options.directory).read().items() if not result.failure}
    seeds = [
        seed
        for seed in range(options.seed, options.seed + options.histories)[share - 1 :: shares]
        if (seed, draw_setup(seed, options.nodes).nodes, options.steps) not in passed
    ]
    context, size = multiprocessing.get_context("spawn"), _HISTORIES_PER_PROCESS * options.processes
    for start in range(0, len(seeds), size):
        turns = [seeds[start : start + size][number :: options.processes] for number in range(options.processes)]
        processes = [
            context.Process(target=_run_seeds, args=(some, options, share + number, deadline), daemon=True)
            for number, some in enumerate(turns)
        ]
        for process in processes:
            process.start()
        for process in processes:
            process.join()
        if any(process.exitcode for process in processes):
            return False
        if time.monotonic() > deadline:
            break
    tried = {result.seed for result in Results(options.directory).read().values()}
    report_progress(len(tried.intersection(range(options.seed, options.seed + options.histories))), "histories")
    return True


def run_unmet_pairs(options: argparse.Namespace) -> None:
    """Run those of the seeds after the range whose steps include a pair that has not met yet."""
    results, first = Results(options.directory), options.seed + options.histories
    unmet = set(find_unmet_pairs(results.count_pairs()))
    for seed in range(first, first + options.histories * _SEARCHED_PER_HISTORY):
        if not unmet:
            break
        if not unmet.isdisjoint(predict_pairs(draw_setup(seed, options.nodes), options.steps)):
            _run_seeds([seed], options, 0)
            unmet = set(find_unmet_pairs(results.count_pairs()))


def _run_seeds(seeds: list[int], options: argparse.Namespace, worker: int, deadline: float = math.inf) -> None:
    if hasattr(os, "sched_setaffinity"):  # Simulated threads take turns, which costs more between processors.
        processors = sorted(os.sched_getaffinity(0))
        os.sched_setaffinity(0, {processors[worker % len(processors)]})
    results = Results(options.directory)
    signatures = {result.failure for result in results.read().values() if result.seed not in seeds}
    gc.disable()  # Collections in the middle of a history would cost more, and depend on the histories before it.
    for number, seed in enumerate(seeds):
        started = time.process_time()
        history = explore(draw_setup(seed, options.nodes), options.steps)
        gc.collect()
        if number == 0 and len(seeds) > 1:
            gc.freeze()
        results.add(history, length=options.steps, cpu_s=time.process_time() - started)
        if history.failure is not None:
            print(f"seed {seed}: {history.signature} ({results.write_script(history)})", flush=True)
            if not options.no_shrinking and history.signature not in signatures:
                signatures.add(history.signature)
                results.write_script(shrink(history))
        if time.monotonic() > deadline:
            break
