"""Matches the conditions and the order of a scan with the keys of sorted indexes.

::

    an index of            serves
    (shop, created)        shop IN (1, 2) AND created > $1, and shop = 1 ORDER BY created DESC LIMIT 10
    (lower(email))         lower(email) LIKE 'ann%'
    (tags)                 'red' = ANY (tags), tags @> ['red', 'big'], and tags && $1
    gin (words)            words @@ to_tsquery($1), where words is a tsvector
    (email) and (phone)    email = $1 OR phone = $2

Nothing is evaluated here, so one match serves all executions of a plan, and EXPLAIN too. A set of conditions is a mask
with one bit for each conjunct (an operand of the filter's top-level AND), so 0b101 is the first and the third.

A *part* is one of the values by which an index sorts, such as ``shop`` and ``created`` above. A *restriction* is an
analyzed condition (``restrictions``). Start at ``IndexMatcher``, which scans, EXPLAIN and the planner of lookups use.

A restriction is a tree of ``AllOf`` (AND) and ``AnyOf`` (OR), whose children are also called ``parts``. Its leaves are
``Term`` objects of the form ``operand <operator> constants``, which have a ``column`` if the operand is one. A part
*has elements* if it is an array that is indexed by each element, and *has lexemes* if it is a ``tsvector`` that is
indexed by each of its words. A column's *source* is its name in storage.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, Protocol

import msgspec
from msgspec.structs import replace

from cratepy.functions.text_search.declarations import VECTOR_CONCAT, VECTOR_MATCH
from cratepy.model.plan.expressions import Aggregate, Call, Cast, Column, Expression, SortKey
from cratepy.model.plan.relations import Aggregation, Item, Limit, Project, Relation, Scan, Sort
from cratepy.plan_analysis.restrictions import (
    AllOf,
    AnyOf,
    Restriction,
    Term,
    analyze_condition,
    required_parts,
    restate_term,
    restrictions_of,
)
from cratepy.plan_analysis.volatility import is_constant
from cratepy.types.data_types import BOOLEAN, DataType, TypeKind

#: The most branches of an OR that are looked up one by one.
INDEX_BRANCHES_MAX: Final = 256
#: The id of a made-up column that stands for a part of a key. For an index of ``lower(email)``, the condition
#: ``lower(email) = $1`` becomes ``<that column> = $1``, which is then handled like a condition on any plain column.
PART_ID: Final = -(2**40)


class IndexPart(Protocol):
    """One of the values by which an index sorts."""

    @property
    def type(self) -> DataType: ...
    @property
    def has_elements(self) -> bool: ...
    @property
    def has_lexemes(self) -> bool: ...
    def computes(self, expression: Expression, source_of: Callable[[int], str]) -> bool:
        """Return True if an expression of a scan is this part. ``source_of`` gives the source of a column's id."""


class PartCondition(msgspec.Struct, frozen=True):
    """What a condition says about one part of a key, which is the column ``PART_ID`` in it."""

    restriction: Restriction
    #: The mask that has only this condition.
    bit: int
    #: True if an array must have all of the restriction's values, as for ``@>``.
    needs_all: bool = False
    #: The ``tsquery`` that the part has to match, if it has lexemes. The restriction is then the condition as it is.
    query: Expression | None = None


class KeyMatch(msgspec.Struct, frozen=True):
    """The conditions on each of the first parts of an index's key."""

    #: The index's place among those that were offered.
    number: int
    #: For ``shop = 1 AND created > $1 AND created < $2``, this has one condition for ``shop`` and two for ``created``.
    parts: tuple[tuple[PartCondition, ...], ...]


class UnionMatch(msgspec.Struct, frozen=True):
    """An OR that has an index for each branch."""

    branches: tuple[Choices, ...]
    bit: int


class Choices(msgspec.Struct, frozen=True):
    """The ways to find all rows that satisfy some conditions. Those that are likely to find fewest come first."""

    matches: tuple[KeyMatch | UnionMatch, ...]
    #: The mask that has all of these conditions.
    all_conditions: int


class OrderMatch(msgspec.Struct, frozen=True):
    """An index that has the rows in the wanted order, provided that its first ``fixed`` parts have one value each."""

    key: KeyMatch
    fixed: int
    #: The number of further parts that agree with the sort keys.
    ordered: int
    first_key: SortKey
    #: The operator that says how many rows are needed. It is None for ``min`` and ``max``, which need one row.
    limit: Limit | None
    #: The mask of the conditions that narrow the range in which the index is read.
    conditions: int


