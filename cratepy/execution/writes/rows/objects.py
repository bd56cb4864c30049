"""Fits objects to their columns: casts sub-columns to their declared types, and applies the column policy to unknown
keys.

New keys in a DYNAMIC object add fields to the column's type, which the caller submits to the master before writing.
STRICT objects reject unknown keys, and IGNORED objects store them unchanged. A rejected row adds no key. With
``mapping.keep_conflicts``, a value that no sub-column can hold stays in the JSON and does not fail its row.

``fit_objects`` turns the column's type into a *shape*, a mutable tree that grows as rows are fitted, and finally back
into a type. Fitting ``{a = '1', b = 2}`` to ``OBJECT AS (a int)`` gives ``{a = 1, b = 2}`` and adds ``b bigint``.

New keys get the types bigint (integers), double precision (other numbers), text, boolean, dynamic object, or arrays of
these. A key that has only ever been NULL or ``[]`` has the undefined type, or an array of it, until it gets a value.
New columns of a dynamic table are typed in the same way, except that a column with only NULLs is not created. Sources:
CrateDB's ``ObjectIndexer`` and ``DynamicIndexer``, and its docs, "Data types / Objects".
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.errors import BadRequest, ConversionError, CrateError, InvalidColumnName, SQLParseError
from cratepy.execution.writes.rows.inferred_types import InferredTypeTracker
from cratepy.execution.writes.rows.known_objects import KnownObjects, holds_objects
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.functions.exact_values import ValueChanged, changed_value_error, keep_value
from cratepy.functions.scalar.operators import array_depth
from cratepy.functions.stored_keys import read_stored_value
from cratepy.model.catalog.inferred_types import widen
from cratepy.model.catalog.kept_conflicts import keeps_conflicts
from cratepy.model.catalog.names import check_key_name
from cratepy.model.catalog.schema import Keys, too_many_columns
from cratepy.model.settings.access_paths import AccessPath, note_path
from cratepy.protocols.node.capabilities import Capability
from cratepy.support.records import dataclass
from cratepy.types.canonical_strings import spell_non_finite
from cratepy.types.cast_rules import stored_common_type
from cratepy.types.casts import JSON_SCALAR_TYPES, cast_json_value, format_for_message, to_document_value
from cratepy.types.data_types import (
    BIGINT,
    DOUBLE,
    LONG_INTEGER,
    NUMERIC,
    UNDEFINED,
    DataType,
    Field,
    TypeKind,
    array_of,
    innermost,
    is_undetermined,
    numeric,
    with_element,
)
from cratepy.types.input_casts import convert_raw, refusal
from cratepy.types.numeric_keys import LONG_NUMBER, restore_from_text
from cratepy.types.parsing import split_array

_NEW_TYPES: Final = JSON_SCALAR_TYPES | {Decimal: DOUBLE}
#: The precision of an inferred numeric, and its scale unless a value needs more.
_NUMERIC_DIGITS: Final = 38
_NUMERIC_SCALE: Final = 18
#: Segments read strings or numbers of these kinds without validation, so an invalid value cannot be kept as a conflict.
_UNCHECKED_KINDS: Final = frozenset({TypeKind.IP, TypeKind.UUID, TypeKind.REAL})


@dataclass(slots=True)
class _Object:
    """The structure of an object as known so far. ``parts`` gains keys under the dynamic policy."""

    policy: str
    parts: dict[str, _Shape]
    #: The object's path within the column.
    keys: Keys = ()


@dataclass(slots=True)
class _Array:
    """The shape of an array whose elements have the shape ``element``."""

    element: _Shape


@dataclass(slots=True)
class _InferredKey:
    """A non-object key whose type was inferred. The type is replaced when a value widens it."""

    type: DataType
    keys: Keys


_Shape = DataType | _Object | _Array | _InferredKey


class _Mismatch(Exception):
    """A nested value does not fit its type. As in CrateDB, the error message names the outermost key."""


class _ColumnLimitReached(Exception):
    """A table that keeps conflicts has reached its column limit."""


def fit_objects(
    values: list[Any],
    *,
    name: str,
    data_type: DataType,
    errors: dict[int, CrateError],
    tracker: InferredTypeTracker | None = None,
    block: RowBlock | None = None,
    known: KnownObjects | None = None,
) -> tuple[list[Any], DataType]:
    """Convert objects to a column's type. Return the values, and the type extended by new and widened keys.

    A row that does not fit is added to ``errors``, and its value is None, like that of a row that had already failed.
    The returned type is the same object if nothing changed. Without ``tracker`` the column is new and all its keys are
    inferred. ``block`` supplies the table's column limit and its setting for conflicts. The objects that ``known``
    recognizes are not walked again.
    """
    fitted, others = (list(values), range(len(values))) if known is None else known.convert_all(values)
    if known is not None and block is not None:
        reason = "each object has a new key or needs a cast" if len(others) == len(values) else ""
        note_path(AccessPath.KNOWN_OBJECTS, block.paths, reason)
    for row in errors:
        fitted[row] = None
    if not others:
        return fitted, data_type
    tracker = tracker or InferredTypeTracker(name, block, is_new=True)
    shape = _type_to_shape(data_type, (), tracker)
    fitter = _Fitter(name, tracker, block)
    for row in others:
        if (value := fitted[row]) is None:
            continue
        try:
            fitted[row] = fitter.fit_column(value, shape)
        except (CrateError, _Mismatch) as error:
            errors[row] = refusal(value, data_type) if isinstance(error, _Mismatch) else error.without_frames()
            fitted[row] = None
            fitter.undo()
        if fitter.new_keys or fitter.conflicts:
            fitter.finish_row(row)
    grown = _shape_to_type(shape, data_type) if fitter.has_new_parts else data_type
    return fitted, data_type if grown == data_type else grown


def infer_column_type(
    values: list[Any], *, name: str, errors: dict[int, CrateError], block: RowBlock | None = None
) -> DataType:
    """Infer the type of a new column from its values, or return the undefined type if they are all NULL.

    The first value decides, except that numeric types are widened: integers mixed with fractions become double
    precision, so that no fraction is lost, and numbers too long for bigint or double become numeric. Rows whose type
    cannot be detected are added to ``errors``.
    """
    kinds = set(map(type, values))
    kinds.discard(type(None))
    if Decimal in kinds and (long_decimals := _type_of_long_decimals(values)) is not None:
        return long_decimals
    if len(kinds) == 1:
        plain = _NEW_TYPES.get(next(iter(kinds)))
        if plain == BIGINT and any(value is not None and _exceeds_bigint(value) for value in values):
            return LONG_INTEGER
        if plain is not None:
            return plain
    fitter = _Fitter(name, InferredTypeTracker(name))
    shape: _Shape = UNDEFINED
    for row, value in enumerate(values):
        if value is None or row in errors:
            continue
        try:
            shape = _merge_column_shape(shape, fitter.shape_of(value))
        except _Mismatch:
            errors[row] = ConversionError(f"Cannot detect the type of the values of `{format_for_message(value)}`")
        except CrateError as error:
            errors[row] = error.without_frames()
    data_type = _shape_to_type(shape, None)
    if holds_objects(data_type):
        data_type = fit_objects(values, name=name, data_type=data_type, errors=errors, block=block)[1]
    return data_type


def _type_of_long_decimals(values: list[Any]) -> DataType | None:
    """Return a numeric type if a decimal has more digits than a double holds; otherwise None."""
    decimals = [value for value in values if type(value) is Decimal and value.is_finite()]
    try:
        keep_value(decimals, array_of(DOUBLE))
    except ValueChanged:
        places = max(-int(value.as_tuple().exponent) for value in decimals)
        room = _NUMERIC_DIGITS - max(1, *(value.adjusted() + 1 for value in decimals))
        return numeric(_NUMERIC_DIGITS, max(0, min(max(places, _NUMERIC_SCALE), room)))
    return None


def _merge_column_shape(known: _Shape, new: _Shape) -> _Shape:
    """Merge the shape of one more value into a column's shape.

    The first type wins, except that numeric types are widened.
    """
    if isinstance(known, _Array) and isinstance(new, _Array):
        return _Array(_merge_column_shape(known.element, new.element))
    if isinstance(known, DataType):
        if known.kind == TypeKind.UNDEFINED:
            return new
        if isinstance(new, DataType) and known.is_numeric and new.is_numeric:
            return stored_common_type(known, new)
    return known


class _Fitter:
    """Fits the objects of one column row by row, tracking the current row's new keys and conflicts so they can be
    undone.
    """

    def __init__(self, name: str, tracker: InferredTypeTracker, block: RowBlock | None = None) -> None:
        self._name = name
        self._tracker = tracker
        self._block = block
        self._has_older_nodes = block is not None and block.protocol_level < Capability.TYPE_WIDENING
        self._keeps_conflicts = (
            block is not None and keeps_conflicts(block.layout.definition) and not self._has_older_nodes
        )
        self.has_new_parts = False
        #: The keys that the current row gives a type: the owning object, the key, and its previous shape, if any.
        self.new_keys: list[tuple[_Object, str, _Shape | None]] = []
        #: The paths at which the current row has a value that is kept without a sub-column, each with the reason.
        self.conflicts: list[tuple[Keys, str]] = []

    def finish_row(self, row: int) -> None:
        """Commit the current row's new keys, and record its conflicts in the block."""
        if self._block is not None:
            for keys, reason in self.conflicts:
                self._block.conflicts.setdefault((self._name, keys, reason), []).append(row)
        self.new_keys.clear()
        self.conflicts.clear()

    def undo(self, keys_before: int = 0, conflicts_before: int = 0) -> None:
        """Roll back the current row's new keys and conflicts, keeping the first ``keys_before`` and
        ``conflicts_before``.
        """
        del self.conflicts[conflicts_before:]
        while len(self.new_keys) > keys_before:
            owner, key, before = self.new_keys.pop()
            self._tracker.discard_large_integers((*owner.keys, key))
            if before is not None:
                owner.parts[key] = before
                continue
            owner.parts.pop(key, None)
            if self._block is not None:
                self._block.release_column()

    def fit_column(self, value: Any, shape: _Shape) -> Any:
        """Fit one whole, non-null value of the column to its shape and return it. Raises CrateError or _Mismatch."""
        if type(value) is str and type(shape) is _Object and LONG_NUMBER.search(value.encode(errors="replace")):
            value = restore_from_text(_parse_as(dict, value), value, _shape_to_type(shape, None))
        match shape:
            case _Object():
                return self._fit_object(_parse_as(dict, value), shape, self._name, depth=1)
            case _Array(element):
                items = _parse_as(list, value, split_array)
                return [None if item is None else self.fit_column(item, element) for item in items]
            case _:
                return self._fit(value, shape, self._name, depth=0)

    def _fit_object(self, value: dict[str, Any], shape: _Object, path: str, *, depth: int) -> dict[str, Any]:
        """Return the object with its values fitted to ``shape``. Raise BadRequest if it is nested too deeply."""
        if depth > limits.OBJECT_DEPTH_MAX:
            raise self._too_deep_error()
        if not self._keeps_conflicts:
            return self._fit_keys(value, shape, path, depth=depth)
        return {key: self._fit_or_keep(key, part, shape, path, depth=depth) for key, part in value.items()}

    def _fit_or_keep(self, key: str, part: Any, shape: _Object, path: str, *, depth: int) -> Any:
        """Return the fitted value of one key. If it does not fit, return it uncast and record a conflict.

        The error is raised instead if the key's sub-column would read the kept value as something other than NULL.
        """
        before = len(self.new_keys), len(self.conflicts)
        try:
            return self._fit_keys({key: part}, shape, path, depth=depth)[key]
        except _ColumnLimitReached:
            self.undo(*before)
            self.conflicts.append((shape.keys, "field limit"))
            return self._store_untyped(part, depth)
        except ConversionError, InvalidColumnName, _Mismatch:
            self.undo(*before)
            known, kept = shape.parts.get(key), self._store_untyped(part, depth)
            if known is not None and not _reads_as_null(kept, _shape_to_type(known, None)):
                raise
            if type(known) is _InferredKey and self._is_cast_by_older_nodes(kept, known.type):
                raise
            if type(known) is _InferredKey and innermost(known.type).is_integer:
                if not _reads_as_null(kept, widen(known.type)):
                    return self._widen_or_pin(kept, known)
            self.conflicts.append((shape.keys, "no type") if known is None else ((*shape.keys, key), "other type"))
            return kept

    def _is_cast_by_older_nodes(self, kept: Any, data_type: DataType) -> bool:
        """Return True if a node would read a kept value as a long integer, because any numeric can be made of it."""
        if self._block is None or self._block.protocol_level >= Capability.KEPT_FRACTIONS:
            return False
        return innermost(data_type) == LONG_INTEGER and not _reads_as_null(kept, with_element(data_type, NUMERIC))

    def _widen_or_pin(self, value: Any, inferred: _InferredKey) -> Any:
        """Store a value that an integer key reads as NULL but a double would read, such as ``"NaN"``.

        A later widening must not change what stored rows read as. So the key is either widened now, or never.
        """
        if self._tracker.find_obstacle(inferred.keys) is None:
            with contextlib.suppress(ValueChanged):
                kept = keep_value(value, widen(inferred.type))
                inferred.type, self.has_new_parts = widen(inferred.type), True
                return spell_non_finite(kept)
        # Registering a large integer pins the type, because such a key is never widened.
        if not self._tracker.may_be_large(inferred.keys):
            self._tracker.record_large_integer(inferred.keys)
        self.conflicts.append((inferred.keys, "other type"))
        return value

    def _fit_keys(self, value: dict[str, Any], shape: _Object, path: str, *, depth: int) -> dict[str, Any]:
        """Return a copy of an object with each key's value fitted to its shape."""
        fitted: dict[str, Any] = {}
        for key, part in value.items():
            known = shape.parts.get(key)
            if known is None:
                fitted[key] = self._fit_new(key, part, shape, path, depth=depth)
            elif part is None:
                fitted[key] = None
            elif type(known) is DataType and is_undetermined(known):
                fitted[key] = self._fit_new(key, part, shape, path, depth=depth)
            elif type(known) is _InferredKey:
                fitted[key] = self._fit_inferred(part, known)
            elif type(known) is not DataType and self._tracker.is_inferred((*shape.keys, key)):
                fitted[key] = self._fit_inferred_objects(
                    part, known, (*shape.keys, key), f"{path}['{key}']", depth=depth
                )
            elif depth > 1:
                fitted[key] = self._fit(part, known, f"{path}['{key}']", depth=depth)
            else:
                try:
                    fitted[key] = self._fit(part, known, f"{path}['{key}']", depth=depth)
                except _Mismatch:
                    raise ConversionError(
                        f"Cannot cast object element `{key}` with value `{format_for_message(part)}` to type "
                        f"`{_type_name(known)}`"
                    ) from None
        return fitted

    def _fit_new(self, key: str, part: Any, shape: _Object, path: str, *, depth: int) -> Any:
        """Fit the value of an unknown or still untyped key according to the object's policy, adding the key if that is
        dynamic.
        """
        is_new = key not in shape.parts
        if is_new and shape.policy == "strict":
            raise SQLParseError(f"Cannot add column `{key}` to strict object `{path}`")
        if is_new and shape.policy == "ignored":
            return self._store_untyped(part, depth)
        if is_new:
            check_key_name(key, has_older_nodes=self._has_older_nodes)
            if self._block is not None and not self._block.reserve_column():
                raise _ColumnLimitReached if self._keeps_conflicts else too_many_columns(self._block.layout.definition)
        self.new_keys.append((shape, key, shape.parts.get(key)))
        keys = (*shape.keys, key)
        inferred = UNDEFINED if part is None else _shape_to_type(self.shape_of(part), None)
        before = shape.parts.get(key)
        if type(before) is DataType and array_depth(inferred) < array_depth(before):
            # The key has held only empty arrays so far.
            if not is_undetermined(inferred):
                raise changed_value_error(self._name, keys, part, before, "the value is of another type")
            inferred = before
        found: _Shape = inferred
        fitted = part
        if holds_objects(inferred):
            found = _type_to_shape(inferred, keys, self._tracker)
            fitted = self._fit_inferred_objects(part, found, keys, f"{path}['{key}']", depth=depth)
        elif not is_undetermined(inferred):
            found = _InferredKey(inferred, keys)
            fitted = self._fit_inferred(part, found)
        if found != shape.parts.get(key):
            shape.parts[key] = found
            self.has_new_parts = True
        return fitted

    def _fit_inferred(self, value: Any, inferred: _InferredKey) -> Any:
        """Convert the value of a key with an inferred type to its JSON form, widening the type if necessary."""
        kept, data_type = self._tracker.convert(value, inferred.type, inferred.keys)
        if data_type is not inferred.type:
            inferred.type = data_type
            self.has_new_parts = True
        if innermost(data_type) == LONG_INTEGER:
            return _as_integers(kept)  # JSON has integers of any size.
        return spell_non_finite(to_document_value(kept, data_type))

    def _fit_inferred_objects(self, value: Any, shape: _Shape, keys: Keys, path: str, *, depth: int) -> Any:
        """Fit the value of a key that was inferred to be an object or an array of objects.

        Strings are not parsed as JSON.
        """
        if type(shape) is _Object and type(value) is dict:
            return self._fit_object(value, shape, path, depth=depth + 1)
        if type(shape) is _Array and type(value) is list:
            element = shape.element
            return [
                None if v is None else self._fit_inferred_objects(v, element, keys, path, depth=depth) for v in value
            ]
        raise changed_value_error(self._name, keys, value, _shape_to_type(shape, None), "the value is of another type")

    def _store_untyped(self, value: Any, depth: int) -> Any:
        """Return an untyped value for storage, after checking its nesting depth and converting non-finite floats to
        strings.

        This ensures that readers can decode it.
        """
        if not isinstance(value, dict | list):
            return spell_non_finite(value)
        if depth >= limits.OBJECT_DEPTH_MAX:
            raise self._too_deep_error()
        if isinstance(value, list):
            return [self._store_untyped(part, depth + 1) for part in value]
        return {key: self._store_untyped(part, depth + 1) for key, part in value.items()}

    def _too_deep_error(self) -> BadRequest:
        return BadRequest(f"Objects in column `{self._name}` are nested deeper than {limits.OBJECT_DEPTH_MAX} levels")

    def _fit(self, value: Any, shape: _Shape, path: str, *, depth: int) -> Any:
        """Cast a non-null nested value to its declared shape. Raises _Mismatch if it does not fit."""
        match shape:
            case _Object():
                return self._fit_object(_parse_as(dict, value), shape, path, depth=depth + 1)
            case _Array(element):
                if not isinstance(value, list):
                    raise _Mismatch
                return [None if item is None else self._fit(item, element, path, depth=depth) for item in value]
            case _InferredKey():
                raise AssertionError("an inferred key is fitted by its object")
            case DataType():
                try:
                    fitted = convert_raw(value, shape)
                    if self._keeps_conflicts and innermost(shape).length is not None:
                        cast_json_value(fitted, shape, is_implicit=True)  # No cast of the plan has checked the length.
                    if shape.kind == TypeKind.NUMERIC and type(value) is int:
                        return value  # JSON has integers of any size.
                    if shape == LONG_INTEGER:
                        return int(fitted)  # It was an integer, which a cast of the whole object turned into a numeric.
                    return spell_non_finite(to_document_value(fitted, shape))
                except CrateError:
                    raise _Mismatch from None

    def shape_of(self, value: Any, *, depth: int = 0) -> _Shape:
        """Infer a shape from a single value, with the undefined type for empty arrays.

        ``depth`` counts the enclosing arrays.
        """
        if isinstance(value, dict):
            return _Object("dynamic", {})
        if isinstance(value, list):
            if depth >= limits.ARRAY_DEPTH_MAX:
                raise BadRequest(f"Arrays in `{self._name}` are nested deeper than {limits.ARRAY_DEPTH_MAX} levels")
            element: _Shape = UNDEFINED
            for item in value:
                if item is not None:
                    element = _merge_element_shapes(element, self.shape_of(item, depth=depth + 1))
            return _Array(element)
        found = _NEW_TYPES.get(type(value))
        if found is None:
            raise _Mismatch
        return LONG_INTEGER if found == BIGINT and _exceeds_bigint(value) else found


