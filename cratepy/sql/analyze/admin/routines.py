"""Analyzes DO, and the statements that create, call and drop a temporary function in PL/pgSQL.

Such a function belongs to its session and is not in the cluster state. Sequelize creates, calls and drops one for each
``findOrCreate``, which would otherwise need the master twice.

A call has the form ``SELECT (response).*, code FROM pg_temp.f()``, where ``response`` is an OUT parameter whose type is
a table, and ``code`` one with a single value. ``statements.session.routines`` runs the plans.
"""

from __future__ import annotations

from typing import Final

from cratepy.errors import ColumnUnknown, DuplicateObject, UnsupportedFeature
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.temporary_schemas import PG_TEMP
from cratepy.model.plan.plans import RoutinePlan
from cratepy.model.plan.relations import OutputColumn
from cratepy.model.plan.routines import OutParameter, Routine
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import resolve_type_name
from cratepy.sql.analyzed_statements import AnalyzedDirect
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import Field
from cratepy.types.registry import RESERVED_TYPE_NAMES

_ONLY_RESULTS: Final = "A query of a function in PL/pgSQL can only list its OUT parameters, and rows only by field"


def analyze_routine(context: Context, node: statement_tree.RoutineNode) -> AnalyzedDirect:
    """Analyze DO or CREATE FUNCTION."""
    context.is_cacheable = False
    # The refusal is the error of a step that is not supported. Under the profile postgres, it is raised only when that
    # step runs, where an EXCEPTION handler may catch it.
    if node.refusal and not context.has_postgres_profile:
        raise UnsupportedFeature(node.refusal)
    if not node.name:
        return AnalyzedDirect(plan=RoutinePlan(routine=Routine(node.body)), columns=None, tag="DO")
    if node.name in context.session.routines and not node.or_replace:
        raise DuplicateObject(f"The function {PG_TEMP}.{node.name}() already exists")
    parameters = tuple(_resolve_parameter(context, name, written) for name, written in node.parameters)
    plan = RoutinePlan(routine=Routine(node.body, parameters, node.source_chars), stored_as=node.name)
    return AnalyzedDirect(plan=plan, columns=None, tag="CREATE")


def _resolve_parameter(context: Context, name: str, written: tree.TypeName) -> OutParameter:
    """Return an OUT parameter. A type that names a table, and is neither an array nor built in, makes it a row."""
    if not written.depth and (written.schema or written.name not in RESERVED_TYPE_NAMES):
        table = context.catalog.find((written.schema, written.name) if written.schema else (written.name,))
        if isinstance(table, TableDefinition):
            return OutParameter(name, tuple(Field(c.name, c.type) for c in table.visible_columns), is_row=True)
    return OutParameter(name, (Field(name, resolve_type_name(context, written)),), is_row=False)


def analyze_routine_use(context: Context, node: statement_tree.Statement) -> AnalyzedDirect | None:
    """Analyze a statement that calls or drops one of the session's functions. Return None for any other."""
    routines = {(PG_TEMP, name): routine for name, routine in context.session.routines.items()}
    match node:
        case statement_tree.FunctionNode(name=(schema, name), parameters=(), result=None) if (schema, name) in routines:
            context.is_cacheable = False
            return AnalyzedDirect(plan=RoutinePlan(routine=None, stored_as=name), columns=None, tag="DROP")
        case tree.Query(
            tree.Select(items, tables=(tree.FunctionTable(tree.Function((schema, name), ()) as call, alias),))
        ) if (schema, name) in routines:
            # The pattern above ignores other clauses, such as WHERE. The query has none if it equals this bare one.
            if node != tree.Query(tree.Select(items, tables=(tree.FunctionTable(call, alias),))):
                raise UnsupportedFeature(_ONLY_RESULTS)
            context.is_cacheable = False
            return _analyze_call(routines[schema, name], alias or name, items)
    return None


def _analyze_call(routine: Routine, alias: str, items: tuple[tree.SelectItem, ...]) -> AnalyzedDirect:
    outputs: list[tuple[str, int]] = []
    columns: list[OutputColumn] = []
    for item in items:
        for parameter, index in _find_outputs(routine, alias, item.expression):
            field = parameter.fields[index]
            outputs.append((parameter.name, index))
            columns.append(OutputColumn(len(columns), item.alias or field.name, field.type))
    plan = RoutinePlan(routine=routine, outputs=tuple(outputs))
    return AnalyzedDirect(plan=plan, columns=tuple(columns), tag="SELECT")


def _find_outputs(routine: Routine, alias: str, node: tree.Node) -> list[tuple[OutParameter, int]]:
    """Return the parameters that an item of the select list reads, each with the index of its field."""
    # For "(response).id", the base is "response", and the wanted field is "id". For "code", no field is wanted.
    base, wanted = (node.base, node.field) if isinstance(node, tree.FieldOf) else (node, None)
    if isinstance(base, tree.Star) and base.qualifier in ((), (alias,)):
        chosen = routine.parameters
    elif isinstance(base, tree.Name):
        chosen = tuple(known for known in routine.parameters if base.parts in ((known.name,), (alias, known.name)))
        if not chosen:
            raise ColumnUnknown(f"Column {'.'.join(base.parts)} unknown")
    else:
        raise UnsupportedFeature(_ONLY_RESULTS)
    # A row has to be read by its fields, and a single value has none.
    if any(parameter.is_row == (wanted is None) for parameter in chosen):
        raise UnsupportedFeature(_ONLY_RESULTS)
    found = [
        (parameter, index)
        for parameter in chosen
        for index, field in enumerate(parameter.fields)
        if wanted in (None, tree.ALL_FIELDS, field.name)
    ]
    if not found:
        raise ColumnUnknown(f"Column {wanted} unknown")
    return found
