"""COPY TO: a query over the table, where its rows go, and how they are written.

In: a CopyToNode. Out: an AnalyzedCopyTo. The query gives the columns asked for, or all, and last the text that routes the row, by
which the rows come into the files of their shards.
"""

from __future__ import annotations

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.model.external import BUCKET_OPTIONS
from cratepy.model.plan import CopyToPlan, QueryPlan
from cratepy.model.schema import TableDefinition
from cratepy.model.types import TEXT
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.partition_clause import column_node, partition_condition, partition_uuid
from cratepy.sql.analyze.queries import analyze_query
from cratepy.sql.analyze.scope import Scope
from cratepy.sql.analyze.settings import boolean_value, constant
from cratepy.sql.analyze.statements import AnalyzedCopyTo, AnalyzedQuery
from cratepy.sql.analyze.typing import cast_to
from cratepy.sql.parse import statement_tree, tree

_FORMATS = ("json_array", "json_object", "parquet")


def copy_to(context: Context, node: statement_tree.CopyToNode) -> AnalyzedCopyTo:
    """A COPY TO. Raises CrateErrors of its names, options and expressions."""
    table = context.catalog.table(node.name, "COPY TO")
    options = {name: constant(context, value) for name, value in node.options}
    compression, line_format = _checked(options)
    if not node.columns and line_format == "json_array":
        raise UnsupportedFeature("Output format not supported without specifying columns.")
    # Not ``_raw``: numbers that JSON does not have are texts here, which COPY FROM reads.
    written = node.columns or tuple(tree.Name((name,)) for name in _whole_row(table, node))
    placing = [*(column_node(name) for name in table.partitioned_by), _routing(table)]
    conditions = [] if node.where is None else [node.where]
    if node.partition:
        partition_uuid(context, table, node.partition)
        conditions.append(partition_condition(node.partition))
    select = tree.Select(
        tuple(tree.SelectItem(column) for column in (*written, *placing)),
        tables=(tree.TableName((table.name.schema, table.name.name)),),
        where=tree.Logic("and", tuple(conditions)) if len(conditions) > 1 else next(iter(conditions), None),
    )
    result = analyze_query(context, tree.Query(select), parent=None, with_names={})
    a = ExpressionAnalyzer(context, Scope(), place="COPY TO")
    query = AnalyzedQuery(relation=result.relation, columns=result.columns, tables=tuple(context.tables))
    names = tuple(column.name for column in result.columns[: -len(placing)])
    plan = CopyToPlan(
        table_uuid=table.uuid,
        table=table.name,
        query=QueryPlan(phases=(), columns=()),
        directory=cast_to(context, a.analyze(node.directory), TEXT),
        is_whole=not node.columns,
        partition_columns=len(table.partitioned_by),
        names=names if line_format == "json_object" or not node.columns else None,
        compression=compression,
        is_parquet=line_format == "parquet",
        bucket={name: str(options[name]) for name in BUCKET_OPTIONS if name in options},
        waits=boolean_value(options.get("wait_for_completion", True)),
    )
    return AnalyzedCopyTo(plan=plan, query=query)


def _whole_row(table: TableDefinition, node: statement_tree.CopyToNode) -> list[str]:
    """The columns of a whole row: without those that PARTITION tells, and without partition columns that are computed anyway."""
    left_out = {name for name in table.partitioned_by if node.partition}
    return [
        column.name
        for column in table.columns
        if column.name not in left_out
        and not (column.generated_sql is not None and column.name in table.partitioned_by)
    ]


def _checked(options: dict[str, object]) -> tuple[str | None, str | None]:
    """The compression and the format; None is the default one."""
    for name in options:
        if name not in ("compression", "format", "wait_for_completion", *BUCKET_OPTIONS):
            raise SQLParseError(f"Setting '{name}' is not supported")
    return _one_of(options.get("compression"), ("gzip", "zstd")), _one_of(options.get("format"), _FORMATS)


def _one_of(value: object, supported: tuple[str, ...]) -> str | None:
    if value is None:
        return None
    text = str(value).lower()
    if text not in supported:
        raise SQLParseError(f"Unsupported setting value: {value}. Supported values are: {', '.join(supported)}")
    return text


def _routing(table: TableDefinition) -> tree.Node:
    """The routing text of a row, as ``model.routing`` says."""
    row_id = tree.Name(("_id",))
    if table.clustered_by in (None, "_id") or table.primary_key == (table.clustered_by,):
        return row_id
    assert table.clustered_by is not None
    text = tree.CastNode(column_node(table.clustered_by), tree.TypeName("text"))
    return tree.Function(("coalesce",), (text, row_id))
