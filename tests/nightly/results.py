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
from tests.scheduling import OUT_OF_TIME

#: A test that is skipped with these words has nothing to check. Any other skipped test lacks something.
NOT_APPLICABLE: Final = "not applicable"
#: How the programs print the command that repeats one failure.
_REPEAT: Final = re.compile(r"again: (.+)|\((python -m tests\.simulation [^)]+)\)")


class Status(enum.Enum):
    PASSED = "passed"
    FAILED = "FAILED"
    #: Nothing has failed, but some tests lack a tool.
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
    status, notes = Status.PASSED, lines[-part.last_lines :]
    repeats = [first or second for first, second in _REPEAT.findall(text)]
    if part.test_options is not None:
        status, found, failed = _read_tests(log.with_suffix(".xml"))
        notes = found or notes
        repeats = [format_command(["-m", "pytest", test, *part.test_options]) for test in failed]
    if exit_status != 0 or status is Status.FAILED:
        repeats = [*dict.fromkeys(repeats), format_command(part.arguments)]
        return replace(begun, status=Status.FAILED, notes=tuple(notes), repeats=tuple(repeats))
    return replace(begun, status=status, notes=tuple(notes))


def _read_tests(path: Path) -> tuple[Status, list[str], list[str]]:
    """Return the status, the notes and the ids of the failed tests from pytest's JUnit file."""
    try:
        cases = list(ElementTree.parse(path).iter("testcase"))
    except (OSError, ElementTree.ParseError):
        return Status.FAILED, [], []
    passed = out_of_time = 0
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
        elif skipped.get("type") != "pytest.xfail" and not skipped.get("message", "").startswith(NOT_APPLICABLE):
            lacks[skipped.get("message", "")] += 1
    notes = [f"{passed:,} tests passed, {len(failed):,} failed"]
    if out_of_time:
        notes.append(f"{out_of_time:,} tests did not begin within the time of this part; --deep runs them")
    notes += [f"{count:,} not run: {reason}" for reason, count in lacks.items()]
    if failed:
        return Status.FAILED, notes, failed
    return Status.NOT_RUN if not passed else Status.INCOMPLETE if lacks else Status.PASSED, notes, []


def _get_test_id(case: ElementTree.Element) -> str:
    """Turn ``tests.test_a.TestB`` and ``test_c[1]`` into pytest's id. A module that fails to load has only a name."""
    module, name = case.get("classname", ""), case.get("name", "")
    if not module:
        return name.replace(".", "/") + ".py"
    module, is_in_class, rest = module.partition(".Test")
    return "::".join([module.replace(".", "/") + ".py", *([f"Test{rest}"] if is_in_class else []), name])
