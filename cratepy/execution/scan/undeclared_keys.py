"""Finds the joins whose key is unique on one side, although no table declares that, by comparing the key's values.

In ``sales JOIN shops ON sales.shop = shops.id``, each sale has at most one partner if no two shops have the same id.
Such a join *follows a key*. It cannot multiply rows, so it runs without cancellation checks.

An estimate of the distinct values is not enough: among a hundred million rows, it can miss that a million share one
value. The comparison is exact, and its result is cached for as long as the scanned blocks keep their rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy.execution.engine.inputs import FragmentInput, unread_bytes
from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.pre_execution import PreExecution
from cratepy.execution.scan.runtime_filters import is_integer_or_text
from cratepy.model.plan.relations import ExchangeInput, Join, Relation
from cratepy.model.plan.unique_keys import UniqueKeyProver
from cratepy.model.plan.walk import map_relations, operators
from cratepy.model.settings.access_paths import Declined, pays
from cratepy.plan_analysis.key_columns import find_equal_columns

#: Rows of a join's input whose keys are compared to prove that they are unique.
UNDECLARED_KEY_ROWS_MAX: Final = 2_000_000
#: With fewer rows in every input, the checks of a join cost less than the comparison.
_INPUT_ROWS_MIN: Final = 16_384
#: An input is compared only if that reads at most this many times the rows of the fragment's largest input.
_EXTRA_ROWS_FACTOR: Final = 4
#: Keys are marked in a table if their range is at most this many times their number, and are sorted otherwise.
_TABLE_ENTRIES_PER_KEY: Final = 16
_CACHE_BYTES_PER_BLOCK: Final = 256
#: The multiplier that hashes the columns of a key into one number.
_ODD: Final = 0x1E3779B97F4A7C15


async def mark_key_joins(relation: Relation, steps: PreExecution) -> Relation | Declined | None:
    """Return the relation with ``follows_key`` set on each join for which the values of the inputs prove it."""
    if not any(isinstance(node, Join) and not node.follows_key for node in operators(relation)):
        return None
    largest = max((given.row_count for given in steps.inputs), default=0)
    if not pays(steps.context, largest >= _INPUT_ROWS_MIN):
        return Declined("the inputs are small")
    rows_max = min(UNDECLARED_KEY_ROWS_MAX, _EXTRA_ROWS_FACTOR * largest)

    def is_unique_leaf(leaf: Relation, ids: set[int]) -> bool:
        if not isinstance(leaf, ExchangeInput):
            return False
        given = steps.inputs[leaf.phase]
        key = [column.id for column in given.columns if column.id in ids]
        if not key or given.files or unread_bytes(given) > steps.held_bytes_max:
            return False
        return _is_unique_input(given, steps.blocks(leaf.phase), key, rows_max)

    prover = UniqueKeyProver(is_unique_leaf, _find_equated_ids)

    def mark(operator: Relation) -> Relation:
        if isinstance(operator, Join) and not operator.follows_key and prover.follows_key(operator):
            return msgspec.structs.replace(operator, follows_key=True)
        return operator

    marked = await steps.workers.compute(map_relations, relation, mark)
    return Declined("no key of a join could be proved unique") if marked is relation else marked


def _find_equated_ids(join: Join) -> set[int]:
    """Return the ids of the integer and text columns, of both sides, that the join compares for equality."""
    return {
        key.id for pair in find_equal_columns(join, join.left, join.right) for key in pair if is_integer_or_text(key)
    }


def _is_unique_input(given: FragmentInput, blocks: Sequence[BlockRows], key: Sequence[int], rows_max: int) -> bool:
    """Return True if no two rows of an input are equal in the columns ``key``. ``blocks`` are its unread blocks.

    All live rows of the blocks are compared, so that the result holds whatever rows a statement selects from them.
    """
    if not given.unread and (given.is_streamed or given.row_count > rows_max):
        return False
    batches = [batch for partition in given.partitions for batch in partition]
    if not given.unread:
        return are_rows_distinct([partial(map, batch.column, [f"c{id_}" for id_ in key]) for batch in batches])
    if batches or len(blocks) < len(given.unread):
        return False
    sources = tuple(blocks[0].source_of(id_) for id_ in key)
    if any(source.startswith("_") for source in sources):
        return False
    live = [part.block for part in blocks]
    kinds = tuple(column.type.kind for column in given.columns if column.id in key)
    cache_key = (
        None,
        "unique",
        sources,
        kinds,
        *((block.live.segment.key, block.index, block.row_count, block.generation) for block in live),
    )
    if (known := live[0].cache.find(cache_key)) is not None:
        return bool(known)
    if sum(block.row_count for block in live) > rows_max:
        return False
    readers = [partial(map, block.column, sources) for block in live]
    return bool(live[0].cache.get(cache_key, lambda: (are_rows_distinct(readers), _CACHE_BYTES_PER_BLOCK * len(live))))


def are_rows_distinct(readers: Sequence[Callable[[], Iterable[pa.Array]]]) -> bool:
    """Return True if no two rows are equal. Each reader returns the integer or text columns of some of the rows.

    Distinct rows may be taken for equal, for example a NULL and a 0, but never the other way round. The first reader's
    rows are compared first, because a column that is not a key usually repeats a value there.
    """
    if not readers:
        return True
    if len(readers) > 1 and not are_rows_distinct(readers[:1]):
        return False
    keys, *others = (_convert_to_numbers(arrays) for arrays in zip(*(read() for read in readers), strict=True))
    for numbers in others:
        keys = keys * _ODD + numbers
    if len(keys) < 2:
        return True
    least, most = int(keys.min()), int(keys.max())
    if most - least > _TABLE_ENTRIES_PER_KEY * len(keys):
        keys.sort()
        return not (keys[1:] == keys[:-1]).any()
    is_present: np.ndarray = np.zeros(most - least + 1, bool)
    is_present[keys - least] = True
    return int(np.count_nonzero(is_present)) == len(keys)


def _convert_to_numbers(arrays: Sequence[pa.Array]) -> np.ndarray:
    """Return a new array with one number for each value of the arrays. Equal values get equal numbers."""
    if not pa.types.is_integer(arrays[0].type):
        arrays = [pa.concat_arrays([array.cast(pa.large_string()) for array in arrays]).dictionary_encode().indices]
    filled = [array.fill_null(0) if array.null_count else array for array in arrays]
    return np.concatenate([array.to_numpy() for array in filled], dtype=np.int64)
