"""Reuses the plan of a query for queries that differ from it only in the literals that they compare with.

Dashboards and clients of the simple query protocol write keys and time ranges into the SQL text, and compiling such a
query can cost more than running it. When a second text of the same shape arrives, it is compiled once more with
parameters in place of the literals that have varied. Later texts get that very plan, and their own values for it::

    SELECT v FROM t WHERE host = 'a' AND ts > 5 LIMIT 9
    SELECT v FROM t WHERE host = 'b' AND ts > 7 LIMIT 9   ─►  SELECT v FROM t WHERE host = $1 AND ts > $2 LIMIT 9

The regular expressions here only make a proposal. A template is accepted if filling it in gives exactly the statement
that the compiler made of the literal text, with the same types, output names and shards. Another value is filled in
only if it is the same kind of literal and converts without loss; otherwise its text is compiled. Decision 0039 has the
reasons.
"""

from __future__ import annotations

import functools
import operator
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgspec
from msgspec.structs import astuple, replace

from cratepy import limits
from cratepy.caches import Cache, CacheName
from cratepy.errors import CrateError
from cratepy.functions.shard_pruning import prune_phases
from cratepy.model.catalog.cut_keys import has_finer_digits
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.compile_budget import spend
from cratepy.model.plan.expressions import Literal, Parameter
from cratepy.model.plan.plans import CompiledStatement, QueryPlan
from cratepy.model.plan.relations import Aggregation, Apply, Join
from cratepy.model.settings.access_paths import TAKEN, AccessPath, Declined
from cratepy.sql.analyze.expression.literals import number_literal
from cratepy.sql.analyze.expression.postgres_casts import COMPACT_DATE
from cratepy.sql.analyze.expression.time_comparisons import find_rounded_bound
from cratepy.types.casts import convert
from cratepy.types.data_types import (
    BIGINT,
    DOUBLE,
    FLOAT_KINDS,
    INTEGER_KINDS,
    TEXT,
    TIMESTAMP_KINDS,
    DataType,
    TypeKind,
    with_millis,
)
from cratepy.types.temporal import MILLIS
from cratepy.types.time_zones import TimeZone
from cratepy.types.values import INTEGER_RANGES
from cratepy.types.zoned_casts import convert_in_zone

#: A string without backslashes, or a number without an exponent that is no part of a name or of a parameter.
_LITERAL: Final = re.compile(
    r"""(?=['0-9-])('(?>[^'\\\0\ud800-\udfff]++|'')*+' | (?<![\w.$])-?(?:[0-9]{1,15}\.[0-9]++|[0-9]{1,18})(?![\w.]))""",
    re.VERBOSE,
)
_TIME_TYPE: Final = r"(?:date|timestamptz|timestamp(?:\s++with(?:out)?\s++time\s++zone)?)"
#: The end of the text before a literal that is compared with something.
_BEFORE_OPERAND: Final = re.compile(
    rf"(?:[<>=]|\b(?:between|and|i?like|(?P<list>in)))[\s(]*+(?:cast\s*+\(\s*+|(?P<type>{_TIME_TYPE})\s*+)?\Z",
    re.IGNORECASE,
)
#: The text between two items of an IN list.
_BETWEEN_ITEMS: Final = re.compile(r"(?:::[\w ]++)?\s*+,\s*+")
#: How far before a literal ``_BEFORE_OPERAND`` may begin.
_LOOK_BEHIND_CHARS: Final = 100
#: The characters that are stripped from both ends of a statement.
_STATEMENT_PADDING: Final = " \t\n\r\f\v;"
_INTEGER_MAX: Final = INTEGER_RANGES[TypeKind.INTEGER][1]
_NEEDS_VALUES: Final = Declined("the plan depends on the values of the literals")

#: Compiles a text with these parameter types.
Compile = Callable[[str, Sequence[DataType | None]], list[CompiledStatement]]
#: Converts the text of a literal to a SQL value. Returns None if only the compiler can tell what it means.
_Converter = Callable[[str], Any]
#: Builds a part of a plan from the literals that stand for its parameters.
_Builder = Callable[[Sequence[Literal]], Any]


@dataclass(slots=True)
class SplitText:
    """A statement's text, cut at its literals. There is one more piece than there are literals."""

    text: str
    pieces: tuple[str, ...]
    literals: list[str]
    #: Texts with equal shapes differ only in literals that are compared with something and are of the same kinds.
    shape: tuple[Any, ...]


