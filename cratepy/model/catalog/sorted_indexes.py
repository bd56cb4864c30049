"""Defines the indexes that CREATE INDEX adds to a table. :mod:`cratepy.storage.index` builds and searches them."""

from __future__ import annotations

from typing import Final

import msgspec

#: The keys of one index, as in PostgreSQL, and the indexes of one table.
INDEX_KEYS_MAX: Final = 32
TABLE_INDEXES_MAX: Final = 64


class IndexKey(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A column, a key of an object or an expression by which an index sorts rows."""

    #: The key as stored SQL, such as ``lower("email")``.
    sql: str
    #: The storage name of the column or sub-column, such as ``c5['a']``. It is empty for an expression.
    source: str = ""
    #: The analyzed expression in MessagePack, because storage has no analyzer. Its columns have their storage names.
    expression: bytes = b""
    #: The order as it was written. An index is read in either direction, so storage ignores it.
    is_descending: bool = False
    nulls_first: bool | None = None


class SortedIndexDefinition(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """An index of a table and of all its partitions. It is in the schema of its table."""

    name: str
    keys: tuple[IndexKey, ...]
    #: The word after USING. All methods get the same structure.
    method: str = "btree"
