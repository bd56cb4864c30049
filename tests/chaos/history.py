"""Records the clients' calls and replies, and checks them for violated guarantees.

There are two kinds of rows. *Registers and counters* are changed repeatedly, and all calls on one must be linearizable.
*Members* are inserted once and never changed. Each member that was acknowledged, or that a scan ever returned, must
exist exactly once at the end.
"""

from __future__ import annotations

import json
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field
from pathlib import Path

from harness.processes import Node
from tests.chaos.linearizability import NEVER, Add, Call, CompareAndSet, Read, Write, find_violation

#: A row: the table and the key.
Row = tuple[str, int]


@dataclass(frozen=True, slots=True)
class Finding:
    """A violated guarantee."""

    #: "lost", "doubled", "stale" or "dirty".
    kind: str
    row: Row
    what: str


@dataclass
class History:
    """The record of all calls. Many threads add to it, and it is checked when they are idle."""

    #: The rows' values before the first call. Rows that are not listed do not exist.
    initial: dict[Row, int] = field(default_factory=dict)
    calls: dict[Row, list[Call]] = field(default_factory=lambda: defaultdict(list))
    #: Refused writes, with the reason. Their values must never be read.
    refused: dict[Row, list[tuple[Call, str]]] = field(default_factory=lambda: defaultdict(list))
    #: The outcome of each member's insert: "ok", "refused" or "unknown".
    members: dict[Row, str] = field(default_factory=dict)
    #: When the inserts that are "ok" were acknowledged.
    acknowledged: dict[Row, float] = field(default_factory=dict)
    #: The members that scans returned, with the end time of the first such scan.
    shown: dict[Row, float] = field(default_factory=dict)
    #: The slowest statement: its duration in seconds, and when and where it ended.
    slowest: tuple[float, str] = (0.0, "")
    outcomes: Counter[str] = field(default_factory=Counter)
    lock: threading.Lock = field(default_factory=threading.Lock)

    def add(self, row: Row, call: Call) -> None:
        with self.lock:
            self.calls[row].append(call)

    def refuse(self, row: Row, call: Call, reason: str) -> None:
        with self.lock:
            self.refused[row].append((call, reason))

    def record_scan(self, table: str, keys: Iterable[int], at: float) -> None:
        with self.lock:
            for key in keys:
                self.shown.setdefault((table, key), at)

    # --- checking ---

    def check_final_state(self, node: Node, tables: Iterable[str]) -> list[Finding]:
        """Read every row once more and return all findings.

        Writes must have stopped, and every shard must be available.
        """
        members = {}
        for table in tables:
            keys = [key for other, key in self.calls if other == table]
            begun = time.monotonic()
            found = dict(node.sql(f"SELECT id, v FROM {table} WHERE id = ANY (?)", [keys])["rows"])
            for key in keys:
                self.add((table, key), Call(begun, time.monotonic(), Read(found.get(key))))
            node.sql(f"REFRESH TABLE {table}")
            members[table] = [key for (key,) in node.sql(f"SELECT id FROM {table} WHERE epoch IS NOT NULL")["rows"]]
        return self.wrong_rows() + self._wrong_members(members)

    def wrong_rows(self, rows: Iterable[Row] | None = None) -> list[Finding]:
        """Return a finding for each of these registers and counters (by default all) whose history is
        not linearizable.
        """
        found = []
        for row in [*self.calls] if rows is None else rows:
            calls = self.calls[row]
            misfit = find_violation(calls, self.initial.get(row))
            if misfit is not None:
                found.append(Finding(self._kind(row, calls, misfit), row, f"impossible: {misfit}"))
        return found

    def _kind(self, row: Row, calls: list[Call], misfit: Call) -> str:
        """Classify a non-linearizable history as "doubled", "dirty", "lost" or "stale"."""
        if isinstance(misfit.operation, Read) and any(isinstance(call.operation, Add) for call in calls):
            added = [call for call in calls if isinstance(call.operation, Add)]
            begun = self.initial.get(row, 0) + sum(call.begun < misfit.ended for call in added)
            return "doubled" if (misfit.operation.value or 0) > begun else self._lost_or_stale(row, calls)
        written = {call.operation.value for call in calls if isinstance(call.operation, Write | CompareAndSet)}
        if isinstance(misfit.operation, Read) and misfit.operation.value not in {*written, None, self.initial.get(row)}:
            return "dirty"
        return self._lost_or_stale(row, calls)

    def _lost_or_stale(self, row: Row, calls: list[Call]) -> str:
        """Return "stale" if the history is linearizable without its reads, except a final one, and "lost" otherwise."""
        last = max(calls, key=lambda call: call.begun)
        writes = [call for call in calls if call is last or not isinstance(call.operation, Read)]
        return "stale" if find_violation(writes, self.initial.get(row)) is None else "lost"

    def _wrong_members(self, final: dict[str, list[int]]) -> list[Finding]:
        """Return the findings for insert-only rows. ``final`` has the keys of all members at the end, by table."""
        found = []
        there = Counter((table, key) for table, keys in final.items() for key in keys)
        for row, count in there.items():
            if count > 1:
                found.append(Finding("doubled", row, f"there {count} times"))
            if self.members.get(row, "refused") == "refused":
                found.append(Finding("dirty", row, "there, though its insert was refused"))
        for row, outcome in self.members.items():
            if row not in there and outcome == "ok":
                found.append(Finding("lost", row, "acknowledged, and not there at the end"))
        for row, at in self.shown.items():
            if row not in there and self.members.get(row) != "ok":
                found.append(Finding("dirty", row, f"shown by a search at {at:.3f}, and not there at the end"))
        return found

    # --- output ---

    def write(self, path: Path, findings: Iterable[Finding]) -> None:
        """Write the result of :meth:`describe` to a file."""
        path.write_text(self.describe(findings), encoding="utf-8")

    def describe(self, findings: Iterable[Finding]) -> str:
        """Return the histories of the rows with findings, one JSON object per line. Times are seconds on one clock."""
        lines: list[dict[str, object]] = []
        for finding in findings:
            row = finding.row
            lines.append({"finding": asdict(finding), "member": self.members.get(row)})
            answered = ((call, "known") for call in self.calls.get(row, ()))
            refused = ((call, f"refused: {reason}") for call, reason in self.refused.get(row, ()))
            for call, outcome in sorted([*answered, *refused], key=lambda item: item[0].begun):
                lines.append(
                    {
                        "row": row,
                        "begun": call.begun,
                        "ended": None if call.ended == NEVER else call.ended,
                        "operation": type(call.operation).__name__,
                        "outcome": "unknown" if call.ended == NEVER else outcome,
                        **asdict(call.operation),
                    }
                )
        return "".join(json.dumps(line) + "\n" for line in lines)
