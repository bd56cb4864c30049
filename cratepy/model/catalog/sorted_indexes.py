"""Defines the indexes of CREATE INDEX and of UNIQUE. :mod:`cratepy.storage.index` builds and searches them.

*Storage* is that package and the layer around it, which keeps a shard's files and cannot analyze SQL. A *compatibility*
is the choice between CrateDB's and PostgreSQL's meaning of SQL. What is *only shown* or *only recorded* appears in the
catalogs, and has no other effect.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.types.data_types import UNDEFINED, DataType

#: The most keys of one index, as in PostgreSQL, and the most indexes of one table.
INDEX_KEYS_MAX: Final = 32
TABLE_INDEXES_MAX: Final = 64
#: PostgreSQL's methods of indexes, with their oids in ``pg_am``.
INDEX_METHODS: Final = {"btree": 403, "hash": 405, "gist": 783, "gin": 2742, "brin": 3580, "spgist": 4000}
#: The ``failure`` of an index that would serve no query, such as one of trigrams. Only the catalogs have it.
ONLY_RECORDED: Final = "it is only recorded"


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
    #: The collation and the operator class as SQL. They are only shown.
    modifiers: str = ""
    #: The type that the catalogs show, unless the key is a whole column.
    type: DataType = UNDEFINED
    #: True if the SQL means the same with either compatibility, so that it is shown without the comment that names one.
    is_neutral: bool = False

    @property
    def has_nulls_first(self) -> bool:
        return self.is_descending if self.nulls_first is None else self.nulls_first


class SortedIndexDefinition(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """An index of a table and of all its partitions. It is in the schema of its table."""

    name: str
    keys: tuple[IndexKey, ...]
    #: The word after USING. All methods get the same structure.
    method: str = "btree"
    #: Tells the index from the others of its table, and gives it an oid that a new name does not change.
    number: int = 0
    #: The clauses INCLUDE, WHERE and WITH. They do not change what is stored: even a partial index has all rows, and
    #: included values are read from the table.
    included: tuple[IndexKey, ...] = ()
    condition: IndexKey | None = None
    options: tuple[tuple[str, str], ...] = ()
    comment: str = ""
    #: True if no two rows that satisfy ``condition`` may have equal keys.
    is_unique: bool = False
    #: False for a unique index that is only recorded, as ``unenforced = notice`` allows. It still serves lookups.
    is_enforced: bool = True
    #: True for NULLS NOT DISTINCT. Otherwise a key with a NULL equals no other key.
    nulls_are_equal: bool = False
    #: True if it was declared as a UNIQUE constraint, and not by CREATE UNIQUE INDEX.
    is_constraint: bool = False
    #: ``DEFERRABLE`` or ``DEFERRABLE INITIALLY DEFERRED``. It is only shown, because no check can wait for a COMMIT.
    deferral: str = ""
    #: A new unique index has to be verified for the older rows. That job finds it by this id, even after a rename.
    constraint_id: str = ""
    #: False while the files of a new unique index are built. Writes are not checked yet, so they need not wait.
    is_ready: bool = True
    #: True while older rows may have equal keys, until a search finds none. New duplicates are refused meanwhile. It is
    #: set when a subscription (logical replication) ends, and by a resize that merges shards over which equal keys
    #: could be scattered.
    may_have_duplicates: bool = False
    #: Why the index is no longer built or searched, or "". A unique one still refuses duplicates. REINDEX clears this,
    #: unless it is ``ONLY_RECORDED``.
    failure: str = ""

    @property
    def is_only_recorded(self) -> bool:
        return self.failure == ONLY_RECORDED

    @property
    def expressions(self) -> tuple[bytes, ...]:
        """The expressions that storage computes for each row."""
        if self.is_only_recorded:
            return ()
        # Only a unique index needs its WHERE condition, to tell which rows must differ.
        keys = (*self.keys, self.condition if self.is_unique else None)
        return tuple(key.expression for key in keys if key is not None and key.expression)

    @property
    def refuses_duplicates(self) -> bool:
        return self.is_unique and self.is_enforced

    @property
    def columns(self) -> tuple[IndexKey, ...]:
        """The columns of the index as PostgreSQL counts them."""
        return (*self.keys, *self.included)
