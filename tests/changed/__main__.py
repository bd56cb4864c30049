"""Runs the quick tests of what has changed, and a smoke test on a real node. Other options are passed to pytest."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import pytest

from tests.changed.budget import Plan, make_plan
from tests.changed.changes import Changes, UnknownBase, find_changes
from tests.changed.relevance import CORPUS_TEST, Rank, find_candidates
from tests.changed.sources import Sources
from tests.durations import read_durations

ROOT: Final = Path(__file__).parents[2]
#: The sum of the recorded durations. Two workers need about as long on cores of half the speed.
BUDGET_S: Final = 80.0
_FILES_SHOWN_MAX: Final = 15


def main(arguments: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.changed", description=__doc__, allow_abbrev=False)
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--base", help="the branch or commit to compare with (main and origin/main)")
    which.add_argument("--files", nargs="+", type=Path, help="take these files as the changed ones, without git")
    parser.add_argument("--budget", type=float, default=BUDGET_S, help="recorded seconds of tests (%(default)s)")
    parser.add_argument("--list", action="store_true", help="only print the choice, with every file")
    options, pytest_options = parser.parse_known_args(arguments)
    if options.files:
        for file in options.files:
            if not (file.is_file() and file.resolve().is_relative_to(ROOT)):
                parser.error(f"{file} is not a file of this checkout")
        paths = [file.resolve().relative_to(ROOT).as_posix() for file in options.files]
        changes = Changes(ROOT, paths, None, "as given")
    else:
        try:
            changes = find_changes(ROOT, options.base)
        except UnknownBase as error:
            parser.error(str(error))
    plan = make_plan(find_candidates(changes, Sources(ROOT)), read_durations(ROOT), options.budget)
    print(f"Changed files {changes.description}: {len(changes.paths)}")
    print(*describe_plan(plan, files_max=None if options.list else _FILES_SHOWN_MAX), sep="\n", flush=True)
    if options.list:
        return 0
    os.chdir(ROOT)
    return pytest.main([*pytest_options, *list_pytest_arguments(plan)])


def list_pytest_arguments(plan: Plan) -> list[str]:
    """Name each chosen file, so that pytest collects no other."""
    limited = [choice for choice in plan.chosen if choice.words is not None]
    options = [f"--quick-in={choice.candidate.path}={','.join(choice.words)}" for choice in limited]
    return [*options, *sorted(choice.candidate.path for choice in plan.chosen)]


def describe_plan(plan: Plan, *, files_max: int | None) -> Iterator[str]:
    seconds = sum(choice.seconds for choice in plan.chosen)
    yield f"Chosen files of tests: {len(plan.chosen)}, with {seconds:.0f} s of recorded time for all workers together"
    for choice in plan.chosen[:files_max]:
        extent = ""
        if choice.words is not None:
            extent = f" ({len(choice.words)} records)" if choice.candidate.path == CORPUS_TEST else " (quick tests)"
        yield f"{choice.seconds:7.1f} s  {choice.candidate.path}{extent}: {choice.candidate.reason}"
    if files_max is not None and len(plan.chosen) > files_max:
        yield f"           and {len(plan.chosen) - files_max} more, which ARGS=--list shows"
    limited = sum(choice.words is not None for choice in plan.chosen)
    yield f"Left to make gate: the slow tests of {limited} chosen files, {len(plan.left)} related files, and all others"
    close = [candidate for candidate in plan.left if files_max is None or candidate.rank <= Rank.DIRECT_USER]
    yield from (f"           {candidate.path}: {candidate.reason}" for candidate in close[:files_max])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
