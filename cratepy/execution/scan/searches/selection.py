"""Tests conditions on a set of one shard's rows, whether they are comparisons, MATCH or ``knn_match``.

Each test gets a bitmap of rows and returns those that pass, so the caller chooses what comes first: the best hits of a
text, the cheapest rows, or all rows. A test reads only its own columns, and only for the rows that it gets.

A *text* is a MATCH predicate, which is *required* if every row of the result has to satisfy it. A *flag* is the Boolean
column that stands for a MATCH or a ``knn_match`` in other conditions (:mod:`.conditions`). For
``MATCH(a, 'x') OR n > 5``, the text index is asked first, and ``n`` is read only for the rows that it has not found.
:mod:`.reading` is the caller.

A condition is *decided* once all of ``rows`` are known to pass it. A set of conditions, such as ``decided`` or
``skipped``, is a mask with the bit ``1 << index`` for each. The *comparisons* are those such as ``n > 5``, which NumPy
tests cheaply, and *term tests* look for words in stored values without a text index. ``search`` is the shard's text
search, if the scan has a MATCH, and ``numbering`` converts between bitmaps and the rows of blocks.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from typing import Final

import numpy as np
import pyarrow as pa
from pyroaring import BitMap

from cratepy import limits
from cratepy.execution.batches import batch_of
from cratepy.execution.engine.engine import Engine
from cratepy.execution.rows.batch_expressions import evaluate_items
from cratepy.execution.scan.block_rows import CELL_ROWS_MAX, BlockRows, find_decided, read_column, row_count
from cratepy.execution.scan.indexes.comparisons import Comparisons, plan_comparisons
from cratepy.execution.scan.indexes.interface import ScanRequest
from cratepy.execution.scan.indexes.term_tests import plan_term_tests
from cratepy.execution.scan.searches.conditions import SearchPlan
from cratepy.execution.scan.searches.numbering import RowNumbering
from cratepy.model.plan.expressions import TRUE, Call, Column, Expression, Literal, conjuncts, disjuncts
from cratepy.model.plan.relations import NEAREST, Item, ScanColumn, TextMatch
from cratepy.model.plan.walk import column_ids
from cratepy.storage.text.row_search import (
    FEW_HITS,
    NO_SCORED_ROWS,
    RowSearch,
    ScoredRows,
    look_up_scores,
    to_bitmap,
    to_numbers,
)
from cratepy.types.arrow import arrow_type

#: A comparison tests about this many rows in the time that the text index takes to list one hit.
COMPARED_ROWS_PER_HIT: Final = 128
#: The columns that hold a whole row as JSON.
_DOCUMENTS: Final = ("_doc", "_raw")


class ShardSelection:
    """One execution of a search on one shard. Its methods raise the errors of the conditions, and ShardFailed."""

    def __init__(
        self, request: ScanRequest, blocks: Sequence[BlockRows], search: RowSearch | None, engine: Engine
    ) -> None:
        self._request, self._engine = request, engine
        self.plan = request.program.analyze(SearchPlan)
        self.search = search
        self.numbering = RowNumbering(blocks, search)
        #: The conditions that all of ``rows`` pass.
        self.decided = find_decided(blocks)
        #: The result of each ``knn_match``, by its source.
        self.neighbours: dict[str, ScoredRows] = {}
        #: The rows that have reached the filter.
        self.tested = BitMap()
        self._has_applied_texts = not self.plan.required_texts
        #: The scores that the text index has given so far, and the rows that have one.
        self._scores = NO_SCORED_ROWS
        self._scored = BitMap()

    @cached_property
    def rows(self) -> BitMap:
        """Return the rows that may be in the result."""
        return self.numbering.join(self.numbering.blocks)

    @cached_property
    def comparisons(self) -> Comparisons:
        return plan_comparisons(self._request, self.numbering.blocks) or Comparisons(self._request.context)

    @property
    def is_filtered(self) -> bool:
        """Return True if all conditions are decided."""
        return self._request.is_filter_decided(self.decided)

    # --- narrowing all rows ------------------------------------------------------------------------------------------

    def try_comparisons(self) -> int:
        """Return how many rows pass the comparisons. The others are dropped only if that pays for a new bitmap."""
        if self.is_filtered or not self.comparisons.conditions & ~self.decided:
            return len(self.rows)
        blocks = list(map(self.comparisons.select, self.numbering.split(self.rows)))
        # A new bitmap pays if at most a third of the rows are left.
        if 3 * row_count(blocks) <= len(self.rows):
            self.rows = self.numbering.join(blocks)
            self.decided |= self.comparisons.conditions
        return row_count(blocks)

    def apply_required_texts(self, *, needs_all_scores: bool) -> None:
        """Keep the rows that match. If the hits are many, the comparisons come first, so that fewer are listed."""
        if self._has_applied_texts or self.search is None or not self.rows:
            return
        hits = self.search.count_required()
        if len(self.rows) <= hits * COMPARED_ROWS_PER_HIT:
            self.try_comparisons()
        self.rows = self.select_required(self.rows, with_scores=needs_all_scores or hits <= FEW_HITS)
        self._has_applied_texts = True

    # --- testing some rows -------------------------------------------------------------------------------------------

    def select_required(self, among: BitMap, *, with_scores: bool) -> BitMap:
        """Return the rows that match all required texts. ``with_scores`` saves a second search for their scores."""
        if self._has_applied_texts or self.search is None or not among:
            return among
        if with_scores and self.plan.score_ids:
            return self.add_scores(self.search.score(among)) & among
        return self.search.select(among)

    def filter(self, among: BitMap, *, skipped: int = 0) -> BitMap:
        """Return the rows that pass the scan's conditions, except those in the mask ``skipped``.

        The rows must match the required texts.
        """
        self.tested |= among
        if not among or self._request.is_filter_decided(skipped | self.decided):
            return among
        blocks = self.numbering.split(among)
        return self.numbering.join(self.filter_blocks(blocks, self._request.program.conditions, skipped=skipped))

    def filter_blocks(
        self, blocks: Iterable[BlockRows], conditions: Sequence[Expression], *, skipped: int = 0
    ) -> list[BlockRows]:
        """Return the rows of some blocks that pass ``conditions``, except those that are decided or ``skipped``.

        ``conditions`` has an entry for each of the scan's conditions, so that the same masks apply. It is that
        condition, or the weaker form that the candidates of a ``knn_match`` have to pass.
        """
        skipped |= self.decided
        # The two cheap kinds of tests come first. Each decides the conditions in its own mask.
        for tests in (self.comparisons, self._request.remember(plan_term_tests)):
            if tests is not None and tests.conditions & ~skipped:
                blocks = map(tests.select, blocks)
                skipped |= tests.conditions
        kept = [rows for rows in blocks if rows.row_count]
        for index, condition in enumerate(conditions):
            for part in () if skipped >> index & 1 else conjuncts(condition):
                if part != TRUE:
                    kept = self._test_blocks(part, kept)
        return kept

    def _test_blocks(self, condition: Expression, blocks: Sequence[BlockRows]) -> list[BlockRows]:
        ids = column_ids(condition)
        if not ids.isdisjoint([*self.plan.flags, *self.plan.score_ids]):
            # Flags and scores are not stored in blocks, so such a condition is tested on a bitmap.
            return list(self.numbering.split(self._select(condition, self.numbering.join(blocks))))
        columns, kept = [self.plan.columns[key] for key in sorted(ids)], []
        for group in _group_blocks(blocks):
            batch = _make_batch(columns, [self._read_column(column, group) for column in columns], row_count(group))
            mask = np.asarray(self._evaluate_batch(condition, batch).fill_null(False))
            for rows in group:
                kept.append(rows.keep(mask[: rows.row_count]))
                mask = mask[rows.row_count :]
        return [rows for rows in kept if rows.row_count]

    def _select(self, condition: Expression, among: BitMap) -> BitMap:
        """Return the rows for which a condition is true. An operand sees only the rows that are still undecided."""
        flags = self.plan.flags
        if not among:
            return among
        match condition:
            case Literal(value=value):
                return among if value else BitMap()
            case Column(id=key) if key in flags:
                return self._select_flagged(flags[key], among)
            case Call("op_not", (Column(id=key),)) if key in flags:
                return among - self._select_flagged(flags[key], among)
            case Call("op_and"):
                for operand in conjuncts(condition):
                    among = self._select(operand, among)
                return among
            case Call("op_or") if not column_ids(condition).isdisjoint(flags):
                undecided = among
                for operand in disjuncts(condition):
                    undecided = undecided - self._select(operand, undecided)
                return among - undecided
        # Any other condition is evaluated for each row, and NULL counts as false.
        masks = [np.asarray(values.fill_null(False)) for values in self.evaluate(condition, among)]
        return to_bitmap(to_numbers(among)[np.concatenate(masks)])

    def _select_flagged(self, match: TextMatch, among: BitMap) -> BitMap:
        """Return the rows whose flag is true. A required predicate has been applied already, so all rows pass it."""
        if match.is_required:
            return among
        if match.kind == NEAREST:
            return among & to_bitmap(self.neighbours[match.source].numbers)
        assert self.search is not None
        return self.search.select(among, self.plan.texts.index(match))

    # --- scores and columns ------------------------------------------------------------------------------------------

    def add_scores(self, found: ScoredRows) -> BitMap:
        """Remember the scores that the text index has given to some rows, and return those rows."""
        rows = to_bitmap(found.numbers)
        if not self._scored.issubset(rows):
            # Merge the old scores into the new ones, in the order of the rows and with one score for each.
            numbers, firsts = np.unique(np.concatenate([found.numbers, self._scores.numbers]), return_index=True)
            found = ScoredRows(numbers, np.concatenate([found.scores, self._scores.scores])[firsts])
        self._scores = found
        self._scored |= rows
        return rows

    def compute_scores(self, rows: BitMap) -> np.ndarray:
        """Return ``_score`` of some rows that match the required texts."""
        if self.search is not None and (unscored := rows - self._scored):
            self.add_scores(self.search.score(unscored))
        numbers = to_numbers(rows)
        scores = look_up_scores(self._scores, numbers)
        for neighbours in self.neighbours.values():
            scores += look_up_scores(neighbours, numbers)
        return scores

    def evaluate(self, expression: Expression, rows: BitMap) -> Iterator[pa.Array]:
        """Yield the values of an expression for some rows, in their order."""
        for batch in self.read([self.plan.columns[key] for key in sorted(column_ids(expression))], rows):
            yield self._evaluate_batch(expression, batch)

    def _evaluate_batch(self, expression: Expression, batch: pa.RecordBatch) -> pa.Array:
        if not isinstance(expression, Column):
            batch = evaluate_items(self._engine, (Item(0, "", expression),), batch, self._request.context)
        return batch.column(0)

    def read(self, columns: Sequence[ScanColumn], rows: BitMap) -> Iterator[pa.RecordBatch]:
        """Yield columns of some rows: one batch for each block, or a single one for a few rows."""
        if not rows:
            return
        computed = [self.compute_column(column, rows) for column in columns]
        start = 0
        for group in _group_blocks(list(self.numbering.split(rows))):
            count = row_count(group)
            arrays = [
                self._read_column(column, group) if whole is None else whole.slice(start, count)
                for column, whole in zip(columns, computed, strict=True)
            ]
            yield _make_batch(columns, arrays, count)
            start += count

    def compute_column(self, column: ScanColumn, rows: BitMap) -> pa.Array | None:
        """Return a score or a flag, or None for any other column."""
        if column.id in self.plan.score_ids:
            return pa.array(self.compute_scores(rows))
        if column.id not in self.plan.flags:
            return None
        flags: np.ndarray = np.zeros(len(rows), bool)
        flagged = self._select_flagged(self.plan.flags[column.id], rows)
        flags[to_numbers(rows).searchsorted(to_numbers(flagged))] = True
        return pa.array(flags)

    def _read_column(self, column: ScanColumn, blocks: Sequence[BlockRows]) -> pa.Array:
        if column.source not in _DOCUMENTS or self.search is None:
            return read_column(blocks, column, row_count(blocks))
        # A block would build the documents of all its rows, so those of selected rows are read through the search.
        source, read = column.source, self.search.read_documents
        return pa.concat_arrays(
            [
                rows.column(source) if rows.positions is None else read(source, rows.block, rows.positions)
                for rows in blocks
            ]
        )


def read_rows(columns: Sequence[ScanColumn], found: Sequence[tuple[ShardSelection, BitMap]]) -> list[pa.RecordBatch]:
    """Read some rows of each shard. A few go into one batch, because an array costs more than its values."""
    count = sum(len(rows) for _, rows in found)
    if not 0 < count <= CELL_ROWS_MAX or any(column.source in _DOCUMENTS for column in columns):
        return [batch for selection, rows in found for batch in selection.read(columns, rows)]
    blocks, arrays = [block for selection, rows in found for block in selection.numbering.split(rows)], []
    for column in columns:
        parts = [selection.compute_column(column, rows) for selection, rows in found if rows]
        arrays.append(read_column(blocks, column, count) if parts[0] is None else pa.concat_arrays(parts))
    return [_make_batch(columns, arrays, count)]


def _group_blocks(blocks: Sequence[BlockRows]) -> list[Sequence[BlockRows]]:
    """Return the blocks of each batch: all together if they have few rows, and otherwise each alone."""
    return [blocks] if 0 < row_count(blocks) <= limits.LEADING_ROWS_MAX else [[rows] for rows in blocks]


def _make_batch(columns: Sequence[ScanColumn], arrays: list[pa.Array], count: int) -> pa.RecordBatch:
    return batch_of(pa.schema([(f"c{column.id}", arrow_type(column.type)) for column in columns]), arrays, count)
