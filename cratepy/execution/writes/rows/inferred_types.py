"""Stores values in a column whose types were inferred: keeps each value, widens the type, or rejects the row.

A type is *inferred* if it was taken from the first values instead of being declared. An inferred bigint column stores 2
as it is, becomes double precision for 2.5, and rejects ``'abc'``. Start at ``InferredTypeTracker.convert_or_widen``.
Throughout, ``keys`` is a path inside an object column, and ``()`` is the column itself.

:mod:`cratepy.functions.exact_values` decides whether a type holds a value, and this module adds the rules that depend
on the table. One column cannot hold both an integer beyond 2**53 and a fraction. Each is registered with the master
before the row is written: the integer in the column's ``large_integers``, and the fraction as a wider type. The master
accepts whichever comes first, so no race between writers can round an integer.
"""

from __future__ import annotations

from collections.abc import Sequence
from types import NoneType
from typing import Any, Final

import pyarrow as pa

from cratepy.errors import ConversionError, CrateError, Obstacle
from cratepy.execution.column_values import (
    ValueConverter,
    all_exact,
    column_of_values,
    evaluate_constants,
    value_converter,
)
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.row_block import RowBlock, TargetValues
from cratepy.functions.exact_values import (
    EXACT_INTEGER_MAX,
    NeedsDigits,
    NeedsDouble,
    ValueChanged,
    changed_value_error,
    has_large_integer,
    has_raw_form,
    holds_large_integers,
    keep_value,
    raw_value,
    read_string,
    respell,
    respelling_warning,
)
from cratepy.model.catalog.inferred_types import (
    find_widening_obstacle,
    is_inferred_at,
    takes_raw_values,
    types_by_keys,
    widen,
    widen_numeric,
)
from cratepy.model.catalog.kept_conflicts import keeps_conflicts
from cratepy.model.catalog.schema import ColumnDefinition, Keys
from cratepy.model.plan.expressions import Expression, Parameter
from cratepy.model.plan.plans import InsertPlan, StatementContext
from cratepy.protocols.node.capabilities import Capability
from cratepy.types.arrow import arrow_type, from_arrow, stored_type, to_arrow
from cratepy.types.casts import JSON_SCALAR_TYPES, has_time_form
from cratepy.types.data_types import DataType, TypeKind, innermost, is_undetermined, with_element
from cratepy.types.input_casts import ARROW_ERRORS

#: The warnings about converted values that one statement gives.
WRITE_WARNINGS_MAX: Final = 20
#: A checked cast between these Arrow types either preserves every value or fails.
_CHECKED_NUMBERS: Final = frozenset({pa.int8(), pa.int16(), pa.int32(), pa.int64(), pa.float64()})

_OLDER_NODES = "the cluster still has nodes of an older version"