@dataclass(frozen=True, slots=True)
class PlanTemplate:
    """A query that was compiled with parameters in place of some literals."""

    compiled: CompiledStatement
    #: For each parameter: the index of its literal, and how that is converted.
    slots: tuple[tuple[int, _Converter], ...]
    #: The index and the text of each literal that is a constant of the plan.
    fixed: tuple[tuple[int, str], ...]

    def bind(self, split: SplitText) -> CompiledStatement | None:
        """Return the template's compiled statement with the literals of a text that differs only in those.

        Return None if the literals do not fit the template, so that the text has to be compiled.
        """
        literals = split.literals
        for index, text in self.fixed:
            if literals[index] != text:
                return None
        values = []
        try:
            for index, to_value in self.slots:
                if (value := to_value(literals[index])) is None:
                    return None
                values.append(value)
        except CrateError:
            return None  # The compiler words the error.
        return replace(self.compiled, text=split.text.strip(_STATEMENT_PADDING), literals=tuple(values))


@dataclass(slots=True)
class _Shape:
    """What is known about the texts of one shape."""

    first_literals: list[str]
    #: Returns True as long as nothing has changed that the template, or else the first plan, was made from.
    is_valid: Callable[[], bool]
    #: The indexes of the literals that have had different values.
    varied: frozenset[int] = frozenset()
    template: PlanTemplate | None = None
    failures: int = 0
    last_failure: Declined | None = None
    is_outdated: bool = False


class PlanTemplates:
    """A cache of plan templates by shape and session view. A hit is a text that a template has served."""

    def __init__(self, entries_max: int) -> None:
        self._shapes: Cache[tuple[Any, ...], _Shape] = Cache(CacheName.PLAN_TEMPLATES, entries_max)

    def find(self, split: SplitText, view_key: tuple[Any, ...]) -> CompiledStatement | None:
        """Return the compiled statement for the text from a cached plan template, or None if it has to be compiled.

        A template is the plan of an earlier text that differs only in its literals.
        """

        def bind(shape: _Shape) -> CompiledStatement | None:
            shape.is_outdated = shape.is_outdated or not shape.is_valid()
            return None if shape.is_outdated or shape.template is None else shape.template.bind(split)

        return self._shapes.get_through((split.shape, view_key), bind)

    def note_compiled(
        self, split: SplitText, view_key: tuple[Any, ...], is_valid: Callable[[], bool]
    ) -> frozenset[int] | Declined:
        """Record that a text was compiled, and return the indexes of the literals that a new template should replace.

        If no template should be made, return the reason why the text had none.
        """
        shape = self._shapes.peek(key := (split.shape, view_key))
        if shape is None or shape.is_outdated:
            shape = self._shapes.put(key, _Shape(split.literals, is_valid))
        shape.varied |= {index for index, first in enumerate(shape.first_literals) if first != split.literals[index]}
        if shape.template is not None and len(shape.template.slots) == len(shape.varied):
            return Declined("a literal does not convert exactly to the type that the template has for it")
        if shape.last_failure is not None and shape.failures >= limits.PLAN_TEMPLATE_FAILURES_MAX:
            return shape.last_failure
        return shape.varied or Declined("it was the first query of its shape to be compiled")

    def add(
        self,
        split: SplitText,
        view_key: tuple[Any, ...],
        template: PlanTemplate | Declined,
        is_valid: Callable[[], bool],
    ) -> None:
        """Keep a plan template for the texts that differ from this one only in the literals that they compare with.

        A failed attempt to make one is counted, and leaves an earlier template in place.
        """
        if (shape := self._shapes.peek((split.shape, view_key))) is None:
            return
        if isinstance(template, Declined):
            shape.failures, shape.last_failure = shape.failures + 1, template
        else:
            shape.template, shape.is_valid = template, is_valid


def split_text(text: str) -> SplitText | None:
    """Cut a text at its literals. Return None if it is too long or none of them is compared with something."""
    if len(text) > limits.PLAN_TEMPLATE_CHARS_MAX:
        return None
    parts = _LITERAL.split(text)
    pieces, literals = tuple(parts[::2]), parts[1::2]
    if not (operands := _find_operands(pieces)):
        return None
    masked: list[Any] = literals.copy()
    for index in operands:
        masked[index] = _kind_of(literals[index])
    return SplitText(text, pieces, literals, (pieces, *masked))


@functools.lru_cache(limits.PLAN_CACHE_ENTRIES_MAX)
def _find_operands(pieces: tuple[str, ...]) -> tuple[int, ...]:
    """Return the indexes of the literals that seem to be operands of comparisons, given the text around them."""
    found, is_in_list = [], False
    for index, piece in enumerate(pieces[:-1]):
        if not (is_in_list and _BETWEEN_ITEMS.fullmatch(piece)):
            before = _match_before_operand(piece)
            is_in_list = before is not None and before["list"] is not None
            if before is None:
                continue
        found.append(index)
    return tuple(found)


