"""Judges what clients read against what they have been told about their transactions.

A change of a balance also appends a unique word to its row, so each read shows which transactions it contains, and in
which order. Accounts always exist. A cheque is a row that one transaction inserts, and that another may delete.
"""

from __future__ import annotations

import graphlib
import itertools
import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Any, Final

from tests.simulation.nodes.ledger import Violation

ACCOUNTS: Final = range(8)


class Outcome(Enum):
    OPEN = auto()
    #: The commit has been sent, and the client has heard nothing or SQLSTATE 40003.
    UNKNOWN = auto()
    COMMITTED = auto()
    ROLLED_BACK = auto()


@dataclass(eq=False)
class Change:
    """The writes of one transaction, or those that it takes back with ROLLBACK TO."""

    outcome: Outcome = Outcome.OPEN
    #: The row of each word.
    words: dict[str, int] = field(default_factory=dict)
    deleted: list[int] = field(default_factory=list)
    #: The moment at which it was first acknowledged or read.
    known_at: float = math.inf


class Ledger:
    """All changes of a history. Its checks raise Violation."""

    def __init__(self) -> None:
        self.changes: list[Change] = []
        self.audits = 0
        self._moments = itertools.count(len(ACCOUNTS))
        self._amounts: dict[str, int] = {}
        self._writers: dict[str, Change] = {}
        #: The word of each cheque, and the last change that has tried to delete it.
        self._cheques: dict[int, str] = {}
        self._deleters: dict[int, Change] = {}
        self._longest: dict[int, list[str]] = {}

    def tick(self) -> int:
        """Return a later moment than all before, which can also serve as the id of a cheque."""
        return next(self._moments)

    def begin(self) -> Change:
        self.changes.append(Change())
        return self.changes[-1]

    def add(self, change: Change, row: int, amount: int) -> str:
        """Return the text that a change appends to an account, or inserts with a cheque."""
        word = f"w{self.tick()}"
        change.words[word], self._amounts[word], self._writers[word] = row, amount, change
        if row not in ACCOUNTS:
            self._cheques[row] = word
        return f"{word} "

    def take_cheque(self, change: Change, *, is_blank: bool) -> tuple[int, int] | None:
        """Let a change delete the newest cheque that certainly exists, and return its id and its amount."""
        for row, word in reversed(self._cheques.items()):
            is_free = row not in self._deleters or self._deleters[row].outcome is Outcome.ROLLED_BACK
            if is_free and self._writers[word].known_at < math.inf and not (is_blank and self._amounts[word]):
                self._deleters[row] = change
                change.deleted.append(row)
                return row, self._amounts[word]
        return None

    def end(self, change: Change, outcome: Outcome) -> None:
        """Record what the client has been told."""
        change.outcome = outcome
        if outcome is Outcome.COMMITTED:
            change.known_at = min(change.known_at, self.tick())
        elif outcome is Outcome.ROLLED_BACK and change.known_at < math.inf:
            raise Violation(f"told wrong: {change} has been read")

    def check_rows(self, rows: Sequence[Sequence[Any]], reader: Change | None = None) -> dict[int, list[str]]:
        """Check what holds even for a session without transactions, and return the words of each row."""
        found: dict[int, list[str]] = {}
        for key, balance, text in rows:
            row, words = int(key), text.split()
            if row in found or len(set(words)) < len(words):
                raise Violation(f"doubled write: row {row} in {rows}")
            found[row] = words
            if int(balance) != sum(map(self._amounts.__getitem__, words)):
                raise Violation(f"half a write: row {row} has {balance} after {words}")
            committed = [word for word in words if self._writers[word] is not reader]
            for word in committed:
                if self._writers[word].outcome in (Outcome.OPEN, Outcome.ROLLED_BACK):
                    raise Violation(f"dirty write: row {row} has {word} of {self._writers[word]}")
            shorter, longer = sorted((committed, self._longest.get(row, [])), key=len)
            if longer[: len(shorter)] != shorter:
                raise Violation(f"lost write: row {row} has had both {shorter} and {longer}")
            self._longest[row] = longer
        return found

    def audit(
        self, rows: Sequence[Sequence[Any]], *, begun: int, keys: Collection[int] = (), reader: Change | None = None
    ) -> None:
        """Check that a read of some accounts, or else of all rows, has whole commits and all that were known before."""
        found = {row: set(words) for row, words in self.check_rows(rows, reader).items()}
        if missing := set(keys or ACCOUNTS) - found.keys():
            raise Violation(f"lost write: the accounts {missing} are missing")
        for change in self.changes:
            if change is not reader and change.outcome in (Outcome.OPEN, Outcome.ROLLED_BACK):
                continue
            shown = set(self._list_shown(change, found, begun, reader, has_cheques=not keys))
            if len(shown) > 1:
                raise Violation(f"half a commit: {change} in {rows}")
            if False in shown and (change is reader or change.known_at < begun):
                raise Violation(f"lost write: {change} is not in {rows}")
            if True in shown and change is not reader:
                change.known_at = min(change.known_at, self.tick())
        if not keys and sum(int(balance) for _, balance, _ in rows):
            raise Violation(f"half a commit: the balances of {rows} do not add up")
        self.audits += 1

    def _list_shown(
        self, change: Change, found: Mapping[int, set[str]], begun: int, reader: Change | None, *, has_cheques: bool
    ) -> Iterator[bool]:
        """Yield whether a read has each write of a change, as far as it can tell."""
        for word, row in change.words.items():
            if row in found:
                yield word in found[row]
            elif has_cheques:
                deleter = self._deleters.get(row)
                if not deleter or (deleter is not reader and deleter.outcome in (Outcome.OPEN, Outcome.ROLLED_BACK)):
                    yield False
        for row in change.deleted if has_cheques else ():
            if row in found or self._writers[self._cheques[row]].known_at < begun:
                yield row not in found

    def check_order(self) -> None:
        """Check that all rows agree on one order of the commits."""
        order = graphlib.TopologicalSorter[Change]()
        for words in self._longest.values():
            for earlier, later in itertools.pairwise(map(self._writers.__getitem__, words)):
                if earlier is not later:
                    order.add(later, earlier)
        try:
            order.prepare()
        except graphlib.CycleError as error:
            raise Violation(f"dirty write: {error.args[1]} have overwritten each other") from None