class IndexMatcher:
    """Matches one scan with some indexes, each of which is given by its parts."""

    def __init__(self, scan: Scan, indexes: Sequence[Sequence[IndexPart]]) -> None:
        self._conditions = restrictions_of(scan).parts
        self._indexes = indexes
        self._sources = {column.id: column.source for column in scan.columns}

    def match_filter(self) -> Choices:
        """Return the ways in which the indexes can find the rows that pass the scan's filter."""
        return self._match_all(self._conditions)

    def match_order(self, parents: Sequence[Relation]) -> list[OrderMatch]:
        """Return the indexes that give the first rows for the operators above the scan, the best index first."""
        keys, limit = find_order(parents)
        found = []
        for number, parts in enumerate(self._indexes if keys else ()):
            # The parts before that of the first sort key each need an equality, as "shop = 1" in the example above.
            fixed = next((at for at, part in enumerate(parts) if self._computes(part, keys[0].expression)), None)
            # An index of an array has a row once for each element, and so gives no order of rows.
            if fixed is None or any(part.has_elements for part in parts):
                continue
            key = self._match_key(number, self._conditions)
            if _count_equalities(key) < fixed:
                continue
            ordered = 1
            for part, later in zip(parts[fixed + 1 :], keys[1:], strict=False):
                # The index is read in one direction, so a later key needs that of the first key. It also needs the
                # default place of NULLs, which is first only in descending order.
                is_alike = later.is_descending == later.nulls_first == keys[0].is_descending
                if not (is_alike and self._computes(part, later.expression)):
                    break
                ordered += 1
            # The sum of distinct bits is their union.
            conditions = sum({condition.bit for part in key.parts[: fixed + 1] for condition in part})
            found.append(OrderMatch(key, fixed, ordered, keys[0], limit, conditions))
        return sorted(found, key=lambda match: (-match.fixed, -match.ordered))

    def _match_all(self, conditions: Sequence[Restriction]) -> Choices:
        keys = (self._match_key(number, conditions) for number in range(len(self._indexes)))
        matches: list[KeyMatch | UnionMatch] = [key for key in keys if key.parts]
        for index, condition in enumerate(conditions):
            if isinstance(condition, AnyOf) and 0 < len(condition.parts) <= INDEX_BRANCHES_MAX:
                branches = tuple([self._match_all(required_parts(branch)) for branch in condition.parts])
                if all(branch.matches for branch in branches):
                    matches.append(UnionMatch(branches, 1 << index))
        return Choices(tuple(sorted(matches, key=_rank, reverse=True)), (1 << len(conditions)) - 1)

    def _match_key(self, number: int, conditions: Sequence[Restriction]) -> KeyMatch:
        """Return the conditions on the parts of an index, up to the first part that has none."""
        matched = []
        for part in self._indexes[number]:
            found = []
            for index, condition in enumerate(conditions):
                if part.has_lexemes:
                    if (query := self._match_query(part, condition)) is not None:
                        found.append(PartCondition(condition, 1 << index, query=query))
                elif part.has_elements:
                    if isinstance(condition, Term) and (test := self._match_elements(part, condition, 1 << index)):
                        found.append(test)
                elif _is_restricting(restriction := self._restate(part, condition)):
                    found.append(PartCondition(restriction, 1 << index))
            if not found:
                break
            # Two conditions on an array may be satisfied by different elements, so only the first can narrow the
            # search.
            matched.append(tuple(found[:1] if part.has_elements and not part.has_lexemes else found))
        return KeyMatch(number, tuple(matched))

    def _restate(self, part: IndexPart, restriction: Restriction) -> Restriction:
        """Return the restriction with the column ``PART_ID`` in the terms that compare the part."""
        if not isinstance(restriction, Term):
            return type(restriction)(tuple([self._restate(part, child) for child in restriction.parts]))
        term = restriction
        if term.column is not None and self._computes(part, term.column):
            return replace(term, column=Column(PART_ID, "", term.column.type))
        if term.operator and (operand := self._replace_part(part, term.operand)) is not None:
            return restate_term(term, operand)
        return term

    def _replace_part(self, part: IndexPart, operand: Expression) -> Expression | None:
        """Return an operand that is the part or a cast of it, with the column ``PART_ID`` in place of the part."""
        if self._computes(part, operand):
            return Column(PART_ID, "", operand.type)
        if not isinstance(operand, Cast) or not self._computes(part, operand.argument):
            return None
        if operand.type.kind is part.type.kind is TypeKind.NUMERIC and operand.type.precision is None:
            return Column(PART_ID, "", operand.type)  # This cast changes no value.
        return replace(operand, argument=Column(PART_ID, "", operand.argument.type))

    def _match_query(self, part: IndexPart, condition: Restriction) -> Expression | None:
        """Return the query of ``part @@ query``, if it is the same for all rows."""
        call = condition.condition if isinstance(condition, Term) else None
        if not isinstance(call, Call) or call.function != VECTOR_MATCH:
            return None
        # "a || b @@ query" has the arguments a, query, b. Rebuild "a || b", which is what an index would have.
        vector, query, *appended = call.arguments
        for other in appended:
            vector = Call(VECTOR_CONCAT, (vector, other), vector.type)
        return query if self._computes(part, vector) and is_constant(query) else None

    def _match_elements(self, part: IndexPart, term: Term, bit: int) -> PartCondition | None:
        """Restate a test of an array's elements as an equality that one of them has to satisfy.

        ``'red' = ANY (tags)`` becomes ``element = 'red'``. Both ``tags && $1`` and ``tags @> $1`` become ``element =
        ANY ($1)``, and the latter also gets ``needs_all``.
        """
        call = term.condition
        if not isinstance(call, Call):
            return None
        for place in _ARRAY_ARGUMENTS.get(call.function, ()):
            array, other = call.arguments[place], call.arguments[1 - place]
            compared = array.type.element
            # Look through a cast of the whole array. It is applied to the element below instead.
            if isinstance(array, Cast) and not self._computes(part, array):
                array = array.argument
            if compared is None or array.type.element != part.type or not self._computes(part, array):
                continue
            element: Expression = Column(PART_ID, "", part.type)
            if compared != part.type:
                element = Cast(element, compared, is_implicit=True)
            function = "op_=" if call.function == "op_any_=" else "op_any_="
            equality = analyze_condition(Call(function, (element, other), BOOLEAN))
            if _is_restricting(equality):
                return PartCondition(equality, bit, needs_all=call.function.startswith("_array_op_"))
        return None

    def _computes(self, part: IndexPart, expression: Expression) -> bool:
        # A column that is not the scan's gets the placeholder "_" as its source.
        return part.computes(expression, lambda column_id: self._sources.get(column_id, "_"))


