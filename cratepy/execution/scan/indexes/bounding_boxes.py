"""Decides a radius, ``within`` or ``intersects`` between a column and a constant, and an OR of such conditions.

For ``distance(position, $1) < 500``, only the points in the box around that circle get the exact test.

A scan calls ``choose_points`` and ``choose_shapes``. Each of its conditions has a *bit*, ``1 << index``. To *decide* a
condition is to keep exactly the rows that pass it, so that the engine need not test it again.

Nothing is stored, so the first search after a restart or a merge reads the whole column. Stored cells, as in CrateDB's
``geohash``, would need a new format and a rebuild of existing tables.

A *place* is a point or a shape, and a ``PlaceTest`` compares two of them. ``given.parts`` are the rows of each block
that earlier indexes have left, and ``given.decided`` has the bits that those have decided. The result is a narrower
``Selection``, or ``Declined`` with a reason, or None if the scan has no such condition. ``program.analyze`` computes
something once for a statement, and ``request.remember`` once for an execution.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from functools import partial, reduce
from typing import Final

import msgspec
import numpy as np

from cratepy import limits
from cratepy.errors import CrateError, SQLParseError
from cratepy.execution.scan.block_places import (
    find_points,
    find_shapes,
    find_stored_place,
    is_constant,
    read_points,
    read_shapes,
)
from cratepy.execution.scan.block_rows import BlockRows
from cratepy.execution.scan.indexes.interface import Blocks, ScanRequest, Selection
from cratepy.execution.scan.programs import ScanProgram
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.functions.scalar.geo.boxes import Boxes, bound_circles
from cratepy.functions.scalar.geo.points import measure_distances
from cratepy.functions.scalar.geo.shape_kernels import Shape, load_shape, read_places, relate, repeat_shape
from cratepy.model.plan.expressions import Expression, disjuncts
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.access_paths import Declined
from cratepy.plan_analysis.place_tests import PlaceTest, find_place_test
from cratepy.resources.work_budget import leave_event_loop
from cratepy.types.data_types import GEO_SHAPE

#: The shapes that are parsed and compared at a time, which bounds their memory.
TESTED_SHAPES_MAX: Final = 4_096

#: Returns those of the rows that pass a test, or None if it rules them all out at once.
_Search = Callable[[BlockRows], BlockRows | None]


class _ColumnTest(msgspec.Struct, frozen=True):
    test: PlaceTest
    #: Which of the test's places is the column.
    side: int
    source: str

    @property
    def has_shapes(self) -> bool:
        return self.test.places[self.side].value.type == GEO_SHAPE


class _Conditions(msgspec.Struct, frozen=True):
    """The alternatives of each condition, by its bit."""

    of_points: dict[int, list[_ColumnTest]]
    of_shapes: dict[int, list[_ColumnTest]]


def choose_points(request: ScanRequest, given: Blocks) -> Blocks | Declined | None:
    """Decide the conditions on columns of points."""
    conditions = request.program.analyze(_find_conditions).of_points
    # Points are cheap to test, so a piece is a whole block.
    return _decide(request, given, list(conditions), limits.SEGMENT_BLOCK_ROWS) if conditions else None


def choose_shapes(request: ScanRequest, given: Blocks) -> Blocks | Declined | None:
    """Decide the conditions on columns of shapes."""
    bits = [bit for bit in request.program.analyze(_find_conditions).of_shapes if not bit & given.decided]
    return _decide(request, given, bits, TESTED_SHAPES_MAX) if bits else None


def _find_conditions(program: ScanProgram) -> _Conditions:
    found = _Conditions({}, {})
    for index, condition in enumerate(program.conditions):
        alternatives = disjuncts(condition)
        tests = [test for part in alternatives if (test := _find_column_test(program, part))]
        # A condition can be decided only if every branch of its OR is such a test.
        if tests and len(tests) == len(alternatives):
            by_bit = found.of_shapes if any(test.has_shapes for test in tests) else found.of_points
            by_bit[1 << index] = tests
    return found


def _find_column_test(program: ScanProgram, condition: Expression) -> _ColumnTest | None:
    test = find_place_test(condition)
    if test is None or not (test.radius is None or is_constant(test.radius)):
        return None
    stored = find_stored_place(program, test.places)
    return None if stored is None else _ColumnTest(test, *stored)


def _decide(request: ScanRequest, given: Blocks, bits: Sequence[int], piece_rows: int) -> Blocks | Declined:
    """Return the rows that pass the conditions with these bits. Under a LIMIT, stop once there are enough."""
    # The constants could call such a function, which must not be evaluated on the event loop.
    if request.context.calls_user_functions:
        return Declined("the statement calls a user-defined function")
    if (searches := request.remember(_prepare_searches)) is None:
        return Declined("a constant cannot be computed")
    # Rows count towards a LIMIT only if nothing can reject them later: no full-text search, and no undecided condition.
    # `find_limit` returns None otherwise. The sum of distinct bits is their mask.
    has_text_search = request.program.plan.matches or request.text_matches
    limit = None if has_text_search else request.find_limit(given.decided | sum(bits))
    wanted = math.inf if limit is None else limit
    kept = []
    for part in given.parts:
        found = []
        rows: BlockRows | None
        for rows in [part] if limit is None else _list_pieces(part, piece_rows):
            if wanted <= 0:
                break
            try:
                # Each condition keeps the union of the rows that its branches find. None means that no row is left.
                for bit in bits:
                    rows = rows and _unite([search(rows) for search in searches[bit]])
            except SQLParseError:
                # Leave the error to the ordinary filter, in which another condition may rule out that row first.
                return Declined("two shapes cannot be compared")
            found.append(rows)
            wanted -= rows.row_count if rows else 0
        if (united := _unite(found)) is not None:
            kept.append(united)
    return Selection(kept, sum(bits))


def _list_pieces(rows: BlockRows, size: int) -> list[BlockRows]:
    """Cut the rows into pieces, after each of which a LIMIT can end the search."""
    if (count := rows.row_count) <= size:
        return [rows]
    return [rows.take(np.arange(start, min(start + size, count))) for start in range(0, count, size)]


def _unite(selections: Sequence[BlockRows | None]) -> BlockRows | None:
    """Return the union of some selections from one block, or None if it is empty."""
    found = [rows for rows in selections if rows is not None and rows.row_count]
    positions = [rows.positions for rows in found if rows.positions is not None]
    return found[0].with_positions(reduce(np.union1d, positions)) if found else None


def _prepare_searches(request: ScanRequest) -> dict[int, list[_Search]] | None:
    conditions = request.program.analyze(_find_conditions)
    try:
        return {
            bit: [search for test in tests if (search := _prepare_search(test, request.context))]
            for bit, tests in (conditions.of_points | conditions.of_shapes).items()
        }
    except CrateError:
        return None


def _prepare_search(column: _ColumnTest, context: StatementContext) -> _Search | None:
    """Return the search for the constants of this execution, or None if one of them is NULL."""
    test, place = column.test, column.test.places[1 - column.side]
    if test.radius is None:
        leave_event_loop()  # A shape can take any time to parse, so this moves the scan to a worker thread.
    value = evaluate_expression(place.value, NO_COLUMNS, context)
    if value is None:
        return None
    if test.radius is None:
        # The test is `within` or `intersects`. A constant point is a list, and is written as GeoJSON like any shape.
        text = msgspec.json.encode({"coordinates": value, "type": "Point"} if isinstance(value, list) else value)
        shape = load_shape(text.decode(), is_split=place.is_split)
        return partial(_search_shapes if column.has_shapes else _search_area, column, shape)
    if (radius := evaluate_expression(test.radius, NO_COLUMNS, context)) is None:
        return None
    # `unit_m` converts the radius to metres, as for `distance(a, b) / 1000 < 5`.
    box = tuple(bound_circles(value, radius * test.unit_m).tolist())
    return partial(_search_circle, column, value, radius, box)


def _search_circle(
    column: _ColumnTest, centre: list[float], radius: float, box: Boxes, rows: BlockRows
) -> BlockRows | None:
    """Return the rows whose point is within a radius of the centre."""
    if (near := find_points(rows, column.source, box)) is None:
        return None
    return near.keep(column.test.is_near(measure_distances(read_points(near, column.source), centre), radius))


def _search_area(column: _ColumnTest, shape: Shape, rows: BlockRows) -> BlockRows | None:
    """Return the rows whose point lies in a constant shape."""
    near = find_points(rows, column.source, shape.box)
    return near and near.keep(shape.planar.covered_points(*read_points(near, column.source)))


def _search_shapes(column: _ColumnTest, shape: Shape, rows: BlockRows) -> BlockRows | None:
    """Return the rows whose shape passes the test with a constant one."""
    is_split = column.test.places[column.side].is_split
    if (near := find_shapes(rows, column.source, shape.box, is_split=is_split)) is None:
        return None
    texts, masks = read_shapes(near, column.source), []
    for start in range(0, len(texts), TESTED_SHAPES_MAX):
        piece = texts.slice(start, TESTED_SHAPES_MAX)
        places = read_places(piece, is_split=is_split), repeat_shape(shape, len(piece))
        masks.append(relate(column.test.function, places[column.side], places[1 - column.side]))
    return near.keep(np.concatenate(masks))
