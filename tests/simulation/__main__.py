"""``python -m tests.simulation`` runs the simulations at any scale, and replays single seeds with their event log.

    python -m tests.simulation                      everything, SCALE times what `make test-long` does (default 100)
    python -m tests.simulation kernel|cluster|trio|replication|nodes|mutants|nodes-mutants|determinism
    python -m tests.simulation replay SEED [MUTANT] one history of the cluster simulation, with all events
    python -m tests.simulation kernel-replay SEED [MUTANT]
    python -m tests.simulation nodes-replay SEED SECONDS [RULE]
                                                    one history of whole nodes, with logs; RULE names a mutant
    python -m tests.simulation digests FIRST COUNT  the digests that the determinism check compares

It uses all cores. It ends with a line of statistics and ``N passed, N failed``, and exits with 1 if anything failed.
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Sequence

from tests.simulation.history import nodes_of
from tests.simulation.kernel import KernelExplorer
from tests.simulation.mutants import MUTANTS, Mutant
from tests.simulation.nodes.world import World
from tests.simulation.runs import (
    CLUSTER_S,
    Summary,
    cause_of,
    explore_cluster,
    explore_kernel,
    explore_nodes,
    explore_replication,
    explore_trio,
    find_mutants,
    find_nodes_mutants,
    make_cluster,
    replay_elsewhere,
    run_digests,
)


def main(arguments: Sequence[str]) -> int:
    """Run the command in the arguments and return the exit status."""
    command = arguments[0] if arguments else "all"
    match command:
        case "replay":
            return _replay(int(arguments[1]), _mutant(arguments[2:]))
        case "kernel-replay":
            return _replay_kernel(int(arguments[1]), _mutant(arguments[2:]))
        case "nodes-replay":
            return _replay_nodes(int(arguments[1]), float(arguments[2]), " ".join(arguments[3:]))
        case "digests":
            print("\n".join(run_digests(int(arguments[1]), int(arguments[2]))))
            return 0
        case (
            "all"
            | "kernel"
            | "cluster"
            | "trio"
            | "replication"
            | "nodes"
            | "mutants"
            | "nodes-mutants"
            | "determinism"
        ):
            return _run_simulations(command)
        case _:
            print(__doc__)
            return 2


def _run_simulations(command: str) -> int:
    scale = float(os.environ.get("SCALE", "100"))
    started = time.perf_counter()
    tallies: list[Summary] = []
    if command in ("all", "kernel"):
        tallies.append(_print_summary(explore_kernel(round(1_000 * scale), is_verbose=True)))
    if command in ("all", "cluster"):
        tallies.append(_print_summary(explore_cluster(round(200 * scale), is_verbose=True)))
    if command in ("all", "trio"):
        tallies.append(_print_summary(explore_trio(max(1, round(4 * scale)), is_verbose=True)))
    if command in ("all", "replication"):
        tallies.append(_print_summary(explore_replication(round(10_000 * scale), is_verbose=True)))
    if command in ("all", "nodes"):
        tallies.append(_print_summary(explore_nodes(max(1, round(6 * scale)), is_verbose=True)))
    if command in ("all", "mutants"):
        tallies.append(_print_summary(find_mutants()))
    if command in ("all", "nodes-mutants"):
        tallies.append(_print_summary(find_nodes_mutants()))
    if command in ("all", "determinism"):
        tallies.append(_print_summary(replay_elsewhere(50)))
    passed, failed = sum(t.passed for t in tallies), sum(t.failed for t in tallies)
    print(f"coordination: {'; '.join(t.figures for t in tallies)}; {time.perf_counter() - started:.0f} s")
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


def _replay_nodes(seed: int, seconds: float, rule: str) -> int:
    from tests.simulation.nodes.history import explore
    from tests.simulation.nodes.mutants import broken

    error: BaseException | None = None
    with broken(rule) as disk_faults:
        world = World(seed, disk_faults=disk_faults, story_length=1_000_000)
        world.capture_logs()
        try:
            explore(world, seconds=seconds)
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
