"""Every kind of violated guarantee is detected and classified correctly."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from tests.chaos.history import History
from tests.chaos.linearizability import NEVER, Add, Call, CompareAndSet, Read, Write

ROW = ("t", 1)


class FinalRows:
    """A fake node that returns the tables' final contents."""

    def __init__(self, values: dict[int, int], members: list[int]) -> None:
        self._values, self._members = values, members

    def sql(self, statement: str, args: Any = None) -> dict[str, Any]:
        if statement.startswith("REFRESH"):
            return {"rows": []}
        return {"rows": [[key] for key in self._members] if "epoch" in statement else [*self._values.items()]}


@pytest.mark.parametrize(
    ("kind", "calls", "final"),
    [
        ("lost", [Call(0, 1, Write(1)), Call(2, 3, Write(2))], 1),
        ("lost", [Call(0, 1, Write(1)), Call(2, 5, CompareAndSet(1, 2)), Call(2, 5, CompareAndSet(1, 3))], 3),
        ("stale", [Call(0, 1, Write(1)), Call(2, 3, Write(2)), Call(4, 5, Read(1))], 2),
        ("dirty", [Call(0, 1, Write(1)), Call(2, 3, Read(7))], 1),
        ("lost", [Call(0, 1, Add()), Call(0, 1, Add())], 1),
        ("doubled", [Call(0, 1, Add()), Call(2, NEVER, Add())], 3),
        ("stale", [Call(0, 1, Add()), Call(2, 3, Read(0))], 1),
    ],
)
def test_violations_on_registers_and_counters_are_classified(kind: str, calls: list[Call], final: int) -> None:
    history = History(initial={ROW: 0} if isinstance(calls[0].operation, Add) else {})
    for call in calls:
        history.add(ROW, call)
    found = history.check_final_state(FinalRows({1: final}, []), ["t"])  # type: ignore[arg-type]
    assert [finding.kind for finding in found] == [kind]


@pytest.mark.parametrize(
    ("kind", "outcome", "is_shown", "final"),
    [
        (None, "ok", True, [1]),
        (None, "unknown", False, []),
        (None, "unknown", True, [1]),
        (None, "refused", False, []),
        ("lost", "ok", True, []),
        ("doubled", "ok", True, [1, 1]),
        ("dirty", "unknown", True, []),
        ("dirty", "refused", False, [1]),
    ],
)
def test_violations_on_insert_only_rows_are_classified(
    kind: str | None, outcome: str, is_shown: bool, final: list[int]
) -> None:
    history = History(members={ROW: outcome})
    history.record_scan("t", [1] if is_shown else [], 5.0)
    found = history.check_final_state(FinalRows({}, final), ["t"])  # type: ignore[arg-type]
    assert [finding.kind for finding in found] == ([kind] if kind else [])


def test_the_calls_on_a_violating_row_are_written_in_start_order(tmp_path: Path) -> None:
    history = History()
    history.add(ROW, Call(2, NEVER, Write(2)))
    history.refuse(ROW, Call(1, 3, Write(1)), "disk full")
    history.add(ROW, Call(4, 5, Read(1)))
    history.write(tmp_path / "history", history.wrong_rows())
    first, *calls = map(json.loads, (tmp_path / "history").read_text().splitlines())
    assert first["finding"]["kind"] == "dirty"
    assert [(call["value"], call["outcome"]) for call in calls] == [
        (1, "refused: disk full"),
        (2, "unknown"),
        (1, "known"),
    ]
