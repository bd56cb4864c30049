"""Runs parts on the machine's cores, and records each attempt as soon as it begins and again when it ends."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from tests.nightly import keeper
from tests.nightly.parts import CORES, ROOT, Part
from tests.nightly.results import Result, Status, format_command, judge, load_attempts, store_attempts
from tests.scheduling import read_passed_tests

#: The time in which an interrupted part must have stopped its nodes and removed its network.
GRACE_S: Final = 60.0
_POLL_S: Final = 0.05


@dataclass(slots=True)
class _Attempt:
    """A part that is running."""

    part: Part
    process: subprocess.Popen[bytes]
    began: float
    #: What stays on record if the runner is killed.
    result: Result
    is_overdue: bool = False


def choose_parts(directory: Path, parts: Sequence[Part]) -> list[Part]:
    """Return the parts that have not passed. The failed ones come last, so that they never hold up the others."""
    statuses = {part: attempts[-1].status for part in parts if (attempts := load_attempts(directory, part))}
    remaining = [part for part in parts if statuses.get(part) is not Status.PASSED]
    remaining.sort(key=lambda part: statuses.get(part, Status.INTERRUPTED) is not Status.INTERRUPTED)
    return sorted(remaining, key=lambda part: bool(part.after))


def run_parts(
    directory: Path, parts: Sequence[Part], *, minutes: float, part_minutes: float, is_stopped: Callable[[], bool]
) -> None:
    """Run the parts in their order until ``is_stopped``. Leave out those that would not end within ``minutes``."""
    waiting, running = list(parts), list[_Attempt]()
    deadline = time.monotonic() + minutes * 60
    try:
        while (waiting or running) and not is_stopped():
            for part in list(waiting):
                if time.monotonic() + part.minutes * 60 > deadline:
                    waiting.remove(part)
                elif part.cores + sum(one.part.cores for one in running) <= CORES:
                    waiting.remove(part)
                    running += filter(None, [_begin(directory, part)])
            time.sleep(_POLL_S)
            for one in list(running):
                if one.process.poll() is not None:
                    running.remove(one)
                    _finish(directory, one)
                elif time.monotonic() - one.began > part_minutes * 60 and not one.is_overdue:
                    one.is_overdue = True
                    one.process.terminate()
    finally:
        for one in running:
            one.process.terminate()
        for one in running:
            _tell(f"{one.part.name}: stopping")
            one.process.wait()


def _begin(directory: Path, part: Part) -> _Attempt | None:
    """Start a part under its keeper, or record that it cannot run here."""
    earlier, commit = load_attempts(directory, part), _describe_commit()
    if lack := part.find_lack() or _find_unfinished_input(directory, part):
        store_attempts(directory, part, [*earlier, Result(status=Status.NOT_RUN, commit=commit, notes=(lack,))])
        _tell(f"{part.name}: not run: {lack}")
        return None
    log = directory / f"{part.name}.{len(earlier) + 1}.log"
    passed_tests = directory / f"{part.name}.passed"
    completed = 0
    if not _can_resume(earlier, commit):
        passed_tests.unlink(missing_ok=True)
    elif passed_tests.exists():
        completed = len(read_passed_tests(passed_tests))
    elif part.completed_min and earlier[-1].completed:
        completed = earlier[-1].completed
        part = part.continue_search(len(earlier))
    result = Result(status=Status.INTERRUPTED, commit=commit, log=log.name, completed=completed)
    store_attempts(directory, part, [*earlier, result])
    command = [sys.executable, *part.arguments]
    if part.test_options is not None:
        command += [f"--junitxml={log.with_suffix('.xml')}", f"--resume={passed_tests}"]
    _tell(f"{part.name}: started, about {part.minutes:.0f} min, {log}")
    with log.open("wb") as output:
        # In a session of its own, the keeper survives whatever ends the runner's terminal or process group.
        process = subprocess.Popen(
            [sys.executable, "-P", keeper.__file__, str(os.getpid()), str(GRACE_S), *command],
            cwd=ROOT,
            env=os.environ | {"PYTHONUNBUFFERED": "1"},
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    return _Attempt(part, process, time.monotonic(), result)


def _can_resume(earlier: Sequence[Result], commit: str) -> bool:
    """Return True if the last attempt stopped halfway. What it has shown holds only for its own commit."""
    if not earlier or earlier[-1].commit != commit:
        return False
    return earlier[-1].status in (Status.INCOMPLETE, Status.INTERRUPTED)


def is_worth_resuming(attempts: Sequence[Result]) -> bool:
    """Return True if a part that the clock has cut short should keep its run open.

    It starts again on each commit. With a new commit every night, a slow machine would therefore repeat its beginning
    for ever, and never run the other parts again. So it gets only one such new start.
    """
    commits = {attempt.commit for attempt in attempts if attempt.is_cut_short}
    return attempts[-1].is_cut_short and (len(commits) == 1 or _can_resume(attempts, _describe_commit()))


def _find_unfinished_input(directory: Path, part: Part) -> str | None:
    for other in part.after:
        attempts = load_attempts(directory, other)
        if not attempts or attempts[-1].status is not Status.PASSED:
            return f"{other.name} has not passed yet"
    return None


def _finish(directory: Path, attempt: _Attempt) -> None:
    part, result = attempt.part, replace(attempt.result, seconds=round(time.monotonic() - attempt.began, 1))
    if attempt.is_overdue:
        notes, repeats = ("It was stopped at its time limit.",), (format_command(part.arguments),)
        result = replace(result, status=Status.FAILED, notes=notes, repeats=repeats)
    else:
        result = judge(part, result, exit_status=attempt.process.returncode, log=directory / result.log)
    store_attempts(directory, part, [*load_attempts(directory, part)[:-1], result])
    _tell(f"{part.name}: {result.status.value} after {result.seconds / 60:.1f} min")


def _describe_commit() -> str:
    """Return the checked-out commit, with a plus sign if tracked files have been changed."""
    command = ["sh", "-c", "git describe --always --abbrev=8 --dirty=+ --exclude '*'"]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip() or "unknown"


def _tell(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, flush=True)
