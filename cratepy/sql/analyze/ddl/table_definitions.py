"""Analyzes CREATE TABLE into a TableDefinition. CREATE TABLE AS takes its columns from a query.

``create_table`` builds the definition in steps: columns, generated columns, primary key, indexes, partitions, checks,
and finally shards and settings. It fills in what the statement omits: on a single node, ``CREATE TABLE t (id int
PRIMARY KEY)`` gets four shards, and ``id`` becomes NOT NULL and the routing column.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from cratepy.errors import (
    ConversionError,
    Fault,
    FunctionUnknown,
    InvalidColumnName,
    RelationAlreadyExists,
    SQLParseError,
    UnsupportedFeature,
)
from cratepy.limits import TABLE_SHARDS_MAX
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.inferred_types import mark_as_inferred, types_by_keys
from cratepy.model.catalog.key_rules import list_enclosing_arrays, with_one_element
from cratepy.model.catalog.names import DEFAULT_SCHEMA, RelationName, check_column_name, check_relation_name
from cratepy.model.catalog.schema import (
    SYSTEM_COLUMNS,
    CheckConstraint,
    ColumnDefinition,
    SettingValue,
    TableDefinition,
    check_total_columns,
)
from cratepy.model.catalog.shard_growth import AUTO_SHARDS
from cratepy.model.catalog.sort_keys import SORT_KEY, parse_sort_key
from cratepy.model.catalog.source_keys import choose_source_key
from cratepy.model.catalog.subcolumns import find_key_column, split_path
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.cluster.commands import CreateTable
from cratepy.model.cluster.hidden_keys import hide_keys_of_table
from cratepy.model.cluster.index_names import choose_name, name_primary_key
from cratepy.model.cluster.machines import choose_default_shards
from cratepy.model.cluster.routing import routing_shards_of
from cratepy.model.plan.expressions import Call, Column, Expression
from cratepy.model.plan.external import FileTable
from cratepy.model.plan.plans import CommandPlan, InsertPlan
from cratepy.model.plan.relations import ExternalScan, OutputColumn, Project, Relation, Scan, children, output_columns
from cratepy.model.plan.walk import operators, subexpressions
from cratepy.model.settings.session_settings import RESTORE
from cratepy.model.settings.values import boolean_value
from cratepy.sql.analyze.admin.settings import table_settings
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.ddl.column_definitions import (
    analyze_default_sql,
    find_untyped_arrays,
    has_written_precision,
    is_declared_varchar,
    resolve_column_type,
)
from cratepy.sql.analyze.ddl.foreign_keys import with_foreign_keys
from cratepy.sql.analyze.ddl.generated_columns import analyze_generated_columns
from cratepy.sql.analyze.ddl.indexes import column_index, custom_analyzers, named_indexes, nested_indexes
from cratepy.sql.analyze.ddl.like_tables import like_definition
from cratepy.sql.analyze.ddl.sequences import identity_of
from cratepy.sql.analyze.ddl.subcolumn_constraints import (
    constrained_subcolumns,
    walk_declarations,
    with_subcolumn_rules,
)
from cratepy.sql.analyze.ddl.unique_constraints import with_unique_constraints
from cratepy.sql.analyze.ddl.vector_indexes import analyze_vector_options
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.key_types import omit_copied_keys
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.analyze.expression.partition_clause import check_partition_column
from cratepy.sql.analyze.expression.scales import find_column_scales
from cratepy.sql.analyze.expression.storable import EARLIER_NUMERIC, to_column_type
from cratepy.sql.analyze.expression.stored_expressions import as_written, referenced_paths, table_scope, to_stored_sql
from cratepy.sql.analyze.expression.stored_times import fix_expression_times
from cratepy.sql.analyze.query.queries import analyze_query, cast_columns
from cratepy.sql.analyze.similar_names import unknown_column
from cratepy.sql.analyzed_statements import AnalyzedCreateTableAs, AnalyzedInsert, AnalyzedQuery
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import ANY_JSON, BOOLEAN, NUMERIC, TEXT, UNDEFINED, DataType, TypeKind, is_undetermined

#: CrateDB's index methods for geo_shape. No such index is built here; the clause is kept for SHOW CREATE TABLE.
_SHAPE_TREES: Final = frozenset({"bkdtree", "geohash", "quadtree"})
_INVALID_KEY_KINDS: Final = frozenset(
    {TypeKind.OBJECT, TypeKind.GEO_POINT, TypeKind.GEO_SHAPE, TypeKind.JSON, TypeKind.JSONB, TypeKind.COMPOSITE}
    | {TypeKind.INTERVAL}
)


def create_table(context: Context, node: statement_tree.CreateTableNode, *, is_blob: bool = False) -> CommandPlan:
    """Analyze CREATE TABLE, and return the plan that sends its command to the master."""
    name = context.catalog.new_relation(node.name)
    check_relation_name(RelationName(DEFAULT_SCHEMA, name.name) if is_blob else name)
    if node.like is not None:
        made = like_definition(context, node.like, name, frozenset(node.like_parts))
        return _plan_create(context, made, node)
    settings = table_settings(context, node.settings)
    seen: set[str] = set()
    for written in node.columns:
        if written.name in seen:
            raise SQLParseError(f'column "{written.name}" specified more than once', fault=Fault.DUPLICATE_COLUMN)
        seen.add(written.name)
    untyped = find_untyped_arrays(node)
    columns = tuple(
        column_definition(context, c, oid, kind=untyped.get(c.name)) for oid, c in enumerate(node.columns, 1)
    )
    definition = TableDefinition(name=name, uuid=context.new_uuid(), oid=0, columns=columns)
    definition = with_subcolumn_rules(context, definition, node.columns)
    for_keys = definition
    named = (*(node.primary_key or ()), *node.partitioned_by, node.clustered_by)
    row_keys = [written.parts[0] for written in named if isinstance(written, tree.Name)]
    definition = analyze_generated_columns(context, definition, node.columns, row_keys)
    if any(part.is_generated for part in definition.part_defaults):
        for_keys = definition  # A key is a sub-column only once it has a type.
    if context.has_postgres_profile:
        _refuse_second_primary_key(node)
    key, key_name = _primary_key(node, for_keys)
    columns = tuple(
        msgspec.structs.replace(column, is_nullable=False) if column.name in key else column
        for column in definition.columns
    )
    definition = msgspec.structs.replace(
        definition,
        columns=columns,
        primary_key=key,
        primary_key_name=key_name,
        clustered_by=_clustered_by(node, for_keys, key),
    )
    definition = _with_indexes(context, definition, node)
    definition = _with_partitioning(definition, node)
    definition = msgspec.structs.replace(definition, checks=_collect_checks(context, definition, node))
    definition = _with_layout(context, definition, node, settings)
    check_total_columns(definition)
    return _plan_create(context, definition, node)


def _plan_create(context: Context, definition: TableDefinition, node: statement_tree.CreateTableNode) -> CommandPlan:
    """Return the plan that creates the table. Raise RelationAlreadyExists on a conflict without IF NOT EXISTS."""
    name = definition.name
    exists, notice_count = context.catalog.find((name.schema, name.name)) is not None, len(context.notices)
    if exists and not node.if_not_exists:
        raise RelationAlreadyExists(f"Relation '{name}' already exists.")
    if context.has_postgres_profile:
        definition = name_primary_key(context.catalog.state, definition)
    definition = with_unique_constraints(context, definition, node)
    definition = with_foreign_keys(context, definition, node.columns, node.foreign_keys)
    if exists:
        del context.notices[notice_count:]
    return CommandPlan(command=CreateTable(definition=definition, if_not_exists=node.if_not_exists))


def _with_indexes(
    context: Context, definition: TableDefinition, node: statement_tree.CreateTableNode
) -> TableDefinition:
    """Return the definition with the statement's sub-column indexes, named indexes and custom analyzers."""
    parts = [index for written in node.columns for index in nested_indexes(context, written.type, written.name)]
    indexes = (*parts, *named_indexes(context, node.indexes, definition.columns))
    analyzers = custom_analyzers(context, definition.columns, indexes)
    return msgspec.structs.replace(definition, indexes=indexes, analyzers=analyzers)


