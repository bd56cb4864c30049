"""Runs the inner parts of a deeply nested fragment one after the other, as queries of their own.

DataFusion's planning takes about the fourth power of a query's depth, and cannot be interrupted. The renderer therefore
cuts deep SQL into *stages*, each of which is planned in a fraction of a second. The rows of a stage become a table of
the session, and the fragment can stop at any time while a stage runs.

A query with many window functions would be deep too, so its input becomes one stage. Each window is then an *addition*:
a query over the rows of that stage, whose result is attached to them as a column.

A *fragment* is the part of a query that one node runs, and the *renderer* writes it as SQL for DataFusion, the engine.
``status.call_checked`` calls a function, but raises Stopped if the fragment has been stopped.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import numpy as np
import pyarrow as pa

from cratepy.execution.batches import compact
from cratepy.execution.engine.allocator import open_stream
from cratepy.execution.engine.kernels import FragmentStatus
from cratepy.model.plan.expressions import Window
from cratepy.model.plan.relations import Aggregation, Limit, Relation, Sort, WindowCalculation
from cratepy.support.records import dataclass
from cratepy.types.memory_checks import reserve

if TYPE_CHECKING:
    from datafusion import SessionContext

#: SQL becomes a stage at this depth of SELECTs, or once its depth times its length exceeds the cost.
STAGE_DEPTH_MAX: Final = 48
STAGE_COST_MAX: Final = 500_000
#: Shallower SQL is never cut, however long it is.
STAGE_DEPTH_MIN: Final = 10
#: How often a stage that has returned no batch looks whether its fragment was stopped.
_CHECK_INTERVAL_S: Final = 0.05
#: Matches a parenthesis that opens a subquery, or else any other parenthesis.
_PARENTHESES: Final = re.compile(r"\(SELECT |[()]")
#: The column that numbers the rows of a stage for its additions.
ROW_POSITION: Final = "row_position"


class Stage(NamedTuple):
    """A query whose rows become a table."""

    sql: str
    #: Queries over that table that each return more columns for it, in the order of ``ROW_POSITION``.
    additions: Sequence[str]

    @property
    def queries(self) -> tuple[str, ...]:
        return self.sql, *self.additions


def name_stage(number: int) -> str:
    """Return the name of the table that has the rows of a stage."""
    return f"stage{number}"


def is_worth_a_stage(sql: str) -> bool:
    """Return True if planning would become slow if more SELECTs were put around some SQL."""
    if sql.count("(SELECT ") < STAGE_DEPTH_MIN:
        return False
    # For each open parenthesis, ``depths`` has the number of SELECTs around it.
    depths, deepest = [0], 0
    for token in _PARENTHESES.findall(sql):
        if token == ")":
            depths.pop()
        else:
            opens_select = token != "("
            depths.append(depths[-1] + opens_select)
            deepest = max(deepest, depths[-1])
    return deepest >= STAGE_DEPTH_MAX or (deepest >= STAGE_DEPTH_MIN and deepest * len(sql) > STAGE_COST_MAX)


def may_end_input_early(relation: Relation, *, may_end_early: bool) -> bool:
    """Return True if an operator may stop before its input has ended. ``may_end_early`` says that of its reader.

    A join below it must not become a stage, which would compute all rows of a large table or an endless recursion.
    """
    match relation:
        case Limit() if relation.count is not None:
            return True
        # These read their whole input before they return a row, as does a window with keys, which has to sort.
        case Sort() | Aggregation():
            return False
        case WindowCalculation(items=items):
            windows = (item.expression for item in items if isinstance(item.expression, Window))
            return may_end_early and not any(window.partition_by or window.order_by for window in windows)
        case _:
            return may_end_early


@dataclass(frozen=True, slots=True, kw_only=True)
class StageRunner:
    """Runs the stages of one attempt of a fragment. Rows beyond ``held_bytes_max`` are kept in mapped files."""

    session: SessionContext
    parameters: dict[str, Any]
    status: FragmentStatus
    partitions: int
    held_bytes_max: int
    spill_path: Path

    def run(self, stages: Sequence[Stage]) -> None:
        """Register the rows of each stage until another one has read them. Raises Stopped and the engine's errors."""
        # The bytes of each registered stage that no later one has read yet.
        held: dict[str, int] = {}
        for number, stage in enumerate(stages):
            name = name_stage(number)
            room = self.held_bytes_max - sum(held.values())
            rows, size = self._query(stage.sql, room)
            # The SQL names an earlier stage as in `FROM stage0 AS t`. Once it has been read, its memory can be freed.
            for read in [read for read in held if f"{read} AS " in stage.sql]:
                self.session.deregister_table(read)
                del held[read]
            if stage.additions:
                self._register(name, _number_rows(rows))
                for sql in stage.additions:
                    added, added_size = self._query(sql, room - size)
                    size += added_size
                    for field, column in zip(added.schema, added.columns, strict=True):
                        rows = rows.append_column(field, column)
                self.session.deregister_table(name)
            self._register(name, rows)
            held[name] = size

    def _query(self, sql: str, bytes_max: int) -> tuple[pa.Table, int]:
        """Return the rows of a query, and the memory that they take."""
        frame = self.status.call_checked(partial(self.session.sql, sql, param_values=self.parameters))
        batches, size = _keep(_pull(frame, self.status), bytes_max, self.spill_path)
        return pa.Table.from_batches(batches, None if batches else frame.schema()), size

    def _register(self, name: str, rows: pa.Table) -> None:
        batches = rows.to_batches(self.status.batch_rows) or [pa.RecordBatch.from_pylist([], schema=rows.schema)]
        # The batches are dealt out in turn to the partitions, which the engine reads in parallel.
        partitions = min(self.partitions, len(batches))
        self.session.register_record_batches(name, [batches[at::partitions] for at in range(partitions)])


