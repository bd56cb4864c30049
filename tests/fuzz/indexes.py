"""Gives the fuzzer's tables random indexes. Answers must equal those of the references, which have none."""

from __future__ import annotations

import random
from collections.abc import Sequence

from tests.fuzz.databases import Database


def replace_indexes(database: Database, table: str, keys: Sequence[str], *, count: int, seed: object) -> None:
    """Drop the indexes of a table, and create so many that each begin with another of the keys.

    This has a generator of its own, so that it does not change the statements of a seed.
    """
    chance = random.Random(f"indexes of {table} {seed}")
    listed = (
        f"SELECT indexrelid::regclass::text FROM pg_index WHERE indrelid = '{table}'::regclass AND NOT indisprimary"
    )
    for (name,) in database.read(listed):
        database.do(f"DROP INDEX {name}")
    for first in chance.sample(keys, count):
        parts = [first, *chance.sample(keys, chance.choice((0, 0, 1, 2)))]
        database.do(f"CREATE INDEX ON {table} ({', '.join(f'({part})' for part in parts)})")
    assert not count or database.read(listed), "CREATE INDEX has done nothing"
