"""Runs relations and plans on DuckDB, as an oracle for checking that a plan returns the same rows as its relation.

A relation is rendered as nested SELECTs whose columns are ``c<id>``, so names never collide and an outer column is
found by its name alone. A plan is run phase by phase and node by node, on that node's shards and the rows that
exchanges delivered to it. Rows are compared as multisets.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import duckdb

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import full_definition, tables_with_shards
from cratepy.model.cluster.routing import composite_id, document_id, key_text, routing_column, routing_hash, shard_of
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import (
    Aggregate,
    Call,
    Case,
    Cast,
    Column,
    Expression,
    InList,
    Literal,
    OuterColumn,
    Parameter,
    SortKey,
    SubqueryValue,
    Window,
)
from cratepy.model.plan.plans import Broadcast, HashPartition, KeyOutput, Phase, QueryPlan, SkewedKeys
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    ExchangeInput,
    Filter,
    Item,
    Join,
    Limit,
    OutputColumn,
    Project,
    ProjectSet,
    RecursiveQuery,
    RecursiveReference,
    Relation,
    Scan,
    SetOperation,
    Sort,
    SystemScan,
    TableFunction,
    Values,
    WindowCalculation,
    output_columns,
)
from cratepy.model.plan.walk import operators
from cratepy.types.data_types import DataType
from tests.sql.plan.building import TABLES

Row = tuple[Any, ...]
DUCK_TYPES = {"integer": "INTEGER", "bigint": "BIGINT", "text": "VARCHAR", "double precision": "DOUBLE",
              "boolean": "BOOLEAN", "numeric": "HUGEINT"}  # fmt: skip


def table_rows(name: str, count: int = 23) -> list[Row]:
    """Return a table's test rows: small, often repeated values with some NULLs. The first column is unique."""
    rows: list[Row] = []
    for i in range(count):
        values: list[Any] = [i]
        for at, (_, data_type) in enumerate(TABLES[name][1:]):
            number = (i * (at + 3) + at) % 7
            if number == 5 and at != 2:
                values.append(None)
            elif data_type.kind == "text":
                values.append(f"s{number % 4}")
            else:
                values.append(number * 1.0 if data_type.kind == "double precision" else number)
        rows.append(tuple(values))
    return rows


_DUCK = duckdb.connect(":memory:", config={"threads": 1})


