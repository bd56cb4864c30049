"""Takes the condition of a join apart, and builds the small expressions that the rules have in common.

For ``a JOIN b ON a.k = b.k AND a.x > 0 AND a.t < b.t``, ``Sides.classify`` returns the *key* ``a.k = b.k``, the left
term ``a.x > 0`` and the *mixed* term ``a.t < b.t``. Keys can be hashed, whereas mixed terms are tested for each pair.

A *filler* is an arbitrary constant that both sides use as a key where their real values are not to be compared. With
one, ``a IS NOT DISTINCT FROM b`` becomes ``coalesce(a, 0) = coalesce(b, 0) AND (a IS NULL) = (b IS NULL)``.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from cratepy.model.plan.expressions import Call, Expression, InList, Literal, conjuncts, disjuncts
from cratepy.model.plan.relations import Filter, Join, Relation
from cratepy.model.plan.walk import column_ids, conjunction, not_distinct_from, output_ids
from cratepy.types.data_types import BOOLEAN, FLOAT_KINDS, DataType, TypeKind

LEFT: Final = 0
RIGHT: Final = 1

_FILLERS: Final[dict[TypeKind, object]] = {
    TypeKind.BOOLEAN: False,
    TypeKind.TEXT: "",
    TypeKind.CHARACTER: "",
    TypeKind.NUMERIC: "0",
    TypeKind.DATE: 0,
    TypeKind.UUID: "00000000-0000-0000-0000-000000000000",
    TypeKind.IP: "0.0.0.0",
    **dict.fromkeys(FLOAT_KINDS, 0.0),
}


class Key(NamedTuple):
    """An equality between an expression of a join's left side and one of its right side."""

    left: Expression
    right: Expression
    matches_null: bool = False

    def as_term(self) -> Expression:
        return not_distinct_from(self.left, self.right) if self.matches_null else equal(self.left, self.right)

    def without_nulls(self) -> list[Key]:
        """Return ordinary equalities that together mean the same."""
        if not self.matches_null:
            return [self]
        operands = self.left, self.right
        left, right = (Call("coalesce", (value, make_filler(value.type)), value.type) for value in operands)
        return [Key(left, right), Key(is_null(self.left), is_null(self.right))]


class Terms(NamedTuple):
    """The conjuncts of a condition, by the sides that they read. Constants count as terms of the left side."""

    keys: list[Key]
    left: list[Expression]
    right: list[Expression]
    mixed: list[Expression]


class Sides:
    """Tells which side of a join an expression reads. Callers add the ids of the columns that they give a side."""

    def __init__(self, join: Join) -> None:
        self.ids = set(output_ids(join.left)), set(output_ids(join.right))

    def find_side(self, expression: Expression) -> int | None:
        """Return LEFT or RIGHT, or None if the expression reads both sides or no column."""
        named = column_ids(expression)
        return next((side for side in (LEFT, RIGHT) if named and named <= self.ids[side]), None)

    def find_key(self, term: Expression) -> Key | None:
        """Return the term as a key, if it is an equality between the sides whose operands can be grouped."""
        match term:
            case Call("op_=" | "op_is_not_distinct_from", (first, second)):
                matches_null = term.function != "op_="
            case Call("op_not", (Call("op_is_distinct_from", (first, second)),)):
                matches_null = True
            case Call("op_or", (_, _)):
                return self._find_spelled_out_key(*term.arguments) or self._find_spelled_out_key(*term.arguments[::-1])
            case _:
                return None
        sides = self.find_side(first), self.find_side(second)
        if set(sides) != {LEFT, RIGHT} or not are_key_types(first.type, second.type):
            return None
        return Key(first, second, matches_null) if sides[0] == LEFT else Key(second, first, matches_null)

    def _find_spelled_out_key(self, equality: Expression, nulls: Expression) -> Key | None:
        """Recognize ``a = b OR (a IS NULL AND b IS NULL)``."""
        tests = conjuncts(nulls)
        if len(tests) != 2:
            return None
        key = self.find_key(equality)
        if key is not None and is_null(key.left) in tests and is_null(key.right) in tests:
            return key._replace(matches_null=True)
        return None

    def classify(self, condition: Expression | None) -> Terms:
        terms = Terms([], [], [], [])
        for term in conjuncts(condition):
            if (named := column_ids(term)) <= self.ids[LEFT]:
                terms.left.append(term)
            elif named <= self.ids[RIGHT]:
                terms.right.append(term)
            elif (key := self.find_key(term)) is not None:
                terms.keys.append(key)
            else:
                terms.mixed.append(term)
        return terms


def list_alternatives(term: Expression) -> list[Expression]:
    """Split a term at OR. ``x IN (a, b)`` and ``x = ANY(ARRAY[a, b])`` give an equality for each of the columns."""
    found: list[Expression] = []
    for part in disjuncts(term):
        match part:
            case InList(value, items) | Call("op_any_=", (value, Call("_array", items))) if column_ids(*items) and all(
                are_key_types(value.type, item.type) for item in items
            ):
                found += [equal(value, item) for item in items]
            case _:
                found.append(part)
    return found


def are_key_types(first: DataType, second: DataType) -> bool:
    """Return True if values of these types are equal exactly when GROUP BY would put them together."""
    is_same = first == second or (first.kind == second.kind and first.kind in (TypeKind.TEXT, TypeKind.NUMERIC))
    return is_same and _find_any_value(first) is not None


def make_filler(data_type: DataType) -> Literal:
    """Return the value that a key, or an array of keys, has on both sides where it is not to be compared."""
    if data_type.element is not None:
        return Literal([make_filler(data_type.element).value], data_type)
    return Literal(_find_any_value(data_type), data_type)


def _find_any_value(data_type: DataType) -> object:
    """Return some value of a type that can be a key, and None for other types."""
    if data_type.kind == TypeKind.ENUM and data_type.named is not None:
        return next(iter(data_type.named.labels), None)
    return 0 if data_type.is_integer or data_type.is_timestamp else _FILLERS.get(data_type.kind)


def keep_rows(relation: Relation, terms: Iterable[Expression]) -> Relation:
    """Return the rows for which all the terms are true."""
    listed = list(terms)
    return Filter(relation, conjunction(listed)) if listed else relation


def equal(first: Expression, second: Expression) -> Expression:
    return Call("op_=", (first, second), BOOLEAN)


def is_null(value: Expression) -> Expression:
    return Call("op_isnull", (value,), BOOLEAN)


def is_true(condition: Expression) -> Expression:
    return Call("op_is_true", (condition,), BOOLEAN)


def negate(condition: Expression) -> Expression:
    return Call("op_not", (condition,), BOOLEAN)