def _match_before_operand(piece: str) -> re.Match[str] | None:
    """Search the end of the SQL text for the syntax that precedes a comparison's operand."""
    return _BEFORE_OPERAND.search(piece, max(0, len(piece) - _LOOK_BEHIND_CHARS))


def _kind_of(literal: str) -> tuple[str, bool]:
    """Return what the analyzer's choices may depend on: the literal's type, and whether it is negated."""
    if literal[0] == "'":
        return "text", False
    if "." in literal:
        return "double", literal[0] == "-"
    return "integer" if len(literal) < 10 or abs(int(literal)) <= _INTEGER_MAX else "bigint", literal[0] == "-"


def make_template(
    split: SplitText,
    varied: frozenset[int],
    compiled: CompiledStatement,
    state: ClusterState,
    compile_text: Compile,
    zone: TimeZone | None = None,
    *,
    may_cut_times: bool = True,
) -> PlanTemplate | Declined:
    """Make a plan template by compiling the text with parameters for the literals at the ``varied`` indexes.

    ``compiled`` is what the compiler made of the text itself, in the time zone ``zone``. Decline if the statement
    is unsuitable, or if filling the template with the text's own literals does not give an equivalent plan. Without
    ``may_cut_times``, a parameter in milliseconds takes only the literals that have no finer digits.
    """
    indexes = sorted(varied)
    kinds = [_kind_of(split.literals[index])[0] for index in indexes]
    try:
        # A float keeps its own type in a comparison. Other literals take the type of the other side.
        generic, *others = compile_text(
            _parameterize(split, indexes), [DOUBLE if k == "double" else None for k in kinds]
        )
        if others or not generic.is_cacheable or len(generic.parameter_types) != len(indexes):
            return _NEEDS_VALUES
        slots = zip(indexes, kinds, generic.parameter_types, strict=True)
        choose = functools.partial(_choose_converter, zone=zone, may_cut_times=may_cut_times)
        notes = compiled.path_notes | {(AccessPath.PLAN_TEMPLATES, TAKEN): None}
        template = PlanTemplate(
            replace(generic, parameter_types=(), path_notes=notes),
            tuple((index, choose(kind, data_type)) for index, kind, data_type in slots),
            tuple((index, split.literals[index]) for index in _find_operands(split.pieces) if index not in varied),
        )
        bound = template.bind(split)
        is_equivalent = _is_equivalent(bound and fill_in(bound, state), replace(compiled, path_notes=notes))
    except _Unsuitable as unsuitable:
        return Declined(str(unsuitable))
    except (CrateError, RecursionError):
        return _NEEDS_VALUES
    return template if is_equivalent else _NEEDS_VALUES


def fill_in(bound: CompiledStatement, state: ClusterState) -> CompiledStatement | None:
    """Return a template's statement with its literals in the plan, and without the shards that they rule out.

    That is what compiling its text must give. Return None if the plan does not use all of the literals.
    """
    copier = _PlanCopier()
    build_plan = copier.make_builder(bound.plan)
    if build_plan is None or len(copier.types) != len(bound.literals) or not isinstance(bound.plan, QueryPlan):
        return None
    plan = build_plan([Literal(value, copier.types[index]) for index, value in enumerate(bound.literals)])
    return replace(bound, plan=_prune_shards(plan, state), literals=())


def _parameterize(split: SplitText, indexes: Sequence[int]) -> str:
    """Return the text with ``$1``, ``$2`` … in place of the literals at these indexes."""
    pieces, literals = list(split.pieces), split.literals.copy()
    for number, index in enumerate(indexes, 1):
        literals[index] = f"${number}"
        if (before := _match_before_operand(pieces[index])) is not None and before["type"]:
            pieces[index], literals[index] = pieces[index][: before.start("type")], f"${number}::{before['type']}"
    return "".join(piece + literal for piece, literal in zip(pieces, [*literals, ""], strict=True))


class _Unsuitable(Exception):
    """The query cannot have a template. The message is the reason."""


