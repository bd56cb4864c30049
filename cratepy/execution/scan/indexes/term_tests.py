"""Decides the conditions that only search for terms, by testing the stored chunks (:mod:`storage.read.term_search`).

The engine would have to read every column of a record, and put each object together, to find a word in one of them.

To *decide* a condition is to keep exactly the rows that pass it, so that the engine need not test it again. In a search
for "timeout" OR "refused", the second word is looked for only in the rows that lack the first. ``decide_terms`` tests a
bounded number of rows in one call, and ``decide_many_terms`` any number.
"""

from __future__ import annotations

import msgspec
import numpy as np

from cratepy import limits
from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.indexes.interface import Blocks, ScanRequest, Selection
from cratepy.execution.scan.indexes.term_conditions import (
    Combination,
    TermCondition,
    TermTest,
    has_terms,
    list_term_conditions,
)
from cratepy.execution.scan.pre_execution import PreExecution
from cratepy.model.settings.access_paths import AccessPath, is_closed
from cratepy.storage.read.scanning import LiveBlock


class TermTests(msgspec.Struct, frozen=True):
    """The conditions on terms that one execution of a scan tests in its blocks."""

    wanted: TermCondition
    #: One bit for each condition of the scan's filter that ``wanted`` includes.
    conditions: int
    uses_filters: bool

    def weigh(self, rows: BlockRows) -> int:
        """Return the cost of :meth:`select`, as a number of rows that are tested for one term."""
        return rows.row_count * len({test.finder for test in _list_tests(self.wanted) if test is not None})

    def select(self, rows: BlockRows) -> BlockRows:
        """Return those of one block's rows that pass."""
        if not self.conditions & ~rows.decided:
            return rows
        block = rows.block
        stored = block.stored_positions(np.arange(block.row_count) if rows.positions is None else rows.positions)
        among: np.ndarray = np.zeros(block.stored.row_count, bool)
        among[stored] = True
        return rows.keep(self._test(self.wanted, block, among)[stored], decided=self.conditions)

    def _test(self, condition: TermCondition, block: LiveBlock, among: np.ndarray) -> np.ndarray:
        """Return a mask of the rows in ``among`` that pass. An operand sees only the rows that are still undecided."""
        assert condition is not None
        if not among.any():
            return among
        if isinstance(condition, TermTest):
            return condition.finder.find_rows(block, condition.source, among, uses_filters=self.uses_filters)
        undecided = among
        for operand in condition.operands:
            passed = self._test(operand, block, undecided)
            undecided = passed if condition.operator == "and" else undecided & ~passed
        return among & ~undecided if condition.operator == "or" else undecided


def plan_term_tests(request: ScanRequest) -> TermTests | None:
    """Return the conditions to test, or None if there are none or the path is closed."""
    conditions = {bit: found for bit, found in list_term_conditions(request).items() if all(_list_tests(found))}
    if not conditions or is_closed(AccessPath.TERM_TESTS, request.context):
        return None
    uses_filters = not is_closed(AccessPath.WORD_FILTERS, request.context)
    # In `4007 service:api`, the one field comes first, so all columns are searched only in the rows that it leaves.
    ordered = sorted(conditions.values(), key=lambda condition: len(_list_tests(condition)))
    return TermTests(Combination("and", tuple(ordered)), sum(conditions), uses_filters)


def _list_tests(condition: TermCondition) -> list[TermTest | None]:
    if isinstance(condition, Combination):
        return [test for operand in condition.operands for test in _list_tests(operand)]
    return [condition]


def decide_terms(request: ScanRequest, given: Blocks) -> Blocks | None:
    """Test blocks until there are enough rows for a LIMIT. Of very many rows, the later ones are left untested."""
    if (tests := plan_term_tests(request)) is None:
        return None
    limit = request.find_limit(given.decided | tests.conditions)
    kept, kept_rows, tested_rows = list[BlockRows](), 0, 0
    for index, rows in enumerate(given.parts):
        if limit is not None and kept_rows >= limit:
            break
        if tested_rows >= limits.TERM_TEST_ROWS_MAX:
            return Selection([*kept, *given.parts[index:]])
        tested_rows += tests.weigh(rows)
        if (passed := tests.select(rows)).row_count:
            kept.append(passed)
            kept_rows += passed.row_count
    return Selection(kept, tests.conditions)


async def decide_many_terms(request: ScanRequest, given: Blocks, steps: PreExecution) -> Blocks | None:
    """Test any number of blocks. Between them, the statement can be cancelled and others get the thread."""
    if not has_terms(request) or (tests := await steps.workers.compute(plan_term_tests, request)) is None:
        return None
    tested = await steps.workers.compute_each(tests.select, given.parts)
    return Selection([rows for rows in tested if rows.row_count], tests.conditions)