# --- columns ---------------------------------------------------------------------------------------------------------


def column_definition(
    context: Context, written: statement_tree.ColumnDef, oid: int, *, kind: DataType | None = None
) -> ColumnDefinition:
    """Build a column's definition, except for its generated expression, which needs the other columns.

    PRIMARY KEY and CHECK constraints are also left to the caller. ``kind`` takes the place of the written type.
    """
    check_new_column_name(written.name)
    if written.declares_both:
        raise SQLParseError(f'Column "{written.name}" is declared as NOT NULL, therefore, cannot be declared NULL')
    if written.is_nullable is True and written.is_primary_key:
        raise SQLParseError(f'Column "{written.name}" is declared as PRIMARY KEY, therefore, cannot be declared NULL')
    if written.generated is not None and written.type is None:
        kind = UNDEFINED
    elif kind is None:
        kind = resolve_column_type(context, written)
    index, analyzer, searching = column_index(context, written, kind)
    index_options: tuple[tuple[str, str], ...] = ()
    if kind.kind == TypeKind.GEO_SHAPE and written.index in _SHAPE_TREES:
        index = written.index
        index_options = tuple((name, str(evaluate_constant(context, value))) for name, value in written.index_options)
    elif kind.kind == TypeKind.FLOAT_VECTOR or written.index == "hnsw":
        index_options = analyze_vector_options(context, written, kind)
    default_sql = None
    if written.default is not None:
        default_sql = analyze_default_sql(context, written.name, written.default, kind)
    has_columnstore = True
    for option, value in written.storage:
        if option != "columnstore":
            raise SQLParseError(f"Invalid STORAGE WITH option `{option}` for column `{written.name}`")
        given = evaluate_constant(context, value)
        has_columnstore = boolean_value(given) if isinstance(given, str) else bool(given)
    return ColumnDefinition(
        oid=oid,
        name=written.name,
        type=kind,
        is_nullable=written.is_nullable is not False and written.identity is None,
        identity=identity_of(written, kind),
        default_sql=default_sql,
        index=index,
        analyzer=analyzer,
        search_analyzer=searching,
        index_options=index_options,
        has_columnstore=has_columnstore,
        is_inferred=() in written.inferred,
        inferred_keys=tuple(keys for keys, _ in types_by_keys(kind) if keys and keys in written.inferred),
        is_varchar=is_declared_varchar(context, written.type, kind),
        has_written_precision=has_written_precision(context, written.type, kind),
        source_key=written.source_key if context.target.has_source_keys else None,
    )


