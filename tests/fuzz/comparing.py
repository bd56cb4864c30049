"""Compares the answers of two databases to one statement, and shrinks a statement for which they differ."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from tests.fuzz.databases import Database, Refused, Rows
from tests.fuzz.marks import plain, smaller, written_for
from tests.fuzz.queries import SORTED
from tests.fuzz.rewriting import AS_IT_IS

WRITE = re.compile(r"\b(INSERT|UPDATE|DELETE) ")
_SMALLER_TRIES_MAX = 400
_ERROR = " fails: "
#: Wrong answers count as one kind of failure if their shrunk statements contain the same keywords from this list.
_FEATURES = re.compile(
    r"\b(?:INSERT|UPDATE|DELETE|WITH|DISTINCT|GROUP BY|JOIN|UNION|INTERSECT|EXCEPT|OVER|RANGE|GROUPS|LIMIT|"
    r"OFFSET|LATERAL|ASOF|ROLLUP|CUBE|SETS|MATCH|knn_match|dbl)\b"
)


@dataclass(frozen=True)
class Comparison:
    """Two databases that must give the same answer. ``form`` is a template that wraps the query for ``other``."""

    database: Database
    other: Database
    form: str = AS_IT_IS

    def difference(self, text: str, counts: Counter[str] | None = None) -> str | None:
        """Return the difference between the two answers, or None if they agree or the reference refuses the statement.

        The outcome is added to ``counts``, so that a run can report how many statements were really compared.
        """
        statement, counts = plain(text), Counter() if counts is None else counts
        try:
            wanted = answer(self.database, statement)
        except Refused as error:
            counts["refused by the reference"] += 1
            return describe_error(self.database.name, error) if "internal error" in str(error) else None
        try:
            found = answer(self.other, self.form.replace(AS_IT_IS, statement))
        except Refused as error:
            counts["refused by cratepy"] += 1
            return describe_error(self.other.name, error)
        counts["answers compared" if wanted else "empty answers compared"] += 1
        if not statement.endswith(SORTED) or self.form != AS_IT_IS:
            wanted, found = sorted(wanted, key=repr), sorted(found, key=repr)
        return None if wanted == found else describe_rows(self.database.name, wanted, self.other.name, found)

    def shrink(self, text: str, difference: str) -> tuple[str, str]:
        """Return the simplest text that still gives wrong rows, or still gives the same error, and its difference."""
        error, tries = _find_error(difference), 0
        if self.difference(text) is None:
            return text, f"{difference}\n  (the difference does not come back)"
        is_smaller = True
        while is_smaller and tries < _SMALLER_TRIES_MAX:
            is_smaller = False
            for candidate in filter(_has_one_answer, smaller(text)):
                tries += 1
                if (found := self.difference(candidate)) is not None and _find_error(found) == error:
                    text, difference, is_smaller = candidate, found, True
                    break
        return text, difference


def describe_error(name: str, error: Refused) -> str:
    return f"{name}{_ERROR}{error}"


def describe_rows(name: str, wanted: Rows, other_name: str, found: Rows) -> str:
    """Return the rows of two databases, from where they begin to differ."""
    pairs = enumerate(zip(wanted, found, strict=False))
    first = next((place for place, (one, other) in pairs if one != other), min(len(wanted), len(found)))
    return f"{name}: {_shown(wanted, first)}\n  {other_name}: {_shown(found, first)}"


def answer(database: Database, statement: str) -> Rows:
    """Return the rows of a query, or the contents of the target table after a write."""
    if not WRITE.search(statement):
        return database.read(statement)
    database.do("DELETE FROM written")
    for write in ("INSERT INTO written SELECT * FROM t1", statement):
        database.do(write)
        database.refresh("written")
    return database.read("SELECT * FROM written")


@dataclass(frozen=True)
class Failure:
    seed: int
    difference: str
    statement: str
    form: str = AS_IT_IS
    #: Lines that show what the statement ran on, such as the rows of its tables.
    context: Sequence[str] = ()
    is_shrunk: bool = True
    #: What is wrong, if the statement's keywords do not tell.
    label: str = ""

    @property
    def kind(self) -> str:
        """Return a short label that is the same for failures that probably have the same cause."""
        if error := _find_error(self.difference):
            return f"error: {error}"
        if self.label:
            return f"wrong rows: {self.label}"
        if not self.is_shrunk:
            return "wrong rows, not made smaller"
        return "wrong rows: " + ", ".join(sorted(set(_FEATURES.findall(written_for(self.statement, is_ours=True)))))

    def __str__(self) -> str:
        ours, reference = (written_for(self.statement, is_ours=is_ours) for is_ours in (True, False))
        lines = [*self.context, ours]
        lines += [f"for the reference: {reference}"] * (reference != ours)
        lines += [f"asked as {self.form}"] * (self.form != AS_IT_IS)
        return "\n  ".join((f"seed {self.seed}:", *lines, self.difference))


def _find_error(difference: str) -> str:
    """Return the beginning of the error's message without its numbers, or nothing if the difference is in the rows."""
    return re.sub(r"\d+", "N", difference.partition(_ERROR)[2].partition("\nLINE ")[0].replace("\n", " "))[:120]


def _has_one_answer(text: str) -> bool:
    """Return False if shrinking has left a LIMIT or OFFSET without any order, so that other rows would be right too."""
    return "ORDER BY" in text or not re.search(r"\b(?:LIMIT|OFFSET)\b", text)


def _shown(rows: Rows, first_different: int) -> str:
    first = first_different if first_different >= 6 else 0
    more = f" (from row {first + 1} of {len(rows)})" if first or len(rows) > 6 else ""
    return f"{rows[first : first + 6]}{more}"
