"""Computes a hash of a row's JSON that is the same exactly if CrateDB and cratepy return the same values.

The order of keys and the spelling of numbers do not count: ``{"a": 10.50, "b": 1}`` equals ``{"b": 1.0, "a": 10.5}``.

A *path* names a column or a key of an object, such as ``("o", "a")``. A number with a point or an exponent arrives as
``msgspec.Raw``, which keeps its text.
"""

from __future__ import annotations

import decimal
import hashlib
import struct
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, Final

import msgspec

from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.server.cli.commands.database_import.cratedb.catalog import Table
from cratepy.server.cli.commands.database_import.cratedb.definitions import Kind
from cratepy.server.cli.commands.database_import.cratedb.scanning import Page
from cratepy.server.cli.commands.database_import.target import RowsDiffer

_EXACT: Final = decimal.Context(prec=decimal.MAX_PREC)
encode_sorted: Final = msgspec.json.Encoder(order="sorted").encode


def spell_number(number: msgspec.Raw) -> msgspec.Raw:
    """Return the one spelling of a number, without an exponent or trailing zeros."""
    return msgspec.Raw(format(Decimal(bytes(number).decode()).normalize(_EXACT), "f").encode())


#: Two texts can stand for the same float, such as 4.9E-324 and 5.0E-324.
#: These functions round a value to the precision of its type.
_FLOATS: Final[dict[str, Callable[[float], object]]] = {
    "DOUBLE": lambda number: number,
    **dict.fromkeys(("REAL", "FLOAT_VECTOR"), lambda number: struct.unpack("f", struct.pack("f", number))[0]),
}


class RowDigests:
    """Prepares and hashes the rows of one table, from either database."""

    def __init__(self, table: Table) -> None:
        definition = table.definition
        self.columns = definition.column_names
        #: The lengths of the values with a character above U+FFFF, by the path of their CHARACTER column or key.
        self._padded_lengths: dict[tuple[str, ...], set[int]] = {}
        self._paths = [(name,) for name in self.columns]
        self._types = dict(definition.columns)
        # An INSERT fills these keys if they are absent: those with a default, and those that partition the table.
        filled = {clause.subject for clause in definition.clauses if clause.kind == Kind.DEFAULT}
        filled.update(table.partitioned_by)
        self._filled_keys = [path for path in self._types if len(path) > 1 and subcolumn_path(*path) in filled]

    def prepare_rows(self, page: Page) -> list[list[Any]]:
        """Return the rows with the table's columns. An absent key becomes NULL if it would otherwise get a default."""
        different = (set(page.columns) - {"_id"}) ^ set(self.columns)
        if different:
            raise RowsDiffer(f"only one of the tables has the column {min(different)}")
        positions = [page.columns.index(name) for name in self.columns]
        rows = [[row[position] for position in positions] for row in page.rows]
        for column, *keys in self._filled_keys:
            position = self.columns.index(column)
            _fill_key([row[position] for row in rows], keys)
        return rows

    def list_repadded(self) -> list[str]:
        """Return the CHARACTER columns and keys whose values have not all been padded to the same length."""
        return [subcolumn_path(*path) for path, lengths in self._padded_lengths.items() if len(lengths) > 1]

    def hash_row(self, row: Sequence[Any]) -> int:
        return _hash(list(map(self._normalize, row, self._paths)))

    def hash_values(self, row: Sequence[Any]) -> list[int]:
        return list(map(_hash, map(self._normalize, row, self._paths)))

    def _normalize(self, value: Any, path: tuple[str, ...]) -> Any:
        """Return a value in a form that is the same from both databases. ``path`` names its column or key."""
        kind = type(value)
        if kind is dict:
            return {key: self._normalize(inner, (*path, key)) for key, inner in value.items()}
        if kind is list:
            return [self._normalize(inner, path) for inner in value]
        declared = self._types.get(path)
        if declared in _FLOATS and kind in (msgspec.Raw, int):
            return _FLOATS[declared](float(value if kind is int else bytes(value)))
        if declared == "CHARACTER" and kind is str and max(value, default="") > "\uffff":
            # CrateDB counts such a character twice, and so pads the value with fewer spaces.
            self._padded_lengths.setdefault(path, set()).add(len(value))
            return value.rstrip(" ")
        if declared == "BIT" and kind is str:
            # This reduces B'0101' to its digits.
            return value.strip("B'")
        return spell_number(value) if kind is msgspec.Raw else value


def _fill_key(value: Any, keys: Sequence[str]) -> None:
    """Give the objects in a value the key at this path, with NULL, if they lack it."""
    if isinstance(value, list):
        for element in value:
            _fill_key(element, keys)
    elif isinstance(value, dict) and keys:
        _fill_key(value.setdefault(keys[0], None), keys[1:])


def _hash(value: Any) -> int:
    return int.from_bytes(hashlib.blake2b(encode_sorted(value), digest_size=8).digest())