class Oracle:
    """Runs relations on DuckDB, and holds the values of the subqueries that have already run."""

    def __init__(self) -> None:
        self.duck = _DUCK
        self.values: dict[int, Any] = {}

    def run(self, relation: Relation, source: Callable[[Relation], str]) -> list[Row]:
        return self.duck.execute(self._sql(relation, source)).fetchall()

    def table(self, columns: Sequence[OutputColumn], rows: Sequence[Row]) -> str:
        """Return a SQL FROM item that produces these rows."""
        names = ", ".join(f"c{c.id}" for c in columns) or "none"
        if not rows:
            nulls = ", ".join(f"{_literal(None, c.type)} AS c{c.id}" for c in columns) or "1 AS none"
            return f"(SELECT {nulls} WHERE false)"
        lines = [", ".join(_literal(v, c.type) for v, c in zip(row, columns, strict=True)) or "1" for row in rows]
        return f"(VALUES {', '.join(f'({line})' for line in lines)}) AS v({names})"

    # --- relations ---

    def _sql(self, relation: Relation, source: Callable[[Relation], str]) -> str:
        def of(child: Relation) -> str:
            return f"({self._sql(child, source)})"

        wanted = ", ".join(f"c{c.id}" for c in output_columns(relation)) or "1 AS none"
        match relation:
            case Scan() | SystemScan():
                where = "" if relation.filter is None else f" WHERE {self._e(relation.filter)}"
                return f"SELECT {wanted} FROM {source(relation)}{where}"
            case ExchangeInput():
                return f"SELECT {wanted} FROM {source(relation)}"
            case TableFunction():
                arguments = ", ".join(self._e(a) for a in relation.arguments)
                return f"SELECT unnest({relation.function}({arguments})) AS c{relation.columns[0].id}"
            case Values():
                return self._values(relation)
            case Filter():
                return f"SELECT {wanted} FROM {of(relation.child)} WHERE {self._e(relation.predicate)}"
            case Project():
                items = ", ".join(self._item(i) for i in relation.items) or "1 AS none"
                return f"SELECT {items} FROM {of(relation.child)}"
            case ProjectSet():
                sets = [f"unnest({self._e(i.expression)}) AS c{i.id}" for i in relation.items]
                passed = [f"c{c.id}" for c in output_columns(relation.child)]
                return f"SELECT {', '.join(passed + sets)} FROM {of(relation.child)}"
            case Aggregation():
                shown = ", ".join(self._item(i) for i in relation.keys + relation.aggregates) or "1 AS none"
                keys = ", ".join(str(i + 1) for i in range(len(relation.keys)))
                return f"SELECT {shown} FROM {of(relation.child)}" + (f" GROUP BY {keys}" if keys else "")
            case WindowCalculation():
                items = ", ".join(self._item(i) for i in relation.items)
                return f"SELECT *, {items} FROM {of(relation.child)}"
            case Join():
                return self._join(relation, of, wanted)
            case Apply():
                return (
                    f"SELECT *, {self._apply(relation, of(relation.right))} AS c{relation.id} FROM {of(relation.left)}"
                )
            case Sort():
                return f"SELECT {wanted} FROM {of(relation.child)} ORDER BY {self._keys(relation.keys)}"
            case Limit():
                count = "" if relation.count is None else f" LIMIT {self._e(relation.count)}"
                offset = "" if relation.offset is None else f" OFFSET {self._e(relation.offset)}"
                if isinstance(relation.child, Sort):
                    return f"{self._sql(relation.child, source)}{count}{offset}"
                return f"SELECT {wanted} FROM {of(relation.child)}{count}{offset}"
            case SetOperation():
                word = {"union_all": "UNION ALL", "union": "UNION", "except": "EXCEPT", "intersect": "INTERSECT"}
                parts = [self._renamed(child, relation.columns, of(child)) for child in relation.children]
                return f" {word[relation.kind]} ".join(parts)
            case RecursiveQuery():
                names = ", ".join(f"c{c.id}" for c in relation.columns)
                parts = [self._renamed(p, relation.columns, of(p)) for p in (relation.base, relation.step)]
                union = " UNION " if relation.is_distinct else " UNION ALL "
                body = union.join(parts)
                return (
                    f"SELECT * FROM (WITH RECURSIVE {relation.name}({names}) AS ({body}) SELECT * FROM {relation.name})"
                )
            case RecursiveReference():
                names = ", ".join(f"c{c.id}" for c in relation.columns)
                return f"SELECT * FROM {relation.name} AS ref({names})"

    def _values(self, values: Values) -> str:
        names = ", ".join(f"c{c.id}" for c in values.columns) or "none"
        if not values.rows:
            nulls = ", ".join(f"CAST(NULL AS {_duck_type(c.type)}) AS c{c.id}" for c in values.columns) or "1 AS none"
            return f"SELECT {nulls} WHERE false"
        rows = ", ".join("(" + (", ".join(self._e(e) for e in row) or "1") + ")" for row in values.rows)
        return f"SELECT * FROM (VALUES {rows}) AS v({names})"

    def _renamed(self, child: Relation, columns: Sequence[OutputColumn], sql: str) -> str:
        pairs = zip(output_columns(child), columns, strict=True)
        return f"SELECT {', '.join(f'c{old.id} AS c{new.id}' for old, new in pairs)} FROM {sql}"

    def _join(self, join: Join, of: Callable[[Relation], str], wanted: str) -> str:
        left, right = of(join.left), of(join.right)
        condition = "true" if join.condition is None else self._e(join.condition)
        if join.kind in ("semi", "anti"):
            no = "NOT " if join.kind == "anti" else ""
            return f"SELECT {wanted} FROM {left} WHERE {no}EXISTS (SELECT 1 FROM {right} WHERE {condition})"
        if join.kind in ("cross", "inner"):
            return f"SELECT {wanted} FROM {left} a, {right} b WHERE {condition}"
        return f"SELECT {wanted} FROM {left} a {join.kind} JOIN {right} b ON {condition}"

    def _apply(self, apply: Apply, right: str) -> str:
        if apply.kind == "exists":
            return f"EXISTS {right}"
        if apply.kind == "array":
            column = output_columns(apply.right)[0].id
            return f"(SELECT list_sort(list(c{column})) FROM {right})"
        if apply.kind == "scalar":
            return right
        assert apply.operand is not None
        assert apply.operator is not None
        return f"({self._e(apply.operand)} {apply.operator.removeprefix('op_')} {apply.kind} {right})"

    # --- expressions ---

    def _item(self, item: Item) -> str:
        return f"{self._e(item.expression)} AS c{item.id}"

    def _keys(self, keys: Sequence[SortKey]) -> str:
        return ", ".join(
            (
                f"{self._e(k.expression)} {'DESC' if k.is_descending else 'ASC'} NULLS "
                f"{'FIRST' if k.nulls_first else 'LAST'}"
            )
            for k in keys
        )

    def _e(self, expression: Expression) -> str:
        match expression:
            case Literal():
                return _literal(expression.value, expression.type)
            case Column() | OuterColumn():
                return f"c{expression.id}"
            case Parameter():
                raise AssertionError("no parameters here")
            case SubqueryValue():
                return _literal(self.values[expression.slot], expression.type)
            case Cast():
                return f"CAST({self._e(expression.argument)} AS {_duck_type(expression.type)})"
            case InList():
                return f"({self._e(expression.operand)} IN ({', '.join(self._e(i) for i in expression.items)}))"
            case Case():
                branches = "".join(f" WHEN {self._e(b.condition)} THEN {self._e(b.value)}" for b in expression.branches)
                return f"CASE{branches} ELSE {self._e(expression.default)} END"
            case Aggregate():
                return self._aggregate(expression)
            case Window():
                partition = ", ".join(self._e(p) for p in expression.partition_by)
                parts = [f"PARTITION BY {partition}"] if partition else []
                parts += [f"ORDER BY {self._keys(expression.order_by)}"] if expression.order_by else []
                arguments = ", ".join(self._e(a) for a in expression.arguments)
                return f"{expression.function}({arguments}) OVER ({' '.join(parts)})"
            case Call():
                return self._call(expression)

    def _aggregate(self, aggregate: Aggregate) -> str:
        name = {"_sum_exact": "sum", "array_agg": "list"}.get(aggregate.function, aggregate.function)
        inner = ", ".join(self._e(a) for a in aggregate.arguments) or "*"
        text = f"{name}({'DISTINCT ' if aggregate.is_distinct else ''}{inner})"
        if aggregate.filter is not None:
            text += f" FILTER (WHERE {self._e(aggregate.filter)})"
        return f"list_sort({text})" if name == "list" else text

    def _call(self, call: Call) -> str:
        texts = [self._e(argument) for argument in call.arguments]
        name = call.function
        if name == "op_isnull":
            return f"({texts[0]} IS NULL)"
        if name in ("op_is_true", "op_is_false", "op_is_distinct_from"):
            return f"({texts[0]} {name.removeprefix('op_').replace('_', ' ')} {''.join(texts[1:])})"
        if name == "unnest":
            return texts[0]  # The ProjectSet unnests it.
        if name == "op_not":
            return f"(NOT {texts[0]})"
        if name == "_array":
            return f"[{', '.join(texts)}]"
        if name == "_narrowed_sum":
            return texts[0]
        for quantifier in ("any", "all"):
            if name.startswith(f"op_{quantifier}_"):
                return f"({texts[0]} {name.removeprefix(f'op_{quantifier}_')} {quantifier} (SELECT unnest({texts[1]})))"
        if name.startswith("op_"):
            return f"({texts[0]} {name.removeprefix('op_')} {texts[1]})"
        return f"{name}({', '.join(texts)})"


