"""Tests that the runners of the public workflow together run each test of the gate exactly once."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from collections import Counter
from dataclasses import dataclass
from pathlib import Path

import pytest
import yaml

from tests import effort
from tests.durations import Durations, FileDuration, read_durations
from tests.shares import Share, parse_share, select_share

ROOT = Path(__file__).parents[1]
JOB = yaml.safe_load((ROOT / ".github/workflows/gate.yml").read_text())["jobs"]["test"]
SHARES = JOB["strategy"]["matrix"]["share"]
#: These files import little, so they are collected quickly.
FILES = ["tests/resources", "tests/runtime", "tests/support", "tests/test_decisions.py", "tests/test_shares.py"]


@dataclass(frozen=True)
class FakeItem:
    nodeid: str
    fixturenames: tuple[str, ...] = ()


def divide(items: list[FakeItem], total: int, durations: Durations) -> list[list[str]]:
    shares = [select_share(items, Share(number, total), durations) for number in range(1, total + 1)]
    return [[item.nodeid for item in items if item in share] for share in shares]


def collect(*options: str, hash_seed: int) -> list[str]:
    command = [sys.executable, "-m", "pytest", "--collect-only", "-p", "no:cacheprovider", *options, *FILES]
    environment = {**os.environ, "PYTHONHASHSEED": str(hash_seed)}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED), done.stdout + done.stderr
    return [line for line in done.stdout.splitlines() if "::" in line]


def test_the_workflow_runs_every_share() -> None:
    assert len(SHARES) > 1
    assert [parse_share(text) for text in SHARES] == [(number, len(SHARES)) for number in range(1, len(SHARES) + 1)]
    assert JOB["strategy"]["matrix"].keys() == {"share"}, "no combination is excluded"
    assert JOB["steps"][-1] == {"run": 'make gate ARGS="--share ${{ matrix.share }}"'}


def test_the_two_parts_that_run_before_landing_have_each_test_of_the_gate_once() -> None:
    core, rest = (collect("--part", part, hash_seed=1) for part in ("core", "rest"))
    assert core
    assert rest
    assert sorted(core + rest) == sorted(collect(hash_seed=1))
    commands = (ROOT / ".ci/run").read_text().splitlines()
    assert {"make test || status=$?", "make test-rest || status=$?"} <= set(commands)


def test_each_test_of_this_run_is_in_exactly_one_share(request: pytest.FixtureRequest) -> None:
    items = request.session.items
    for durations in (read_durations(ROOT), Durations()):
        counts = Counter(item for text in SHARES for item in select_share(items, parse_share(text), durations))
        assert [item.nodeid for item in items if counts[item] != 1] == []


def test_shares_have_whole_files_of_about_equal_duration() -> None:
    durations = Durations(a=FileDuration(9), b=FileDuration(6), c=FileDuration(4), d=FileDuration(1))
    items = [FakeItem(f"{path}::test[{case}]") for path in "dcba" for case in (1, 2)]
    assert [{test[0] for test in share} for share in divide(items, 2, durations)] == [{"a", "d"}, {"b", "c"}]


@pytest.mark.parametrize(("cases", "total"), [(16, 4), (16, 16), (1_400, 48), (1_423, 6)])
def test_the_cases_of_a_file_that_would_fill_a_share_are_spread_evenly(cases: int, total: int) -> None:
    items = [FakeItem(f"a::test[{case}]") for case in range(cases)]
    shares = divide(items, total, Durations())
    assert sum(map(len, shares)) == cases
    assert all(0.9 <= len(share) * total / cases <= 1.1 for share in shares)


@pytest.mark.parametrize(("is_long", "counts"), [(False, [0, 4]), (True, [2, 2])])
def test_the_seeds_of_a_slow_test_are_spread_in_the_long_form(monkeypatch, is_long: bool, counts: list[int]) -> None:
    monkeypatch.setattr(effort, "is_long", is_long)
    durations = Durations(a=FileDuration(50), b=FileDuration(3, {"test": 3}))
    items = [FakeItem("a::test"), *(FakeItem(f"b::test[{seed}]", ("seed",)) for seed in range(4))]
    assert [sum(test.startswith("b") for test in share) for share in divide(items, 2, durations)] == counts


def test_separate_processes_collect_shares_that_are_disjoint_and_complete() -> None:
    shares = [collect("--share", text, hash_seed=seed) for seed, text in enumerate(SHARES, 1)]
    assert sum(map(bool, shares)) > 1
    assert sorted(test for share in shares for test in share) == sorted(collect(hash_seed=0))


@pytest.mark.parametrize("text", ["0/4", "5/4", "1/0", "1", "1/", "-1/4", "a/b"])
def test_a_share_that_does_not_exist_is_refused(text: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError, match="is not a share"):
        parse_share(text)
