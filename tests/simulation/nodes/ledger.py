"""Records the results that clients saw, and checks that each row's history is linearizable.

Every write appends a unique word to the row's text, so a read shows which writes it has seen and in which order. Of any
two texts of a row, one must be a prefix of the other. A text must contain every write acknowledged before the read
began, none twice and none that was refused. It must not be shorter than a text that was read before the read began.
A compare-and-set that changes nothing is a read too: it has seen a longer text than the one that it expected.
"""

from __future__ import annotations

from dataclasses import dataclass, field


class Violation(AssertionError):
    """Raised when a guarantee is violated."""


@dataclass(slots=True)
class _Row:
    #: The words of the writes that may be present.
    begun: set[str] = field(default_factory=set)
    #: The words of the writes that must be present, and of those that must not.
    acknowledged: set[str] = field(default_factory=set)
    refused: set[str] = field(default_factory=set)
    #: The longest text that any client has read.
    longest: tuple[str, ...] = ()
    #: The number of words that the row must have, because compare-and-sets that expected fewer have failed.
    implied_words: int = 0


@dataclass(frozen=True, slots=True)
class Reading:
    """What was known about a row when a read of it began."""

    row: int
    acknowledged: frozenset[str]
    least: int
    implied_words: int


class Ledger:
    """The record of all writes and reads by clients, which checks each read as it is reported."""

    def __init__(self) -> None:
        self._rows: dict[int, _Row] = {}
        self._words = 0
        self.reads = 0

    @property
    def rows(self) -> list[int]:
        return sorted(self._rows)

    @property
    def acknowledged(self) -> int:
        return sum(len(row.acknowledged) for row in self._rows.values())

    def begin_write(self, row: int) -> str:
        """Record that a write to the row is being sent, and return its unique word."""
        self._words += 1
        word = f"w{self._words}"
        self._rows.setdefault(row, _Row()).begun.add(word)
        return word

    def acknowledge(self, row: int, word: str) -> None:
        """Record that the write was acknowledged."""
        self._rows[row].acknowledged.add(word)

    def refuse(self, row: int, word: str) -> None:
        """Record that the write was reported as not applied. Raise Violation if it has been read."""
        found = self._rows[row]
        found.refused.add(word)
        if word in found.longest:
            raise Violation(f"row {row}: write {word} was refused, and was read before")

    def record_mismatch(self, row: int, expected: str) -> None:
        """Record that a compare-and-set has reported that the row no longer has the text ``expected``."""
        found = self._rows[row]
        found.implied_words = max(found.implied_words, len(expected.split()) + 1)

    def begin_read(self, row: int) -> Reading:
        """Return what is known about the row at the start of a read."""
        found = self._rows[row]
        return Reading(row, frozenset(found.acknowledged), len(found.longest), found.implied_words)

    def check_read(self, reading: Reading, text: str | None) -> None:
        """Check the text that a read returned (None if the row was missing).

        Raise Violation if it is not linearizable.
        """
        self.reads += 1
        row, found = reading.row, self._rows[reading.row]
        words = tuple((text or "").split())
        lost = reading.acknowledged.difference(words)
        if lost:
            raise Violation(f"row {row}: acknowledged writes {sorted(lost)} are not in {text!r}")
        if len(set(words)) < len(words):
            raise Violation(f"row {row}: a write was done twice: {text!r}")
        if not found.begun.issuperset(words):
            raise Violation(f"row {row}: nobody wrote {text!r}")
        if not found.refused.isdisjoint(words):
            raise Violation(f"row {row}: refused writes {sorted(found.refused.intersection(words))} are in {text!r}")
        if len(words) < reading.least:
            raise Violation(f"row {row}: {text!r} is older than {' '.join(found.longest)!r}, which was read before")
        if len(words) < reading.implied_words:
            raise Violation(f"row {row}: a compare-and-set has failed, although the row is still {text!r}")
        shorter, longer = sorted((words, found.longest), key=len)
        if longer[: len(shorter)] != shorter:
            raise Violation(f"row {row}: {text!r} and {' '.join(found.longest)!r} are not of one history")
        found.longest = longer
