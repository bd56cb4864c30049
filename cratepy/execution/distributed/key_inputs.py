"""Steps through the inputs that a query reads by key or by lookups. ``sql.plan.lookups`` plans them.

This decides what runs next and with which keys, and reads nothing itself. A task and the callback of a socket can
therefore both drive it (``queries`` and ``inline_phases``).

A query that joins one order with its customer first reads the order (``SubPlan``), lists its customer's key
(``KeyList``), and then reads by that key. A *page* is the rows of a LIMIT, of which a later join may drop some. The
steps between ``PageStart`` and ``PageEnd`` are then repeated for more rows: if 10 rows have given only 2 of the wanted
10, the next *round* reads 100.

Steps pass their results on in numbered slots of two kinds. A ``slot`` of ``materialized`` holds the rows of an input. A
``value_slot`` of ``context.subquery_values`` holds a list of keys, or the row count of a round, which later inputs read
like a parameter. If the steps are given up, the caller runs the query with scans instead.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, assert_never

from msgspec.structs import replace

from cratepy import limits
from cratepy.execution.engine.constants import compute_constants
from cratepy.execution.scan.materialized_rows import MaterializedRows
from cratepy.model.plan.lookup_steps import KeyList, PageEnd, PageStart
from cratepy.model.plan.plans import KeyedQuery, StatementContext, SubPlan
from cratepy.model.plan.relations import KeyRead

#: Each round of a page reads at least this many times the rows of the one before.
PAGE_ROUND_GROWTH_MIN: Final = 2
#: A round that has found nothing gives no ratio to go by. A larger factor saves rounds, but may read needless rows.
_EMPTY_ROUND_GROWTH: Final = 8
#: The bytes of one list of keys, which is built on the event loop and sent to every node.
KEY_LIST_BYTES_MAX: Final = 512 * limits.KIB


class KeyInputs:
    """One execution of the steps of a query.

    Iterating yields each input that has to run, with the present ``context``. The caller puts its rows into
    ``materialized`` before it asks for the next. Unless ``is_complete`` is then set, there were too many rows or keys.
    """

    def __init__(self, query: KeyedQuery, context: StatementContext, materialized: dict[int, MaterializedRows]) -> None:
        self.context = context
        self.is_complete = False
        self._steps = query.steps
        self._materialized = materialized

    def __iter__(self) -> Iterator[SubPlan]:
        index = 0
        page_starts: dict[int, int] = {}
        while index < len(self._steps):
            step = self._steps[index]
            index += 1
            match step:
                case SubPlan():
                    yield step
                    if self._materialized[step.slot].row_count > limits.LOOKUP_VALUES_MAX:
                        return
                case KeyList():
                    if (keys := self._list_keys(step)) is None:
                        return
                    self._set_value(step.value_slot, keys)
                case PageStart():
                    (count,) = compute_constants([step.count], self.context)
                    if count is None or not 0 <= count <= limits.LOOKUP_VALUES_MAX:
                        return
                    self._set_value(step.value_slot, count)
                    page_starts[step.value_slot] = index
                case PageEnd():
                    if (count := self._choose_next_round(step)) is not None:
                        if count == self.context.subquery_values[step.value_slot]:
                            return  # The rounds have reached their limit, and the page is still not full.
                        self._set_value(step.value_slot, count)
                        index = page_starts[step.value_slot]
                case _:
                    assert_never(step)
        self.is_complete = True

    def list_key_values(self, read: KeyRead) -> list[tuple[Any, ...]]:
        """Return the rows of values for which a read evaluates its keys; see ``KeyRead.key_rows``."""
        if read.key_rows is None:
            return [()]  # No join supplies the keys, so they are evaluated once, for a row without values.
        slot, indexes = read.key_rows
        return list(zip(*[self._materialized[slot].list_values(str(index)) for index in indexes], strict=True))

    def _list_keys(self, step: KeyList) -> list[Any] | None:
        """Return the distinct keys in order, or None if they are too many or a NULL among them has to match."""
        rows = self._materialized[step.slot]
        if rows.row_count > limits.LOOKUP_VALUES_MAX or rows.count_bytes(step.source) > KEY_LIST_BYTES_MAX:
            return None
        keys = set(rows.list_values(step.source))
        if step.matches_null and None in keys:
            return None
        keys.discard(None)
        return sorted(keys) if len(keys) <= step.keys_max else None

    def _choose_next_round(self, step: PageEnd) -> int | None:
        """Return how many rows would probably fill a page twice, or None if it is complete."""
        asked: int = self.context.subquery_values[step.value_slot]
        wanted: int = compute_constants([step.count], self.context)[0]
        found = self._materialized[step.page_slot].row_count
        # An input that has returned fewer rows than were asked for has no more.
        if found >= wanted or self._materialized[step.input_slot].row_count < asked:
            return None
        growth = PAGE_ROUND_GROWTH_MIN * wanted / found if found else _EMPTY_ROUND_GROWTH
        return min(int(asked * growth), limits.LOOKUP_VALUES_MAX)

    def _set_value(self, slot: int, value: Any) -> None:
        """Put a value into a slot of the context's ``subquery_values``, which are padded with None to reach it."""
        values = self.context.subquery_values
        values = (*values[:slot], *[None] * (slot - len(values)), value, *values[slot + 1 :])
        self.context = replace(self.context, subquery_values=values)
