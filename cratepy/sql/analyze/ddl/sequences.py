"""Analyzes DDL for sequences, and finds the columns of an INSERT that take their values from a sequence.

The numbers are drawn only when the statement runs. For ``INSERT INTO t (id) VALUES (nextval('s'))``,
``extract_sequence_columns`` replaces the call with NULL, and reports that the sequence ``s`` fills the column ``id``.
"""

from __future__ import annotations

from collections.abc import Container

from msgspec.structs import replace

from cratepy.errors import (
    BadRequest,
    DependentObjects,
    GeneratedAlways,
    RelationAlreadyExists,
    RelationUnknown,
    SQLParseError,
    UnsupportedFeature,
)
from cratepy.functions.catalog.pg_functions import split_qualified_name
from cratepy.model.catalog.names import check_relation_name, quoted_name
from cratepy.model.catalog.roles import Permission
from cratepy.model.catalog.schema import ColumnDefinition, Identity, SequenceOptions, TableDefinition
from cratepy.model.catalog.sequences import SequenceDefinition, own_sequence
from cratepy.model.catalog.temporary_schemas import is_temporary
from cratepy.model.cluster.commands import CreateSequence, DropSequences, SetCounter
from cratepy.model.cluster.dependencies import find_tables_with_default
from cratepy.model.plan.plans import CommandPlan, NoOperationPlan, Plan, ScriptPlan
from cratepy.model.settings.session_settings import RESTORE
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import resolve_type_name
from cratepy.sql.analyze.expression.stored_expressions import has_sequence_default
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import BIGINT, DataType
from cratepy.types.values import INTEGER_RANGES

SequencesByColumn = dict[str, SequenceDefinition]


def _build_options(written: statement_tree.SequenceClauses, kind: DataType) -> SequenceOptions:
    """Validate the clauses of a sequence, and return its options with the defaults filled in."""
    if not kind.is_integer:
        raise BadRequest(f"The type of a sequence must be an integer type, not {kind.name}")
    (low, high), step = INTEGER_RANGES[kind.kind], written.increment
    minimum = (1 if step > 0 else low) if written.minvalue is None else written.minvalue
    maximum = (high if step > 0 else -1) if written.maxvalue is None else written.maxvalue
    start = (minimum if step > 0 else maximum) if written.start is None else written.start
    if not 0 < abs(step) <= high:
        raise BadRequest(f"INCREMENT must not be zero, and must fit {kind.name}")
    if not low <= minimum <= start <= maximum <= high:
        raise BadRequest(
            f"MINVALUE ({minimum}), START ({start}) and MAXVALUE ({maximum}) must be in this order, and fit {kind.name}"
        )
    return SequenceOptions(type=kind, start=start, increment=step, minimum=minimum, maximum=maximum)


def identity_of(written: statement_tree.ColumnDef, kind: DataType) -> Identity | None:
    """Return the identity of a serial or identity column, or None for any other column."""
    if written.identity is None:
        return None
    if written.default is not None or written.generated is not None:
        raise SQLParseError(f'Column "{written.name}" has a sequence, so it cannot have a default or be generated')
    return Identity(written.identity, _build_options(written.sequence, kind))


def _resolve_sequence(context: Context, name: tuple[str, ...], permission: Permission) -> SequenceDefinition:
    """Return the sequence with this name, after checking that the user has the permission on it."""
    found = context.catalog.sequence(name)
    if found is None:
        raise RelationUnknown(f"Sequence '{'.'.join(name)}' unknown")
    context.catalog.access.require(permission, *found.privilege_target)
    return found


def analyze_sequence_ddl(context: Context, node: statement_tree.SequenceNode) -> Plan:
    """Return the plan for CREATE SEQUENCE or ALTER SEQUENCE."""
    clauses = node.clauses
    if node.action == "create":
        name = context.catalog.new_relation(node.name)
        check_relation_name(name)
        if is_temporary(name.schema):
            raise UnsupportedFeature("A sequence cannot be temporary")
        options = _build_options(clauses, BIGINT if clauses.type is None else resolve_type_name(context, clauses.type))
        return CommandPlan(command=CreateSequence(name=name, options=options, if_not_exists=node.is_optional))
    if node.is_optional and context.catalog.sequence(node.name) is None:
        return NoOperationPlan()
    if clauses.name is not None:
        return _plan_rename(context, node.name, clauses.name)
    sequence = _resolve_sequence(context, node.name, "DDL")
    if node.action == "own":
        return _plan_owned_by(context, sequence, node.owner)
    options = sequence.options
    if clauses.type is not None:
        # Django sends this after ALTER COLUMN … TYPE, which has changed the sequence too.
        if resolve_type_name(context, clauses.type) != options.type:
            raise UnsupportedFeature("The type of a sequence changes only with its column: use ALTER COLUMN … TYPE")
        return NoOperationPlan()
    start = options.start if clauses.start is None else clauses.start
    if not options.minimum <= start <= options.maximum:
        raise BadRequest(f"RESTART value ({start}) must be between {options.minimum} and {options.maximum}")
    return CommandPlan(command=SetCounter(key=sequence.key, last=start, is_taken=False))


