"""``python -m tests.simulation`` runs the simulations at any scale, and replays single seeds with their event log.

    python -m tests.simulation                      everything, SCALE times what `make test-long` does (default 100)
    python -m tests.simulation kernel|cluster|trio|replication|nodes|workers|machines …
    python -m tests.simulation mutants|nodes-mutants|determinism
    python -m tests.simulation replay SEED [MUTANT] one history of the cluster simulation, with all events
    python -m tests.simulation kernel-replay SEED [MUTANT]
    python -m tests.simulation nodes-replay SEED SECONDS [RULE]
                                                    one history of whole nodes, with logs; RULE names a mutant
    python -m tests.simulation workers-replay SEED SECONDS [RULE]
    python -m tests.simulation machines-replay SEED 0 [RULE]
    python -m tests.simulation digests FIRST COUNT  the digests that the determinism check compares

It uses all cores. It ends with a line of statistics and ``N passed, N failed``, and exits with 1 if anything failed.
"""

from __future__ import annotations

import argparse
import itertools
import os
import sys
import time
from collections.abc import Sequence
from functools import partial
from typing import Final

from tests.nightly.progress import report_progress
from tests.simulation.history import nodes_of
from tests.simulation.kernel import KernelExplorer
from tests.simulation.mutants import MUTANTS, Mutant
from tests.simulation.nodes.world import World
from tests.simulation.runs import (
    CLUSTER_S,
    NODES_EXPLORERS,
    Summary,
    cause_of,
    explore_cluster,
    explore_kernel,
    explore_machines,
    explore_nodes,
    explore_replication,
    explore_trio,
    explore_workers,
    find_mutants,
    find_nodes_mutants,
    make_cluster,
    replay_elsewhere,
    run_digests,
)

#: Each explorer, and its number of seeds at the scale 1.
_EXPLORERS: Final = {
    "kernel": (explore_kernel, 1_000),
    "cluster": (explore_cluster, 200),
    "trio": (explore_trio, 4),
    "replication": (explore_replication, 10_000),
    "nodes": (explore_nodes, 6),
    "workers": (explore_workers, 2),
    "machines": (explore_machines, 20),
}
_CHECKS: Final = {
    "mutants": find_mutants,
    "nodes-mutants": find_nodes_mutants,
    "determinism": partial(replay_elsewhere, 50),
}


def main(arguments: Sequence[str]) -> int:
    """Run the command in the arguments and return the exit status."""
    command = arguments[0] if arguments else "all"
    match command:
        case "replay":
            return _replay(int(arguments[1]), _mutant(arguments[2:]))
        case "kernel-replay":
            return _replay_kernel(int(arguments[1]), _mutant(arguments[2:]))
        case "nodes-replay" | "workers-replay" | "machines-replay":
            explorer = command.removesuffix("-replay")
            return _replay_nodes(explorer, int(arguments[1]), float(arguments[2]), " ".join(arguments[3:]))
        case "digests":
            print("\n".join(run_digests(int(arguments[1]), int(arguments[2]))))
            return 0
        case _:
            return _run_simulations(arguments)


def _run_simulations(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("names", nargs="*")
    parser.add_argument("--scale", type=float, default=os.environ.get("SCALE", "100"), help="0 runs one seed")
    parser.add_argument("--seed", type=int, default=0, help="the first seed of each explorer")
    parser.add_argument("--seconds", type=float, default=0, help="explore further seeds until this time has passed")
    options = parser.parse_args(arguments)
    names = [*_EXPLORERS, *_CHECKS] if options.names in ([], ["all"]) else options.names
    if unknown := set(names) - {*_EXPLORERS, *_CHECKS}:
        parser.error(f"there is no simulation {min(unknown)}")
    started = time.perf_counter()
    explorers = [_EXPLORERS[name] for name in names if name in _EXPLORERS]
    tallies: list[Summary] = []
    for turn in itertools.count():
        for explore, seeds in explorers:
            count = max(1, round(seeds * options.scale))
            tallies.append(_print_summary(explore(count, first=options.seed + turn * count, is_verbose=True)))
        if not explorers or time.perf_counter() - started >= options.seconds:
            break
    report_progress(turn + 1, "turns")
    tallies += [_print_summary(_CHECKS[name]()) for name in names if name in _CHECKS]
    passed, failed = sum(t.passed for t in tallies), sum(t.failed for t in tallies)
    figures = "; ".join(t.figures for t in tallies) if turn == 0 else f"{turn + 1} turns of {', '.join(names)}"
    print(f"coordination: {figures}; {time.perf_counter() - started:.0f} s")
    print(f"{passed} passed, {failed} failed")
    return 1 if failed else 0


def _print_summary(tally: Summary) -> Summary:
    print(f"{tally.figures}: {tally.passed} passed, {tally.failed} failed", flush=True)
    for note in (*tally.notes, *tally.failures):
        print(f"  {note}")
    return tally


def _mutant(names: Sequence[str]) -> Mutant:
    for mutant in MUTANTS:
        if mutant.name in names:
            return mutant
    return Mutant("none", "the product as it is")


def _replay(seed: int, mutant: Mutant) -> int:
    from tests.simulation.history import explore

    cluster = make_cluster(seed, mutant, story_length=1_000_000)
    error: AssertionError | None = None
    with mutant.change():
        try:
            explore(seed, seconds=CLUSTER_S, cluster=cluster)
        except AssertionError as violation:
            error = violation
    print("\n".join(cluster.checker.event_log))
    print(f"seed {seed}, {nodes_of(seed)} nodes, digest {cluster.checker.digest}: {error or 'nothing is wrong'}")
    return 0 if error is None else 1


def _replay_nodes(explorer: str, seed: int, seconds: float, rule: str) -> int:
    from tests.simulation.nodes.mutants import broken

    error: BaseException | None = None
    with broken(rule) as disk_faults:
        world = World(seed, disk_faults=disk_faults, story_length=1_000_000)
        world.capture_logs()
        try:
            NODES_EXPLORERS[explorer](world, seconds=seconds)
        except Exception as failure:
            error = cause_of(failure)
    print("\n".join(world.event_log))
    print(f"seed {seed}, digest {world.digest}: {'nothing is wrong' if error is None else repr(error)}")
    return 0 if error is None else 1


def _replay_kernel(seed: int, mutant: Mutant) -> int:
    explorer = KernelExplorer(seed, store=mutant.store)
    with mutant.change():
        try:
            commits = explorer.run(3_000)
        except AssertionError as violation:
            print(f"seed {seed}: {violation or 'the check of the kernel itself'}")
            return 1
    print(f"seed {seed}: {commits} commits, nothing is wrong")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