def check_new_column_name(name: str) -> None:
    """Raise InvalidColumnName if the name is invalid or is that of a system column."""
    check_column_name(name)
    if name in SYSTEM_COLUMNS:
        raise InvalidColumnName(f'"{name}" conflicts with system column')


def _collect_checks(
    context: Context, definition: TableDefinition, node: statement_tree.CreateTableNode
) -> tuple[CheckConstraint, ...]:
    """Analyze the CHECK constraints written on columns, sub-columns and the table."""
    written: list[tuple[str | None, str | None, tree.Node, str]]
    written = [(column.name, *check) for column in node.columns for check in column.checks]
    written += [(path, *check) for path, part in constrained_subcolumns(node.columns) for check in part.checks]
    written += [(None, *check) for check in node.checks]
    return analyze_check_constraints(context, definition, written)


def analyze_check_constraints(
    context: Context,
    definition: TableDefinition,
    written: Iterable[tuple[str | None, str | None, tree.Node, str]],
) -> tuple[CheckConstraint, ...]:
    """Validate CHECK constraints, and return them in stored form. Raise SQLParseError for an invalid one.

    Each element of ``written`` is (column or None, constraint name or None, syntax tree, SQL text).
    """
    found: list[CheckConstraint] = []
    written = list(written)
    taken = {*(check.name for check in definition.checks), *(name for _, name, _, _ in written if name)}
    for column, name, tree_node, text in written:
        array_path = ""
        try:
            expression = _analyze_condition(context, definition, tree_node, text)
        except ConversionError, FunctionUnknown, SQLParseError:
            # "items['amount'] > 0" is not valid for the array of all amounts, so it is about each of them.
            array_path = _find_array_of_keys(definition, text)
            if not array_path:
                raise
            expression = _analyze_condition(context, with_one_element(definition, array_path), tree_node, text)
        for part in subexpressions(expression):
            if column is not None and isinstance(part, Column) and part.name != split_path(column)[0]:
                raise UnsupportedFeature(
                    f"CHECK constraint on column `{column}` cannot refer to column `{part.name}`. "
                    "Use full path to refer to a sub-column or a table check constraint instead"
                )
        if any(map(_tests_array_of_keys, subexpressions(expression))):
            warning = f"CHECK ({text}) tests the array, and not each element. Declare the key NOT NULL for that"
            context.notices.append(WarningText(warning))
        scope = with_one_element(definition, array_path)
        sql = to_stored_sql(context, fix_expression_times(context, text, scope, BOOLEAN, subject=f"CHECK ({text})"))
        if not name and context.has_postgres_profile:
            name = _choose_postgres_check_name(definition.name, expression, taken)
            taken.add(name)
        found.append(CheckConstraint(name or _generate_check_name(definition.name, column, sql), sql, array_path))
    names = [check.name for check in found]
    for name in names:
        if names.count(name) > 1:
            raise SQLParseError(
                f"a check constraint of the same name is already declared [{name}]", fault=Fault.DUPLICATE_CONSTRAINT
            )
    return tuple(found)


