"""Analyzes COPY TO DIRECTORY into a query, a destination and an output format.

The query for a table returns the exported columns, then the partition columns and the row's routing string, which
decide which shard's file the row goes to. A query that the user wrote has no such extra columns.
"""

from __future__ import annotations

from collections import Counter

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.plan.copy_format import CopyFormat
from cratepy.model.plan.external import BUCKET_OPTIONS
from cratepy.model.plan.plans import CopyToPlan, QueryPlan
from cratepy.model.settings.values import boolean_value
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.analyze.expression.partition_clause import column_node, partition_condition, partition_uuid
from cratepy.sql.analyze.query.queries import analyze_query
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.analyzed_statements import AnalyzedCopyTo, AnalyzedQuery
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import TEXT

_FORMATS = ("csv", "json_array", "json_object", "parquet")
#: Options that only one format has.
_FORMAT_OPTIONS = {"delimiter": "csv", "header": "csv", "native_types": "parquet"}


def analyze_copy_to(context: Context, node: statement_tree.CopyToNode) -> AnalyzedCopyTo:
    """Analyze COPY TO DIRECTORY. Raise a CrateError for invalid names, options or expressions."""
    table = context.catalog.table(node.name, "COPY TO") if node.query is None else None
    options = {name: evaluate_constant(context, value) for name, value in node.options}
    compression, line_format = _validate_options(options)
    is_whole = table is not None and not node.columns
    if is_whole and line_format == "json_array":
        raise UnsupportedFeature("Output format not supported without specifying columns.")
    is_shared = boolean_value(options["shared"]) if "shared" in options else None
    if is_shared and (table is None or line_format in ("csv", "parquet")):
        raise UnsupportedFeature("Setting 'shared' needs a table and a JSON format; any other export is a single file")
    source = node.query if table is None else _table_query(context, table, node)
    assert source is not None
    result = analyze_query(context, source, parent=None, with_names={})
    a = ExpressionAnalyzer(context, Scope(), clause="COPY TO")
    query = AnalyzedQuery(relation=result.relation, columns=result.columns, tables=tuple(context.tables))
    partition_columns = 0 if table is None else len(table.partitioned_by)
    written = result.columns if table is None else result.columns[: -1 - partition_columns]
    names = tuple(column.name for column in written)
    if not names:
        raise UnsupportedFeature("COPY TO needs at least one column to write")
    if table is None and line_format not in ("csv", "json_array"):
        _check_distinct(names)
    plan = CopyToPlan(
        table_uuid="" if table is None else table.uuid,
        table=None if table is None else table.name,
        query=QueryPlan(phases=(), columns=()),
        directory=cast_to(context, a.analyze(node.directory), TEXT),
        is_whole=is_whole,
        partition_columns=partition_columns,
        names=None if line_format == "json_array" or (node.columns and line_format != "json_object") else names,
        compression=compression,
        is_parquet=line_format == "parquet",
        has_native_types=boolean_value(options.get("native_types", False)),
        csv=_csv_format(options) if line_format == "csv" else None,
        bucket={name: str(options[name]) for name in BUCKET_OPTIONS if name in options},
        waits=boolean_value(options.get("wait_for_completion", True)),
        is_shared=is_shared,
    )
    return AnalyzedCopyTo(plan=plan, query=query)


def _table_query(context: Context, table: TableDefinition, node: statement_tree.CopyToNode) -> tree.Query:
    """Build the query that reads the exported columns of a table, then its partition columns and its routing string."""
    # Avoid ``_raw``: this way, numbers that JSON cannot represent are written as strings that COPY FROM can read.
    written = node.columns or tuple(tree.Name((name,)) for name in _default_columns(table, node))
    placing = [*(column_node(name) for name in table.partitioned_by), _routing_expression(table)]
    conditions = [] if node.where is None else [node.where]
    if node.partition:
        partition_uuid(context, table, node.partition)
        conditions.append(partition_condition(node.partition))
    select = tree.Select(
        tuple(tree.SelectItem(column) for column in (*written, *placing)),
        tables=(tree.TableName((table.name.schema, table.name.name)),),
        where=tree.Logic("and", tuple(conditions)) if len(conditions) > 1 else next(iter(conditions), None),
    )
    return tree.Query(select)


def _check_distinct(names: tuple[str, ...]) -> None:
    """Raise SQLParseError for duplicate column names, because a JSON object would keep only one of them."""
    for name, count in Counter(names).items():
        if count > 1:
            raise SQLParseError(f'The query of COPY TO has {count} columns named "{name}"; rename them with AS')


def _csv_format(options: dict[str, object]) -> CopyFormat:
    """Return PostgreSQL's CSV format, in which NULL is an empty cell and an empty string is ``""``."""
    given = str(options.get("delimiter", ","))
    delimiter = "\t" if given == "\\t" else given
    if len(delimiter) != 1 or not delimiter.isascii() or delimiter in '"\r\n':
        raise SQLParseError(f"Invalid value for argument 'delimiter': '{given}' is not one character of ASCII")
    return CopyFormat(name="csv", delimiter=delimiter, null="", has_header=boolean_value(options.get("header", True)))


def _default_columns(table: TableDefinition, node: statement_tree.CopyToNode) -> list[str]:
    """Return the columns to export when the statement lists none.

    Partition columns are omitted if a PARTITION clause fixes their values, or if they are generated.
    """
    left_out = {name for name in table.partitioned_by if node.partition}
    return [
        column.name
        for column in table.visible_columns
        if column.name not in left_out
        and not (column.generated_sql is not None and column.name in table.partitioned_by)
    ]


def _validate_options(options: dict[str, object]) -> tuple[str | None, str | None]:
    """Validate the options, and return the compression and the file format. None stands for the default."""
    for name in options:
        if name not in ("compression", "format", "shared", "wait_for_completion", *_FORMAT_OPTIONS, *BUCKET_OPTIONS):
            raise SQLParseError(f"Setting '{name}' is not supported")
    file_format = _one_of(options.get("format"), _FORMATS)
    for name, needed in _FORMAT_OPTIONS.items():
        if name in options and file_format != needed:
            raise SQLParseError(f"Setting '{name}' needs format = '{needed}'")
    return _one_of(options.get("compression"), ("gzip", "zstd")), file_format


def _one_of(value: object, supported: tuple[str, ...]) -> str | None:
    """Return the value in lower case, or None for None. Raise SQLParseError if it is not a supported one."""
    if value is None:
        return None
    text = str(value).lower()
    if text not in supported:
        raise SQLParseError(f"Unsupported setting value: {value}. Supported values are: {', '.join(supported)}")
    return text


def _routing_expression(table: TableDefinition) -> tree.Node:
    """Build the expression that computes a row's routing string, as ``model.cluster.routing`` defines it."""
    row_id = tree.Name(("_id",)) if table.rollup is None else tree.StringLiteral("")  # A rollup's rows have no ids.
    if table.clustered_by in (None, "_id") or table.primary_key == (table.clustered_by,):
        return row_id
    assert table.clustered_by is not None
    text = tree.CastNode(column_node(table.clustered_by), tree.TypeName("text"))
    return tree.Function(("coalesce",), (text, row_id))
