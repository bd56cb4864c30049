"""Binds a fragment once into a program, which holds all that does not depend on the values of an execution.

Cached plans, prepared statements and plan templates give every execution the same relation object, and the program is
kept on that object. It is made from the relation alone, and knows no shard, cluster state, user or parameter. It is
therefore valid for as long as the plan is, and a new plan gets a new program. For the reasons, see
docs/architecture/queries.md#bound-programs.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from enum import Enum, auto
from functools import cached_property
from typing import Any, Final

import msgspec
import pyarrow as pa

from cratepy import limits
from cratepy.execution.engine.inputs import FragmentInput, with_remaining_scans
from cratepy.execution.engine.wide_results import is_pipelined
from cratepy.execution.rows.array_executor import ArrayProgram, compile_arrays
from cratepy.functions.registry import SCALARS
from cratepy.functions.signatures import Volatility
from cratepy.functions.user_functions import USER_FUNCTION
from cratepy.model.plan.derived import derive, find_derived
from cratepy.model.plan.expressions import Aggregate, Call, Expression, Literal, conjuncts
from cratepy.model.plan.relations import (
    Aggregation,
    Apply,
    ExchangeInput,
    Join,
    MaterializedScan,
    OutputColumn,
    RecursiveQuery,
    Relation,
    Scan,
    SeriesEvaluation,
    SetOperation,
    Sort,
    SystemScan,
    WindowCalculation,
    children,
    output_columns,
)
from cratepy.model.plan.walk import (
    column_ids,
    conjunction,
    expressions_of,
    has_columns,
    map_relations,
    operators,
    referenced_column_ids,
    subexpressions,
)
from cratepy.types.arrow import arrow_schema, arrow_type
from cratepy.types.data_types import BOOLEAN, TEXT
from cratepy.types.fixed_width import is_fixed_width

#: Rough times in nanoseconds that a row takes in any part of a fragment, and in a costly one.
_PART_NS: Final = 4
_COSTLY_NS: Final = 150
_PLAIN_AGGREGATES: Final = frozenset({"count", "min", "max", "sum", "avg"})
_NEVER_INLINE: Final = frozenset(
    declaration.name
    for declaration in SCALARS
    if declaration.is_costly or declaration.has_side_effect or declaration.volatility is Volatility.VOLATILE
)
_ONLY_COSTLY: Final = frozenset(
    declaration.name
    for declaration in SCALARS
    if declaration.is_costly and not declaration.has_side_effect and declaration.volatility is not Volatility.VOLATILE
)

Leaf = Scan | SystemScan | ExchangeInput


class Pace(Enum):
    """What the latest execution of a program has shown."""

    #: It was complete within the work that the event loop may do.
    SHORT = auto()
    #: Its inputs were ready within that work, but its operators needed the engine.
    NEEDS_ENGINE = auto()
    #: It needed more work, or there has been none.
    LONG = auto()


class NarrowedScan(msgspec.Struct, frozen=True):
    """A scan without the conditions that its reader has applied, and without the columns that only those read."""

    plan: Scan
    columns: tuple[OutputColumn, ...]
    schema: pa.Schema


class ScanProgram:
    """One table scan of a fragment. A set of its conditions is a mask with a bit for each."""

    def __init__(self, plan: Scan, fragment: Relation) -> None:
        self.plan, self._fragment = plan, fragment
        self.whole = _describe_scan(plan)
        #: The conjuncts of the filter.
        self.conditions = conjuncts(plan.filter)
        self.all_conditions = (1 << len(self.conditions)) - 1
        #: The conditions that are a costly function of a column. Row selection makes some cheap, as ``c ~ '^(a|b)$'``.
        self.costly_conditions = sum(
            1 << index for index, condition in enumerate(self.conditions) if _is_costly_test(condition)
        )
        #: The operators above the scan, the nearest first.
        self.parents = _list_parents(plan, fragment)
        self.is_aggregated = any(isinstance(parent, Aggregation) for parent in self.parents)
        #: True if the scan's rows may leave the fragment as they are read.
        self.is_pipelined = all(map(is_pipelined, self.parents))
        #: True if the filter reads a column whose values a text index may find.
        self.may_use_text_index = bool(plan.matches) or _reads_exact_index(plan)
        self._narrowed = {0: self.whole}
        self._analyses: dict[Callable[[ScanProgram], Any], Any] = {}

    def analyze[T](self, analysis: Callable[[ScanProgram], T]) -> T:
        """Return what a function makes of this program. It is called only the first time."""
        if analysis not in self._analyses:
            self._analyses[analysis] = analysis(self)
        found: T = self._analyses[analysis]
        return found

    def narrow(self, applied: int) -> NarrowedScan:
        """Return what is left of the scan once these conditions are applied."""
        if (found := self._narrowed.get(applied)) is None:
            rest = [condition for index, condition in enumerate(self.conditions) if not applied >> index & 1]
            found = _describe_scan(narrow_scan(self.plan, conjunction(rest) if rest else None, self._fragment))
            if len(self._narrowed) < limits.PROGRAM_VARIANTS_MAX:
                self._narrowed[applied] = found
        return found


class FragmentProgram:
    """The operators of one phase. Any thread may use it: at worst, a part is worked out twice."""

    def __init__(self, relation: Relation) -> None:
        self.relation = relation
        self.leaves = leaves(relation)
        #: The programs of the table scans, by the identity of their plans.
        self.scans = {id(leaf): ScanProgram(leaf, relation) for leaf in self.leaves if type(leaf) is Scan}
        self.has_series = has_series(relation)
        #: These only predict where the next execution is best tried. No result depends on them.
        self.pace = Pace.LONG
        self.reply_rows = 0.0
        #: Rises with each attempt on the event loop that fails, and falls with each that succeeds.
        self.failures = 0
        #: The executions on a thread before the next attempt.
        self.trips_left = 0
        self._arrays: dict[int, tuple[ArrayProgram | None, Relation]] = {}
        self._remaining: dict[tuple[int, ...], tuple[Relation, list[Scan | None]]] = {}

    def get_scan(self, leaf: Scan) -> ScanProgram:
        """Return the program of one of the fragment's scans."""
        # The program has a copy of the topmost operator, which may be the scan itself.
        return self.scans[id(self.relation if type(self.relation) is Scan else leaf)]

    @cached_property
    def size(self) -> int:
        """Return the number of the fragment's operators, expressions and listed values."""
        lists = (part.value for part in self._parts if type(part) is Literal and type(part.value) is list)
        return sum(1 for _ in operators(self.relation)) + len(self._parts) + sum(map(len, lists))

    @cached_property
    def row_work(self) -> int:
        """Return roughly how many nanoseconds the operators take for each row of their inputs."""
        steps, parts = list(operators(self.relation)), self._parts
        costly = sum(map(_orders_rows, steps)) + sum(map(_is_costly_by_row, parts))
        return _PART_NS * (len(steps) + len(parts)) + _COSTLY_NS * costly

    @cached_property
    def may_run_inline(self) -> bool:
        """Return True if the fragment's work is announced before it is done, and an attempt may be repeated."""
        if not (self.leaves or self.has_series) or any(scan.may_use_text_index for scan in self.scans.values()):
            return False
        # A scan announces its costly conditions itself, unless it has applied them.
        tests = [
            condition for scan in self.scans.values() for condition in scan.conditions if _is_costly_test(condition)
        ]
        uses = Counter(part.function for part in self._parts if type(part) is Call)
        calls = (uses - Counter(test.function for test in tests if type(test) is Call)).keys()
        is_repeatable = calls.isdisjoint(_NEVER_INLINE) and not any(name.startswith(USER_FUNCTION) for name in calls)
        return is_repeatable and all(type(leaf) in (Scan, ExchangeInput, MaterializedScan) for leaf in self.leaves)

    def find_remaining(self, inputs: Sequence[FragmentInput]) -> Relation:
        """Return the operators that are left once the inputs are read. Equal cases give the same object."""
        rests = [given.remaining_scan for given in inputs]
        if (found := self._remaining.get(key := tuple(map(id, rests)))) is None:
            found = with_remaining_scans(self.relation, inputs), rests  # The scans are kept for their identities.
            if len(self._remaining) < limits.PROGRAM_VARIANTS_MAX:
                self._remaining[key] = found
        return found[0]

    def find_arrays(self, remaining: Relation) -> ArrayProgram | None:
        """Return the array program of operators from :meth:`find_remaining`, or None if they need the engine."""
        if (found := self._arrays.get(id(remaining))) is None:
            found = compile_arrays(remaining), remaining
            if len(self._arrays) < limits.PROGRAM_VARIANTS_MAX:
                self._arrays[id(remaining)] = found
        return found[0]

    @cached_property
    def _parts(self) -> list[Expression]:
        """Return all nodes of the fragment's expressions."""
        tops = (expression for operator in operators(self.relation) for expression in expressions_of(operator))
        return [part for expression in tops for part in subexpressions(expression)]


