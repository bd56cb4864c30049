"""Starts a node that computes everything twice, in Python and in the engine.

Usage: ``python -m tests.corpus.executors REPORT python -m cratepy …``. cratepy evaluates operators, constant rows and
write expressions in Python for few rows, and in the engine for many. This node answers as usual, but also has the
engine compute the same result. Each statement whose values, types, order or errors differ becomes a line of the report.
"""

from __future__ import annotations

import json
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final

import pyarrow as pa
import trio

from cratepy.errors import CrateError
from cratepy.execution import fast_path, local_operators
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.external import service
from cratepy.execution.rows import executor
from cratepy.execution.rows.batch_expressions import evaluate_items
from cratepy.execution.rows.executor import Input, RowInput, Rows, rows_of_batch
from cratepy.execution.scan import key_reads
from cratepy.execution.scan.searches import selection
from cratepy.execution.writes.rows import row_expressions
from cratepy.limits import MIB
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import (
    Aggregation,
    Filter,
    Item,
    Join,
    Limit,
    OutputColumn,
    Project,
    Relation,
    output_columns,
)
from cratepy.server.cli import main

#: The limit of values computed in Python. It is higher than usual, so that larger queries are computed twice too.
VALUES_MAX: Final = 50_000
#: The number of rows at which the engine takes over the expressions of a write.
ENGINE_ROWS: Final = 300

Outcome = Rows | CrateError


class BothExecutors:
    """Replacements for cratepy's functions that compare both executors. They may be called on any thread."""

    def __init__(self, report: Path) -> None:
        self._report = report.open("a", encoding="utf-8", buffering=1)
        self._engine = Engine(memory_bytes=64 * MIB, spill_path=Path(tempfile.mkdtemp()), partitions=1)
        self._thread = ThreadPoolExecutor(1)
        self._few_rows = executor.try_run_in_python

    def begin(self) -> None:
        """Patch the replacements into the modules that call the original functions."""
        for holder in (local_operators, key_reads, fast_path):
            assert hasattr(holder, "try_run_in_python"), f"{holder} calls try_run_in_python no more"
            holder.try_run_in_python = self.try_run_in_python  # type: ignore[attr-defined]
        for holder in (row_expressions, selection, service):
            assert hasattr(holder, "evaluate_items"), f"{holder} calls evaluate_items no more"
            holder.evaluate_items = self.evaluate  # type: ignore[attr-defined]

    def try_run_in_python(
        self, relation: Relation, inputs: Sequence[Input], context: StatementContext, **options: Any
    ) -> Rows | None:
        python = _outcome(lambda: self._few_rows(relation, inputs, context, values_max=VALUES_MAX))
        if python is not None:
            given = [one.to_fragment_input() if isinstance(one, RowInput) else one for one in inputs]
            engine = self._by_engine(relation, given, context)
            if isinstance(python, list) and isinstance(engine, list) and _has_no_order(relation):
                python, engine = sorted(python, key=repr), sorted(engine, key=repr)
            self._compare(python, engine, context)
        return self._few_rows(relation, inputs, context, **options)

    def evaluate(
        self, engine: Engine, items: tuple[Item, ...], batch: pa.RecordBatch, context: StatementContext
    ) -> pa.RecordBatch:
        """Evaluate the items, and compare with the same rows repeated until there are enough for the others."""
        columns = [OutputColumn(item.id, item.name, item.expression.type) for item in items]

        def rows(evaluate: Callable[..., pa.RecordBatch], given: pa.RecordBatch) -> Rows:
            return list(rows_of_batch(evaluate(engine, items, given, context), columns))[: batch.num_rows]

        if 0 < batch.num_rows < ENGINE_ROWS:
            copies = -(-ENGINE_ROWS // batch.num_rows)
            (many,) = pa.Table.from_batches([batch] * copies).combine_chunks().to_batches()
            by_engine = _outcome(partial(rows, Engine.evaluate, many))
            self._compare(_outcome(partial(rows, Engine.evaluate, batch)), by_engine, context)
            self._compare(_outcome(partial(rows, evaluate_items, many)), by_engine, context)
        return evaluate_items(engine, items, batch, context)

    def _by_engine(self, relation: Relation, inputs: Sequence[FragmentInput], context: StatementContext) -> Outcome:
        async def run() -> Rows:
            batches = await self._engine.run_small(relation, inputs, context)
            return [row for batch in batches for row in rows_of_batch(batch, output_columns(relation))]

        try:
            return self._thread.submit(trio.run, run).result()
        except CrateError as error:
            return error

    def _compare(self, python: Outcome | None, engine: Outcome | None, context: StatementContext) -> None:
        if _shown(python) != _shown(engine):
            difference = f"Python computes {_shown(python)}, the engine {_shown(engine)}"
            line = {"schemas": context.search_path, "sql": context.text, "difference": difference}
            self._report.write(json.dumps(line) + "\n")


def _has_no_order(relation: Relation) -> bool:
    """Return True for the rows of a join or of groups that nothing sorts."""
    while isinstance(relation, Project | Filter | Limit):
        relation = relation.child
    return isinstance(relation, Join | Aggregation)


def _outcome(compute: Callable[[], Rows | None]) -> Outcome | None:
    try:
        return compute()
    except CrateError as error:
        return error


def _shown(outcome: Outcome | None) -> str:
    """Format an outcome so that the types of its values are visible."""
    return repr(outcome)


def differences(report: Path, schema: str) -> Iterator[tuple[str, str]]:
    """Yield each statement of this schema whose executors disagreed, with the difference."""
    for text in report.read_text(encoding="utf-8").splitlines():
        line = json.loads(text)
        if schema in line["schemas"]:
            yield line["sql"], line["difference"]


if __name__ == "__main__":
    BothExecutors(Path(sys.argv[1])).begin()
    # Drop the arguments before "cratepy", which are the usual command that starts a node.
    sys.argv = sys.argv[sys.argv.index("cratepy") :]
    sys.exit(main())
