"""Runs every long suite with fresh seeds, and prints one report. An unfinished run is resumed.

The exit status is 0 if all chosen parts have passed, 1 if one has failed, and 3 if some are left or cannot run here.
"""

from __future__ import annotations

import argparse
import fcntl
import json
import math
import random
import signal
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from tests.nightly.parts import PART_MINUTES_MAX, ROOT, Part, Run, list_parts
from tests.nightly.report import format_report
from tests.nightly.results import Status, format_command, load_attempts
from tests.nightly.runner import choose_parts, is_worth_resuming, run_parts

EXIT_FAILED, EXIT_UNFINISHED = 1, 3
#: A run in which every part has one of these results is over, unless the clock has cut a part short.
_SETTLED: Final = {Status.PASSED, Status.INCOMPLETE, Status.NOT_RUN}

PartLister = Callable[[Run], list[Part]]


def main(arguments: Sequence[str], list_parts: PartLister = list_parts) -> int:
    parser = _build_parser()
    options = parser.parse_args(arguments)
    # A trial must never count as a part of a real run, nor a short part as a deep one.
    runs = options.directory.resolve()
    if options.deep:
        runs /= "deep"
    if options.scale != 1:
        runs /= f"scale-{options.scale:g}"
    seed = _choose_seed(runs, options, list_parts)
    directory = runs / str(seed)
    parts = list_parts(_describe_run(seed, options))
    if unknown := [name for name in options.parts if not any(_is_named(part, name) for part in parts)]:
        parser.error(f"there is no part {unknown[0]}; the parts are {', '.join(part.name for part in parts)}")
    chosen = [part for part in parts if not options.parts or any(_is_named(part, name) for name in options.parts)]
    if options.list:
        print(
            *(f"{part.name:23}{part.minutes:4.1f} min  {format_command(part.arguments)}" for part in chosen), sep="\n"
        )
        return 0
    if options.names:
        print(json.dumps([part.name for part in chosen]))
        return 0
    if not options.report:
        directory.mkdir(parents=True, exist_ok=True)
        with (runs / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                parser.error(f"another run is using {runs}")
            (runs / "latest").write_text(str(seed))
            _run(directory, chosen if options.again else choose_parts(directory, chosen), options)
    elif not directory.exists():
        parser.error(f"there is no run to report in {runs}")
    title = f"{'Deep nightly' if options.deep else 'Nightly'} run with seed {seed}"
    if options.scale != 1:
        title += f", at {options.scale:g} of its size"
    report = format_report(title, directory, {part: load_attempts(directory, part) for part in parts})
    (directory / "report.txt").write_text(report + "\n")
    print(f"\n{report}")
    statuses = _find_statuses(directory, chosen)
    return EXIT_FAILED if Status.FAILED in statuses else 0 if statuses == {Status.PASSED} else EXIT_UNFINISHED


def _build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m tests.nightly", description=__doc__)
    add = parser.add_argument
    add("parts", nargs="*", help="only these parts; fuzz stands for fuzz-1, fuzz-2, …")
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--seed", type=int, help="start or resume the run with this seed")
    which.add_argument("--new", action="store_true", help="start a new run although the latest is unfinished")
    add("--deep", action="store_true", help="run each part whole, with fixed numbers of seeds: about ten hours")
    add("--minutes", type=_positive, default=math.inf, help="start only parts that should end within this time")
    add("--again", action="store_true", help="also run the parts that have passed")
    add("--part-minutes", type=_positive, default=PART_MINUTES_MAX, help="the time limit of a part (%(default)s)")
    add("--scale", type=_positive, default=1.0, help="multiplies the numbers of queries, rounds and seconds")
    add("--directory", type=Path, default=ROOT / "build" / "nightly", help="for the results and logs (build/nightly)")
    add("--report", action="store_true", help="only print the report")
    add("--list", action="store_true", help="only print the parts, with their times and commands")
    add("--names", action="store_true", help="only print the names of the parts, as JSON")
    return parser


def _positive(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError(f"{text} is not a positive number")
    return float(text)


def _describe_run(seed: int, options: argparse.Namespace) -> Run:
    return Run(seed=seed, scale=options.scale, is_deep=options.deep)


def _is_named(part: Part, name: str) -> bool:
    return part.name == name or part.name.startswith(f"{name}-")


def _choose_seed(runs: Path, options: argparse.Namespace, list_parts: PartLister) -> int:
    """Return the given seed, or that of the latest run if it is unfinished or asked about, or else a fresh one.

    A fresh seed follows the latest, so that successive runs take the slices of fixed work in turn.
    """
    if options.seed is not None:
        return options.seed
    if not (runs / "latest").exists():
        return random.randrange(1_000_000)
    seed = int((runs / "latest").read_text())
    if not options.new:
        is_over = all(_is_settled(runs / str(seed), part) for part in list_parts(_describe_run(seed, options)))
        if not is_over or options.parts or options.again or options.report or options.list:
            return seed
    return seed + 1


def _is_settled(directory: Path, part: Part) -> bool:
    attempts = load_attempts(directory, part)
    return bool(attempts) and attempts[-1].status in _SETTLED and not is_worth_resuming(attempts)


def _find_statuses(directory: Path, parts: Sequence[Part]) -> set[Status | None]:
    """Return the latest statuses of the parts, with None for a part that has not been tried."""
    return {attempts[-1].status if (attempts := load_attempts(directory, part)) else None for part in parts}


def _run(directory: Path, parts: Sequence[Part], options: argparse.Namespace) -> None:
    signals: list[int] = []
    numbers = (signal.SIGINT, signal.SIGTERM)
    handlers = [signal.signal(number, lambda number, _: signals.append(number)) for number in numbers]
    try:
        limits = {"minutes": options.minutes, "part_minutes": options.part_minutes}
        run_parts(directory, parts, **limits, is_stopped=lambda: bool(signals))
    finally:
        for number, handler in zip(numbers, handlers, strict=True):
            signal.signal(number, handler)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
