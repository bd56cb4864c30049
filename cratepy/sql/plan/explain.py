"""Renders EXPLAIN output: the logical plan as a tree in CrateDB's notation, then the phases with their nodes and
exchanges.

::

    GroupHashAggregate[g | count(*)] (rows=unknown)
      └ Collect[doc.ta | [g] | (a > 1)] (rows=unknown)
    Phase 0 on n1, n2, n3: hash by g to phase 1
      GroupHashAggregate[g | count(*)]
        └ Collect[doc.ta | [g] | (a > 1)]
    …

The tree format and the operator names follow CrateDB's ``PrintContext`` and ``ExplainPlan``. The phases are cratepy's
own.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeGuard, assert_never

from cratepy.functions.registry import declaration_of, is_table_function
from cratepy.functions.scalar.cast_kernels import cast_name, find_cast_kernel
from cratepy.functions.scalar.engine_casts import native_cast
from cratepy.functions.scalar.text.like import expand_quantified_like
from cratepy.functions.scalar.text.splitting import is_native_split_part
from cratepy.functions.user_functions import USER_FUNCTION
from cratepy.model.cluster.partitions import partitions_of
from cratepy.model.cluster.state import ClusterState
from cratepy.model.masking import mask_secrets
from cratepy.model.plan.expressions import Call, Cast, Expression
from cratepy.model.plan.external import ForeignQuery
from cratepy.model.plan.lookup_steps import KeyList, LookupStep, PageEnd, PageStart
from cratepy.model.plan.plans import (
    UNSHARED,
    Broadcast,
    Gather,
    HashPartition,
    KeyRanges,
    KeySummary,
    Phase,
    QueryPlan,
    SkewedKeys,
    SubPlan,
    TopGroups,
    direct_leaf,
    key_read,
)
from cratepy.model.plan.relations import (
    ASOF,
    Aggregation,
    Apply,
    Barrier,
    ExchangeInput,
    ExternalScan,
    Filter,
    Join,
    KeyRead,
    Limit,
    MaterializedScan,
    OutputColumn,
    PeerTotals,
    Project,
    ProjectSet,
    RecursiveQuery,
    RecursiveReference,
    Relation,
    RowCount,
    Scan,
    ScanColumn,
    SeriesEvaluation,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    TrimmedLists,
    Values,
    WindowCalculation,
    children,
    output_columns,
)
from cratepy.model.plan.rollup_reads import as_placeholder
from cratepy.model.plan.walk import column_ids, expressions_of, operators, subexpressions
from cratepy.sql.plan.explained_indexes import describe_indexes
from cratepy.sql.plan.formatting import expression_text, expressions_text, items_text, keys_text
from cratepy.sql.plan.join_keys import find_equi_join_keys
from cratepy.sql.plan.optimizer import Optimized

#: A function that returns the text to append to an operator's line, such as its estimated rows. It may be empty.
Note = Callable[[Relation], str]

JsonPlan = dict[str, object]


def no_note(_: Relation) -> str:
    """Return an empty annotation for any operator."""
    return ""


def tree_text(relation: Relation, note: Note = no_note) -> str:
    """Format an operator tree with one line per operator."""
    return "\n".join(_tree_lines(relation, note))


def _tree_lines(relation: Relation, note: Note) -> list[str]:
    """Format an operator and everything below it as a list of indented lines."""
    below = [_tree_lines(child, note) for child in children(relation)]
    if isinstance(relation, Apply):
        below[1] = _nest_lines("SubPlan", [below[1]])
    return _nest_lines(operator_text(relation) + note(relation), below)


def _nest_lines(head: str, below: Sequence[list[str]]) -> list[str]:
    """Return ``head`` followed by the lines of each child, indented with tree-drawing characters."""
    lines = [head]
    for i, child in enumerate(below):
        is_last = i == len(below) - 1
        lines.append(f"  {'└' if is_last else '├'} {child[0]}")
        lines.extend(("  " if is_last else "  │") + line for line in child[1:])
    return lines


def operator_text(relation: Relation) -> str:
    """Format a single operator for EXPLAIN, without its inputs."""
    match relation:
        case Scan() | SystemScan():
            return _scan_text(relation)
        case KeyRead():
            return _key_read_text(relation, _join_names(relation.columns), relation.filter)
        case RowCount():
            return f"Count[{relation.table} | true]"
        case TableFunction():
            arguments = expressions_text(relation.arguments)
            return f"TableFunction[{relation.function}({arguments}) | [{_join_names(relation.columns)}] | true]"
        case Values():
            return _values_text(relation)
        case Filter():
            return f"Filter[{expression_text(relation.predicate)}]"
        case Project():
            return f"Eval[{items_text(relation.items)}]"
        case ProjectSet():
            return f"ProjectSet[{items_text(relation.items)} | {_join_names(output_columns(relation.child))}]"
        case Aggregation():
            if not relation.keys:
                return f"HashAggregate[{items_text(relation.aggregates)}]"
            aggregates = f" | {items_text(relation.aggregates)}" if relation.aggregates else ""
            return f"GroupHashAggregate[{items_text(relation.keys)}{aggregates}]"
        case WindowCalculation():
            return f"WindowAgg[{_join_names(output_columns(relation.child))}] | [{items_text(relation.items)}]"
        case Join():
            return _join_text(relation)
        case Apply():
            return _apply_text(relation)
        case Sort():
            return f"OrderBy[{keys_text(relation.keys)}]"
        case Barrier():
            return "Barrier[]"
        case Limit():
            count = "ALL" if relation.count is None else expression_text(relation.count)
            return f"Limit[{count};{'0' if relation.offset is None else expression_text(relation.offset)}]"
        case SetOperation():
            name = {"union_all": "Union", "union": "UnionDistinct"}.get(relation.kind, relation.kind.capitalize())
            return f"{name}[{_join_names(relation.columns)}]"
        case RecursiveQuery():
            return f"Recursive[{relation.name} | {_join_names(relation.columns)}]"
        case RecursiveReference():
            return f"RecursiveReference[{relation.name} | {_join_names(relation.columns)}]"
        case SeriesEvaluation():
            stage = "partial | " if relation.is_partial else "final | " if relation.spreads else ""
            return f"PromQL[{stage}{relation.text} | {_join_names(relation.columns)}]"
        case ExchangeInput():
            return f"Receive[{_received_text(relation)} | {_join_names(relation.columns)}]"
        case _:
            assert_never(relation)


def _received_text(leaf: ExchangeInput) -> str:
    """Describe what a phase reads of the rows of another one."""
    match leaf.peer_step:
        case PeerTotals(of_earlier_nodes=of_earlier_nodes):
            return f"phase {leaf.phase}, totals of {'earlier' if of_earlier_nodes else 'all'} nodes"
        case TrimmedLists():
            return f"phase {leaf.phase}, values near the percentiles"
    if leaf.is_shared:
        return f"shared phase {leaf.phase}"
    return f"keys of phase {leaf.phase}" if leaf.is_keys else f"phase {leaf.phase}"


def _join_names(columns: Sequence[OutputColumn | ScanColumn]) -> str:
    """Return the column names separated by commas."""
    return ", ".join(column.name for column in columns)


def _scan_text(scan: Scan | SystemScan) -> str:
    condition = _condition_text(scan)
    limit = f" | limit {scan.limit}" if isinstance(scan, Scan | ExternalScan) and scan.limit is not None else ""
    if isinstance(scan, Scan) and scan.best is not None:
        ties = " with ties" if scan.best.with_ties else ""
        limit = f" | best {expression_text(scan.best.count)}{ties} by _score"
    if isinstance(scan, MaterializedScan):
        return f"MaterializedCollect[#{scan.number} {scan.table.name} | [{_join_names(scan.columns)}] | {condition}]"
    if isinstance(scan, ExternalScan):
        if isinstance(scan.origin, ForeignQuery):
            return f"ForeignCollect[{scan.table} | [{_join_names(scan.columns)}] | {condition} | {scan.origin.sql}]"
        return (
            f"FileCollect[{mask_secrets(', '.join(scan.origin.uris))} | [{_join_names(scan.columns)}] | "
            f"{condition}{limit}]"
        )
    whole = " | whole table on each node" if isinstance(scan, Scan) and scan.reads_whole_table else ""
    return f"Collect[{scan.table} | [{_join_names(scan.columns)}] | {condition}{limit}{whole}]"


def _condition_text(scan: Scan | SystemScan) -> str:
    """Format the condition that every row of a scan satisfies: its required matches, then its filter."""
    texts = [m.name for m in scan.matches if m.is_required] if isinstance(scan, Scan) else []
    if scan.filter is not None:
        texts.append(expression_text(scan.filter))
    if not texts:
        return "true"
    result = texts[0]
    for text in texts[1:]:
        result = f"({result} AND {text})"
    return result


def _values_text(values: Values) -> str:
    if not values.rows:
        return f"Empty[{_join_names(values.columns)}]"
    name = "empty_row" if len(values.rows) == 1 and not values.columns else "_values"
    return f"TableFunction[{name} | [{_join_names(values.columns)}] | true]"


def _join_text(join: Join) -> str:
    kind = join.kind.upper()
    if join.condition is None:
        return f"NestedLoopJoin[{kind}]"
    if join.is_key_filter:
        return f"KeyFilter[{expression_text(join.condition)}]"
    if join.kind == ASOF:
        return f"AsofJoin[{expression_text(join.condition)}]"
    name = "HashJoin" if find_equi_join_keys(join) else "NestedLoopJoin"
    return f"{name}[{kind} | {expression_text(join.condition)}]"


def _apply_text(apply: Apply) -> str:
    """Format a correlated subquery as a ``CorrelatedJoin`` line of EXPLAIN."""
    what = apply.kind.upper()
    if apply.operand is not None and apply.operator is not None:
        what = f"{expression_text(apply.operand)} {apply.operator.removeprefix('op_')} {what}"
    if apply.guard is not None:
        what += f" | if {expression_text(apply.guard)}"
    return f"CorrelatedJoin[{_join_names(output_columns(apply.left))} | {what}]"


# --- plans -----------------------------------------------------------------------------------------------------------


def logical_text(plan: QueryPlan, optimized: Optimized, note: Note = no_note) -> str:
    """Format the logical plan of a query, including its subqueries, for EXPLAIN."""
    match direct_leaf(plan):
        case KeyRead():
            (scan,) = [leaf for leaf in operators(optimized.relation) if isinstance(leaf, Scan)]
            return "\n".join(_key_read_lines(plan.phases[0].relation, scan.filter))
        case RowCount() as count:
            return operator_text(count)
        case None:
            main = _tree_lines(optimized.relation, note)
            if optimized.subqueries:
                main = _nest_lines("MultiPhase", [main, *(_tree_lines(s.relation, note) for s in optimized.subqueries)])
            return "\n".join(main)


def logical_tree(plan: QueryPlan, optimized: Optimized, count_rows: Callable[[Relation], float | None]) -> JsonPlan:
    """Return the logical plan of a query for EXPLAIN (FORMAT JSON). ``count_rows`` estimates an operator's rows."""

    def describe(relation: Relation) -> JsonPlan:
        node = operator_node(operator_text(relation), [describe(child) for child in children(relation)])
        return node if (rows := count_rows(relation)) is None else node | {"Plan Rows": round(rows)}

    if direct_leaf(plan) is not None:
        return describe(plan.phases[0].relation)
    trees = [describe(root) for root in (optimized.relation, *(subquery.relation for subquery in optimized.subqueries))]
    return operator_node("MultiPhase", trees) if optimized.subqueries else trees[0]


