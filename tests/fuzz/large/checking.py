"""Checks the statements of the grammar "large", whose tables have several batches of rows."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from typing import Final

from cratepy.model.settings.access_paths import AccessPath
from tests.corpus.configurations import READ_STEPS
from tests.fuzz.closed_indexes import choose_closed
from tests.fuzz.comparing import Comparison, Failure
from tests.fuzz.databases import TABLE_SETTINGS
from tests.fuzz.large import equal_keys, mixed_recursions, ordered_subqueries, repeated_sums
from tests.fuzz.large.tables import create_tables
from tests.fuzz.marks import plain
from tests.fuzz.report import STATEMENTS
from tests.fuzz.servers import ORDINARY, Servers

#: The seeds rotate through these. Each returns a query that has one right answer, and few rows.
GENERATORS: Final[tuple[Callable[[random.Random], str], ...]] = (
    repeated_sums.generate_query,
    equal_keys.generate_interval_query,
    equal_keys.generate_row_query,
    ordered_subqueries.generate_query,
    mixed_recursions.generate_query,
    ordered_subqueries.generate_query,
)
_SHARDS: Final = (1, 4)


class LargeChecker:
    """Compares sessions with one shard and with several with PostgreSQL, or without it with each other."""

    def __init__(self, servers: Servers, counts: Counter[str]) -> None:
        self.counts = counts
        self.ours = [
            servers.connect(ORDINARY, name=f"cratepy with {shards} shards", schema=f"large_{shards}", node=shards)
            for shards in _SHARDS
        ]
        for database, shards in zip(self.ours, _SHARDS, strict=True):
            database.is_postgres = servers.is_postgres
            create_tables(database, f" CLUSTERED INTO {shards} SHARDS WITH ({TABLE_SETTINGS.format(0)})")
        self.postgres = servers.connect_postgres("large")
        if self.postgres:
            create_tables(self.postgres)
        for database in filter(None, (*self.ours, self.postgres)):
            repeated_sums.create_views(database)

    def check(self, seed: int, grammar: str, *, shrinks: bool) -> Failure | None:
        """Generate the statement for this seed and compare its answers. Return the failure, if any."""
        self.counts[STATEMENTS] += 1
        chance = random.Random(seed)
        text = GENERATORS[seed % len(GENERATORS)](chance)
        ours, other = chance.sample(self.ours, 2)
        closed = choose_closed(chance.choice(((), (AccessPath.FEW_ROWS, *chance.choice(READ_STEPS)))), seed=seed)
        setting = f"SET closed_access_paths = '{', '.join(sorted(set(closed)))}'"
        ours.do(setting)
        comparison = Comparison(self.postgres or other, ours)
        if (difference := comparison.difference(text, self.counts)) is None:
            return None
        if shrinks:
            text, difference = comparison.shrink(text, difference)
        return Failure(seed, difference, plain(text), context=[f"{setting};"], is_shrunk=shrinks)
