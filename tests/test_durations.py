"""Tests that durations are recorded, and that the marker, the order and the selection of tests follow from them."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.durations import PATH, UNRECORDED_S, FileDuration, read_durations, update_durations

ROOT = Path(__file__).parents[1]
TESTS = """
import pytest
def test_quick(): pass
@pytest.mark.parametrize("name", ["abs", "cabs"])
def test_heavy(name): pass
"""
#: Makes each case of test_heavy seem to take a second and a half.
CONFTEST = """
import pytest
@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    report.duration = 1.5 if call.when == "call" and item.originalname == "test_heavy" else 0.0
    return report
"""


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Return a checkout with three files of tests, of which b is the longest and c has not been recorded."""
    (tmp_path / "tests").mkdir()
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = slow\n")
    (tmp_path / "conftest.py").write_text(CONFTEST)
    for name in "abc":
        (tmp_path / f"tests/test_{name}.py").write_text(TESTS)
    recorded = {"tests/test_a.py": FileDuration(0.5), "tests/test_b.py": FileDuration(9.0, {"test_heavy": 8.0})}
    update_durations(tmp_path, recorded)
    return tmp_path


def run_pytest(checkout: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "pytest", "-q", "--disable-plugin-autoload", "-p", "tests.scheduling", *arguments]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    return subprocess.run(command, cwd=checkout, env=environment, capture_output=True, text=True, check=False)


def collect(checkout: Path, *arguments: str) -> list[str]:
    return re.findall(r"tests/test_(\w\.py::.*)", run_pytest(checkout, "--collect-only", *arguments).stdout)


def test_a_missing_file_or_entry_counts_as_a_short_file_without_slow_tests(tmp_path: Path) -> None:
    durations = read_durations(tmp_path)
    assert durations["tests/test_new.py"].quick_seconds == UNRECORDED_S
    assert not durations.is_slow("tests/test_new.py::test_a[1]")


def test_the_marks_of_a_conflict_do_no_harm(checkout: Path) -> None:
    (checkout / PATH).write_text("<<<<<<< a\n 1.0  tests/test_a.py\n=======\n 2.0  tests/test_a.py\n>>>>>>> b\n")
    assert read_durations(checkout) == {"tests/test_a.py": FileDuration(2.0)}


@pytest.mark.parametrize("workers", ["0", "1"])
def test_a_partial_run_updates_its_files_and_drops_those_that_are_gone(checkout: Path, workers: str) -> None:
    (checkout / "tests/test_b.py").unlink()
    (checkout / "tests/test_failing.py").write_text("def test_bad(): assert False")
    run_pytest(checkout, "-p", "xdist", "-n", workers, "--record-durations", "tests/test_c.py", "tests/test_failing.py")
    assert read_durations(checkout) == {
        "tests/test_a.py": FileDuration(0.5),
        "tests/test_c.py": FileDuration(3.0, {"test_heavy": 3.0}),
    }


@pytest.mark.parametrize("argument", ["-kquick", "tests/test_a.py::test_quick"])
def test_a_part_of_a_file_is_not_recorded(checkout: Path, argument: str) -> None:
    assert "needs whole files" in run_pytest(checkout, "--record-durations", argument).stderr


def test_the_longest_file_comes_first_and_quick_leaves_out_its_slow_function(checkout: Path) -> None:
    tests = collect(checkout, "--quick")
    assert [test[0] for test in tests] == [*"bcccaaa"]
    assert tests[0] == "b.py::test_quick"


def test_quick_in_keeps_the_slow_cases_that_have_a_word(checkout: Path) -> None:
    tests = collect(checkout, "--quick-in=tests/test_b.py=abs,other", "tests/test_b.py")
    assert tests == ["b.py::test_quick", "b.py::test_heavy[abs]"]


def test_only_the_first_test_begins_after_the_time_is_over(checkout: Path) -> None:
    assert "1 passed, 8 skipped" in run_pytest(checkout, "--seconds", "1e-9").stdout
    assert "9 passed" in run_pytest(checkout, "--seconds", "3600").stdout
