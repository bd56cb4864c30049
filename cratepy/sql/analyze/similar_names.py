"""Finds existing names that resemble an unknown one, and builds the errors that suggest them.

As in CrateDB, two names are similar if their edit distance, ignoring case, is less than 30 % of the longer one's
length. The distance takes quadratic time in the length of the names, so the number of candidates is limited.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from cratepy.errors import ColumnUnknown
from cratepy.model.catalog.names import quoted_name

#: How many names an unknown name is compared with, at about 20 µs each, and how many similar ones an error suggests.
SIMILAR_NAMES_MAX: Final = 50
SUGGESTED_NAMES_MAX: Final = 5

_SIMILARITY_THRESHOLD: Final = 0.7


def similar_names(name: str, known: Iterable[str]) -> list[str]:
    """Return the few names in ``known`` that are most similar to ``name``, leaving out ``name`` itself.

    Similarity is edit distance, ignoring case. The most similar name comes first, and ties are in alphabetical order.
    At most ``SIMILAR_NAMES_MAX`` names are compared, and at most ``SUGGESTED_NAMES_MAX`` are returned.
    """
    wanted = name.lower()
    candidates = [other for other in sorted(set(known)) if other != name and _may_be_similar(wanted, other.lower())]
    scored = ((_similarity(wanted, other.lower()), other) for other in candidates[:SIMILAR_NAMES_MAX])
    alike = sorted((-likeness, other) for likeness, other in scored if likeness > _SIMILARITY_THRESHOLD)
    return [other for _, other in alike[:SUGGESTED_NAMES_MAX]]


def _may_be_similar(first: str, second: str) -> bool:
    """Return True if the lengths of two names are close enough for the names to be similar."""
    longer, shorter = max(len(first), len(second)), min(len(first), len(second))
    return shorter > _SIMILARITY_THRESHOLD * longer


def _similarity(first: str, second: str) -> float:
    """Return the similarity of two names, from 1 for equal names to 0 for names with nothing in common."""
    return 1 - _edit_distance(first, second) / max(len(first), len(second), 1)


def _edit_distance(first: str, second: str) -> int:
    """Return the Levenshtein distance between two names."""
    before = list(range(len(second) + 1))
    for position, character in enumerate(first, start=1):
        row = [position]
        for column, known in enumerate(second, start=1):
            row.append(min(before[column] + 1, row[-1] + 1, before[column - 1] + (character != known)))
        before = row
    return before[-1]


def unknown_column(
    name: str, visible: Iterable[str], *, shown: str | None = None, spell: Callable[[str], str] = quoted_name
) -> ColumnUnknown:
    """Return a ColumnUnknown error that suggests the ``visible`` names which differ from ``name`` only in case.

    The message calls the column ``shown``, and ``spell`` formats a suggestion as SQL. ``visible`` must hold only names
    that the user can see, from relations that the statement has resolved.
    """
    folded = name.casefold()
    similar = dict.fromkeys(spell(known) for known in visible if known != name and known.casefold() == folded)
    suggestion = f". Did you mean {' or '.join(similar)}?" if similar else ""
    return ColumnUnknown(f"Column {shown or name} unknown{suggestion}", subject=shown or name)
