"""Narrows a scan below ``ORDER BY distance(position, $1) LIMIT 10`` to the nearest points, with their ties.

A sample of the rows suggests a radius that holds enough points. The radius grows until enough of those within it pass
the filter. No point outside of it can then be among the first.

For ``LIMIT 10`` among a million rows, every thousandth row is sampled. The radii are the distances of the nearest
sampled point, then of the 6th, the 36th and the 216th. Each round finds the points in the bounding box of the circle,
drops those in its corners, and tests the filter on the rest.

``scan.decided`` is a mask with a bit for each condition that the engine need not test again. A function returns
``Declined`` to give up with a reason. ``run_path`` notes that reason and returns None, so that all rows are kept.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec
import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.rows.batch_expressions import evaluate_on_arrays
from cratepy.execution.scan.block_places import find_points, find_stored_place, read_points
from cratepy.execution.scan.block_rows import BlockRows, read_all, row_count
from cratepy.execution.scan.block_scan import BlockScan
from cratepy.execution.scan.programs import ScanProgram
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression, limit_end
from cratepy.functions.kernel_utils import to_mask
from cratepy.functions.scalar.geo.boxes import bound_circles
from cratepy.functions.scalar.geo.points import measure_distances
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.relations import Item, Limit, Project, Sort
from cratepy.model.plan.walk import column_ids, substitute
from cratepy.model.settings.access_paths import AccessPath, Declined, pays, run_path
from cratepy.plan_analysis.place_tests import find_distance
from cratepy.resources import bulk
from cratepy.resources.work_budget import leave_event_loop

#: The points that a round may hold. With more, the engine sorts all rows, which needs no memory for each.
NEAREST_CANDIDATES_MAX: Final = 2_000_000
#: Fewer rows than this, beyond those that are wanted, are sorted faster than they are searched.
_SPARE_ROWS_MIN: Final = 1_000
#: Each radius holds about this many times the points of the one before.
_GROWTH: Final = 6


class _Order(msgspec.Struct, frozen=True):
    """The stored column of points, the constant point, the metres in a unit of the sort key, and the LIMIT.

    ``unit_m`` is 1000 for ``ORDER BY distance(position, $1) / 1000``.
    """

    source: str
    centre: Expression
    unit_m: float
    limit: Limit


def keep_nearest_points(scan: BlockScan, blocks: Sequence[BlockRows]) -> Sequence[BlockRows]:
    """Return those of the rows that the indexes have left which may be among the first."""
    order = scan.program.analyze(_find_order)  # This is computed once for each plan.
    if order is None or not blocks or scan.program.plan.matches:
        return blocks
    return run_path(AccessPath.BOUNDING_BOXES, scan.context, _search, scan, blocks, order) or blocks


def _find_order(program: ScanProgram) -> _Order | None:
    """Return the order if the operators above the scan keep the rows that are nearest to a constant point."""
    match program.parents:
        case [Sort(_, (key, *_)), Limit() as limit, *_]:
            value = key.expression
        case [Project(_, items), Sort(_, (key, *_)), Limit() as limit, *_]:
            value = substitute(key.expression, {item.id: item.expression for item in items})
        case _:
            return None
    if key.is_descending or key.nulls_first or (found := find_distance(value)) is None:
        return None
    places, unit_m = found
    stored = find_stored_place(program, places)
    if stored is None:
        return None
    # ``places`` are the two arguments of ``distance``. The one at ``side`` is the column, and the other the centre.
    side, source = stored
    return _Order(source, places[1 - side].value, unit_m, limit)


def _search(scan: BlockScan, blocks: Sequence[BlockRows], order: _Order) -> list[BlockRows] | Declined:
    context = scan.context
    if context.calls_user_functions:
        return Declined("the statement calls a user-defined function")
    try:
        count = limit_end(order.limit, context) or 0
        centre = evaluate_expression(order.centre, NO_COLUMNS, context)
    except CrateError:
        return Declined("a constant cannot be computed")
    total = row_count(blocks)
    if centre is None or not 0 < count < total or not pays(context, total > 2 * count + _SPARE_ROWS_MIN):
        return Declined("few rows could be left out")
    for radius in _list_radii(blocks, order.source, centre, count):
        box = tuple(bound_circles(centre, radius).tolist())
        near = [found for rows in blocks if (found := find_points(rows, order.source, box))]
        if not 0 < row_count(near) <= NEAREST_CANDIDATES_MAX:
            break
        distances = _measure(near, order.source, centre) / order.unit_m
        is_inside = distances <= radius / order.unit_m
        near, distances = _keep(near, is_inside), distances[is_inside]
        if isinstance(passes := _test_filter(scan, near), Declined):
            return passes
        if passes.sum() >= count:
            scan.decided = scan.program.all_conditions
            # This is the distance of the last wanted row.
            cutoff = np.partition(distances[passes], count - 1)[count - 1]
            return _keep(near, passes & (distances <= cutoff))
    return Declined("too few of the nearer points pass the filter")


def _list_radii(blocks: Sequence[BlockRows], source: str, centre: list[float], count: int) -> Iterator[float]:
    """Yield growing distances of sampled points. They stop at half of the points, where a search no longer pays."""
    step = math.isqrt(row_count(blocks))
    sampled = [rows.take(np.arange(0, rows.row_count, step)) for rows in blocks]
    sample = np.sort(_measure(sampled, source, centre))
    # Each sampled point stands for ``step`` rows, so the first radius should hold twice the wanted ones.
    rank = 2 * count // step + 1
    # NaN, which stands for a row without a distance, sorts last.
    while 2 * rank <= len(sample) and not math.isnan(sample[rank - 1]):
        yield float(sample[rank - 1])
        rank *= _GROWTH


def _measure(blocks: Sequence[BlockRows], source: str, centre: list[float]) -> np.ndarray:
    return measure_distances(np.concatenate([read_points(rows, source) for rows in blocks], axis=1), centre)


def _keep(blocks: Sequence[BlockRows], mask: np.ndarray) -> list[BlockRows]:
    """Apply a mask that runs through all the blocks."""
    parts = np.split(mask, np.cumsum([rows.row_count for rows in blocks[:-1]], dtype=np.int64))
    return [rows.keep(part) for rows, part in zip(blocks, parts, strict=True) if part.any()]


def _test_filter(scan: BlockScan, blocks: Sequence[BlockRows]) -> np.ndarray | Declined:
    """Return a mask of the rows that pass the conditions which no index has decided."""
    rest = scan.program.narrow(scan.decided)
    if rest.plan.filter is None or not blocks:
        return np.ones(row_count(blocks), bool)
    ids = column_ids(rest.plan.filter)
    # Only the filter's columns are read. If it has none, any one column gives the batches their length.
    columns = tuple(column for column in rest.plan.columns if column.id in ids) or rest.plan.columns[:1]
    schema = pa.schema([rest.schema.field(f"c{column.id}") for column in columns])
    narrow = [msgspec.structs.replace(rows, columns=columns, schema=schema) for rows in blocks]
    if row_count(narrow) > limits.EAGER_SCAN_ROWS_MAX or sum(rows.wide_bytes() for rows in narrow) > bulk.run_bytes():
        return Declined("too many rows would have to be tested")
    if scan.program.costly_conditions & ~scan.decided:
        leave_event_loop()  # On the event loop, this raises NeedsWorkerThread.
    masks = []
    for batch in read_all(narrow):
        found = evaluate_on_arrays((Item(0, "", rest.plan.filter),), batch, scan.context)
        if isinstance(found, Declined):
            return found
        masks.append(to_mask(found.column(0).cast(pa.bool_())))
    return np.concatenate(masks)
