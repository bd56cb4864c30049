"""``python -m tests.simulation.database`` runs histories of the whole database, and replays and shrinks their scripts.

run [--seed 0] [--histories 500] [--share 1/2]   run the seeds that have not passed yet, and report
report [--all-pairs]                             add up all runs in the directory
replay FILE                                      run a script, and print its requests and the nodes' logs
shrink FILE                                      shorten a script that fails
mutants                                          count the histories that it takes to find each known fault
"""

from __future__ import annotations

import argparse
import math
import sys
import traceback
from collections.abc import Sequence
from pathlib import Path

from tests.simulation.database.generator import STEPS
from tests.simulation.database.history import replay
from tests.simulation.database.mutants import MUTANTS, find_mutant
from tests.simulation.database.results import Results
from tests.simulation.database.runner import run_histories, run_unmet_pairs
from tests.simulation.database.scripts import parse_script
from tests.simulation.database.shrinking import shrink


def main(arguments: Sequence[str]) -> int:
    """Run the command in the arguments and return the exit status."""
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("command", choices=("run", "report", "replay", "shrink", "mutants"))
    parser.add_argument("script", nargs="?", type=Path)
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--histories", type=int, default=500)
    parser.add_argument("--seconds", type=float, default=math.inf, help="start no further history after this time")
    parser.add_argument("--share", default="1/1", help="run only the n-th of so many shares of the seeds")
    parser.add_argument("--processes", type=int, default=1)
    parser.add_argument("--steps", type=int, default=STEPS, help="the random steps of each history")
    parser.add_argument("--nodes", type=int, help="by default, every eighth history has three nodes")
    parser.add_argument("--directory", type=Path, default=Path("build/histories"), help="where results add up")
    parser.add_argument("--no-shrinking", action="store_true", help="do not shrink the first failure of each kind")
    parser.add_argument(
        "--all-pairs", action="store_true", help="run further seeds for the unmet pairs, and require all"
    )
    options = parser.parse_args(arguments)
    match options.command:
        case "replay":
            return _replay(options.script)
        case "shrink":
            history = shrink(replay(*parse_script(options.script.read_text())))
            print(Results(options.script.parent).write_script(history).read_text() if history.failure else "it passes")
            return 0
        case "mutants":
            return _find_mutants(range(options.seed, options.seed + options.histories))
    has_ended = options.command != "run" or run_histories(options)
    if options.command == "run" and options.all_pairs and has_ended:
        run_unmet_pairs(options)
    return 0 if Results(options.directory).report(requires_pairs=options.all_pairs) and has_ended else 1


def _replay(script: Path) -> int:
    history = replay(*parse_script(script.read_text()), logs=True)
    print("\n".join(history.events))
    if history.failure is not None:
        traceback.print_exception(history.failure, file=sys.stdout)
    print(f"digest {history.digest}: {history.signature or 'nothing is wrong'}")
    return 1 if history.failure else 0


def _find_mutants(seeds: range) -> int:
    found = {name: find_mutant(name, seeds) for name in MUTANTS}
    for name, history in found.items():
        outcome = "not found" if history is None else f"found by history {history.setup.seed - seeds.start + 1}"
        print(f"{name}: {outcome}" + (f", seed {history.setup.seed}: {history.signature}" if history else ""))
    return 0 if all(found.values()) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
