"""A pytest plugin that decides which tests of a run are left out, and in which order the others start."""

from __future__ import annotations

import argparse
import itertools
import random
import re
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

import pytest

from tests import effort
from tests.durations import DurationRecorder, Durations, get_file, read_durations
from tests.shares import parse_share, select_share

#: Every test in these folders starts real servers, and gets the marker ``processes``.
PROCESS_FOLDERS: Final = ("chaos", "clients", "postgres", "processes", "stress")
#: ``make test`` has to take less than ten minutes on two cores. It has all tests of the first folders, none of the
#: next ones, which start many nodes or install packages, and the quick tests of any other.
CORE_FOLDERS: Final = ("chaos", "corpus", "crash", "soak")
REST_FOLDERS: Final = (
    "background",
    "costs",
    "imports",
    "packages",
    "postgres",
    "privileges",
    "processes",
    "simulation",
    "stress",
)
#: The reason for skipping a test after ``--seconds`` have passed.
OUT_OF_TIME: Final = "the time of this run is over"

#: These options leave out some tests of a file or change their size, so the file's duration would be wrong.
_OPTIONS_AGAINST_RECORDING: Final = (
    "long",
    "every_way",
    "quick",
    "part",
    "quick_in",
    "share",
    "seconds",
    "resume",
    "keyword",
    "markexpr",
    "deselect",
    "lf",
)
_DEADLINE: Final = pytest.StashKey[float]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="leave out the tests that are marked processes or slow")
    parser.addoption(
        "--quick-in",
        action="append",
        default=[],
        metavar="FILE[=WORD,…]",
        help="leave out the slow tests of this file, except those whose names or parameters have one of the words",
    )
    parser.addoption("--part", choices=("core", "rest"), help="run only the tests of make test, or only the others")
    parser.addoption("--share", type=parse_share, metavar="K/N", help="run only the K-th of N shares of the tests")
    parser.addoption(
        "--seconds", type=_parse_seconds, help="skip the tests that have not begun by then; --seed orders the files"
    )
    parser.addoption("--resume", type=Path, metavar="FILE", help="list passed tests here, and leave out those listed")
    parser.addoption("--record-durations", action="store_true", help="update tests/durations.txt for the files run")


def _parse_seconds(text: str) -> float:
    if not float(text) > 0:
        raise argparse.ArgumentTypeError(f"{text} is not a positive number")
    return float(text)


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--record-durations"):
        is_partial = any(config.getoption(name, default=None) for name in _OPTIONS_AGAINST_RECORDING)
        if is_partial or any("::" in argument for argument in config.args):
            raise pytest.UsageError("--record-durations needs whole files or folders, in the form that the gate runs")
        if not hasattr(config, "workerinput"):
            config.pluginmanager.register(DurationRecorder())
    if config.getoption("--resume") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(_PassedTests(config.getoption("--resume")))
    if config.getoption("--quick"):
        config.option.markexpr = "not processes and not slow"
    if config.getoption("--seconds"):
        config.stash[_DEADLINE] = time.monotonic() + config.getoption("--seconds")


class _PassedTests:
    """Lists each test for ``--resume`` as soon as it has passed, so that even a killed run can be resumed."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._not_passed = set[str]()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed and not hasattr(report, "wasxfail"):
            self._not_passed.add(report.nodeid)
        if report.when == "teardown" and report.nodeid not in self._not_passed:
            with self._path.open("a", encoding="utf-8") as file:
                print(report.nodeid, file=file)


def read_passed_tests(path: Path) -> set[str]:
    return set(path.read_text(encoding="utf-8").splitlines()) if path.exists() else set()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not even import the folders whose tests are left out. A folder that the command line names is collected."""
    if collection_path.parent != config.rootpath / "tests":
        return None
    # The clients need what only ``make clients`` installs.
    if collection_path.name == "clients" or (collection_path.name in PROCESS_FOLDERS and config.getoption("--quick")):
        return True
    return (collection_path.name in REST_FOLDERS and config.getoption("--part") == "core") or None


