"""Applies PromQL's operators to the cells of two vectors in which at least one side has a native histogram."""

from __future__ import annotations

import numpy as np

from cratepy.functions.promql import histograms, trimming
from cratepy.functions.promql.arrays import chunks
from cratepy.functions.promql.histograms import HistogramCells, Histograms
from cratepy.functions.promql.series import Context, Vector


def complete(
    operator: str, left: Vector, right: Vector, floats: Vector, context: Context, *, returns_bool: bool
) -> Vector:
    """Add the results for histograms to those for floats. A pair of types that the operator lacks has no result."""
    shape = floats.values.shape
    both = histograms.concat_cells([left.histograms, right.histograms], [shape, shape])
    assert both is not None
    table, (left_slots, right_slots) = both.table, both.slots.reshape(2, -1)
    values, present = floats.values.flatten(), floats.present.flatten()
    tables, base = list[Histograms](), 0
    slots: np.ndarray = np.full(len(values), -1, np.int64)
    for types, is_pair in (
        (("histogram", "histogram"), (left_slots >= 0) & (right_slots >= 0)),
        (("histogram", "float"), (left_slots >= 0) & right.present.ravel()),
        (("float", "histogram"), left.present.ravel() & (right_slots >= 0)),
    ):
        pairs = is_pair.nonzero()[0]
        for some in chunks(len(pairs), cells_each=1 + int(np.diff(table.offsets).max(initial=0))):
            context.check()
            cells = pairs[some]
            match operator, *types:
                case "+" | "-", "histogram", "histogram":
                    sign = 1 if operator == "+" else -1
                    sums, is_valid = histograms.combine_pairs(
                        table, left=left_slots[cells], right=right_slots[cells], sign=sign
                    )
                    if not is_valid.all():
                        context.warn(f"incompatible bucket layout encountered for binary operator {operator}")
                    cells, result = cells[is_valid], histograms.take(sums, is_valid.nonzero()[0])
                case "==" | "!=", "histogram", "histogram":
                    is_equal = histograms.are_equal(table, left=left_slots[cells], right=right_slots[cells])
                    holds = is_equal == (operator == "==")
                    if returns_bool:
                        values[cells], present[cells] = holds, True
                        continue
                    cells, result = cells[holds], histograms.take(table, left_slots[cells[holds]])
                case "*" | "/", "histogram", "float":
                    operation = np.multiply if operator == "*" else np.divide
                    terms = histograms.take(table, left_slots[cells])
                    result = histograms.scaled(terms, right.values.flat[cells], operation)
                case "</" | ">/", "histogram", "float":
                    terms = histograms.take(table, left_slots[cells])
                    result = trimming.trim(terms, right.values.flat[cells], keeps_lower=operator == "</")
                case "*", "float", "histogram":
                    result = histograms.scaled(histograms.take(table, right_slots[cells]), left.values.flat[cells])
                case _:
                    context.inform(
                        f'incompatible sample types encountered for binary operator "{operator}": '
                        f"{types[0]} {operator} {types[1]}"
                    )
                    break
            context.reserve(result.nbytes)
            slots[cells] = base + np.arange(len(result))
            tables.append(result)
            base += len(result)
    found = HistogramCells(slots.reshape(shape), histograms.concat(tables)) if base else None
    return Vector(floats.labels, values.reshape(shape), present.reshape(shape), found)