def bind_fragment(relation: Relation) -> FragmentProgram:
    """Return the program of a phase's relation, binding it if this object has none yet."""
    return derive(relation, FragmentProgram)


def find_program(relation: Relation) -> FragmentProgram | None:
    """Return the program of a phase's relation if it has been bound."""
    return find_derived(relation, FragmentProgram)


def leaves(relation: Relation) -> list[Leaf]:
    """Return the leaves that need an input, in the engine's order: depth first, left to right."""
    if isinstance(relation, Scan | SystemScan | ExchangeInput):
        return [relation]
    return [leaf for child in children(relation) for leaf in leaves(child)]


def has_series(relation: Relation) -> bool:
    """Return True if the fragment evaluates PromQL."""
    return isinstance(relation, SeriesEvaluation) or any(map(has_series, children(relation)))


def narrow_scan(scan: Scan, remaining_filter: Expression | None, fragment: Relation) -> Scan:
    """Return the scan with only ``remaining_filter``, and without the columns that are then unused."""
    rest = msgspec.structs.replace(scan, filter=remaining_filter)
    used = _used_column_ids(map_relations(fragment, lambda operator: rest if operator is scan else operator))
    # The engine cannot represent rows without columns, so keep a narrow one.
    kept = [column for column in scan.columns if column.id in used] or [min(scan.columns, key=lambda c: c.type == TEXT)]
    return rest if len(kept) == len(scan.columns) else msgspec.structs.replace(rest, columns=tuple(kept))


