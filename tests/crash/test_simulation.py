"""The quick version of ``make crash-sim``: the histories of two seeds, or in the long form 20,000 and every mutant.

Of the two, one has a head of series and becomes idle, and the other has neither.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests import effort
from tests.crash.disk import Faults
from tests.crash.threads import ThreadedRun


@pytest.mark.timeout(900)
def test_no_history_loses_or_invents_a_row() -> None:
    count = effort.choose(short=("--seed", "7", "--workloads", "2", "--without-mutants"), long=("--histories", "20000"))
    done = subprocess.run(
        [sys.executable, "-m", "tests.crash.simulate", *count, "--processes", "2", "--seconds", "300"],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-6_000:] + done.stderr[-3_000:]
    assert done.stdout.endswith(" passed, 0 failed\n")


def test_the_threaded_run_detects_lost_rows_when_the_translog_is_not_synced() -> None:
    run = ThreadedRun(1, faults=Faults(skipped_syncs=("/translog-",)))
    run.run()
    assert run.failures


@pytest.mark.parametrize(
    "history",
    [
        # The first sync failed, but the page cache still showed the start of the translog. Later rows were lost with
        # it.
        "100006:e7.1",
        "100010:e7.0",
        "100004:e18.0",
        "100105:e86.1",
        "200139:17.2/w0.99/r1.13",
        # Killed before a translog's first sync. Rows were then appended after a start that was not durable.
        "178:49.5/r9.99/w7.11",
        "250:24.7/r11.99/w11.5",
        # Recreated in a directory whose removal was not durable, so a segment of the old copy came back.
        "359:34.5/r10.99/r4.9",
    ],
)
@pytest.mark.sampled(3)
def test_rows_are_not_appended_to_a_translog_whose_start_may_not_be_durable(history: str) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "tests.crash.simulate", "--replay", history],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-6_000:] + done.stderr[-3_000:]