def _duck_type(data_type: DataType) -> str:
    if data_type.kind == "array":
        assert data_type.element is not None
        return f"{_duck_type(data_type.element)}[]"
    return DUCK_TYPES[data_type.kind]


def _literal(value: Any, data_type: DataType) -> str:
    if isinstance(value, list):
        assert data_type.element is not None
        inner = ", ".join(_literal(element, data_type.element) for element in value)
        return f"CAST([{inner}] AS {_duck_type(data_type)})"
    if value is None:
        return f"CAST(NULL AS {_duck_type(data_type)})"
    text = f"'{value}'" if isinstance(value, str) else str(value)
    return f"CAST({text} AS {_duck_type(data_type)})"


# --- a cluster -------------------------------------------------------------------------------------------------------


class Cluster:
    """A simulated cluster that runs plans over the rows of each shard.

    ``rows`` has the rows of each table or partition by its uuid. They are routed to their shards as a node would do it.
    """

    def __init__(self, state: ClusterState, rows: Mapping[str, Sequence[Row]] | None = None) -> None:
        self.state = state
        self.oracle = Oracle()
        self._stored: dict[tuple[str, int], list[Row]] = {}
        for uuid, of_table in (rows or {f"uuid-{name}": table_rows(name) for name in TABLES}).items():
            table = full_definition(state, state.tables[uuid])
            for number, row in enumerate(of_table):
                self._stored.setdefault((uuid, _route(row, f"id-{number}", table)), []).append(row)

    def answer(self, relation: Relation) -> list[Row]:
        """Return the rows of the relation, evaluated as a whole."""
        return self.oracle.run(relation, lambda leaf: self.table(leaf, None))

    def execute(self, plan: QueryPlan) -> list[Row]:
        """Return the rows of the plan, evaluated phase by phase."""
        for subplan in plan.subplans:
            self.oracle.values[subplan.slot] = _subquery_value(subplan.kind, self.execute(subplan.plan))
        return _Execution(self, plan.phases).compute(plan.phases[-1].id)[plan.phases[-1].nodes[0]]

    def table(self, leaf: Relation, shards: Sequence[tuple[str, int]] | None) -> str:
        assert isinstance(leaf, Scan)
        if shards is None:
            uuids = set(tables_with_shards(self.state, leaf.table_uuid))
            shards = [shard for shard in self._stored if shard[0] in uuids]
        names = [column.name for column in self.state.tables[leaf.table_uuid].definition.columns]
        at = [names.index(column.name) for column in leaf.columns]
        rows = [tuple(row[i] for i in at) for shard in shards for row in self._stored.get(shard, ())]
        return self.oracle.table(output_columns(leaf), rows)