class InferredTypeTracker:
    """Tracks the inferred types of one column, possibly a new one, while a block's rows are fitted to it."""

    def __init__(self, name: str, block: RowBlock | None = None, *, is_new: bool = False) -> None:
        self._name = name
        #: Where to warn that ``'5'`` was stored as ``5``, or the reverse. If None, such values are not converted.
        self._warnings = None if block is None or keeps_conflicts(block.layout.definition) else block.warnings
        block = None if is_new else block
        self._block = block
        self._column = None if block is None else block.layout.find(name)
        self._inferred = frozenset(() if self._column is None else self._column.inferred_keys)
        self._large = set(() if self._column is None else self._column.large_integers)

    def is_inferred(self, keys: Keys) -> bool:
        """Return True if the type of the existing key at this path was inferred rather than declared."""
        return self._column is None or keys in self._inferred

    def may_be_large(self, keys: Keys) -> bool:
        """Return True if integers beyond 2**53 have been registered for the column or key."""
        return keys in self._large

    def convert(self, value: Any, data_type: DataType, keys: Keys = ()) -> tuple[Any, DataType]:
        """Do the same as `convert_or_widen`, but also take ``5`` for ``'5'`` and the reverse, with a warning."""
        try:
            return self.convert_or_widen(value, data_type, keys)
        except ConversionError:
            if self._warnings is None or (other := respell(value, data_type)) is value or other == value:
                raise
        found = self.convert_or_widen(other, data_type, keys)
        if len(self._warnings) < WRITE_WARNINGS_MAX:
            self._warnings[respelling_warning(self._name, keys, found[1])] = None
        return found

    def convert_or_widen(self, value: Any, data_type: DataType, keys: Keys = ()) -> tuple[Any, DataType]:
        """Convert a raw value losslessly, and return it with the type that holds it: ``data_type`` itself or a
        widened type.

        Raises ConversionError, naming the column and the value, if the row must be rejected.
        """
        obstacle = None
        try:
            try:
                kept = keep_value(value, data_type)
            except NeedsDouble:
                if (obstacle := self.find_obstacle(keys)) is not None:
                    raise ValueChanged(f"it cannot become double precision because {obstacle}") from None
                return keep_value(value, widen(data_type)), widen(data_type)
            except NeedsDigits as needed:
                wider = None if keys else widen_numeric(innermost(data_type), needed.number)
                if wider is None:
                    raise
                is_mixed = self._block is not None and self._block.protocol_level < Capability.DECIMAL_WIDENING
                if (obstacle := _OLDER_NODES if is_mixed else self.find_obstacle(keys)) is not None:
                    raise ValueChanged(f"it cannot get more digits because {obstacle}") from None
                # Another element of an array may need even more. Each step adds a digit, of which there are 38.
                return self.convert_or_widen(value, with_element(data_type, wider))
        except ValueChanged as changed:
            error = changed_value_error(self._name, keys, value, data_type, changed.reason)
            error.obstacle = Obstacle.UPGRADE if obstacle == _OLDER_NODES else None
            raise error from None
        if keys not in self._large and innermost(data_type).is_integer and has_large_integer(kept):
            self.record_large_integer(keys)
        return kept, data_type

    def record_large_integer(self, keys: Keys) -> None:
        """Record that a large integer at this path must be registered with the master before the block is written.

        A large integer is one that a double may not hold exactly; it prevents widening to double precision. While the
        cluster has older nodes, it is only remembered by this tracker.
        """
        self._large.add(keys)
        # An older master would not record it, which is why stored rows are checked before any widening.
        if self._block is not None and self._block.protocol_level >= Capability.TYPE_WIDENING:
            self._block.large_integers.add((self._name, keys))

    def discard_large_integers(self, keys: Keys) -> None:
        """Discard the large integers recorded at and below a new key that will not be added after all."""
        for inner in [path for path in self._large if path[: len(keys)] == keys]:
            self._large.discard(inner)
            if self._block is not None:
                self._block.large_integers.discard((self._name, inner))

    def find_obstacle(self, keys: Keys) -> str | None:
        """Return the reason why the type at this path cannot be widened, or None if it can."""
        if keys in self._large:
            return "it has held an integer that is too large for double precision"
        if self._block is None or self._column is None or not is_inferred_at(self._column, keys):
            return None
        if is_undetermined(dict(types_by_keys(self._column.type))[keys]):
            return None
        if self._block.protocol_level < Capability.TYPE_WIDENING:
            return _OLDER_NODES
        whole_words = self._block.protocol_level >= Capability.KEYS_AS_WORDS
        return find_widening_obstacle(self._block.layout.definition, self._column, keys, whole_words=whole_words)


def raw_targets(plan: InsertPlan, layout: TableLayout) -> set[str]:
    """Return the targets of an INSERT whose values the plan leaves uncast, because their types are inferred."""
    return {name for name in plan.targets if takes_raw_values(layout.find(name))}


def target_values(expressions: Sequence[Expression], are_raw: Sequence[bool], context: StatementContext) -> list[Any]:
    """Evaluate constant expressions, giving raw values where ``are_raw`` is True and SQL values elsewhere.

    A raw value is not cast: a parameter is taken as the client sent it.
    """
    if not any(are_raw):
        return evaluate_constants(expressions, context)
    # Parameters are taken as the client sent them. All other expressions are computed together.
    given = [is_raw and type(candidate) is Parameter for candidate, is_raw in zip(expressions, are_raw, strict=True)]
    others = iter(
        evaluate_constants(
            [candidate for candidate, is_given in zip(expressions, given, strict=True) if not is_given], context
        )
    )
    values = []
    for expression, is_raw, is_given in zip(expressions, are_raw, given, strict=True):
        value = context.parameters[expression.index] if is_given and isinstance(expression, Parameter) else next(others)
        values.append(raw_value(value, expression.type) if is_raw else value)
    return values