def _tests_array_of_keys(condition: Expression) -> bool:
    """Return True for a test such as ``items['sku'] IS NULL``, where ``items`` is an array of objects."""
    match condition:
        case Call("op_isnull", (Call("subscript", (objects, key, *_)),)):
            return objects.type.element is not None and key.type.kind == TypeKind.TEXT
    return False


def _analyze_condition(context: Context, definition: TableDefinition, node: tree.Node, text: str) -> Expression:
    """Analyze the condition of a new CHECK constraint."""
    scope, _ = table_scope(context, definition)
    with as_written(context, text):
        expression = ExpressionAnalyzer(context, scope, clause="CHECK").analyze(node)
    return cast_to(context, expression, BOOLEAN)


def _find_array_of_keys(definition: TableDefinition, text: str) -> str:
    """Return the path of the innermost array that has all keys which a condition reads, or "" if there is none."""
    paths = [subcolumn_path(*path) for path in referenced_paths(text)]
    arrays = [set(list_enclosing_arrays(definition, path)) for path in paths]
    return max(set.intersection(*arrays), key=len, default="") if arrays else ""


def _choose_postgres_check_name(table: RelationName, condition: Expression, taken: set[str]) -> str:
    """Return PostgreSQL's name of an unnamed CHECK: ``t_c_check`` if it reads one column, or ``t_check``."""
    columns = {split_path(part.name)[0] for part in subexpressions(condition) if isinstance(part, Column)}
    return choose_name(table.name, columns.pop() if len(columns) == 1 else "", "check", taken)


def _generate_check_name(table: RelationName, column: str | None, sql: str) -> str:
    """Generate a name for an unnamed CHECK constraint."""
    digest = hashlib.sha256(f"{table}/{column}/{sql}".encode()).hexdigest()[:12]
    middle = ""
    if column is not None:
        base, keys = split_path(column)
        middle = "".join(f"_{part}" for part in (base, *keys))
    return f"{table.schema}_{table.name}{middle}_check_{digest}"


# --- key, routing, shards --------------------------------------------------------------------------------------------


def _column_path(node: tree.Node) -> str:
    """Return the path of the column or sub-column (``o['id']``) that a syntax node refers to."""
    path: list[str] = []
    while isinstance(node, tree.Subscript) and isinstance(node.index, tree.StringLiteral):
        path.insert(0, node.index.value)
        node = node.base
    if isinstance(node, tree.Name) and len(node.parts) == 1:
        return subcolumn_path(node.parts[0], *path)
    raise UnsupportedFeature(
        "PRIMARY KEY, CLUSTERED BY and PARTITIONED BY take columns and parts of object columns only"
    )


