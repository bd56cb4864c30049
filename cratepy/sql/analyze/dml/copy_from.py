"""Analyzes COPY FROM into a plan with the file URIs, the options and the INSERT that writes the rows."""

from __future__ import annotations

from cratepy.errors import ColumnUnknown, SQLParseError, UnsupportedFeature
from cratepy.functions import registry
from cratepy.model.catalog.schema import SettingValue, TableDefinition
from cratepy.model.cluster.partitions import parse_key_string, partition_columns
from cratepy.model.plan.plans import CopyFromPlan, InsertPlan
from cratepy.model.plan.relations import OutputColumn
from cratepy.model.settings.values import boolean_value
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.sequences import omitted_sequence_columns
from cratepy.sql.analyze.dml.targets import highest_oid, target_names
from cratepy.sql.analyze.expression import stored_expressions
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.analyze.expression.option_values import evaluate_constant, require_scalars
from cratepy.sql.analyze.expression.partition_clause import partition_values
from cratepy.sql.analyze.expression.session_zone import zone_argument
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.analyzed_statements import AnalyzedCopyFrom
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import BIGINT, OBJECT, TEXT, TypeKind
from cratepy.types.zoned_casts import holds_moments


def analyze_copy_from(context: Context, node: statement_tree.CopyFromNode) -> AnalyzedCopyFrom:
    table = context.catalog.table(node.name, "INSERT")
    context.start_ids_above(highest_oid(table))
    a = ExpressionAnalyzer(context, Scope(), clause="COPY FROM")
    try:
        uris = a.analyze(node.source)
    except ColumnUnknown as error:
        shown = format_syntax_node(node.source)
        raise UnsupportedFeature(
            "Columns cannot be used in this context. Maybe you wanted to use a string literal which requires single "
            f"quotes: '{shown}'"
        ) from error
    if uris.type.kind == TypeKind.UNDEFINED:
        uris = cast_to(context, uris, TEXT)
    if uris.type.kind != TypeKind.TEXT and not (uris.type.kind == TypeKind.ARRAY and uris.type.element == TEXT):
        raise SQLParseError("fileUri must be of type STRING or STRING ARRAY. Got " + format_syntax_node(node.source))
    targets = None
    if node.columns is not None:
        targets = target_names(table, tuple(tree.Name((name,)) for name in node.columns))
    options = {name: evaluate_constant(context, value) for name, value in node.options}
    if context.zone is not None and any(holds_moments(column.type) for column in table.columns):
        options.setdefault("timezone", zone_argument(context).value)
    if context.is_postgres and context.target.revision >= 1 and "time_unit" not in options:
        options.setdefault("digits_as_dates", True)
    chosen = options.pop("format", None)
    waits = boolean_value(options.pop("wait_for_completion", True))
    if node.returns_summary and not waits:
        raise UnsupportedFeature("Cannot use RETURN SUMMARY with wait_for_completion=false")
    nodes = _filter_nodes(context, options.pop("node_filters")) if "node_filters" in options else None
    require_scalars(options)
    plan = CopyFromPlan(
        table_uuid=table.uuid,
        table=table.name,
        uris=uris,
        format=None if chosen is None else str(chosen),
        options=options,
        targets=targets,
        insert=InsertPlan(
            table_uuid=table.uuid,
            table=table.name,
            targets=targets or (),
            defaults=stored_expressions.analyze_defaults(context, table, ()),
            generated=stored_expressions.analyze_generated(context, table),
            checks=stored_expressions.analyze_checks(context, table),
            numbered=tuple(omitted_sequence_columns(context, table, ()).items()),
            table_columns=table.columns,
        ),
        returns_summary=node.returns_summary,
        partition=_analyze_partition_clause(context, table, node),
        nodes=nodes,
        waits=waits,
    )
    return AnalyzedCopyFrom(plan=plan, columns=summary_columns(context) if node.returns_summary else None)


def _filter_nodes(context: Context, filters: object) -> tuple[str, ...]:
    """Return the ids of the nodes whose name and id match the regular expressions of ``node_filters``."""
    if not isinstance(filters, dict) or not filters.keys() <= {"name", "id"}:
        raise SQLParseError(f"Invalid node_filters {filters}: it is an object with the keys name and id")
    matches = registry.declaration_of("op_~").row
    assert matches is not None
    found = tuple(
        node.id
        for node in context.catalog.state.nodes.values()
        if all(matches(getattr(node, key), f"^(?:{pattern})$") for key, pattern in filters.items())
    )
    if not found:
        raise SQLParseError(f"No node matches node_filters {filters}")
    return found


def _analyze_partition_clause(
    context: Context, table: TableDefinition, node: statement_tree.CopyFromNode
) -> tuple[tuple[str, SettingValue], ...]:
    """Return the (column, value) pairs of the PARTITION clause, or () if there is none."""
    if not node.partition:
        return ()
    values = partition_values(context, table, node.partition)
    for name in table.partitioned_by:
        if table.column(name) is None:
            raise UnsupportedFeature(f"COPY FROM cannot fill a partition of {name}, which is a part of an object")
    return tuple(
        (column.name, parse_key_string(text, column.type))
        for column, text in zip(partition_columns(table), values, strict=True)
    )


def summary_columns(context: Context) -> tuple[OutputColumn, ...]:
    """Return the result columns of COPY FROM … RETURN SUMMARY."""
    columns = (
        ("node", OBJECT),
        ("uri", TEXT),
        ("success_count", BIGINT),
        ("error_count", BIGINT),
        ("errors", OBJECT),
    )
    return tuple(OutputColumn(context.next_id(), name, kind) for name, kind in columns)