def operator_node(line: str, inputs: Sequence[JsonPlan] = ()) -> JsonPlan:
    """Return the JSON object for an operator, given its line of EXPLAIN. Its keys are PostgreSQL's, and ``Details``."""
    name, _, details = line.partition("[")
    return {"Node Type": name, "Details": details.removesuffix("]")} | ({"Plans": list(inputs)} if inputs else {})


def _key_read_lines(relation: Relation, condition: Expression | None) -> list[str]:
    """Format the operators of a read by key. The read's line shows the keys, the output and the whole WHERE clause."""
    match relation:
        case KeyRead():
            return [_key_read_text(relation, _join_names(relation.columns), condition)]
        case Project(child=KeyRead() as read):
            return [_key_read_text(read, items_text(relation.items), condition)]
        case _:
            return _nest_lines(
                operator_text(relation), [_key_read_lines(child, condition) for child in children(relation)]
            )


def _key_read_text(read: KeyRead, output: str, condition: Expression | None) -> str:
    """Format a key lookup as a ``Get`` line of EXPLAIN."""
    keys = "; ".join(expressions_text(key) for key in read.keys)
    if read.key_list is not None:
        keys = f"ANY({expression_text(read.key_list)})"
    if read.key_rows is not None:
        keys = f"from #{read.key_rows[0]}"
    where = "true" if condition is None else expression_text(condition)
    return f"Get[{read.table} | {output} | DocKeys{{{keys}}} | {where}]"


