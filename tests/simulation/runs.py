"""Runs many simulation seeds on all cores and summarizes the results.

The test suite and ``make sim`` share these functions.
"""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from multiprocessing import get_context
from pathlib import Path
from typing import Any, Final

from tests.lifeline import end_with
from tests.simulation import replication
from tests.simulation.cluster import SimulatedCluster
from tests.simulation.history import History, explore, nodes_of
from tests.simulation.kernel import KernelExplorer
from tests.simulation.machines import history as machines
from tests.simulation.machines.mutants import MACHINE_MUTANTS
from tests.simulation.mutants import MUTANTS, Mutant
from tests.simulation.nodes import history as nodes_history
from tests.simulation.nodes import mutants as nodes_mutants
from tests.simulation.nodes import workers
from tests.simulation.nodes.races import RACES
from tests.simulation.nodes.scenarios import run_scenario
from tests.simulation.nodes.world import World
from tests.simulation.trio_host import explore_on_trio
from tests.workers.ledgers import Status
from tests.workers.mutants import STATEMENT_MUTANTS
from tests.workers.shapes import SHAPES

KERNEL_STEPS: Final = 3_000
REPLICATION_STEPS: Final = 300
CLUSTER_S: Final = 300.0
TRIO_S: Final = 120.0
NODES_S: Final = 30.0
#: The number of seeds within which each explorer must find a mutant.
MUTANT_SEEDS_MAX: Final = {"kernel": 3_000, "cluster": 60, "nodes": 300}
#: The kinds of histories of whole nodes.
NODES_EXPLORERS: Final = {"nodes": nodes_history.explore, "workers": workers.explore, "machines": machines.explore}
_REPLAY: Final = "python -m tests.simulation"
_ROOT: Final = Path(__file__).parents[2]


@dataclass(slots=True)
class Summary:
    """The result of a simulation run: the number of passes, the failure messages and a line of statistics."""

    figures: str = ""
    passed: int = 0
    failures: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    @property
    def failed(self) -> int:
        return len(self.failures)


def make_cluster(seed: int, mutant: Mutant | None = None, *, story_length: int = 200) -> SimulatedCluster:
    """Create the simulated cluster for a seed, which determines its size and whether one node is data-only."""
    nodes = nodes_of(seed)
    data_only = 1 if nodes > 3 and seed % 3 == 0 else 0
    cluster = SimulatedCluster(seed=seed, nodes=nodes, data_only=data_only, story_length=story_length)
    if mutant is not None:
        cluster.store = mutant.store
    return cluster


# --- one seed, in any process -----------------------------------------------------------------------------------------


def _kernel_seed(seed: int) -> tuple[int, str]:
    try:
        return KernelExplorer(seed).run(KERNEL_STEPS), ""
    except AssertionError as error:
        return 0, f"kernel seed {seed}: {error or 'the check of the kernel itself'} ({_REPLAY} kernel-replay {seed})"


def _replication_seed(seed: int) -> str:
    failure = replication.explore(range(seed, seed + 1), REPLICATION_STEPS)[1]
    return f"{failure} ({_REPLAY} replication --seed {seed} --scale 0)" if failure else ""


def _cluster_seed(seed: int) -> tuple[History | None, str]:
    cluster = make_cluster(seed)
    try:
        return explore(seed, seconds=CLUSTER_S, cluster=cluster), ""
    except AssertionError as error:
        story = "\n    ".join(cluster.checker.event_log)
        return None, f"cluster seed {seed}: {error} ({_REPLAY} replay {seed})\n    {story}"


def _trio_seed(seed: int) -> tuple[History | None, str]:
    try:
        return explore_on_trio(seed, seconds=TRIO_S, nodes=3 if seed % 2 else 5), ""
    except (AssertionError, ExceptionGroup) as error:
        return None, f"trio seed {seed}: {error!r} ({_REPLAY} trio --seed {seed} --scale 0)"


