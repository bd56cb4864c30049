"""Takes the keys out of written rows, and converts them between the types of a child and its parent.

The *child* is the table that has a foreign key, and the *parent* is the table that it refers to. A ``Reference`` has
both, and the constraint as ``key``. The types can differ, as when a numeric refers to an integer: 2.0 then becomes 2,
while 2.5 equals no parent.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from cratepy.errors import ValueConversionError
from cratepy.model.catalog.key_targets import is_cast_to_parent
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.model.cluster.references import Reference
from cratepy.types.casts import convert
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.ordering import equality_key

#: The SQL values of a key, in the order of the foreign key's columns.
Key = tuple[Any, ...]


class KeySide(NamedTuple):
    """The columns of a foreign key in its child or in its parent."""

    table: TableDefinition
    columns: tuple[ColumnDefinition, ...]

    @property
    def types(self) -> tuple[DataType, ...]:
        return tuple([column.type for column in self.columns])

    @property
    def sources(self) -> list[str]:
        """The columns' names in storage, under which writes report their values."""
        return [f"c{column.oid}" for column in self.columns]

    def read_keys(self, values: Mapping[str, Sequence[Any]]) -> list[Key]:
        """Return the key of each row, or nothing if the rows were reported without these columns."""
        columns = [values.get(source) for source in self.sources]
        return [] if None in columns else list(zip(*columns, strict=True))

    def identify(self, keys: Iterable[Key]) -> Iterable[Hashable]:
        """Return for each key a value that Python hashes and compares as SQL compares the key."""
        types = self.types
        if all(kind.is_integer or kind.is_timestamp or kind.kind == TypeKind.TEXT for kind in types):
            return keys
        return (
            tuple(value if value is None else equality_key(value, kind) for value, kind in zip(key, types, strict=True))
            for key in keys
        )

    def index_keys(self, keys: Sequence[Key]) -> dict[Hashable, Key]:
        """Return the distinct keys in their order, by their identities."""
        return dict(zip(self.identify(keys), keys, strict=True))


def get_child_side(reference: Reference) -> KeySide:
    return _get_side(reference.child, reference.key.columns)


def get_parent_side(reference: Reference) -> KeySide:
    return _get_side(reference.parent, reference.key.target_columns)


def _get_side(table: TableDefinition, names: Sequence[str]) -> KeySide:
    columns = tuple(filter(None, map(table.column, names)))
    assert len(columns) == len(names), "the columns of an enforced key cannot be dropped"
    return KeySide(table, columns)


def convert_keys(keys: Sequence[Key], sources: Sequence[DataType], targets: Sequence[DataType]) -> Sequence[Key | None]:
    """Return each key of a child in the types of its parent, or None if no value of those types equals it."""
    pairs = list(zip(sources, targets, strict=True))
    if all(has_same_values(source, target) for source, target in pairs):
        return keys
    converted = (tuple(_convert(value, *pair) for value, pair in zip(key, pairs, strict=True)) for key in keys)
    return [None if None in key else key for key in converted]


def has_same_values(first: DataType, second: DataType) -> bool:
    """Return True if equal values of two types are equal in Python, whatever the types' ranges and lengths."""
    return first == second or (first.is_integer and second.is_integer) or first.kind == second.kind == TypeKind.TEXT


def _convert(value: Any, source: DataType, target: DataType) -> Any:
    if has_same_values(source, target):
        return value
    try:
        converted = convert(value, source, target, is_implicit=True)
        # For these types, PostgreSQL compares after the cast even if that rounds. For all others, the value has to
        # survive the way back unchanged.
        if is_cast_to_parent(source, target):
            return converted
        is_exact = equality_key(convert(converted, target, source), source) == equality_key(value, source)
    except ValueConversionError:
        return None
    return converted if is_exact else None