def phases_text(plan: QueryPlan, state: ClusterState) -> str:
    """Format every phase with its nodes, its exchange and its operators.

    A read by key or a row count gives an empty string.
    """
    if direct_leaf(plan) is not None:
        return ""
    lines: list[str] = []
    for subplan in (subplan for subplan in plan.subplans if subplan.kind != UNSHARED):
        locked = [str(given.table.name) for given in subplan.locking.inputs if given.table] if subplan.locking else []
        kind = f"locks rows of {', '.join(locked)}" if locked else subplan.kind
        lines.append(f"Subquery #{subplan.slot} ({kind})")
        lines.extend("  " + line for line in _query_lines(subplan.plan, state))
    return "\n".join([*lines, *_query_lines(plan, state)])


def _query_lines(plan: QueryPlan, state: ClusterState) -> list[str]:
    """Return the EXPLAIN lines of a query's own phases, in its form by key or with lookups if it has one."""
    if (form := plan.by_key or plan.lookups) is None:
        return [line for phase in plan.phases for line in _phase_lines(phase, state)]
    return [line for step in form.steps for line in _step_lines(step, state)] + _query_lines(form.rest, state)


def _step_lines(step: SubPlan | LookupStep, state: ClusterState) -> list[str]:
    match step:
        case SubPlan():
            read = key_read(step.plan)
            below = _query_lines(step.plan, state) if read is None else [operator_text(read)]
            return [
                f"Phase input #{step.slot} ({'keys' if read is None else 'rows by key'})",
                *("  " + line for line in below),
            ]
        case KeyList():
            return [f"Phase value #{step.value_slot} (the keys in column {int(step.source) + 1} of #{step.slot})"]
        case PageStart():
            return [f"Phase value #{step.value_slot} (the size of a page, {expression_text(step.count)})"]
        case PageEnd():
            return [f"Phase rounds (value #{step.value_slot} grows until #{step.page_slot} is full)"]
        case _:
            assert_never(step)


