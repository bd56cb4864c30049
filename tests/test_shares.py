"""Tests that the runners of the public workflow together run each test of the gate exactly once."""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.shares import is_in_share, parse_share

ROOT = Path(__file__).parents[1]
JOB = yaml.safe_load((ROOT / ".github/workflows/gate.yml").read_text())["jobs"]["test"]
SHARES = JOB["strategy"]["matrix"]["share"]
#: These files import little, so they are collected quickly.
FILES = [f"tests/test_{name}.py" for name in ("caches", "decisions", "future", "machine", "records", "shares", "tasks")]


def collect(*options: str, hash_seed: int) -> list[str]:
    command = [sys.executable, "-m", "pytest", "--collect-only", "-p", "no:cacheprovider", *options, *FILES]
    environment = {**os.environ, "PYTHONHASHSEED": str(hash_seed)}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED), done.stdout + done.stderr
    return [line for line in done.stdout.splitlines() if "::" in line]


def test_the_workflow_runs_every_share_on_every_python() -> None:
    assert len(SHARES) > 1
    assert [parse_share(text) for text in SHARES] == [(number, len(SHARES)) for number in range(1, len(SHARES) + 1)]
    assert JOB["strategy"]["matrix"].keys() == {"python", "share"}, "no combination is excluded"
    assert JOB["steps"][-1] == {"run": 'make test ARGS="--share ${{ matrix.share }}"'}


def test_each_test_of_this_run_is_in_exactly_one_share(request: pytest.FixtureRequest) -> None:
    shares = [parse_share(text) for text in SHARES]
    items = request.session.items
    assert [item.nodeid for item in items if sum(is_in_share(item, share) for share in shares) != 1] == []


@pytest.mark.slow
def test_separate_processes_collect_shares_that_are_disjoint_and_complete() -> None:
    shares = [collect("--share", text, hash_seed=seed) for seed, text in enumerate(SHARES, 1)]
    assert sum(map(bool, shares)) > 1
    assert sorted(test for share in shares for test in share) == sorted(collect(hash_seed=0))


@pytest.mark.parametrize("text", ["0/4", "5/4", "1/0", "1", "1/", "-1/4", "a/b"])
def test_a_share_that_does_not_exist_is_refused(text: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError, match="is not a share"):
        parse_share(text)
