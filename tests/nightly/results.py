"""Judges what a part has done, and stores the result beside the part's log.

Each part has a file of its own, so the directories of several machines can be copied together for one report.
"""

from __future__ import annotations

import enum
import re
import shlex
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final
from xml.etree import ElementTree

import msgspec

from tests.nightly.parts import Part
from tests.nightly.progress import read_progress
from tests.scheduling import OUT_OF_TIME

#: How the programs print the command that repeats one failure.
_REPEAT: Final = re.compile(r"again: (.+)|\((python -m tests\.simulation [^)]+)\)")


class Status(enum.Enum):
    PASSED = "passed"
    FAILED = "FAILED"
    #: Nothing has failed, but the clock has stopped the part too early, or some of its tests lack a tool.
    INCOMPLETE = "incomplete"
    NOT_RUN = "not run"
    INTERRUPTED = "interrupted"


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """One attempt at a part."""

    status: Status
    commit: str
    seconds: float = 0.0
    #: The name of the log, in the run's directory.
    log: str = ""
    #: The part's figures, or why it has not passed.
    notes: tuple[str, ...] = ()
    #: The commands that repeat the failures.
    repeats: tuple[str, ...] = ()
    #: The tests or seeds that have passed in this attempt, and in those that it resumes.
    completed: int = 0
    #: Whether the clock has stopped it, so that another attempt will get further.
    is_cut_short: bool = False


def load_attempts(directory: Path, part: Part) -> list[Result]:
    """Return the attempts at a part, the oldest first."""
    path = directory / f"{part.name}.json"
    return msgspec.json.decode(path.read_bytes(), type=list[Result]) if path.exists() else []


def store_attempts(directory: Path, part: Part, attempts: Sequence[Result]) -> None:
    written = directory / f"{part.name}.new"
    written.write_bytes(msgspec.json.format(msgspec.json.encode(attempts)))
    written.replace(directory / f"{part.name}.json")


def format_command(arguments: Sequence[str]) -> str:
    return shlex.join([".venv/bin/python", *arguments])


def judge(part: Part, begun: Result, *, exit_status: int, log: Path) -> Result:
    """Return the result of a part that has ended by itself. Pytest's results are in the log's ``.xml`` file."""
    text = log.read_text(errors="replace")
    lines = [line for line in text.splitlines() if line.strip()]
    if part.test_options is None:
        result = _judge_program(part, begun, text)
        result = replace(result, notes=(*lines[-part.last_lines :], *result.notes))
    else:
        result = _judge_tests(part, begun, log.with_suffix(".xml"))
    if exit_status != 0 or result.status is Status.FAILED:
        repeats = (*dict.fromkeys(result.repeats), format_command(part.arguments))
        notes = result.notes or tuple(lines[-part.last_lines :])
        return replace(result, status=Status.FAILED, notes=notes, repeats=repeats)
    return result


def _judge_program(part: Part, begun: Result, output: str) -> Result:
    repeats = tuple(first or second for first, second in _REPEAT.findall(output))
    result = replace(begun, completed=begun.completed + read_progress(output), repeats=repeats)
    if result.completed >= part.completed_min:
        return replace(result, status=Status.PASSED)
    note = f"It has completed {result.completed:,} of at least {part.completed_min:,}; the next run resumes it."
    return replace(result, status=Status.INCOMPLETE, notes=(note,), is_cut_short=True)


def _judge_tests(part: Part, begun: Result, path: Path) -> Result:
    """Return the result according to pytest's JUnit file."""
    try:
        cases = list(ElementTree.parse(path).iter("testcase"))
    except OSError, ElementTree.ParseError:
        return replace(begun, status=Status.FAILED)
    passed = begun.completed
    out_of_time = 0
    failed: list[str] = []
    lacks = Counter[str]()
    for case in cases:
        skipped = case.find("skipped")
        if case.find("failure") is not None or case.find("error") is not None:
            failed.append(_get_test_id(case))
        elif skipped is None:
            passed += 1
        elif skipped.get("message") == OUT_OF_TIME:
            out_of_time += 1
        elif skipped.get("type") != "pytest.xfail":
            lacks[skipped.get("message", "")] += 1
    notes = [f"{passed:,} tests passed, {len(failed):,} failed"]
    if out_of_time:
        notes.append(
            f"{out_of_time:,} tests did not begin within the time of this part; the next run resumes with them"
        )
    notes += [f"{count:,} not run: {reason}" for reason, count in lacks.items()]
    if failed:
        status = Status.FAILED
    elif out_of_time or (passed and lacks):
        status = Status.INCOMPLETE
    elif passed:
        status = Status.PASSED
    else:
        status = Status.NOT_RUN
    repeats = tuple(format_command(["-m", "pytest", test, *part.test_options]) for test in failed)
    return replace(
        begun, status=status, notes=tuple(notes), repeats=repeats, completed=passed, is_cut_short=out_of_time > 0
    )


def _get_test_id(case: ElementTree.Element) -> str:
    """Turn ``tests.test_a.TestB`` and ``test_c[1]`` into pytest's id. A module that fails to load has only a name."""
    module, name = case.get("classname", ""), case.get("name", "")
    if not module:
        return name.replace(".", "/") + ".py"
    module, is_in_class, rest = module.partition(".Test")
    return "::".join([module.replace(".", "/") + ".py", *([f"Test{rest}"] if is_in_class else []), name])