def _key_type(definition: TableDefinition, name: str) -> DataType:
    """Return the type of a column or sub-column that is used in a key. Raise ColumnUnknown or UnsupportedFeature."""
    found = find_key_column(definition, name)
    if found is not None:
        return found.type
    base, path = split_path(name)
    column = definition.column(base)
    kind = None if column is None else column.type
    for key in path:
        if kind is not None and kind.kind == TypeKind.ARRAY:
            raise UnsupportedFeature(f'Cannot use column "{name}" with type "{kind.name}" as primary key')
        kind = None if kind is None else kind.field(key)
    if kind is None:
        raise unknown_column(base, (column.name for column in definition.columns), shown=name)
    if kind.kind not in (*_INVALID_KEY_KINDS, TypeKind.ARRAY):
        raise UnsupportedFeature(f"Column {name} of an IGNORED object cannot be in a key")
    return kind


def _refuse_second_primary_key(node: statement_tree.CreateTableNode) -> None:
    """Raise an error if PRIMARY KEY is written twice, which CrateDB takes for one key of several columns."""
    inline_count = sum(column.is_primary_key for _, column in walk_declarations(node.columns))
    if inline_count + (node.primary_key is not None) > 1:
        message = "Multiple primary keys are not allowed. Write PRIMARY KEY (a, b) for a key of several columns"
        raise SQLParseError(message, fault=Fault.INVALID_DEFINITION)


def _primary_key(
    node: statement_tree.CreateTableNode, definition: TableDefinition
) -> tuple[tuple[str, ...], str | None]:
    """Return the columns of the primary key, and the name of its constraint or None if it has none.

    Raise an error for a column that is unknown, is repeated or has a type that cannot be in a key.
    """
    written_keys = [(path, column) for path, column in walk_declarations(node.columns) if column.is_primary_key]
    key = [name for name, _ in written_keys]
    names = [column.primary_key_name for _, column in written_keys if column.primary_key_name]
    if node.primary_key is not None and node.primary_key_name:
        names.append(node.primary_key_name)
    return analyze_key_columns(definition, node.primary_key or (), inline=key), names[0] if names else None


def analyze_key_columns(
    definition: TableDefinition, listed: Iterable[tree.Node], *, inline: Iterable[str] = ()
) -> tuple[str, ...]:
    """Validate and return the columns of a primary key: those declared ``inline``, then the ``listed`` ones."""
    key = list(inline)
    for name in map(_column_path, listed):
        if name in key:
            raise SQLParseError(f"Columns `{name}` appears twice in primary key constraint")
        key.append(name)
    for name in key:
        check_key_column(definition, name)
    return tuple(key)


def check_key_column(definition: TableDefinition, name: str) -> None:
    """Raise an error if a column or sub-column is unknown or has a type that cannot be in a primary key."""
    kind = _key_type(definition, name)
    if kind.kind == TypeKind.ARRAY:
        raise UnsupportedFeature(f'Cannot use column "{name}" with type "{kind.name}" as primary key')
    if kind.kind in _INVALID_KEY_KINDS:
        raise UnsupportedFeature(f'Cannot use columns of type "{kind.kind}" as primary key')


def _clustered_by(
    node: statement_tree.CreateTableNode, definition: TableDefinition, key: tuple[str, ...]
) -> str | None:
    """Return the routing column, or None if rows are routed by ``_id``."""
    if node.clustered_by is None:
        return key[0] if len(key) == 1 else None
    name = _column_path(node.clustered_by)
    if name == "_id":
        return None
    if _key_type(definition, name).kind == TypeKind.INTERVAL:
        raise UnsupportedFeature(f"Column {name} cannot route rows: equal intervals can be written differently")
    if key and name not in key:
        raise SQLParseError(f"Clustered by column `{name}` must be part of primary keys: [{', '.join(key)}]")
    return name


