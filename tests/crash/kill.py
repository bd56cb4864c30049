"""Implements ``make crash-kill``, which sends SIGKILL to real processes that write real files.

There are three kinds of round: strace kills a shard process at a system call (``--points``); a shard process is killed
at a random time during concurrent refreshes, merges and flushes (``--rounds``); or a whole server is killed under
client load (``--server-rounds``).
"""

from __future__ import annotations

import argparse
import math
import multiprocessing
import os
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass

from tests.crash.killing import Chain, strace_refusal
from tests.crash.serving import ServerKills, serve_and_kill
from tests.nightly.progress import report_progress

_LIVES_AT_ONCE = 25


@dataclass(frozen=True, slots=True)
class Lives:
    """The result of one chain of process runs."""

    is_traced: bool
    lives: int
    points: Counter[str]
    failures: tuple[str, ...]


def run_chain(seed: int, is_traced: bool) -> Lives:
    chain = Chain(seed, is_traced)
    chain.run(_LIVES_AT_ONCE)
    return Lives(is_traced, chain.lives, chain.points, tuple(str(failure) for failure in chain.failures))


def main() -> int:
    parser = argparse.ArgumentParser(prog="make crash-kill", description=__doc__)
    parser.add_argument("--points", type=int, default=600)
    parser.add_argument("--rounds", type=int, default=300)
    parser.add_argument("--server-rounds", type=int, default=24)
    parser.add_argument("--seconds", type=float, default=math.inf, help="give each kind of round a third of this time")
    parser.add_argument("--processes", type=int, default=len(os.sched_getaffinity(0)))
    parser.add_argument("--seed", type=int, default=0)
    arguments = parser.parse_args()
    started = time.monotonic()
    refusal = strace_refusal()
    if refusal is not None:
        print(f"no kills at chosen calls: {refusal}", flush=True)
    points: Counter[str] = Counter()
    lives = random_kills = failed = 0
    seed = arguments.seed
    context = multiprocessing.get_context("forkserver")
    with ProcessPoolExecutor(arguments.processes, mp_context=context) as pool:
        while not failed:
            wanted = arguments.points - points.total() if refusal is None else 0
            batch = []
            # Each kind of round runs at least once, however short the time is.
            elapsed_s = time.monotonic() - started
            has_time_for_points = not lives or elapsed_s < arguments.seconds / 3
            has_time_for_rounds = not random_kills or elapsed_s < arguments.seconds * 2 / 3
            if wanted > 0 and has_time_for_points:
                batch = [(seed + i, True) for i in range(min(arguments.processes, 1 + wanted // 15))]
            elif random_kills < arguments.rounds and has_time_for_rounds:
                left = (arguments.rounds - random_kills + _LIVES_AT_ONCE - 1) // _LIVES_AT_ONCE
                batch = [(seed + i, False) for i in range(min(arguments.processes, left))]
            if not batch:
                break
            seed += len(batch)
            for done in pool.map(run_chain, *zip(*batch, strict=True)):
                if done.is_traced:
                    lives += done.lives
                    points += done.points
                else:
                    random_kills += done.lives
                failed += len(done.failures)
                for failure in done.failures:
                    print(failure, flush=True)
            print(f"{points.total()} kills at calls, {random_kills} at any time, {failed} failed", flush=True)
    server = ServerKills(kills=0, changes=0, reads=0, wrong=[])
    if arguments.server_rounds:
        server = serve_and_kill(arguments.server_rounds, arguments.seed, deadline=started + arguments.seconds)
        failed += len(server.wrong)
        for line in server.wrong[:20]:
            print(f"server: {line}", flush=True)
    report_progress(points.total() + random_kills + server.kills, "kills")
    by_call = ", ".join(f"{name} {count}" for name, count in points.most_common())
    print(
        f"{points.total()} kills of a shard process at calls ({by_call}), "
        f"{random_kills} at any time beside maintenance, "
        f"{server.kills} of a server with {server.changes:,} acknowledged changes and {server.reads:,} reads "
        f"beside them; {time.monotonic() - started:,.0f} s"
    )
    print(f"{points.total() + random_kills + server.kills - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
