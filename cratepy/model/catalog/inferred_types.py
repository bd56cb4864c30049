"""Determines which types of a table were inferred from values, and which of them may still be widened.

A column that was created by inserting 1 is an inferred bigint. Inserting 1.5 *widens* it to double precision, unless
``find_widening_obstacle`` objects. See docs/architecture/engine.md#inferred-types.

A column, or an object key at any depth, is identified by the column's definition and a path of ``Keys``: ``("a", "b")``
for ``o['a']['b']``. Arrays add nothing to a path: the keys of an array of objects are those of its elements.

The mark that a type was inferred belongs to the column and not to ``DataType``, because otherwise every union of two
similar objects would need a cast. Columns from versions without the mark count as declared, since a program may rely on
their casts.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from decimal import Decimal
from typing import Final

import msgspec

from cratepy.model.catalog.key_rules import list_generated
from cratepy.model.catalog.schema import ColumnDefinition, Keys, TableDefinition
from cratepy.types.arrow import DECIMAL128_DIGITS_MAX
from cratepy.types.data_types import (
    DOUBLE,
    DataType,
    Field,
    TypeKind,
    array_of,
    innermost,
    is_undetermined,
    numeric,
    with_element,
)

#: The digits before the point that a numeric gets when it needs more, so that the schema rarely changes again.
_WHOLE_DIGITS_WANTED: Final = 18

replace = msgspec.structs.replace


def is_inferred_at(column: ColumnDefinition, keys: Keys) -> bool:
    """Return True if the type of the key at this path, or of the column for an empty path, was inferred."""
    return keys in column.inferred_keys if keys else column.is_inferred


def is_declared_untyped(column: ColumnDefinition) -> bool:
    """Return True if the column was declared as ``ARRAY(UNDEFINED)``, and still waits for its first elements."""
    return is_undetermined(column.type) and not column.is_inferred


def takes_raw_values(column: ColumnDefinition | None) -> bool:
    """Return True if values must reach the column uncast, because it is new or its type is unknown or inferred.

    An object column is cast to its :func:`declared_type` instead.
    """
    return (
        column is None
        or is_undetermined(column.type)
        or (column.is_inferred and innermost(column.type).kind != TypeKind.OBJECT)
    )


def declared_type(column: ColumnDefinition, data_type: DataType, keys: Keys = ()) -> DataType:
    """Return ``data_type``, the type at ``keys``, without the object keys whose types were inferred from data.

    A cast to it leaves their values alone.
    """
    if not column.inferred_keys:
        return data_type
    if data_type.element is not None:
        return array_of(declared_type(column, data_type.element, keys))
    inferred = set(column.inferred_keys)
    return _without_keys(data_type, keys, inferred)


def _without_keys(data_type: DataType, keys: Keys, inferred: set[Keys]) -> DataType:
    """Return the type at path ``keys`` without the object fields whose paths are in ``inferred``."""
    if data_type.element is not None:
        return array_of(_without_keys(data_type.element, keys, inferred))
    fields = (
        Field(field.name, _without_keys(field.type, (*keys, field.name), inferred))
        for field in data_type.fields
        if (*keys, field.name) not in inferred
    )
    return replace(data_type, fields=tuple(fields)) if data_type.fields else data_type


def types_by_keys(data_type: DataType, keys: Keys = ()) -> Iterator[tuple[Keys, DataType]]:
    """Yield (path, type) for the type itself, and then for each of its object keys at any depth."""
    yield keys, data_type
    for field in innermost(data_type).fields:
        yield from types_by_keys(field.type, (*keys, field.name))


def mark_as_inferred(column: ColumnDefinition) -> ColumnDefinition:
    """Return the column with its type and the types of all its keys marked as inferred."""
    return replace(
        column, is_inferred=True, inferred_keys=tuple(keys for keys, _ in types_by_keys(column.type) if keys)
    )


def widen(data_type: DataType) -> DataType:
    """Return the type that an inferred integer type widens to: double precision, inside the same number
    of array levels.
    """
    return DOUBLE if data_type.element is None else array_of(widen(data_type.element))


def is_widening(before: DataType, after: DataType) -> bool:
    """Return True if an inferred type may change from ``before`` to ``after`` without a rewrite of its rows.

    An integer may become double precision, and a numeric may get more digits. The same holds for arrays of them.
    """
    old, new = innermost(before), innermost(after)
    if old.kind != TypeKind.NUMERIC:
        return old.is_integer and after == widen(before)
    if new.kind != TypeKind.NUMERIC or old.precision is None or new.precision is None:
        return False
    more_digits, more_scale = new.precision - old.precision, (new.scale or 0) - (old.scale or 0)
    return more_digits > 0 and 0 <= more_scale <= more_digits and after == with_element(before, new)


def widen_numeric(data_type: DataType, number: Decimal) -> DataType | None:
    """Return a numeric type that holds all values of ``data_type`` and a finite number, or None if no column could."""
    assert data_type.precision is not None
    _, digits, exponent = number.as_tuple()
    zeros = len(digits) - len(bytes(digits).rstrip(b"\0"))
    scale = max(data_type.scale or 0, -int(exponent) - zeros)
    whole = data_type.precision - (data_type.scale or 0)
    if number.adjusted() >= whole:
        whole = max(number.adjusted() + 1, min(_WHOLE_DIGITS_WANTED, DECIMAL128_DIGITS_MAX - scale))
    return numeric(whole + scale, scale) if whole + scale <= DECIMAL128_DIGITS_MAX else None


def find_widened(before: DataType, after: DataType) -> list[Keys]:
    """Return the paths at which the type of ``before`` has been widened in ``after``."""
    if before is after:
        return []
    now = dict(types_by_keys(after))
    return [keys for keys, old in types_by_keys(before) if keys in now and is_widening(old, now[keys])]


def find_widening_obstacle(
    definition: TableDefinition, column: ColumnDefinition, keys: Keys, *, whole_words: bool = True
) -> str | None:
    """Return why an inferred type cannot be widened, as a clause of a message; None if it can.

    Without ``whole_words``, the key ``id`` counts as used by ``o['width']``. Older masters decide so, and a writer that
    asked them to widen it would fail with all its rows.
    """
    if keys in column.large_integers:
        return "it has held an integer that is too large for double precision"
    # The same SQL would give another result with a double: 7 / 2 is 3 for integers, and a time would be read as
    # seconds.
    expressions = [(f"constraint {check.name}", check.sql) for check in definition.checks]
    expressions += [(f"generated column {path}", sql) for path, sql in list_generated(definition).items()]
    for index in definition.unique_indexes:
        expressions += [(f"unique index {index.name}", key.sql) for key in (*index.keys, index.condition) if key]
    quoted = [key.replace("'", "''") for key in keys]
    for owner, sql in expressions:
        has_keys = all(_has_word(sql, key) if whole_words else key in sql for key in quoted)
        if has_keys and may_reference(sql, column.name):
            return f"{owner} computes with it"
    return None


def may_reference(sql: str, name: str) -> bool:
    """Return True if a column's name occurs as a word in a stored SQL expression. False positives are possible."""
    return _has_word(sql, name.replace('"', '""'), re.IGNORECASE)


def _has_word(text: str, word: str, flags: re.RegexFlag = re.NOFLAG) -> bool:
    return re.search(rf"(?<!\w){re.escape(word)}(?!\w)", text, flags) is not None