def _phase_lines(phase: Phase, state: ClusterState) -> list[str]:
    """Return a phase's EXPLAIN lines: its nodes and output, its partitions and its operator tree."""
    nodes = ", ".join(state.nodes[node].name if node in state.nodes else node for node in phase.nodes)
    head = f"Phase {phase.id} on {nodes}: {_output_text(phase)}"
    return [
        head,
        *("  " + line for line in _partition_lines(phase, state)),
        *("  " + line for line in describe_indexes(phase.relation, state)),
        *("  " + line for line in _tree_lines(phase.relation, no_note)),
    ]


def _partition_lines(phase: Phase, state: ClusterState) -> list[str]:
    """Return a line for each partitioned table of a phase that says how many of its partitions are read."""
    read: dict[str, set[str]] = {leaf.table_uuid: set() for leaf in operators(phase.relation) if _is_partitioned(leaf)}
    for source in phase.shards:
        if source.part_of in read:
            read[source.part_of].add(source.table_uuid)
    return [
        (
            f"reads {len(uuids)} of {len(partitions_of(state, uuid).by_oid)} partitions of "
            f"{state.tables[uuid].definition.name}"
        )
        for uuid, uuids in read.items()
    ]


def _is_partitioned(relation: Relation) -> TypeGuard[Scan]:
    """Return True if the relation is a scan of a partitioned table."""
    return isinstance(relation, Scan) and bool(relation.partition_columns)


