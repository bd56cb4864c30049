"""Records what was sent to a table, and compares the table with that."""

from __future__ import annotations

import threading
from collections import Counter
from dataclasses import dataclass

from harness.processes import Node
from tests.stress.client import Client, Finding


@dataclass(frozen=True, kw_only=True)
class Table:
    """A table, and the SQL expressions with which the checks and the dashboards read it."""

    name: str
    #: Follows the name of the round's schema in that of the table's.
    schema_suffix: str = ""
    #: The row's number, which is unique.
    number: str = "n"
    #: The object that gains a key with each step.
    keys: str = "fields"
    #: True if the table also gains the column ``c<step>`` with each step.
    gains_columns: bool = False
    #: True if a primary key keeps a repeated request from storing its rows again.
    has_key: bool = False
    #: A column with a full-text index.
    text: str | None = None


@dataclass(frozen=True, kw_only=True)
class Batch:
    """The rows of one request. Each has the key ``s<step>``, which no earlier step has, and ``width`` other keys."""

    schema: str
    step: int
    numbers: range
    width: int


class Ledger:
    """The account of one table in one round. Any thread may use it."""

    def __init__(self, schema: str, table: Table) -> None:
        self.table = table
        self.name = f"{schema}{table.schema_suffix}.{table.name}"
        #: The node that acknowledged the latest batch, and so knows its columns, and that batch.
        self.latest: tuple[Node, Batch] | None = None
        self._lock = threading.Lock()
        self._begun = 0
        self._acknowledged: Counter[int] = Counter()
        self._repeated = 0

    def begin(self, batch: Batch) -> None:
        with self._lock:
            self._begun += len(batch.numbers)

    def acknowledge(self, batch: Batch, node: Node, *, repeats: int) -> None:
        """Record a stored batch. Each of its refused attempts may have stored rows too."""
        with self._lock:
            self._acknowledged[batch.step] += len(batch.numbers)
            self._repeated += 0 if self.table.has_key else repeats * len(batch.numbers)
            self.latest = node, batch

    def check_running(self, client: Client) -> None:
        """Raise Finding unless the table has all rows that were acknowledged, and no more than were sent."""
        with self._lock:
            least = self._acknowledged.total()
        client.sql(f"REFRESH TABLE {self.name}")
        ((count,),) = client.sql(f"SELECT count(DISTINCT {self.table.number}) FROM {self.name}")
        if not least <= count <= self._begun:
            raise Finding(f"{self.name} has {count} rows on {client.node.name}, not {least} to {self._begun}")

    def check_final(self, client: Client) -> int:
        """Raise Finding unless every row is stored with its step's new key and column. Return the number of rows."""
        table, total = self.table, self._acknowledged.total()
        expected = {f"count(DISTINCT {table.number})": total}
        for step, rows in self._acknowledged.items():
            for value in [f"{table.keys}['s{step}']", *([f"c{step}"] if table.gains_columns else [])]:
                expected[f"count(DISTINCT {table.number}) FILTER (WHERE {value}::bigint = {table.number})"] = rows
        client.sql(f"REFRESH TABLE {self.name}")
        ((stored, *counts),) = client.sql(f"SELECT count(*), {', '.join(expected)} FROM {self.name}")
        for (expression, rows), count in zip(expected.items(), counts, strict=True):
            if count != rows:
                raise Finding(f"{self.name} on {client.node.name}: {expression} is {count} instead of {rows}")
        if not total <= stored <= total + self._repeated:
            raise Finding(f"{self.name} has {stored} rows after {total} were sent, and {self._repeated} sent again")
        return total