def _reads_as_null(kept: Any, data_type: DataType) -> bool:
    """Return True if a conflicting value would read as NULL through its sub-column.

    Otherwise the sub-column would show a changed value, and the row must be rejected.
    """
    if is_undetermined(data_type):
        return True
    stored = msgspec.json.decode(msgspec.json.encode(kept))
    return innermost(data_type).kind not in _UNCHECKED_KINDS and read_stored_value(stored, data_type) is None


def _as_integers(value: Any) -> Any:
    """Convert a value, or each element of nested lists, to int, keeping None."""
    if isinstance(value, list):
        return [_as_integers(item) for item in value]
    return None if value is None else int(value)


def _exceeds_bigint(value: int) -> bool:
    """Return True if an integer is outside the range of bigint."""
    return not -(2**63) <= value < 2**63


def _merge_element_shapes(left: _Shape, right: _Shape) -> _Shape:
    """Return the common shape of two elements of one array. Raises _Mismatch if they are incompatible."""
    if isinstance(left, DataType) and isinstance(right, DataType):
        return stored_common_type(left, right)
    if isinstance(left, _Array) and isinstance(right, _Array):
        return _Array(_merge_element_shapes(left.element, right.element))
    if isinstance(left, _Object) and isinstance(right, _Object):
        return left
    if isinstance(left, DataType) and left.kind == TypeKind.UNDEFINED:
        return right
    raise _Mismatch