def convert_inferred_column(
    block: RowBlock, column: ColumnDefinition, values: TargetValues, source_type: DataType | None
) -> pa.Array | DataType:
    """Convert values losslessly for an inferred non-object column, or return the wider type it needs first.

    A list holds raw (uncast) values. An array has the type ``source_type``, if that is known. Rejected rows go to
    ``block.errors``.
    """
    tracker, data_type = InferredTypeTracker(column.name, block), column.type
    array = _convert_whole_column(values, data_type, source_type)
    if array is not None:
        if innermost(data_type).is_integer and not tracker.may_be_large(()) and holds_large_integers(array):
            tracker.record_large_integer(())
        return array
    kept: list[Any] = []
    for row, value in enumerate(raw_values(values, source_type, data_type)):
        if value is None or row in block.errors:
            kept.append(None)
            continue
        if type(value) is str:
            value = read_string(value, data_type)
        try:
            value, data_type = tracker.convert(value, data_type)
        except CrateError as error:
            block.errors[row] = error.without_frames()
            value = None
        # For a numeric, the remaining rows are read too, so that one schema change adds all the digits needed.
        if data_type is not column.type and innermost(data_type).kind != TypeKind.NUMERIC:
            return data_type
        kept.append(value)
    return column_of_values(kept, data_type) if data_type is column.type else data_type


def raw_values(values: TargetValues, source_type: DataType | None, column_type: DataType) -> list[Any]:
    """Return values as a list of raw values: Python values that are not cast to the column's type.

    A list is returned as it is. An array is decoded as ``source_type``, or else as the column's type if its Arrow type
    matches.
    """
    if isinstance(values, list):
        return values
    if source_type is not None and source_type.element is not None and pa.types.is_primitive(values.type):
        source_type = None  # The plan has the widened type of an array column, which these numbers do not fit.
    if source_type is None or source_type.kind == TypeKind.UNDEFINED:
        if values.type not in (stored_type(column_type), arrow_type(column_type)):
            return list(values.to_pylist())
        source_type = column_type
    plain = from_arrow(values, source_type)
    return [raw_value(value, source_type) for value in plain] if has_raw_form(source_type) else plain


def _convert_whole_column(values: TargetValues, data_type: DataType, source_type: DataType | None) -> pa.Array | None:
    """Convert all values to a stored array in one step if that certainly changes none of them.

    Otherwise return None.
    """
    wanted = stored_type(data_type)
    try:
        if isinstance(values, list):
            # Arrow rejects an integer that is out of range, or that a double may not hold exactly.
            leaf, items = data_type, values
            if data_type.element is not None and set(map(type, values)) <= {list, NoneType}:
                leaf, items = data_type.element, [item for value in values if value is not None for item in value]
            is_exact = leaf.kind != TypeKind.DATE and not has_time_form(leaf) and all_exact(items, leaf.kind)
            return to_arrow(values, data_type, for_storage=True) if is_exact else None
        if values.type in (wanted, arrow_type(data_type)) and source_type in (None, data_type):
            return values if values.type == wanted else values.cast(wanted)
        if values.type in _CHECKED_NUMBERS and wanted in _CHECKED_NUMBERS:
            array = values.cast(wanted)
            return None if values.type == pa.float64() and holds_large_integers(array) else array
    except (*ARROW_ERRORS, ConversionError):
        return None
    return None


def column_value_converter(column: ColumnDefinition) -> ValueConverter | None:
    """Return a function that converts one value for storage in the column, or None if its type has no single-row
    converter.

    For an inferred column the function takes a raw value. It raises ValueError if the schema must change first or the
    row must be rejected, and the row then takes the columnar path.
    """
    fit, data_type = value_converter(column.type), column.type
    if fit is None or not column.is_inferred:
        return fit
    announces_large = innermost(data_type).is_integer and () not in column.large_integers
    usual = next((kind for kind, scalar_type in JSON_SCALAR_TYPES.items() if scalar_type == data_type), None)

    def keep(value: Any) -> Any:
        kind = type(value)
        if kind is usual and (kind is not int or -EXACT_INTEGER_MAX <= value <= EXACT_INTEGER_MAX):
            return fit(value) if kind is str else value
        try:
            kept = keep_value(value, data_type)
        except ValueChanged as changed:
            raise ValueError(changed.reason) from None
        if announces_large and has_large_integer(kept):
            raise ValueError("a large integer must first be registered with the master")
        return fit(kept)

    return keep