class _Execution:
    """Runs each phase after those that it waits for, and fails if some wait for each other."""

    def __init__(self, cluster: Cluster, phases: Sequence[Phase]) -> None:
        self._cluster, self._phases = cluster, phases
        #: The rows of each phase by node, or None while it waits.
        self._results: dict[int, dict[str, list[Row]] | None] = {}

    def compute(self, number: int) -> dict[str, list[Row]]:
        if number not in self._results:
            phase, self._results[number] = self._phases[number], None
            if isinstance(summary := getattr(phase.output, "summary", None), SkewedKeys) and summary.target == number:
                self.compute(summary.source)
            for leaf in operators(phase.relation):
                if isinstance(leaf, ExchangeInput):
                    self.compute(leaf.phase)
            self._results[number] = {node: self._run(phase, node) for node in phase.nodes}
        assert self._results[number] is not None, f"phase {number} waits for itself"
        return self._results[number]

    def _run(self, phase: Phase, node: str) -> list[Row]:
        def source(leaf: Relation) -> str:
            if isinstance(leaf, ExchangeInput):
                rows = self._list_keys(leaf, phase) if leaf.is_keys else self._receive(leaf, phase, node)
                return self._cluster.oracle.table(leaf.columns, rows)
            assert isinstance(leaf, Scan)
            here = [
                (source.table_uuid, number)
                for source in phase.shards
                if (source.node_id, source.scanned_uuid) == (node, leaf.table_uuid)
                and source.is_whole_table == leaf.reads_whole_table
                for number in source.shards
            ]
            return self._cluster.table(leaf, here)

        return self._cluster.oracle.run(phase.relation, source)

    def _list_keys(self, leaf: ExchangeInput, reader: Phase) -> list[Row]:
        sender, (column,) = self._phases[leaf.phase], leaf.columns
        assert KeyOutput(reader.id, column.id) in sender.key_outputs
        position = output_columns(sender.relation).index(column)
        return [(row[position],) for rows in self.compute(sender.id).values() for row in rows]

    def _receive(self, leaf: ExchangeInput, reader: Phase, node: str) -> list[Row]:
        sender = self._phases[leaf.phase]
        assert reader.id in (sender.output.phase, *sender.further_readers)
        return [
            row
            for origin, rows in self.compute(sender.id).items()
            for number, row in enumerate(rows)
            if node in _choose_receivers(sender, origin, reader.nodes, row, number)
        ]