def _nodes_seed(seed: int, seconds: float, explorer: str = "nodes") -> tuple[Any, str]:
    logging.disable()  # node logs are captured only in a replay
    world = World(seed)
    try:
        return NODES_EXPLORERS[explorer](world, seconds=seconds), ""
    except Exception as error:  # the product must not raise anything
        story = "\n    ".join(list(world.event_log)[-40:])
        command = f"{_REPLAY} {explorer}-replay {seed} {seconds:g}"
        return None, f"{explorer} seed {seed}: {cause_of(error)!r} ({command})\n    {story}"


def cause_of(error: BaseException) -> BaseException:
    """Return the first exception in a nested exception group, or the error itself."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def detect_nodes_mutant(name: str, seeds: int) -> tuple[int | None, str]:
    """Return the first seed that detects a whole-node mutant and its error, or (None, "")."""
    logging.disable()
    explore_history = workers.explore if name in STATEMENT_MUTANTS else nodes_history.explore
    chosen = range(seeds)
    if name in MACHINE_MUTANTS:
        explore_history, chosen = machines.explore, machines.list_seeds(MACHINE_MUTANTS[name][0], seeds)
    with nodes_mutants.broken(name) as disk_faults:
        for seed in chosen:
            try:
                if name in RACES:
                    run_scenario(RACES[name], seed=seed)
                explore_history(World(seed, disk_faults=disk_faults), seconds=NODES_S)
            except Exception as error:
                return seed, repr(cause_of(error))
    return None, ""


def _detect_mutant(name: str, explorer: str) -> tuple[int | None, str]:
    """Return the first seed that detects a coordination mutant and its error, or (None, "")."""
    (mutant,) = (mutant for mutant in MUTANTS if mutant.name == name)
    with mutant.change():
        for seed in range(MUTANT_SEEDS_MAX[explorer]):
            try:
                if explorer == "kernel":
                    KernelExplorer(seed, store=mutant.store).run(KERNEL_STEPS)
                else:
                    explore(seed, seconds=CLUSTER_S, cluster=make_cluster(seed, mutant))
            except AssertionError as error:
                return seed, str(error) or "the kernel's own check"
    return None, ""


# --- many seeds -------------------------------------------------------------------------------------------------------


def _on_all_cores(
    function: Callable[..., Any], *arguments: Any, is_verbose: bool = False, what: str = ""
) -> Iterator[Any]:
    total, done, told = len(arguments[0]), 0, time.perf_counter()
    # Fork from a fresh process: a mutant's patches must not be inherited, and threads do not survive a fork.
    context = get_context("forkserver")
    context.set_forkserver_preload([__name__])
    with ProcessPoolExecutor(os.cpu_count(), mp_context=context, initializer=end_with, initargs=(os.getpid(),)) as pool:
        for result in pool.map(function, *arguments, chunksize=max(1, min(50, total // 16))):
            done += 1
            if is_verbose and time.perf_counter() - told > 10:
                told = time.perf_counter()
                print(f"  {what}: {done:,} of {total:,}", flush=True)
            yield result


def explore_kernel(seeds: int, *, first: int = 0, is_verbose: bool = False) -> Summary:
    tally, commits = Summary(), 0
    for committed, failure in _on_all_cores(
        _kernel_seed, range(first, first + seeds), is_verbose=is_verbose, what="kernel seeds"
    ):
        commits += committed
        _count(tally, failure, is_verbose=is_verbose)
    tally.figures = f"kernel {seeds * KERNEL_STEPS:,} steps in {seeds:,} seeds, {commits:,} commits"
    return tally


def explore_cluster(seeds: int, *, first: int = 0, is_verbose: bool = False) -> Summary:
    tally, histories = Summary(), []
    for history, failure in _on_all_cores(
        _cluster_seed, range(first, first + seeds), is_verbose=is_verbose, what="cluster seeds"
    ):
        _count(tally, failure, is_verbose=is_verbose)
        if history is not None:
            histories.append(history)
    hours = sum(h.simulated_s for h in histories) / 3600
    tally.figures = (
        f"cluster {seeds:,} seeds, {hours:.1f} simulated hours, {sum(h.messages for h in histories):,} messages, "
        f"{sum(h.crashes for h in histories):,} crashes, {sum(h.elections for h in histories):,} elections, "
        f"{sum(h.acknowledged for h in histories):,} acknowledged"
    )
    return tally


def explore_replication(seeds: int, *, first: int = 0, is_verbose: bool = False) -> Summary:
    tally = Summary()
    for failure in _on_all_cores(
        _replication_seed, range(first, first + seeds), is_verbose=is_verbose, what="replication seeds"
    ):
        _count(tally, failure, is_verbose=is_verbose)
    tally.figures = f"replication {seeds * REPLICATION_STEPS:,} steps in {seeds:,} seeds"
    return tally


def explore_trio(seeds: int, *, first: int = 0, is_verbose: bool = False) -> Summary:
    tally, histories = Summary(), []
    for history, failure in _on_all_cores(
        _trio_seed, range(first, first + seeds), is_verbose=is_verbose, what="trio seeds"
    ):
        _count(tally, failure, is_verbose=is_verbose)
        if history is not None:
            histories.append(history)
    hours = sum(h.simulated_s for h in histories) / 3600
    tally.figures = f"trio {seeds:,} seeds, {hours:.1f} simulated hours"
    return tally


def explore_nodes(seeds: int, *, first: int = 0, seconds: float = NODES_S, is_verbose: bool = False) -> Summary:
    """Simulate whole nodes, which include all of the product except its client ports."""
    tally, histories = Summary(), []
    every = range(first, first + seeds), [seconds] * seeds
    for history, failure in _on_all_cores(_nodes_seed, *every, is_verbose=is_verbose, what="nodes seeds"):
        _count(tally, failure, is_verbose=is_verbose)
        if history is not None:
            histories.append(history)
    tally.figures = (
        f"nodes {seeds:,} seeds, {sum(h.simulated_s for h in histories) / 3600:.1f} simulated hours, "
        f"{sum(h.messages for h in histories):,} messages, {sum(h.crashes for h in histories):,} crashes, "
        f"{sum(h.acknowledged for h in histories):,} writes acknowledged, {sum(h.reads for h in histories):,} reads, "
        f"{sum(h.resizes for h in histories):,} resizes, {sum(h.restores for h in histories):,} restores"
    )
    if histories:
        slowest = max(histories, key=lambda history: history.recovered_s)
        tally.figures += f", copies complete again after {slowest.recovered_s:.0f} s at most (seed {slowest.seed})"
    return tally


def explore_workers(seeds: int, *, first: int = 0, seconds: float = NODES_S, is_verbose: bool = False) -> Summary:
    """Simulate whole nodes on which workers compete for rows with every shape of statement."""
    tally, histories = Summary(), []
    every = range(first, first + seeds), [seconds] * seeds, ["workers"] * seeds
    for history, failure in _on_all_cores(_nodes_seed, *every, is_verbose=is_verbose, what="workers seeds"):
        _count(tally, failure, is_verbose=is_verbose)
        if history is not None:
            histories.append(history)
    statuses = ", ".join(f"{sum(h.statuses[status] for h in histories):,} {status.name.lower()}" for status in Status)
    shapes = sum(any(h.successes[shape] for h in histories) for shape in SHAPES)
    tally.figures = (
        f"workers {seeds:,} seeds, {shapes} of {len(SHAPES)} shapes, {statuses}, "
        f"{sum(h.failovers for h in histories):,} failovers, {sum(h.resizes for h in histories):,} resizes"
    )
    return tally


def explore_machines(seeds: int, *, first: int = 0, is_verbose: bool = False) -> Summary:
    """Simulate whole nodes of which one has a wrong clock, a bad disk or a bad link."""
    tally, faults = Summary(), Counter[str]()
    every = range(first, first + seeds), [0] * seeds, ["machines"] * seeds
    for fault, failure in _on_all_cores(_nodes_seed, *every, is_verbose=is_verbose, what="machines seeds"):
        _count(tally, failure, is_verbose=is_verbose)
        faults[fault or "failed"] += 1
    tally.figures = ", ".join([f"machines {seeds:,} seeds", *(f"{fault} {count:,}" for fault, count in faults.items())])
    return tally


def find_nodes_mutants(names: Sequence[str] = (), *, seeds: int = MUTANT_SEEDS_MAX["nodes"]) -> Summary:
    """Check that each whole-node mutant is detected within this many seeds."""
    tally, worst = Summary(), 0
    names = names or [*nodes_mutants.CODE_MUTANTS, *nodes_mutants.DISK_MUTANTS]
    fates = _on_all_cores(detect_nodes_mutant, names, [seeds] * len(names))
    for name, (seed, what) in zip(names, fates, strict=True):
        _count(tally, "" if seed is not None else f"nothing finds: {name}")
        worst = max(worst, seed or 0)
        if seed is not None:
            tally.notes.append(f"{name}: seed {seed}, {what[:200]}")
    tally.figures = f"{tally.passed} of {len(names)} broken rules of whole nodes found, the last at seed {worst}"
    return tally


def find_mutants() -> Summary:
    """Check that each coordination mutant is detected by the first explorer listed for it."""
    tally = Summary()
    cases = [(mutant.name, explorer) for mutant in MUTANTS for explorer in mutant.explorers[:1]]
    fates = _on_all_cores(_detect_mutant, [name for name, _ in cases], [explorer for _, explorer in cases])
    worst = 0
    for (name, explorer), (seed, _) in zip(cases, fates, strict=True):
        _count(tally, "" if seed is not None else f"mutant {name} lives: {explorer} does not find it")
        worst = max(worst, seed or 0)
    tally.figures = f"{tally.passed} of {len(cases)} mutants found, the last at seed {worst}"
    return tally


def run_digests(first: int, count: int) -> list[str]:
    lines = [
        f"{seed} {explore(seed, seconds=60.0, cluster=make_cluster(seed)).digest}"
        for seed in range(first, first + count)
    ]
    lines += [
        f"trio {seed} {explore_on_trio(seed, seconds=30.0).digest}"
        for seed in range(first, first + max(1, count // 10))
    ]
    logging.disable()
    lines += [
        f"nodes {seed} {nodes_history.explore(World(seed), seconds=5.0).digest}"
        for seed in range(first, first + max(1, count // 25))
    ]
    logging.disable(logging.NOTSET)
    return lines


def replay_elsewhere(count: int) -> Summary:
    """Check that the same seeds produce exactly the same events in another process with another hash seed."""
    tally = Summary()
    environment = {**os.environ, "PYTHONHASHSEED": "4711", "PYTHONPATH": str(_ROOT)}
    command = [sys.executable, "-m", "tests.simulation", "digests", "0", str(count)]
    with subprocess.Popen(command, env=environment, cwd=_ROOT, stdout=subprocess.PIPE, text=True) as other:
        here = run_digests(0, count)
        assert other.stdout is not None
        there = other.stdout.read().splitlines()
    for mine, theirs in zip(here, there, strict=True):
        _count(tally, "" if mine == theirs else f"not the same in another process: {mine} and {theirs}")
    tally.figures = f"{tally.passed} seeds replayed in another process"
    return tally


def _count(tally: Summary, failure: str, *, is_verbose: bool = False) -> None:
    if failure:
        tally.failures.append(failure)
        if is_verbose:  # the run may take another half hour
            print(f"  FAILED {failure}", flush=True)
    else:
        tally.passed += 1
