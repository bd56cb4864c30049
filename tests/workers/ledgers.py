"""Records what the workers were told, and judges the rows that they read.

Each change of a row appends a unique word to it. A row therefore shows which changes took effect and in which order,
even those whose outcome is unknown, and the ledger can repeat them one after the other.
"""

from __future__ import annotations

import enum
import operator
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from tests.simulation.nodes.ledger import Violation


class Status(enum.Enum):
    DONE = "changed the row"
    DECLINED = "counted no row"
    REFUSED = "failed without an effect"
    UNKNOWN = "is running or has an unknown outcome"


@dataclass(frozen=True, slots=True)
class Rule:
    """How workers change a row's ``n`` by an amount, in SQL and in Python. A guard that fails never holds again."""

    invariant: str
    first_n: int
    guard: str
    value: str
    allows: Callable[[int, int], bool]
    apply: Callable[[int, int], int]
    #: The workers move on to a new row after so many changes.
    changes: int
    #: How much the amounts grow from one change to the next.
    growth: int = 0


JOB: Final = Rule("a job is claimed once", 0, "w.n = 0", "{0}", lambda n, _: n == 0, lambda _, owner: owner, 4)
STOCK: Final = Rule("stock is never negative", 8, "w.n >= {0}", "w.n - {0}", operator.ge, operator.sub, 6)
COUNTER: Final = Rule("no increment is lost", 0, "w.n >= 0", "w.n + {0}", lambda n, _: n >= 0, operator.add, 8)
VERSION: Final = Rule("the newest version wins", 0, "w.n < {0}", "{0}", operator.lt, lambda _, new: new, 8, growth=1)
RULES: Final = (JOB, STOCK, COUNTER, VERSION)


@dataclass(slots=True)
class Change:
    shape: str
    amount: int
    status: Status = Status.UNKNOWN


@dataclass(slots=True)
class RowLedger:
    """The changes of one row whose insert was acknowledged, by their words."""

    key: int
    rule: Rule
    changes: dict[str, Change] = field(default_factory=dict)

    def list_answered(self) -> list[str]:
        """Return the words of the changes that a statement which begins now has to reflect."""
        return [word for word, change in self.changes.items() if change.status in (Status.DONE, Status.DECLINED)]

    def check(self, reader: str, answered: Sequence[str], rows: Sequence[Sequence[Any]]) -> None:
        """Raise Violation unless ``rows`` has ``n`` and ``words`` of a version that follows the answered changes."""
        fault = self._find_fault(answered, *rows[0]) if len(rows) == 1 else "the acknowledged row must be there once"
        if fault is not None:
            story = "; ".join(f"{word}: {c.shape}, {c.amount}, {c.status.value}" for word, c in self.changes.items())
            raise Violation(f"{fault}: '{reader}' found {rows} in row {self.key} ({self.rule.invariant}); {story}")

    def _find_fault(self, answered: Sequence[str], found_n: int, text: str) -> str | None:
        n, words = self.rule.first_n, text.split()
        for word in words:
            change = self.changes.get(word)
            if change is None or change.status in (Status.DECLINED, Status.REFUSED):
                return f"{word} must have no effect"
            if words.count(word) > 1:
                return f"{word} was applied twice"
            if not self.rule.allows(n, change.amount):
                return f"{word} changed a row that fails its condition"
            n = self.rule.apply(n, change.amount)
        if n != found_n:
            return f"the changes add up to {n}"
        for word in answered:
            change = self.changes[word]
            if change.status is Status.DONE and word not in words:
                return f"the acknowledged {word} is missing"
            if change.status is Status.DECLINED and self.rule.allows(n, change.amount):
                return f"{word} missed a row that meets its condition"
        return None


class QueueLedger:
    """The jobs of the queue. A claim leaves its number in the job's ``n``. None stands for a removed job."""

    def __init__(self) -> None:
        #: The keys of the acknowledged jobs that no worker is known to have taken.
        self.free: set[int] = set()
        #: What each claim that is running or has an unknown outcome may leave in one job.
        self.unknown: list[int | None] = []
        self._taken: dict[int, int | None] = {}

    def record_job(self, key: int) -> None:
        if key not in self._taken:  # A claim can be answered before the insert is.
            self.free.add(key)

    def record_claim(self, shape: str, key: int, left: int | None) -> None:
        if key in self._taken:
            raise Violation(f"job {key} was claimed twice, the second time as a {shape}")
        self._taken[key] = left
        self.free.discard(key)

    def check(self, values: Mapping[int, int]) -> None:
        """Raise Violation unless the claims explain the final ``n`` of each job."""
        for key, left in self._taken.items():
            if values.get(key) != left:
                raise Violation(f"job {key} has {values.get(key)}, but its acknowledged claim left {left}")
        unknown = self.unknown.copy()
        for key in sorted(self.free):
            if values.get(key) in unknown:
                unknown.remove(values.get(key))
            elif values.get(key) != 0:
                raise Violation(f"job {key} has {values.get(key)}, but no worker has claimed it")