#: For each function that looks for values in an array, the arguments that may be that array.
_ARRAY_ARGUMENTS: Final[Mapping[str, tuple[int, ...]]] = {
    "op_any_=": (1,),
    "array_overlap": (0, 1),
    "_array_op_@>": (0,),
    "_array_op_<@": (1,),
}


def find_order(parents: Sequence[Relation]) -> tuple[Sequence[SortKey], Limit | None]:
    """Return the keys by which the operators above a scan need only its first rows, if any, and their LIMIT.

    ``parents`` begins with the operator directly above the scan. The keys are restated in terms of the scan's columns.
    """
    computed: dict[int, Expression] = {}
    keys: Sequence[SortKey] = ()

    def resolve(expression: Expression) -> Expression:
        return computed.get(expression.id, expression) if isinstance(expression, Column) else expression

    for parent in parents:
        match parent:
            case Project():
                computed = {item.id: resolve(item.expression) for item in parent.items}
            case Sort():
                keys = [replace(key, expression=resolve(key.expression)) for key in parent.keys]
            case Limit():
                return keys, parent
            # A single min or max without GROUP BY and FILTER needs only the first row that is not NULL.
            case Aggregation(keys=(), aggregates=(Item(expression=Aggregate(filter=None) as only),)) if (
                only.function in ("min", "max")
            ):
                is_descending = only.function == "max"
                return [SortKey(resolve(only.arguments[0]), is_descending=is_descending, nulls_first=False)], None
            case _:
                break
    return (), None


def list_keys(match: KeyMatch | UnionMatch) -> Iterator[KeyMatch]:
    """Yield the match itself, or the best one for each branch of an OR."""
    if isinstance(match, KeyMatch):
        yield match
    else:
        for branch in match.branches:
            yield from list_keys(branch.matches[0])


def _is_restricting(restriction: Restriction, *, to_values: bool = False) -> bool:
    """Return True if a restriction may confine the column ``PART_ID`` to a range or, with ``to_values``, to a list."""
    if isinstance(restriction, Term):
        if restriction.column is None or restriction.column.id != PART_ID or restriction.is_negated:
            return False
        # ILIKE ignores case, so its matches do not form one range of the index.
        return restriction.operator in ("op_=", "op_isnull") if to_values else restriction.operator != "op_ilike"
    # Terms that read no column are ignored. In `$1 IS NULL OR a = $1`, the first branch may turn out to be false when
    # the plan runs, and the second one then restricts the column.
    parts = [part for part in restriction.parts if not (isinstance(part, Term) and part.is_constant)]
    answers = [_is_restricting(part, to_values=to_values) for part in parts]
    # An AND needs one child that restricts, and an OR needs all of them to.
    return any(answers) and (isinstance(restriction, AllOf) or all(answers))


def _count_equalities(key: KeyMatch) -> int:
    """Return how many of the first parts have lists of values."""
    are_listed = [any(_is_restricting(test.restriction, to_values=True) for test in part) for part in key.parts]
    return are_listed.index(False) if False in are_listed else len(are_listed)


def _rank(match: KeyMatch | UnionMatch) -> tuple[int, int]:
    """Rank a match by its equalities, and then by its restricted parts. An OR is as good as its worst branch."""
    return min((_count_equalities(key), len(key.parts)) for key in list_keys(match))
