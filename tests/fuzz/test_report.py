"""The reports of several runs add up, and the sum fails if the runs found something or did too little."""

from __future__ import annotations

from pathlib import Path

import pytest

from cratepy.model.settings.access_paths import AccessPath
from tests.fuzz.path_counts import READ_PATHS
from tests.fuzz.report import STATEMENTS, Finding, Report, main

PART = Report({STATEMENTS: 500}, dict.fromkeys(READ_PATHS, 50))
DEMANDS = ["--queries-min", "1000", "--taken-min", "100"]


def add_up(directory: Path, *reports: Report | None) -> int:
    paths = [directory / f"{number}.json" for number in range(len(reports))]
    for path, report in zip(paths, reports, strict=True):
        if report is not None:
            report.write(path)
    return main([*DEMANDS, *map(str, paths)])


def test_parts_pass_together_where_each_alone_would_fail(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert add_up(tmp_path, PART) == 1
    assert "Only 500 of 1,000 statements ran." in capsys.readouterr().out
    assert add_up(tmp_path, PART, PART) == 0
    printed = capsys.readouterr().out
    assert " 100 rollups\n" in printed
    assert "1,000 statements; 0 failed" in printed
    assert AccessPath.SINGLE_WRITES not in printed


@pytest.mark.parametrize(
    ("others", "message"),
    [
        ([Report(PART.counts, PART.taken | {"rollups": 49})], "The path rollups was taken 99 times, and not 100."),
        ([PART, None], "2.json is missing."),
        ([PART, Report(findings=[Finding(603, "wrong rows", "SELECT 1", "make fuzz")])], "1 × wrong rows (seeds 603)"),
    ],
)
def test_the_sum_fails_and_says_why(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], others: list[Report | None], message: str
) -> None:
    assert add_up(tmp_path, PART, *others) == 1
    assert message in capsys.readouterr().out
