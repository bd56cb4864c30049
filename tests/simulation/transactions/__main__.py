"""Runs a range of seeds of the simulated transactions, and lists those that fail."""

from __future__ import annotations

import argparse
import gc
import logging
import math
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import nullcontext
from typing import Final

from tests.nightly.progress import report_progress
from tests.simulation.nodes.world import World
from tests.simulation.runs import cause_of
from tests.simulation.transactions import history, references
from tests.simulation.transactions.history import make_world
from tests.simulation.transactions.mutants import MUTANTS, broken

_COMMAND: Final = "python -m tests.simulation.transactions"
_Explore = Callable[[World], Counter[str]]


def main() -> int:
    parser = argparse.ArgumentParser(prog=_COMMAND, description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=2000, help="the number of seeds")
    parser.add_argument("--seconds", type=float, default=math.inf, help="start no seed after this time")
    parser.add_argument("--replay", type=int, metavar="SEED", help="print the statements and logs of one seed")
    parser.add_argument("--mutant", choices=MUTANTS, help="break a rule on purpose")
    parser.add_argument("--references", action="store_true", help="insert children and delete parents instead")
    options = parser.parse_args()
    explore = references.explore if options.references else history.explore
    with broken(options.mutant) if options.mutant else nullcontext():
        if options.replay is not None:
            return _replay(explore, options.replay)
        return _explore_all(explore, range(options.seed, options.seed + options.seeds), options.seconds)


def _explore_all(explore: _Explore, seeds: range, seconds: float) -> int:
    flag = " --references" if explore is references.explore else ""
    logging.disable()
    gc.freeze()
    gc.disable()  # One collection after each history is much cheaper than many within it.
    counts, failed, done, deadline = Counter[str](), [], 0, time.monotonic() + seconds
    for done, seed in enumerate(seeds, 1):
        try:
            counts += explore(make_world(seed))
        except Exception as error:
            failed.append(seed)
            print(f"FAILED {cause_of(error)!r:.300}; again: {_COMMAND}{flag} --replay {seed}", flush=True)
        gc.collect()
        if done % 100 == 0:
            print(f"{done} seeds", flush=True)
        if time.monotonic() > deadline:
            break
    report_progress(done, "histories")
    print(", ".join(f"{what} {count:,}" for what, count in counts.most_common()))
    print(f"{time.process_time() / done:.2f} s of processor time for each seed; failed seeds: {failed}")
    print(f"{done - len(failed)} passed, {len(failed)} failed")
    return 1 if failed else 0


def _replay(explore: _Explore, seed: int) -> int:
    world, failure = make_world(seed, story_length=1_000_000), ""
    world.capture_logs()
    try:
        explore(world)
    except Exception as error:
        failure = "".join(traceback.format_exception(cause_of(error)))
    print("\n".join(world.event_log))
    print(f"seed {seed}, digest {world.digest}: {failure or 'nothing is wrong'}")
    return 1 if failure else 0


if __name__ == "__main__":
    sys.exit(main())
