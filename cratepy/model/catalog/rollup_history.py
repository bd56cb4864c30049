"""Describes the table in which a dump carries the expired rows of a rollup, and the hidden columns of a rollup.

pg_dump saves no rows of a materialized view, so a session that serves it sees one more table for each rollup that has
expired rows. PostgreSQL restores that table as it is. cratepy moves its rows into the view when the dump refreshes the
view. The table's name, the names of its columns and its comment are a stored format.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from cratepy.model.catalog.expiry import Boundary
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.rollups import DOCUMENT_SUFFIX, EXPIRED_COLUMN, GENERATION_COLUMN, HIDDEN_PREFIX
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.support.decoders import make_json_decoder

HISTORY_SUFFIX: Final = "_expired_buckets"
_COMMENT_PREFIX: Final = "The expired buckets of a materialized view. For cratepy: "


class DumpedHistory(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the comment of a history table says about its rows."""

    expired: Boundary | None = None
    skips: bool = False
    #: See :attr:`ColumnDefinition.roles`, by the names of the history table's columns.
    roles: dict[str, tuple[str, ...]] = {}


def name_history_table(view: RelationName) -> RelationName:
    """Return the name of the table in which a dump has the expired rows of a view."""
    return RelationName(view.schema, view.name + HISTORY_SUFFIX)


def build_history_table(view: TableDefinition, oid: int) -> TableDefinition:
    """Return the definition under which a dump sees the expired rows of a rollup. It has the view's uuid."""
    assert view.rollup is not None
    hidden = view.columns[len(view.visible_columns) :]
    columns = tuple(
        replace(column, name=column.name.removeprefix(HIDDEN_PREFIX))
        for column in hidden
        if column.name not in (GENERATION_COLUMN, EXPIRED_COLUMN)
    )
    roles = {column.name: column.roles for column in columns if column.roles}
    described = DumpedHistory(expired=view.rollup.expired, skips=view.rollup.skipped is not None, roles=roles)
    comment = _COMMENT_PREFIX + msgspec.json.encode(described).decode()
    name = name_history_table(view.name)
    return TableDefinition(
        name=name, uuid=view.uuid, oid=oid, columns=columns, shards=1, routing_shards=1, comment=comment
    )


def read_history_comment(table: TableDefinition) -> DumpedHistory:
    """Return what the comment of a restored history table says. A dump without comments says nothing."""
    try:
        described: DumpedHistory = make_json_decoder(DumpedHistory).decode(table.comment.removeprefix(_COMMENT_PREFIX))
    except msgspec.MsgspecError:
        return DumpedHistory()
    return described


def stores_documents(table: TableDefinition) -> bool:
    """Return True for a rollup that has objects or JSON values among its keys or aggregates."""
    hidden = () if table.rollup is None else table.columns[len(table.visible_columns) :]
    return any(column.name.endswith(DOCUMENT_SUFFIX) for column in hidden)


def add_columns(
    view: TableDefinition, columns: Sequence[ColumnDefinition], added: Sequence[ColumnDefinition]
) -> tuple[ColumnDefinition, ...]:
    """Return the new columns of a rollup's table, followed by those hidden ones of ``added`` that they lack."""
    oids = itertools.count(max(view.next_column_oid, *(column.oid + 1 for column in columns)))
    known = {column.name for column in columns}
    return (*columns, *(replace(column, oid=next(oids)) for column in added if column.name not in known))