def _plan_rename(context: Context, old: tuple[str, ...], new: str) -> Plan:
    """Accept the RENAME TO that tools send after they have renamed a table or column, whose sequence has followed."""
    renamed = context.catalog.sequence((*old[:-1], new))
    if renamed is None or renamed.owner is None or context.catalog.sequence(old) is not None:
        _resolve_sequence(context, old, "DDL")
        raise UnsupportedFeature("The name of a sequence changes only with that of its table or column")
    context.catalog.access.require("DDL", *renamed.privilege_target)
    return NoOperationPlan(notice=f"{renamed.name} is already named after its table and column, skipping")


def _plan_owned_by(context: Context, sequence: SequenceDefinition, owner: tuple[str, ...]) -> Plan:
    """Return the plan for OWNED BY, which has an effect only where a dump spells out a ``serial`` column.

    The dump has just created the sequence, and sets the column's default next. The column gets a sequence of its own,
    with the same name and options, in place of that one.
    """
    state, declared = context.catalog.state, sequence.options
    if context.dump_mode == RESTORE and len(owner) > 1 and sequence.owner is None:
        table = context.catalog.table(owner[:-1], "ALTER")
        column = table.column(owner[-1])
        is_unused = sequence.key not in state.counters and not find_tables_with_default(state, [sequence])
        if is_unused and column is not None and column.type.is_integer and not column.is_nullable:
            serial = replace(column, identity=Identity("serial", declared))
            low, high = INTEGER_RANGES[column.type.kind]
            if own_sequence(table, serial).name == sequence.name and low <= declared.start <= high:
                options = f"START {declared.start} INCREMENT {declared.increment}"
                options += f" MINVALUE {max(declared.minimum, low)} MAXVALUE {min(declared.maximum, high)}"
                drop = f"DROP SEQUENCE {quoted_name(sequence.name.schema, sequence.name.name)}"
                add = f"ALTER TABLE {quoted_name(*owner[:-1])} ALTER {quoted_name(column.name)} ADD SERIAL ({options})"
                return ScriptPlan(texts=(drop, add), are_independent=False)
    return NoOperationPlan(notice=f"OWNED BY has no effect: {sequence.name} stays until it is dropped by name")


def with_identity(
    context: Context, table: TableDefinition, column: ColumnDefinition, written: statement_tree.ColumnDef
) -> ColumnDefinition:
    """Return the column after ALTER COLUMN … ADD GENERATED AS IDENTITY or ADD SERIAL."""
    if column.is_nullable:
        raise SQLParseError(f'Column "{column.name}" must be declared NOT NULL before it can get a sequence')
    if column.identity is not None or column.default_sql is not None or column.generated_sql is not None:
        raise SQLParseError(f'Column "{column.name}" already has a sequence or a default, or is generated')
    changed = replace(column, identity=identity_of(written, column.type))
    name = own_sequence(table, changed).name
    if any(sequence.name == name for sequence in context.catalog.state.all_sequences()):
        raise RelationAlreadyExists(f"Relation '{name}' already exists.")
    if written.sequence.name not in (None, name.name):
        context.notices.append(f"SEQUENCE NAME has no effect: the sequence is named {name}")
    return changed


def drop_sequences(context: Context, node: statement_tree.DropNode) -> DropSequences:
    """Analyze DROP SEQUENCE. Raise DependentObjects for a sequence that belongs to a column."""
    found = [
        _resolve_sequence(context, name, "DDL")
        for name in node.names
        if not node.if_exists or context.catalog.sequence(name)
    ]
    for sequence in found:
        if sequence.owner is not None:
            raise DependentObjects(
                f"Sequence {sequence.name} belongs to column {sequence.column} of {sequence.table} and cannot be "
                "dropped alone"
            )
    return DropSequences(keys=tuple(sequence.key for sequence in found), cascade=node.cascade)


# --- INSERT ----------------------------------------------------------------------------------------------------------


def nextval_sequence(context: Context, node: tree.Node) -> SequenceDefinition | None:
    """Return the sequence if the node is a call ``nextval('name')``, and otherwise None.

    Raise if the sequence is unknown or the user lacks DML on it.
    """
    match node:
        case tree.Function((*_, "nextval"), (tree.StringLiteral(name) | tree.CastNode(tree.StringLiteral(name)),)):
            return _resolve_sequence(context, split_qualified_name(name), "DML")
    return None