def _with_layout(
    context: Context,
    definition: TableDefinition,
    node: statement_tree.CreateTableNode,
    settings: dict[str, SettingValue],
) -> TableDefinition:
    """Return the definition with its numbers of shards and replicas, its column policy and its settings."""
    begins_small = is_temporary(definition.name.schema) or settings.get(AUTO_SHARDS)
    shards = 1 if begins_small else choose_default_shards(context.catalog.state.nodes.values())
    if node.shards is not None:
        shards = validate_shard_count(evaluate_constant(context, node.shards))
    # A dump has the number of every table, so it does not show who chose it.
    is_choice_known = context.target.has_named_shards and (node.shards is None or context.dump_mode != RESTORE)
    kept = dict(settings)
    if "number_of_shards" in kept:
        raise SQLParseError('Invalid property "number_of_shards" passed to [ALTER | CREATE] TABLE statement')
    routing = kept.pop("number_of_routing_shards", None)
    routing_shards = routing_shards_of(shards) if routing is None else int(routing)
    if routing_shards < shards or routing_shards % shards:
        raise SQLParseError(
            f"the number of source shards [{shards}] must be a factor of [{routing_shards}] (number_of_routing_shards)"
        )
    replicas = str(kept.pop("number_of_replicas", "0-1"))
    policy = str(kept.pop("column_policy", "strict"))
    sort_key = parse_sort_key(definition, kept.pop(SORT_KEY, None))
    return msgspec.structs.replace(
        definition,
        shards=shards,
        has_named_shards=node.shards is not None if is_choice_known else None,
        routing_shards=routing_shards,
        replicas=replicas,
        column_policy=policy,
        sort_key=sort_key,
        settings=kept,
    )


def _with_partitioning(definition: TableDefinition, node: statement_tree.CreateTableNode) -> TableDefinition:
    """Return the definition with its PARTITIONED BY columns.

    Raise ColumnUnknown or SQLParseError if they are invalid.
    """
    names = [_column_path(written) for written in node.partitioned_by]
    if node.clustered_by is None and definition.clustered_by in names:
        # The only primary key column is constant within a partition, so it is useless for routing.
        definition = msgspec.structs.replace(definition, clustered_by=None)
    for name in names:
        if names.count(name) > 1:
            raise SQLParseError(f'Column "{name}" is specified more than once in PARTITIONED BY clause')
        check_partition_column(definition, name, _column_type(definition, name))
    return msgspec.structs.replace(definition, partitioned_by=tuple(names))


def _column_type(definition: TableDefinition, name: str) -> DataType:
    """Return the type of a column or sub-column. Raise ColumnUnknown if it does not exist."""
    base, path = split_path(name)
    column = definition.column(base)
    kind = None if column is None else column.type
    for key in path:
        kind = None if kind is None or kind.element is not None else kind.field(key)
    if kind is None:
        raise unknown_column(base, (column.name for column in definition.columns), shown=name)
    return kind


def validate_shard_count(value: object) -> int:
    """Return the number of shards. Raise SQLParseError unless it is an integer in the allowed range."""
    if not isinstance(value, int) or isinstance(value, bool):
        raise SQLParseError(f"Failed to parse value [{value}] for setting [number_of_shards]")
    if value < 1:
        raise SQLParseError("num_shards in CLUSTERED clause must be greater than 0")
    if value > TABLE_SHARDS_MAX:
        raise SQLParseError(
            f"Failed to parse value [{value}] for setting [number_of_shards] must be <= {TABLE_SHARDS_MAX}"
        )
    return value


# --- CREATE TABLE AS -------------------------------------------------------------------------------------------------


def _find_inferred(context: Context, relation: Relation) -> dict[int, ColumnDefinition]:
    """Return the definitions of the table and file columns that the relation or its inputs pass on, by column id.

    All table columns are included, whether or not their type is inferred. A file's column is included only if its
    type is inferred.
    """
    found: dict[int, ColumnDefinition] = {}
    for child in children(relation):
        found |= _find_inferred(context, child)
    match relation:
        case Project(items=items):
            passed = ((item.id, item.expression.id) for item in items if isinstance(item.expression, Column))
            found |= {new_id: found[old_id] for new_id, old_id in passed if old_id in found}
        case Scan(table_uuid=uuid, columns=columns) if uuid in context.catalog.state.tables:
            known = {f"c{column.oid}": column for column in context.catalog.state.tables[uuid].definition.columns}
            found |= {column.id: known[column.source] for column in columns if column.source in known}
        case ExternalScan(columns=columns):
            inferred = (column for column in columns if column.id in context.inferred_ids)
            found |= {
                output.id: mark_as_inferred(ColumnDefinition(oid=0, name=output.name, type=output.type))
                for output in inferred
            }
    return found


