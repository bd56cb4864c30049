"""The quick version of ``make bit-flips``, which tries a sample of the corruptions."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests import effort
from tests.crash.damage import Damage, examine, make_specimen


def test_corruption_is_either_harmless_or_refused_with_the_file_name() -> None:
    done = subprocess.run(
        [
            sys.executable,
            "-m",
            "tests.crash.flips",
            "--every",
            effort.choose(short="251", long="25"),
            "--processes",
            "2",
        ],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-6_000:] + done.stderr[-3_000:]
    assert done.stdout.endswith(" passed, 0 failed\n")


def test_the_corruption_check_detects_wrong_answers(tmp_path: Path) -> None:
    """Uses a ledger that does not match the shard's files."""
    specimen = make_specimen(tmp_path / "made")
    assert examine(specimen, None, tmp_path / "whole") == "right"
    del specimen.ledger.states[-1]
    try:
        examine(specimen, None, tmp_path / "wrong")
    except AssertionError:
        return
    raise AssertionError("it was not seen")


def test_a_truncated_newest_translog_opens_with_fewer_operations(tmp_path: Path) -> None:
    specimen = make_specimen(tmp_path / "made")
    log = specimen.newest_log
    cut = Damage(log, "cut", len(specimen.files[log]) - 600)
    assert examine(specimen, cut, tmp_path / "cut") == "shorter"