def _choose_receivers(sender: Phase, origin: str, receivers: Sequence[str], row: Row, number: int) -> Sequence[str]:
    """Return the nodes that get a row. With SkewedKeys, the key 1 counts as frequent."""
    output = sender.output
    if not isinstance(output, HashPartition):
        assert isinstance(output, Broadcast) or len(receivers) == 1
        return receivers
    columns = {column.id: (column, value) for column, value in zip(output_columns(sender.relation), row, strict=True)}
    keys = [columns[key] for key in output.keys]
    if isinstance(output.summary, SkewedKeys) and keys[0][1] in (1, "1"):
        return [receivers[number % len(receivers)]] if output.summary.source == sender.id else receivers
    if output.is_in_place:
        node = origin
    elif output.layout is None:
        node = receivers[hash(tuple(value for _, value in keys)) % len(receivers)]
    else:
        texts = ["" if value is None else key_text(value, column.type) for column, value in keys]
        slot = routing_hash(texts[0] if len(texts) == 1 else composite_id(texts, None)) % output.layout.routing_shards
        node = output.layout.nodes[slot * len(output.layout.nodes) // output.layout.routing_shards]
    assert node in receivers
    return [node]


def _route(row: Row, generated_id: str, table: TableDefinition) -> int:
    """Return the number of the shard that holds a row."""
    values = {column.name: value for column, value in zip(table.columns, row, strict=True)}
    if (column := routing_column(table)) is not None and values[column.name] is not None:
        return shard_of(key_text(values[column.name], column.type), table)
    key = [values[name] for name in table.primary_key]
    return shard_of(document_id(key, table) if key else generated_id, table)


def _subquery_value(kind: str, rows: list[Row]) -> Any:
    if kind == "exists":
        return bool(rows)
    if kind == "array":
        return [row[0] for row in rows]
    assert len(rows) <= 1
    return rows[0][0] if rows else None


def multiset(rows: Sequence[Row]) -> list[str]:
    """Return the rows in a canonical order and form, for comparison."""
    return sorted(repr(tuple(_plain(value) for value in row)) for row in rows)


def _plain(value: Any) -> Any:
    return round(value, 9) if isinstance(value, float) else value
