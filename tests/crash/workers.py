"""Runs the seeds and mutants of ``make crash-sim`` in worker processes.

It is a separate module so that workers do not import the main program.
"""

from __future__ import annotations

import gc
import multiprocessing
import multiprocessing.process
import os
from collections.abc import Iterator
from concurrent.futures import Future, ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from dataclasses import dataclass
from itertools import islice
from multiprocessing.connection import Connection
from typing import Final

from tests.crash.failing import FailingCalls
from tests.crash.histories import Explorer
from tests.crash.mutants import MUTANTS, hunt
from tests.crash.session import shrink_limits
from tests.crash.threads import ThreadedRun
from tests.lifeline import end_with

#: The fraction of workloads with a full-text column. Building an index costs as much as fifty histories.
TEXT_SHARE: Final = 0.05
#: One seed in this many also gets a threaded run, which takes as long as all its other histories.
THREADED_EVERY: Final = 10


@dataclass(frozen=True, slots=True)
class Outcome:
    """The results of one seed."""

    seed: int
    cuts: int
    errors: int
    threaded: int
    failures: tuple[str, ...]


def run_seed(seed: int) -> Outcome:
    """Run all histories of a seed: power cuts, then failing calls, and for some seeds a threaded run."""
    explorer = Explorer(seed, text_share=TEXT_SHARE)
    explorer.run()
    failing = FailingCalls(seed, text_share=TEXT_SHARE)
    failing.run()
    threaded = ThreadedRun(seed)
    if seed % THREADED_EVERY == 0:
        threaded.run()
    gc.collect()
    failures = tuple(str(failure) for failure in (*explorer.failures, *failing.failures, *threaded.failures))
    return Outcome(seed, explorer.histories, failing.histories, threaded.histories, failures)


def prepare() -> None:
    """Shrink the limits and disable garbage collection. Call once in each process that runs histories."""
    shrink_limits()
    gc.disable()


def prepare_worker(main_process_id: int) -> None:
    end_with(main_process_id)
    prepare()


def outcomes(processes: int, seeds: range) -> Iterator[Outcome]:
    """Yield the outcomes of these seeds in their order, or of those that end before a worker dies."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["tests.crash.workers"])
    with ProcessPoolExecutor(
        processes, mp_context=context, initializer=prepare_worker, initargs=(os.getpid(),)
    ) as pool:
        waiting: list[tuple[int, Future[Outcome]]] = []
        remaining = iter(seeds)
        try:
            for _ in seeds:
                started = islice(remaining, 2 * processes - len(waiting))
                waiting += [(seed, pool.submit(run_seed, seed)) for seed in started]
                try:
                    yield waiting[0][1].result()
                except BrokenProcessPool:
                    running = ", ".join(str(number) for number, _ in waiting)
                    yield Outcome(waiting[0][0], 0, 0, 0, (f"a process died in one of the seeds {running}",))
                    return
                waiting.pop(0)
        finally:
            pool.shutdown(cancel_futures=True)


def _hunt_alone(index: int, histories_max: int, answer: Connection) -> None:
    prepare()
    answer.send(hunt(MUTANTS[index], histories_max))


def hunt_all(processes: int, histories_max: int) -> Iterator[tuple[str, int]]:
    """Yield each mutant's name and the histories needed to catch it, or 0.

    Each gets its own process, as some crash libraries.
    """
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["tests.crash.workers"])
    running: list[tuple[int, multiprocessing.process.BaseProcess, Connection]] = []
    todo = list(range(len(MUTANTS)))
    while todo or running:
        while todo and len(running) < processes:
            index = todo.pop(0)
            receiver, sender = context.Pipe(duplex=False)
            process = context.Process(target=_hunt_alone, args=(index, histories_max, sender))
            process.start()
            sender.close()
            running.append((index, process, receiver))
        index, process, receiver = running.pop(0)
        try:
            caught = receiver.recv()
        except EOFError:
            caught = 1  # The mutant crashed the process, which counts as caught.
        process.join()
        yield MUTANTS[index].name, caught
