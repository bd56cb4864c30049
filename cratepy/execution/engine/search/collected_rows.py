"""Collects the right rows of a join from the engine's threads, within a limit on their memory, and indexes them.

The engine groups the right side by the join's keys, and passes each group to :meth:`CollectedRows.add_groups`. The
group's number then stands for its rows in an ordinary hash join, which so tells each left row where to search.

For right rows with the keys a, b, a, group 0 might get the two rows of a, and group 1 that of b. The ``Search`` says
what is compared and aggregated. The index turns each such value into an integer *code* that sorts like it.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.errors import CircuitBreaking
from cratepy.execution.engine.search.join_index import Evaluate, JoinIndex
from cratepy.execution.engine.search.sorted_join import Search
from cratepy.functions.kernel_utils import to_numbers
from cratepy.model.plan.relations import OutputColumn
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_type, is_text
from cratepy.types.memory_checks import reserve

#: The values in the index of a join. Arrow's string views address less than 2 GiB of one buffer.
JOIN_INDEX_BYTES_MAX: Final = 2**31 - 1
#: The values are held twice: as they have arrived, and as the copy in the index.
VALUE_COPIES: Final = 2
#: The numbers that are kept for each row and each compared or aggregated value.
_BYTES_PER_CODE: Final = 40
#: The box of a point or a shape, and its keys.
_BYTES_PER_PLACE: Final = 100
#: A compared string is also kept as a Python object.
_BYTES_PER_STRING: Final = 64


def estimate_row_bytes(search: Search) -> int:
    """Estimate the memory that an index takes for each row, apart from its values."""
    compared = [value for bound in search.bounds for value in bound.right]
    compared += [key.expression for key in search.order if key.expression not in compared]
    # For `a.id <> b.id`, `unequal` has the left and the right value. Only the right one is indexed.
    compared += search.unequal[1:]
    strings = sum(is_text(value.type) for value in compared)
    places = _BYTES_PER_PLACE if search.places else 0
    return places + _BYTES_PER_CODE * (len(compared) + len(search.aggregates)) + _BYTES_PER_STRING * strings


class IndexResources:
    """What the indexes of one fragment share: their memory, and the way to evaluate expressions."""

    def __init__(self, memory_bytes: int, evaluate: Evaluate) -> None:
        self.evaluate = evaluate
        self.bytes_left = min(memory_bytes, VALUE_COPIES * JOIN_INDEX_BYTES_MAX)
        self._lock = threading.Lock()

    def take_memory(self, size: int) -> None:
        """Count memory that an index will need. Raise MemoryError if the fragment or the node lacks it."""
        with self._lock:
            self.bytes_left -= size
        if self.bytes_left < 0:
            raise MemoryError("the sorted side of a join does not fit")
        try:
            reserve("the sorted side of a join", size)
        except CircuitBreaking as error:
            raise MemoryError(error.message) from error


class CollectedRows:
    """The groups of right rows with equal keys. Any thread may add some, until the first one asks for the index."""

    def __init__(self, search: Search, columns: Sequence[OutputColumn], resources: IndexResources) -> None:
        self._search, self._columns, self._resources = search, columns, resources
        self._row_bytes = estimate_row_bytes(search)
        #: No more rows than this fit.
        self.rows_max = resources.bytes_left // self._row_bytes
        self._lock = threading.Lock()
        self._group_count = 0
        #: For each call of `add_groups`, the number of rows in each group, and an array of values for each column.
        self._sizes: list[np.ndarray] = []
        self._chunks: list[list[pa.Array]] = []
        self._index: JoinIndex | None = None

    def add_groups(self, *lists: pa.Array) -> pa.Array:
        """Keep a batch of groups, given as lists of each column's values, and return their numbers.

        Raise MemoryError if the index becomes too large.
        """
        columns = [list_array.flatten() for list_array in lists]
        size = VALUE_COPIES * sum(column.nbytes for column in columns) + self._row_bytes * len(columns[0])
        with self._lock:
            assert self._index is None, "a group was added after the first search"
            self._resources.take_memory(size)
            self._sizes.append(to_numbers(pc.list_value_length(lists[0])))
            self._chunks.append(columns)
            self._group_count += len(lists[0])
            return pa.array(np.arange(self._group_count - len(lists[0]), self._group_count))

    def index_once(self) -> JoinIndex:
        """Index the rows unless that has been done, and return the index."""
        with self._lock:
            if self._index is None:
                values = {}
                for number, column in enumerate(self._columns):
                    chunks, kind = [chunk[number] for chunk in self._chunks], arrow_type(column.type)
                    # The index needs a last row of NULLs, for left rows without a match.
                    nulls = pa.nulls(1, chunks[0].type if chunks else kind)
                    values[column.id] = pa.concat_arrays([*chunks, nulls]).cast(kind)
                # An empty last group ensures that there is one even if no rows have arrived.
                sizes = np.concatenate([*self._sizes, np.zeros(1, np.int64)])
                self._index = JoinIndex(self._search, sizes, values, self._resources.evaluate)
                self._chunks.clear()
            return self._index