def _choose_converter(kind: str, target: DataType, zone: TimeZone | None, *, may_cut_times: bool) -> _Converter:
    """Return the converter from a kind of literal to a parameter's type.

    The converter returns None for a literal that the compiler must handle itself. Raise _Unsuitable for a pair of types
    for which the analyzer's choices depend on the value.
    """
    if kind == "text" and target == TEXT:
        return _unquote
    if kind == "text" and target.kind in INTEGER_KINDS | {TypeKind.IP}:
        return lambda literal: convert(_unquote(literal), TEXT, target, is_implicit=True)
    if kind == "text" and target.is_timestamp and not (may_cut_times or target.has_micros):
        return lambda literal: None if has_finer_digits([literal]) else _convert_time(_unquote(literal), target, zone)
    if kind == "text" and target.kind in TIMESTAMP_KINDS | {TypeKind.DATE}:
        return lambda literal: _convert_time(_unquote(literal), target, zone)
    if kind == "double" and target == DOUBLE:
        return lambda literal: float(literal) if number_literal(literal.lstrip("-")).written is None else None
    if kind in ("integer", "bigint") and target.kind in INTEGER_KINDS:
        # The magnitude is checked, because the analyzer may see the sign as an operator.
        largest = INTEGER_RANGES[target.kind][1]
        return lambda literal: value if abs(value := int(literal)) <= largest else None
    if kind in ("integer", "bigint") and target.kind in TIMESTAMP_KINDS | FLOAT_KINDS:
        return lambda literal: convert(int(literal), BIGINT, target, is_implicit=True)
    raise _Unsuitable("the meaning of a literal of this type depends on its value")


def _convert_time(text: str, target: DataType, zone: TimeZone | None) -> Any:
    """Convert a string to a timestamp or a date. Return None if its meaning depends on the session's compatibility."""
    return None if COMPACT_DATE.match(text) else convert_in_zone(text, TEXT, target, zone, is_implicit=True)


def _unquote(literal: str) -> str:
    """Return the value of a single-quoted SQL string literal."""
    return literal[1:-1].replace("''", "'")


class _PlanCopier:
    """Prepares the copying of a plan with literals for its parameters. Parts without parameters are shared."""

    def __init__(self) -> None:
        #: The types of the parameters that were found, by index.
        self.types: dict[int, DataType] = {}
        self._nodes_left = limits.PLAN_TEMPLATE_NODES_MAX

    def make_builder(self, node: Any) -> _Builder | None:
        """Return a function that copies a part of a plan with given literals in place of its parameters.

        Return None if the part has no parameter. Raise _Unsuitable if the plan is too large, uses a parameter with
        another type, or has a join, whose best order depends on the values.
        """
        if not isinstance(node, tuple | msgspec.Struct) or isinstance(node, DataType | Literal):
            return None
        spend(1)
        self._nodes_left -= 1
        if self._nodes_left < 0:
            raise _Unsuitable("the plan is too large")
        if isinstance(node, Join | Apply):
            raise _Unsuitable("the query has a join or a correlated subquery, whose best plan depends on the values")
        if isinstance(node, Parameter):
            if node.type != self.types.setdefault(node.index, node.type):
                raise _Unsuitable("a literal is used with several types")
            return operator.itemgetter(node.index)
        if (bound := find_rounded_bound(node)) is not None and (time := self.make_builder(bound[0])) is not None:
            # The compiler folds the rounding of a literal.
            added, millis = bound[1], with_millis(bound[0].type)
            return lambda values: Literal((time(values).value + added) // MILLIS.micros, millis)
        if isinstance(node, tuple):
            items = [(self.make_builder(item), item) for item in node]
            if not any(build for build, _ in items):
                return None
            return lambda values: tuple([build(values) if build else item for build, item in items])
        fields = [(name, build) for name in node.__struct_fields__ if (build := self.make_builder(getattr(node, name)))]
        if len(fields) == 1:
            ((name, build_field),) = fields
            return lambda values: replace(node, **{name: build_field(values)})
        return (lambda values: replace(node, **{name: build(values) for name, build in fields})) if fields else None


def _prune_shards(plan: QueryPlan, state: ClusterState) -> QueryPlan:
    """Return the plan without the partitions, shards and nodes that its literals rule out."""
    return replace(
        plan,
        phases=prune_phases(plan.phases, state),
        subplans=tuple([replace(one, plan=_prune_shards(one.plan, state)) for one in plan.subplans]),
    )


def _is_equivalent(one: Any, other: Any) -> bool:
    """Return True if two statements, or parts of their plans, differ at most in the estimated numbers of groups."""
    if one == other:
        return True
    if type(one) is not type(other):
        return False
    if isinstance(one, tuple):
        return len(one) == len(other) and all(map(_is_equivalent, one, other))
    if isinstance(one, Aggregation):
        one = replace(one, likely_rows=other.likely_rows)
    return isinstance(one, msgspec.Struct) and _is_equivalent(astuple(one), astuple(other))