def _number_rows(rows: pa.Table) -> pa.Table:
    reserve("the rows of many windows", 8 * rows.num_rows)
    return rows.append_column(ROW_POSITION, pa.array(np.arange(rows.num_rows)))


def _pull(frame: Any, status: FragmentStatus) -> Iterator[pa.RecordBatch]:
    """Yield the batches of a query. The engine's blocking calls would not return while it sorts or groups."""
    import asyncio  # Only streams need it.

    stream = status.call_checked(open_stream, frame)

    async def receive() -> Any:
        pending = asyncio.ensure_future(anext(stream, None))
        # `wait` returns the finished tasks first, and there are none after a timeout.
        while not (await asyncio.wait([pending], timeout=_CHECK_INTERVAL_S))[0]:
            status.call_checked(lambda: None)  # This raises if the fragment was stopped.
        try:
            return pending.result()
        finally:
            # The traceback of the task's error refers to this call, so the variable would form a reference cycle.
            del pending

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        while (batch := runner.run(receive())) is not None:
            if (rows := status.call_checked(batch.to_pyarrow)).num_rows:
                yield compact(rows)


def _keep(batches: Iterator[pa.RecordBatch], bytes_max: int, spill_path: Path) -> tuple[list[pa.RecordBatch], int]:
    """Return all batches and the memory that they take. Those that exceed the limit are mapped from a deleted file."""
    kept, size = [], 0
    for batch in batches:
        if size + batch.get_total_buffer_size() > bytes_max:
            with tempfile.NamedTemporaryFile(dir=spill_path, prefix="stage-") as file:
                with pa.ipc.new_stream(file.name, batch.schema) as writer:
                    writer.write_batch(batch)
                    for later in batches:
                        writer.write_batch(later)
                kept += pa.ipc.open_stream(pa.memory_map(file.name))
            break
        kept.append(batch)
        size += batch.get_total_buffer_size()
    return kept, size