def _is_costly_test(condition: Expression) -> bool:
    return type(condition) is Call and condition.function in _ONLY_COSTLY and has_columns(condition)


def _orders_rows(step: Relation) -> bool:
    """Return True if an operator sorts or hashes about as many rows as were read."""
    is_ordering = isinstance(step, Sort | Join | WindowCalculation)
    return is_ordering and not any(isinstance(operator, Aggregation) for operator in operators(step))


def _is_costly_by_row(part: Expression) -> bool:
    """Return True for a function that reads strings or nested values, and for an aggregate that sorts."""
    if isinstance(part, Aggregate):
        return part.is_distinct or part.function not in _PLAIN_AGGREGATES
    if not isinstance(part, Call) or part.function == "op_=":
        return False
    return any(
        not is_fixed_width(arrow_type(argument.type)) and argument.type != BOOLEAN and has_columns(argument)
        for argument in part.arguments
    )


def _describe_scan(scan: Scan) -> NarrowedScan:
    columns = output_columns(scan)
    return NarrowedScan(scan, columns, arrow_schema(columns))


def _reads_exact_index(scan: Scan) -> bool:
    if not scan.exact_indexes or scan.filter is None:
        return False
    indexed, read = dict(scan.exact_indexes), column_ids(scan.filter)
    return any(column.id in read and column.source in indexed for column in scan.columns)


def _list_parents(scan: Scan, fragment: Relation) -> list[Relation]:
    """Return the operators above a scan, the nearest first, as far as there is only one path."""
    readers: dict[int, list[Relation]] = {}
    for step in operators(fragment):
        for child in children(step):
            readers.setdefault(id(child), []).append(step)
    parents: list[Relation] = []
    below: Relation = scan
    while len(above := readers.get(id(below), [])) == 1:
        parents.append(below := above[0])
    return parents


def _used_column_ids(relation: Relation) -> frozenset[int]:
    """Return the ids of the columns that expressions refer to, that the relation outputs, or that an operator uses by
    position.
    """
    by_position = (node for node in operators(relation) if isinstance(node, SetOperation | Apply | RecursiveQuery))
    branches = [child for node in by_position for child in children(node)]
    return referenced_column_ids(relation) | {
        column.id for step in (relation, *branches) for column in output_columns(step)
    }
