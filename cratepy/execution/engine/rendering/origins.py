"""Renders variances and covariances so that large values are measured from the first one of their group.

The engine updates a mean with each row, which loses digits (:mod:`cratepy.functions.aggregate.moments`), and a second
pass would have to keep all rows. So a kernel remembers the first value of each group, by a hash of its keys::

    CASE WHEN count(x - o) = count(x) THEN var_pop(x - o) ELSE var_pop(x) END
    └ o = CASE WHEN abs(x) >= 65536 THEN origin(x, xxhash64(keys)) END

Small values never reach the kernel. A group that has one needs no origin, because it is either small or widely spread.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa

from cratepy.execution.engine.rendering.context import RenderContext
from cratepy.functions.aggregate.moments import LOW_BITS
from cratepy.functions.kernel_utils import to_numbers
from cratepy.functions.scalar.engine_casts import arrow_cast
from cratepy.model.plan.expressions import Aggregate
from cratepy.types.arrow import arrow_type
from cratepy.types.data_types import BIGINT, DOUBLE, DataType

#: The SQL and the type of each key of the groups.
GroupKeys = Sequence[tuple[str, DataType]]

#: The mean of smaller values is rounded by less than 10⁻¹¹.
_LARGE: Final = 2**16
#: A hash and a value take 16 bytes. A table is a quarter to half full, and may take an eighth of the engine's memory.
_MEMORY_BYTES_PER_GROUP: Final = 16 * 4 * 8
_FIRST_SLOTS: Final = 1_024
_TOO_MANY_GROUPS: Final = (
    "There are too many groups for the memory, so variances and covariances of large, close values may lose digits. "
    "Subtract a typical value from them first"
)


def render_from_origins(
    call: Aggregate,
    arguments: Sequence[str],
    ctx: RenderContext,
    *,
    keys: GroupKeys,
    condition: str | None,
    tail: str,
    fill: Callable[[Sequence[str]], str],
) -> str:
    """Render one of ``SHIFT_INVARIANT``, given the SQL of its arguments and of the ``condition`` of its FILTER.

    ``fill`` returns the engine's aggregate of any arguments, and ``tail`` has its FILTER and OVER clauses.
    """
    # A CAST would not show in the name of an aggregate, and the engine refuses two different ones with the same name.
    pairs = zip(call.arguments, arguments, strict=True)
    doubles = [sql if argument.type == DOUBLE else arrow_cast(sql, DOUBLE) for argument, sql in pairs]
    is_large = " OR ".join(f"abs({value}) >= {_LARGE}" for value in doubles)
    is_measured = is_large if condition is None else f"({is_large}) AND {condition}"
    hashes = _render_hash(keys, ctx)
    origins, distances = [], []
    for argument, sql, value in zip(call.arguments, arguments, doubles, strict=True):
        name = ctx.add_kernel(
            ("origin", value, is_measured, *hashes),
            lambda: (
                GroupOrigins(groups_max=ctx.memory_bytes // _MEMORY_BYTES_PER_GROUP, warnings=ctx.context.warnings).find
            ),
            [pa.float64(), *(pa.int64() for _ in hashes)],
            pa.float64(),
            is_light=True,
        )
        origins.append(origin := f"CASE WHEN {is_measured} THEN {name}({', '.join([value, *hashes])}) END")
        if argument.type == BIGINT:
            high, low = (f"CAST({sql} & {mask} AS DOUBLE)" for mask in (~LOW_BITS, LOW_BITS))
            distances.append(f"({high} - {origin} + {low})")
        else:
            distances.append(f"({value} - {origin})")
    distinct = "DISTINCT " if call.is_distinct else ""
    measured, counted = " + ".join(distances), " + ".join(arguments if len(arguments) == 1 else doubles)
    if call.function == "_mean_offset":
        shifted = f"avg({measured}){tail} - (min({doubles[0]}){tail} - min({origins[0]}){tail})"
    else:
        shifted = fill(distances)
    is_complete = f"count({distinct}{measured}){tail} = count({distinct}{counted}){tail}"
    return f"CASE WHEN {is_complete} THEN {shifted} ELSE {fill(doubles)} END"


def _render_hash(keys: GroupKeys, ctx: RenderContext) -> list[str]:
    """Return a list with the SQL of a hash of the keys, which is empty if there are none."""
    parts = []
    for sql, kind in keys:
        stored = arrow_type(kind)
        is_hashable = pa.types.is_integer(stored) or pa.types.is_timestamp(stored) or stored == pa.string_view()
        # The hash skips NULLs, so (1, NULL) and (NULL, 1) would have the same.
        parts += [sql if is_hashable else f"arrow_cast({sql}, 'Utf8')", f"{sql} IS NULL"]
    ctx.has_hashes |= bool(parts)
    return [f"xxhash64({', '.join(parts)})"] if parts else []


class GroupOrigins:
    """The first value of each group, in a hash table with linear probing. The engine's threads share it."""

    def __init__(self, *, groups_max: int, warnings: dict[str, None]) -> None:
        self._warnings = warnings
        self._lock, self._groups_max, self._count = threading.Lock(), groups_max, 0
        #: The hashes are made odd, so that 0 marks a free slot.
        self._hashes: np.ndarray = np.zeros(_FIRST_SLOTS, np.int64)
        self._origins: np.ndarray = np.zeros(_FIRST_SLOTS)

    def find(self, values: Any, hashes: Any = None) -> Any:
        """Return the origin of each row's group, or NULL for a group that came after ``groups_max`` others."""
        numbers = to_numbers(values)
        wanted = np.ones(min(len(numbers), 1), np.int64) if hashes is None else to_numbers(hashes) | 1
        with self._lock:
            slots = self._probe(wanted)
            is_new = self._hashes.take(slots) == 0
            if is_new.any() and self._count < self._groups_max:
                new, firsts = np.unique(wanted[is_new], return_index=True)
                self._add(new, numbers[is_new.nonzero()[0][firsts]])
                slots = self._probe(wanted)
                is_new.fill(False)
            origins: np.ndarray = self._origins.take(slots)
        if hashes is None:
            return pa.array(origins.repeat(len(numbers)))
        if not is_new.any():
            return pa.array(origins)
        self._warnings[_TOO_MANY_GROUPS] = None
        return pa.array(origins, mask=is_new)

    def _probe(self, hashes: np.ndarray) -> np.ndarray:
        """Return the slot of each hash, or the free slot at which the search for it ends."""
        last = len(self._hashes) - 1
        slots: np.ndarray = (hashes >> 1) & last
        found = self._hashes.take(slots)
        pending = ((found != hashes) & (found != 0)).nonzero()[0]
        while len(pending):
            slots[pending] = (slots[pending] + 1) & last
            found = self._hashes.take(slots[pending])
            pending = pending[(found != hashes[pending]) & (found != 0)]
        return slots

    def _add(self, hashes: np.ndarray, origins: np.ndarray) -> None:
        """Add groups that are distinct and new."""
        self._count += len(hashes)
        if 2 * self._count > len(self._hashes):
            is_used = self._hashes != 0
            hashes, origins = np.append(self._hashes[is_used], hashes), np.append(self._origins[is_used], origins)
            size = 2 << self._count.bit_length()
            self._hashes, self._origins = np.zeros(size, np.int64), np.zeros(size)
        while len(hashes):
            slots = self._probe(hashes)
            self._hashes[slots] = hashes
            is_placed = self._hashes.take(slots) == hashes  # Of several hashes that want a slot, one gets it.
            self._origins[slots[is_placed]] = origins[is_placed]
            hashes, origins = hashes[~is_placed], origins[~is_placed]