@pytest.hookimpl(tryfirst=True)  # before -m selects by marker
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    durations = read_durations(config.rootpath)
    if not effort.is_long:
        # A test that is named on the command line always runs.
        named = {argument.partition("::")[2] for argument in config.args}
        cases = defaultdict(itertools.count)
        _select(
            config, items, lambda item: _is_in_gate(item, cases) or item.name in named or item.originalname in named
        )
    if part := config.getoption("--part"):
        _select(config, items, lambda item: _is_core(item, durations) == (part == "core"))
    if share := config.getoption("--share"):
        in_share = select_share(items, share, durations)
        _select(config, items, lambda item: item in in_share)
    if config.getoption("--resume"):
        passed = read_passed_tests(config.getoption("--resume"))
        # A run that was killed after its last test repeats one, because pytest fails without any.
        remaining = {item for item in items if item.nodeid not in passed} or items[-1:]
        _select(config, items, lambda item: item in remaining)
    for item in items:
        if _get_folder(item) in PROCESS_FOLDERS:
            item.add_marker("processes")
        if durations.is_slow(item.nodeid):
            item.add_marker("slow")
    if config.getoption("--quick-in"):
        _leave_out_slow_tests(config, items)
    _order(items, durations, is_shuffled=_DEADLINE in config.stash)


@pytest.hookimpl(tryfirst=True)  # before the test's fixtures are set up
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Apply ``--seconds``. The first test always runs, because collecting may have used up a short time."""
    is_late = _DEADLINE in item.config.stash and time.monotonic() > item.config.stash[_DEADLINE]
    if is_late and item is not item.session.items[0]:
        pytest.skip(OUT_OF_TIME)


def _select(config: pytest.Config, items: list[pytest.Item], is_kept: Callable[[pytest.Item], bool]) -> None:
    kept, dropped = [], []
    for item in items:
        (kept if is_kept(item) else dropped).append(item)
    config.hook.pytest_deselected(items=dropped)
    items[:] = kept


def _is_in_gate(item: pytest.Item, cases: Mapping[str, Iterator[int]]) -> bool:
    """Return True if the next test belongs to the short form. ``cases`` numbers the cases of each test function."""
    if sampled := item.get_closest_marker("sampled"):
        return next(cases[item.nodeid.partition("[")[0]]) % sampled.args[0] == 0
    return item.get_closest_marker("long") is None


def _is_core(item: pytest.Item, durations: Durations) -> bool:
    """Return True if a test of the gate belongs to ``make test``, and False if it belongs to ``make test-rest``."""
    folder = _get_folder(item)
    return folder in CORE_FOLDERS or not (folder in REST_FOLDERS or durations.is_slow(item.nodeid))


def _leave_out_slow_tests(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Apply ``--quick-in``. For example, ``tests/test_a.py=abs`` keeps the slow ``test_b[abs-int]`` in that file."""
    kept_words = {}
    for argument in config.getoption("--quick-in"):
        path, _, words = argument.partition("=")
        kept_words[path] = [word for word in words.split(",") if word]

    def is_kept(item: pytest.Item) -> bool:
        path = get_file(item.nodeid)
        if path not in kept_words or item.get_closest_marker("slow") is None:
            return True
        return any(re.search(rf"(?<![a-z\d]){re.escape(word)}(?![a-z\d])", item.name) for word in kept_words[path])

    _select(config, items, is_kept)


def _get_folder(item: pytest.Item) -> str:
    """Return ``storage`` for a test in ``tests/storage/text``."""
    return item.nodeid.removeprefix("tests/").partition("/")[0]


def _order(items: list[pytest.Item], durations: Durations, *, is_shuffled: bool) -> None:
    """Put the longest files first, so that the workers end together on short ones.

    A folder's shared cluster lives from the first test that needs it until a worker leaves the folder, and uses the
    processors even when it is idle. So the files that need it follow each other, first those that need one node.

    A run that ends by the clock takes the files in the order of its seed, so that it does not always skip the same.
    """
    priorities = {get_file(item.nodeid): durations[get_file(item.nodeid)].seconds for item in items}
    if is_shuffled:
        priorities = {path: random.Random(f"{effort.first_seed}/{path}").random() for path in priorities}
    # A group is either the files of a folder that share its cluster, or a single other file.
    groups = {path: path for path in priorities}
    shared_nodes = dict.fromkeys(priorities, 0)
    for item in items:
        if _get_folder(item) in PROCESS_FOLDERS and {"cluster", "flights"}.intersection(item.fixturenames):
            groups[get_file(item.nodeid)] = _get_folder(item)
            shared_nodes[get_file(item.nodeid)] = 1 if item.get_closest_marker("one_node") else 3
    group_priorities = defaultdict[str, float](float)
    for path, group in groups.items():
        group_priorities[group] = max(group_priorities[group], priorities[path])
    positions = {
        path: (-group_priorities[group], group, shared_nodes[path], -priorities[path], path)
        for path, group in groups.items()
    }
    items.sort(key=lambda item: positions[get_file(item.nodeid)])
