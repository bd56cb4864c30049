"""Reads and rewrites ``tests/durations.txt``, which says how long each file of tests takes in the gate.

The marker ``slow``, the order of the files, the shares of ``--share`` and the choice of ``make test-changed`` all
follow from it. It only guides them: no test is lost or run twice if the file is old, incomplete or missing.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import pytest

PATH: Final = Path("tests/durations.txt")
#: A test function is slow if its cases together take longer than this.
SLOW_S: Final = 2.0
#: The time that is assumed for a file which has not been recorded yet.
UNRECORDED_S: Final = 3.0

_HEADER: Final = f"""\
# The seconds that each file of tests takes in the gate, and below a file, its functions that take over {SLOW_S:g} s.
# `make test-durations` rewrites this file. After a conflict in a merge, either side will do.
"""
_LINE: Final = re.compile(r" *(\d+\.\d+) +(\S+)")


@dataclass(frozen=True, slots=True)
class FileDuration:
    """The time of one file of tests, with that of its fixtures."""

    seconds: float = UNRECORDED_S
    #: The seconds of each slow function, by its name.
    slow_functions: Mapping[str, float] = field(default_factory=dict)

    @property
    def quick_seconds(self) -> float:
        """The time without the slow functions."""
        return max(0.0, self.seconds - sum(self.slow_functions.values()))


class Durations(dict[str, FileDuration]):
    """The durations by path, such as ``tests/sql/test_names.py``. An unrecorded file is assumed to be short."""

    def __missing__(self, path: str) -> FileDuration:
        return FileDuration()

    def is_slow(self, test_id: str) -> bool:
        return get_function(test_id) in self[get_file(test_id)].slow_functions


def get_file(test_id: str) -> str:
    """Return ``tests/test_a.py`` for ``tests/test_a.py::test_b[1]``."""
    return test_id.partition("::")[0]


def get_function(test_id: str) -> str:
    """Return ``test_b`` for ``tests/test_a.py::test_b[1]``."""
    return test_id.partition("::")[2].partition("[")[0]


def read_durations(root: Path) -> Durations:
    """Return the durations of a checkout. Other lines, such as comments and the marks of a conflict, are ignored."""
    durations = Durations()
    if not (root / PATH).exists():
        return durations
    slow_functions: dict[str, float] = {}
    for line in (root / PATH).read_text(encoding="utf-8").splitlines():
        found = _LINE.fullmatch(line)
        if found is None:
            continue
        seconds, name = found.groups()
        if name.endswith(".py"):
            slow_functions = {}
            durations[name] = FileDuration(float(seconds), slow_functions)
        else:
            slow_functions[name] = float(seconds)
    return durations


def update_durations(root: Path, measured: Mapping[str, FileDuration]) -> None:
    """Replace the entries of the measured files, keep the others, and drop those of files that no longer exist."""
    lines = []
    for path, duration in sorted({**read_durations(root), **measured}.items()):
        if (root / path).exists():
            lines.append(f"{duration.seconds:6.1f}  {path}\n")
            lines += [f"{seconds:6.1f}      {name}\n" for name, seconds in sorted(duration.slow_functions.items())]
    (root / PATH).write_text(_HEADER + "".join(lines), encoding="utf-8")


class DurationRecorder:
    """The plugin behind ``pytest --record-durations``. With several workers, it runs in the process that leads them."""

    def __init__(self) -> None:
        self._file_seconds = Counter[str]()
        self._function_seconds = defaultdict[str, Counter[str]](Counter)
        self._failed_files = set[str]()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        path = get_file(report.nodeid)
        self._file_seconds[path] += report.duration
        # A fixture counts only for the file. Without the test that happens to set it up, the next one would do so.
        if report.when == "call":
            self._function_seconds[path][get_function(report.nodeid)] += report.duration
        # A test that fails may end at once, or wait for its timeout.
        if report.failed:
            self._failed_files.add(path)

    def pytest_sessionfinish(self, session: pytest.Session, exitstatus: int) -> None:
        has_ended_early = session.shouldfail or session.shouldstop
        if has_ended_early or exitstatus not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
            return
        measured = {}
        for path in self._file_seconds.keys() - self._failed_files:
            slow = {name: seconds for name, seconds in self._function_seconds[path].items() if seconds > SLOW_S}
            measured[path] = FileDuration(self._file_seconds[path], slow)
        update_durations(session.config.rootpath, measured)