def _default_sequence(context: Context, table: TableDefinition, column: ColumnDefinition) -> SequenceDefinition:
    """Return the sequence behind a column's identity or default, or raise RelationUnknown."""
    if column.identity is not None:
        return own_sequence(table, column)
    for sequence in context.catalog.state.all_sequences():
        if sequence.default_sql == column.default_sql:
            return sequence
    raise RelationUnknown(f"The sequence in the default of {column.name} is unknown: {column.default_sql}")


def find_assigned_sequence(
    context: Context, table: TableDefinition, column: ColumnDefinition, value: tree.Node
) -> SequenceDefinition | None:
    """Return the sequence from which ``SET column = value`` draws, by ``nextval`` or by DEFAULT, or None."""
    if isinstance(value, tree.DefaultKeyword) and has_sequence_default(column):
        return _default_sequence(context, table, column)
    return nextval_sequence(context, value)


def omitted_sequence_columns(context: Context, table: TableDefinition, targets: Container[str]) -> SequencesByColumn:
    """Return the sequence of each column that has one as its default and is not in ``targets``."""
    return {
        c.name: _default_sequence(context, table, c)
        for c in table.columns
        if has_sequence_default(c) and c.name not in targets
    }


class SequenceTargets:
    """Finds the columns of an INSERT that take values from sequences."""

    def __init__(self, context: Context, table: TableDefinition, targets: tuple[str, ...]) -> None:
        self._context, self._table = context, table
        self._numbered = omitted_sequence_columns(context, table, targets)
        self._columns = {column.name: column for column in table.columns if has_sequence_default(column)}
        #: The targets that have a value other than DEFAULT.
        self.given: set[str] = set()

    def extract(self, name: str, written: tree.Node) -> tree.Node:
        """Return a value for the column ``name``, or NULL in its place if a sequence provides it."""
        if isinstance(written, tree.DefaultKeyword) and name in self._columns:
            sequence: SequenceDefinition | None = _default_sequence(self._context, self._table, self._columns[name])
        else:
            self.given.add(name)
            sequence = nextval_sequence(self._context, written)
        if sequence is None or self._table.column(name) is None:
            return written
        if self._numbered.setdefault(name, sequence) != sequence:
            raise UnsupportedFeature(f"Column {name} cannot take values from two sequences in one statement")
        return tree.NullLiteral()

    def finish(self, *, overrides_identity: bool) -> SequencesByColumn:
        """Return the sequences by column. Raise GeneratedAlways for a value that needs OVERRIDING SYSTEM VALUE."""
        for name, column in self._columns.items():
            if name in self.given and column.identity and column.identity.kind == "always" and not overrides_identity:
                raise GeneratedAlways(
                    f'Column "{name}" is GENERATED ALWAYS; a value for it needs OVERRIDING SYSTEM VALUE'
                )
        return self._numbered


def extract_sequence_columns(
    context: Context, table: TableDefinition, targets: tuple[str, ...], node: statement_tree.InsertNode
) -> tuple[statement_tree.InsertNode, SequencesByColumn]:
    """Return the INSERT with NULL in place of each value that a sequence provides, and the sequences by column.

    Those values are ``nextval`` calls, and DEFAULT for a column with a sequence. The mapping also has the omitted
    columns whose default is a sequence. Raise GeneratedAlways if a GENERATED ALWAYS column is given a value without
    OVERRIDING SYSTEM VALUE.
    """
    sequences = SequenceTargets(context, table, targets)
    given = sequences.given

    def value(index: int, written: tree.Node) -> tree.Node:
        return sequences.extract(targets[index] if index < len(targets) else "", written)

    match node.query:
        case tree.Query(tree.ValuesNode(rows)) as query:
            rows = tuple(tuple(value(*pair) for pair in enumerate(row)) for row in rows)
            node = replace(node, query=replace(query, body=tree.ValuesNode(rows)))
        case tree.Query(tree.Select(items, is_distinct=False) as select) as query:
            # After a ``*``, an item's index no longer identifies its target column.
            end = next((i for i, item in enumerate(items) if isinstance(item.expression, tree.Star)), len(items))
            given.update(targets[end:])
            known = (replace(item, expression=value(i, item.expression)) for i, item in enumerate(items[:end]))
            node = replace(node, query=replace(query, body=replace(select, items=(*known, *items[end:]))))
        case _:
            given.update(targets)
    return node, sequences.finish(overrides_identity=node.overrides_identity)