def create_table_as(context: Context, node: statement_tree.CreateTableNode, query: tree.Query) -> AnalyzedCreateTableAs:
    """Analyze CREATE TABLE AS into the command that creates the table and the INSERT that fills it."""
    name = context.catalog.new_relation(node.name)
    check_relation_name(name)
    if context.catalog.find((name.schema, name.name)) is not None and not node.if_not_exists:
        raise RelationAlreadyExists(f"Relation '{name}' already exists.")
    result = analyze_query(context, query, parent=None, with_names={})
    definition = define_query_table(context, node, name, result.relation, result.columns)
    definition = hide_keys_of_table(definition, context.find_hidden_keys())  # The rows add those that they have.
    if context.target.has_source_keys:
        definition = _with_source_keys(definition, result.relation)
    plan = InsertPlan(
        table_uuid=definition.uuid, table=name, targets=tuple(column.name for column in definition.columns)
    )
    relation = cast_columns(context, result, [column.type for column in definition.columns])
    source = AnalyzedQuery(relation=relation, columns=output_columns(relation), tables=tuple(context.tables))
    return AnalyzedCreateTableAs(
        command=CreateTable(definition=definition, if_not_exists=node.if_not_exists),
        insert=AnalyzedInsert(plan=plan, query=source, columns=None),
    )


def _with_source_keys(definition: TableDefinition, relation: Relation) -> TableDefinition:
    """Return the table of a query over one set of files, with the key of each column that has kept its name.

    The table of an upload of JSON is also made dynamic, because later records tend to have more keys.
    """
    origins = [operator.origin for operator in operators(relation) if isinstance(operator, ExternalScan)]
    if len(origins) != 1 or not isinstance(files := origins[0], FileTable):
        return definition
    keys = {column.name: choose_source_key(column.source, column.name) for column in files.columns}
    columns = tuple(msgspec.structs.replace(column, source_key=keys.get(column.name)) for column in definition.columns)
    is_dynamic = files.options.get("format") == "json" and files.uris[0].startswith("upload://")
    return msgspec.structs.replace(
        definition, columns=columns, column_policy="dynamic" if is_dynamic else definition.column_policy
    )


def define_query_table(
    context: Context,
    node: statement_tree.CreateTableNode,
    name: RelationName,
    relation: Relation,
    outputs: Sequence[OutputColumn],
) -> TableDefinition:
    """Return the definition of a table for the rows of a query, with the statement's partitions,
    shards and settings.
    """
    inferred, scales = _find_inferred(context, relation), find_column_scales(context, relation, outputs)
    columns: list[ColumnDefinition] = []
    for oid, column in enumerate(outputs, 1):
        if any(known.name == column.name for known in columns):
            raise SQLParseError(f'column "{column.name}" specified more than once', fault=Fault.DUPLICATE_COLUMN)
        check_new_column_name(column.name)
        kind = omit_copied_keys(context, column.type)
        if kind == ANY_JSON and context.ordered_keys:
            kind = TEXT  # Earlier versions stored ``min`` and ``max`` of an undeclared key as a string.
        elif not (kind.element and is_undetermined(kind) and column.id in inferred):  # A copy waits for its type too.
            kind = to_column_type(kind)
        if kind == NUMERIC and not context.target.has_bound_views:
            kind = EARLIER_NUMERIC
        defined = ColumnDefinition(
            oid=oid, name=column.name, type=kind, display_scales=scales[oid - 1] if scales else ()
        )
        if (origin := inferred.get(column.id)) is not None:
            defined = msgspec.structs.replace(
                defined,
                is_inferred=origin.is_inferred,
                inferred_keys=origin.inferred_keys,
                is_varchar=origin.is_varchar,
            )
        else:
            is_varchar = is_declared_varchar(context, tree.TypeName("text"), defined.type)
            defined = msgspec.structs.replace(defined, is_varchar=is_varchar)
        columns.append(defined)
    definition = TableDefinition(name=name, uuid=context.new_uuid(), oid=0, columns=tuple(columns))
    definition = msgspec.structs.replace(definition, clustered_by=_clustered_by(node, definition, ()))
    return _with_layout(context, _with_partitioning(definition, node), node, table_settings(context, node.settings))