def _output_text(phase: Phase) -> str:
    """Describe where a phase sends its rows."""
    match phase.output:
        case None:
            return "to the client"
        case Gather():
            return f"gather to phase {phase.output.phase}"
        case HashPartition():
            names = {column.id: column.name for column in output_columns(phase.relation)}
            keys = ", ".join(names[key] for key in phase.output.keys)
            way = f"hash by {keys}" if phase.output.layout is None else f"route by {keys}"
            way = f"ranges of {keys}" if isinstance(phase.output.summary, KeyRanges) else way
            way = "keep in place" if phase.output.is_in_place else way
            readers = " and ".join(map(str, (phase.output.phase, *phase.further_readers)))
            return f"{way} to phase {readers}{_summary_text(phase.id, phase.output.summary)}"
        case Broadcast(rows_max=rows_max):
            return f"broadcast to phase {phase.output.phase}" + (f", up to {rows_max} rows" if rows_max else "")
        case _:
            assert_never(phase.output)


def _summary_text(phase: int, summary: KeySummary | None) -> str:
    """Describe how a summary of keys changes the rows that a phase sends."""
    match summary:
        case SkewedKeys(source):
            return ", frequent keys to any node" if source == phase else ", frequent keys to all nodes"
        case TopGroups():
            return ", only candidates for the largest groups"
    return ""


def row_by_row_text(plan: QueryPlan) -> str:
    """Return a line that names the plan's functions and casts that run row by row in Python, or an empty string.

    These are the ones that are applied to columns and have neither engine SQL nor an Arrow kernel. Subplans are not
    examined, and a read by key or a row count gives an empty string.
    """
    used = (
        expression
        for phase in plan.phases
        for operator in operators(phase.relation)
        for expression in expressions_of(operator)
    )
    parts = (
        part
        for expression in used
        for part in subexpressions(expression)
        if isinstance(part, Call | Cast) and column_ids(part)
    )
    names = sorted({name for part in parts if (name := _name_if_row_by_row(part))})
    return f"In Python, row by row: {', '.join(names)}" if names and direct_leaf(plan) is None else ""


def _name_if_row_by_row(part: Call | Cast) -> str:
    """Return the name of a call or cast if it is evaluated row by row in Python, otherwise an empty string."""
    if isinstance(part, Call):
        return part.function.removeprefix("op_") if _is_row_by_row(part) else ""
    types = part.argument.type, part.type
    return "" if native_cast("x", *types) or find_cast_kernel(*types) else cast_name(*types)


def _is_row_by_row(call: Call) -> bool:
    """Return True if the call is evaluated row by row in Python, for lack of a SQL or Arrow implementation."""
    if call.function in ("op_like", "op_ilike") and column_ids(call.arguments[1]):
        return True
    if expand_quantified_like(call) is not None or call.function == "if" or as_placeholder(call) is not None:
        return False
    if is_table_function(call.function) or call.function.startswith(USER_FUNCTION) or is_native_split_part(call):
        return False
    if (
        call.function.startswith(("op_any_", "op_all_"))
        and "like" not in call.function
        and not column_ids(call.arguments[1])
    ):
        return False
    known, types = declaration_of(call.function), tuple(argument.type for argument in call.arguments)
    return not any(way(types, call.type) if callable(way) else way for way in (known.sql, known.arrow))
