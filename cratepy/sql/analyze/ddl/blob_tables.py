"""Analyzes CREATE BLOB TABLE.

A blob table is an ordinary table with the row layout of :mod:`cratepy.server.http.blobs`, so blobs are replicated and
recovered like any other rows.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.model.plan.plans import CommandPlan
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.table_definitions import create_table
from cratepy.sql.parse.parser import parse
from cratepy.sql.parse.statement_tree import CreateTableNode

_LAYOUT: Final = """CREATE TABLE layout (
    digest TEXT, last_modified TIMESTAMPTZ, part TEXT, size BIGINT,
    content TEXT INDEX OFF STORAGE WITH (columnstore = false),
    PRIMARY KEY (digest, part)
) CLUSTERED BY (digest)"""


def create_blob_table(context: Context, node: CreateTableNode) -> CommandPlan:
    """Analyze CREATE BLOB TABLE as the creation of a table with the fixed blob columns."""
    layout = parse(_LAYOUT)[0].tree
    assert isinstance(layout, CreateTableNode)
    settings = tuple(pair for pair in node.settings if pair[0] != "blobs_path")
    if settings != node.settings:
        context.notices.append("blobs_path has no effect: blobs are kept below path.data")
    whole = replace(layout, name=node.name, if_not_exists=node.if_not_exists, shards=node.shards, settings=settings)
    return create_table(context, whole, is_blob=True)
