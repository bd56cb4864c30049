"""Rewrites a query into forms that must return the same rows, whatever the correct answer is.

Ternary logic partitioning (Rigger and Su, "Finding Bugs in Database Systems via Query Partitioning", 2020): for every
row, a condition is true, false or unknown. NoREC (the same authors, "Detecting Optimization Bugs in Database Engines
via Non-Optimizing Reference Engine Construction"): a filter keeps as many rows as its condition is true for.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Final

from tests.fuzz.expressions import Expressions, Scope
from tests.fuzz.marks import plain

#: The placeholder for the query in a form.
AS_IT_IS: Final = "{query}"


def forms(chance: random.Random, kinds: Sequence[str]) -> str:
    """Return a random equivalent form for a query with columns of these kinds."""
    names = ", ".join(f"c{place}" for place in range(len(kinds)))
    source = f"({AS_IT_IS}) AS q ({names})"
    columns = tuple((kind, f"q.c{place}") for place, kind in enumerate(kinds))
    condition = plain(Expressions(chance, lambda *_: "SELECT NULL").one("boolean", Scope(columns), 2))
    parts = [f"SELECT * FROM {source} WHERE {part}" for part in (condition, f"NOT {condition}", f"{condition} IS NULL")]
    return chance.choice(
        (
            " UNION ALL ".join(parts),
            " UNION ALL ".join(parts),
            f"SELECT * FROM {source}",
            f"WITH q ({names}) AS ({AS_IT_IS}) SELECT * FROM q",
        )
    )