def _parse_as(kind: type, value: Any, parse: Callable[[str], Any] = msgspec.json.decode) -> Any:
    """Return the value as a dict or a list, parsing it if it is a string. Raise _Mismatch if it is something else."""
    if isinstance(value, str):
        with contextlib.suppress(ValueError, RecursionError):
            value = parse(value)
    if not isinstance(value, kind):
        raise _Mismatch
    return value


# --- types and shapes ------------------------------------------------------------------------------------------------


def _type_to_shape(data_type: DataType, keys: Keys, tracker: InferredTypeTracker) -> _Shape:
    """Build the mutable shape that fitting uses from the type at the path ``keys``."""
    if data_type.kind == TypeKind.OBJECT:
        parts = {part.name: _type_to_shape(part.type, (*keys, part.name), tracker) for part in data_type.fields}
        return _Object(data_type.policy or "dynamic", parts, keys)
    if data_type.kind == TypeKind.ARRAY and holds_objects(data_type):
        assert data_type.element is not None
        return _Array(_type_to_shape(data_type.element, keys, tracker))
    return _InferredKey(data_type, keys) if tracker.is_inferred(keys) and not is_undetermined(data_type) else data_type


def _shape_to_type(shape: _Shape, data_type: DataType | None) -> DataType:
    """Convert a shape back to a type, preserving details of the declared type such as lengths and the order of keys."""
    match shape:
        case _Object(policy, parts):
            before = {} if data_type is None else {part.name: part.type for part in data_type.fields}
            fields = tuple(Field(name, _shape_to_type(part, before.get(name))) for name, part in parts.items())
            return DataType(TypeKind.OBJECT, fields=fields, policy=policy)
        case _Array(element):
            return array_of(_shape_to_type(element, None if data_type is None else data_type.element))
        case _InferredKey(inferred):
            return inferred
        case DataType():
            return shape


def _type_name(shape: _Shape) -> str:
    return _shape_to_type(shape, None).name
