"""Reuses the plan of a statement for others that differ from it only in comments and in the values of conditions.

Dashboards and clients of the simple query protocol write keys and time ranges into the SQL text, and compiling such a
query costs more than running it. When a second text of the same shape arrives, it is compiled once more with
parameters in place of the literals that have varied. Later texts get that very plan, and their own values for it::

    SELECT v FROM t WHERE host = 'a' AND ts > 5 LIMIT 9
    SELECT v FROM t WHERE host = 'b' AND ts > 7 LIMIT 9   ─►  SELECT v FROM t WHERE host = $1 AND ts > $2 LIMIT 9

A template is accepted if filling it in gives the statement that the compiler made of the literal text, with the same
types, output names and shards. Another value is filled in only if it is the same kind of literal and converts without
loss; otherwise its text is compiled. Decision 0039 has the reasons.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from cratepy import limits
from cratepy.caches import Cache, CacheName
from cratepy.errors import CrateError
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.model.catalog.cut_keys import has_finer_digits
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Expression, Literal
from cratepy.model.plan.plans import NO_STATEMENT, CompiledStatement, DeletePlan, InsertPlan, QueryPlan, UpdatePlan
from cratepy.model.settings.access_paths import TAKEN, AccessPath, Declined
from cratepy.sql.analyze.expression.literals import number_literal
from cratepy.sql.analyze.expression.postgres_casts import COMPACT_DATE
from cratepy.sql.analyze.expression.time_calls import is_interval_string
from cratepy.sql.parse.literal_slots import Kind, SplitText, has_real_comments, kind_of, replace_literals
from cratepy.sql.plan.generic_plans import Unsuitable, extract_constants, fill_in, is_equivalent
from cratepy.sql.session_view import SessionView
from cratepy.types import intervals
from cratepy.types.casts import convert
from cratepy.types.data_types import (
    BIGINT,
    DATETIME_KINDS,
    DOUBLE,
    FLOAT_KINDS,
    INTEGER,
    INTEGER_KINDS,
    INTERVAL,
    TEXT,
    TIMESTAMP_KINDS,
    DataType,
    TypeKind,
)
from cratepy.types.time_zones import UTC, TimeZone
from cratepy.types.values import INTEGER_RANGES
from cratepy.types.zoned_casts import convert_in_zone

#: The plans that hold nothing of their statement's text, so that its comments do not matter.
SHARED_PLANS: Final = (QueryPlan, InsertPlan, UpdatePlan, DeletePlan)
_NUMBER_TYPES: Final = {Kind.INTEGER: INTEGER, Kind.BIGINT: BIGINT, Kind.DOUBLE: DOUBLE, Kind.LARGE_DOUBLE: DOUBLE}
_AFTER_SIGN: Final = re.compile(r"[-+]\s{0,9}\Z")
_IN_TO_TIMESTAMP: Final = re.compile(r"to_timestamp\s{0,9}\(\s{0,9}\Z", re.IGNORECASE)
_NEEDS_VALUES: Final = "the plan depends on the values of the literals"

#: Compiles a text with these parameter types.
Compile = Callable[[str, Sequence[DataType | None]], list[CompiledStatement]]
#: Converts the text of a literal to a SQL value. Returns None if only the compiler can tell what it means.
_Converter = Callable[[str], Any]


class Refusal(NamedTuple):
    """Why no template could be made, and the indexes of the tokens that are known to be the cause."""

    reason: str
    tokens: frozenset[int] = frozenset()


@dataclass(slots=True)
class PlanTemplate:
    """A statement that was compiled with parameters in place of some literals."""

    compiled: CompiledStatement
    #: For each run of literals that has become parameters: the index of its token, and the converter of each literal.
    slots: tuple[tuple[int, tuple[_Converter, ...]], ...]
    #: The index and the text of each run that is a constant of the plan.
    fixed: tuple[tuple[int, str], ...]
    #: The values of the further parameters, which are computed from those of the literals.
    constants: Sequence[Expression] = ()

    def bind(self, split: SplitText) -> CompiledStatement | None:
        """Return the template's compiled statement with the literals of a text of its shape.

        Return None if the literals do not fit the template, so that the text has to be compiled.
        """
        tokens, runs = split.tokens, split.runs
        for index, text in self.fixed:
            if tokens[index] != text:
                return None
        values = []
        try:
            for index, converters in self.slots:
                if index in runs:
                    values += [to_value(one) for to_value, one in zip(converters, runs[index], strict=True)]
                else:
                    values.append(converters[0](tokens[index]))
            if self.constants and None not in values:
                context = NO_STATEMENT.with_parameters(values)
                values += [evaluate_expression(constant, NO_COLUMNS, context) for constant in self.constants]
        except CrateError:
            return None  # The compiler words the error.
        return None if None in values else replace(self.compiled, text=split.get_statement(), literals=tuple(values))


@dataclass(slots=True)
class _Shape:
    """What is known about the texts of one shape."""

    first_tokens: list[str]
    #: Returns True as long as nothing has changed that the template, or else the first plan, was made from.
    is_valid: Callable[[], bool]
    #: The indexes of the runs that have had different values.
    varied: set[int] = field(default_factory=set)
    #: The indexes of runs that cannot be parameters. If there are any, each choice of them is a shape of its own.
    pinned: tuple[int, ...] = ()
    template: PlanTemplate | None = None
    failures: int = 0
    last_failure: str = ""
    is_outdated: bool = False


class PlanTemplates:
    """A cache of plan templates by shape and session view. A hit is a text that a template has served."""

    def __init__(self, entries_max: int) -> None:
        self._shapes: Cache[tuple[Any, ...], _Shape] = Cache(CacheName.PLAN_TEMPLATES, entries_max)

    def find(
        self, split: SplitText, scope: tuple[Any, ...], renew: Callable[[CompiledStatement], CompiledStatement]
    ) -> CompiledStatement | None:
        """Return the compiled statement for the text from a template, or None if the text has to be compiled.

        ``scope`` is what the plan depends on in the session. ``renew`` brings a valid plan up to the cluster's state.
        """

        def bind(shape: _Shape) -> CompiledStatement | None:
            shape.is_outdated = shape.is_outdated or not shape.is_valid()
            if shape.is_outdated or (template := shape.template) is None:
                return None
            template.compiled = renew(template.compiled)
            return template.bind(split)

        return self._shapes.get_through(self._find_key(split, scope), bind)

    def _find_key(self, split: SplitText, scope: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return the key of the text's shape, with the values of the runs that cannot be parameters."""
        key: tuple[Any, ...] = split.shape, scope
        while (shape := self._shapes.peek(key)) is not None and shape.pinned:
            key = (*key, tuple([split.tokens[one] for one in shape.pinned]))
        return key

    def note_compiled(
        self, split: SplitText, scope: tuple[Any, ...], is_valid: Callable[[], bool]
    ) -> frozenset[int] | Declined:
        """Record that a text was compiled, and return the indexes of the runs that a new template should replace.

        If no template should be made, return the reason why the text had none.
        """
        if (shape := self._shapes.peek(key := self._find_key(split, scope))) is None:
            self._shapes.put(key, _Shape(split.tokens, is_valid))
            return Declined("it was the first query of its shape to be compiled")
        if shape.is_outdated:
            shape = self._shapes.put(key, _Shape(shape.first_tokens, is_valid, shape.varied))
        shape.varied |= {index for index in split.places if shape.first_tokens[index] != split.tokens[index]}
        if shape.template is not None and len(shape.template.slots) == len(shape.varied):
            return Declined("a literal does not convert exactly to the type that the template has for it")
        if shape.failures >= limits.PLAN_TEMPLATE_FAILURES_MAX:
            return Declined(shape.last_failure)
        if not shape.varied and shape.first_tokens == split.tokens:
            return Declined("no other text of its shape has been compiled")
        return frozenset(shape.varied)

    def add(
        self, split: SplitText, scope: tuple[Any, ...], template: PlanTemplate | Refusal, is_valid: Callable[[], bool]
    ) -> None:
        """Keep a plan template for the texts of this one's shape, or count a failed attempt to make one.

        After a failure, the runs that have caused it divide the shape. If they are not known even at the last attempt,
        they are taken to be those that are not simply compared with something.
        """
        if (shape := self._shapes.peek(self._find_key(split, scope))) is None:
            return
        if isinstance(template, PlanTemplate):
            shape.template, shape.is_valid = template, is_valid
            return
        shape.failures, shape.last_failure = shape.failures + 1, template.reason
        blamed = set(template.tokens)
        if not blamed and shape.failures == limits.PLAN_TEMPLATE_FAILURES_MAX:
            blamed = {index for index in shape.varied if not split.places[index].is_operand}
        if blamed and (len(blamed) < len(split.places) or split.comments):
            shape.pinned = tuple(blamed)


def make_template(
    split: SplitText,
    varied: frozenset[int],
    compiled: CompiledStatement,
    state: ClusterState,
    compile_text: Compile,
    view: SessionView,
) -> PlanTemplate | Refusal:
    """Make a plan template by compiling the text with parameters for the runs at the ``varied`` indexes.

    ``compiled`` is what the compiler made of the text itself, and ``compile_text`` compiles for ``view``. Refuse if the
    statement is unsuitable, or if filling the template with the text's own literals does not give an equivalent plan.
    """
    if compiled.text != split.get_statement() or (split.comments and not has_real_comments(split)):
        return Refusal("its comments cannot be told from its other text")
    notes = {key: None for key in compiled.path_notes if key[0] != AccessPath.PLAN_TEMPLATES}
    compiled = replace(compiled, path_notes=notes | {(AccessPath.PLAN_TEMPLATES, TAKEN): None})
    fixed = tuple((index, split.tokens[index]) for index in split.places if index not in varied)
    if not varied:
        return PlanTemplate(compiled, (), fixed)
    if compiled.parameter_types:
        return Refusal("it has parameters beside the literals that vary", varied)
    if type(compiled.plan) is not QueryPlan:
        return Refusal("it changes rows", varied)
    literals = [(index, one) for index in sorted(varied) for one in split.list_literals(index)]
    try:
        generic = _compile_with_parameters(split, literals, compile_text, view)
        assert isinstance(generic.plan, QueryPlan)
        converters: dict[int, list[_Converter]] = {index: [] for index, _ in literals}
        for number, ((index, literal), target) in enumerate(zip(literals, generic.parameter_types, strict=True)):
            if (converter := _choose_converter(split, index, literal, target, view)) is None:
                raise Unsuitable("the meaning of a literal of this type depends on its value", [number])
            converters[index].append(converter)
        plan, constants = extract_constants(generic.plan, generic.parameter_types)
        shared = replace(generic, plan=plan, parameter_types=(), cuts_intervals=False, path_notes=compiled.path_notes)
        template = PlanTemplate(shared, tuple((key, tuple(own)) for key, own in converters.items()), fixed, constants)
        if (bound := template.bind(split)) is None:
            return Refusal("a literal does not convert exactly to the type of its parameter")
        if is_equivalent(replace(bound, plan=fill_in(plan, bound.literals, state), literals=()), compiled):
            return template
        if bound.columns != compiled.columns:
            return Refusal("the name or type of a result column depends on a literal that varies")
        return Refusal(_NEEDS_VALUES)
    except Unsuitable as unsuitable:
        return Refusal(str(unsuitable), frozenset(literals[number][0] for number in unsuitable.parameters))
    except (CrateError, RecursionError):
        return Refusal("a literal that varies stands where no parameter can")


def _compile_with_parameters(
    split: SplitText, literals: list[tuple[int, str]], compile_text: Compile, view: SessionView
) -> CompiledStatement:
    """Compile the text with a parameter for each of these literals, which come with the indexes of their tokens."""
    replacements: dict[int, list[str]] = {}
    types: list[DataType | None] = []
    for index, literal in literals:
        kind, is_operand, before = kind_of(literal), split.places[index].is_operand, split.pieces[index]
        if kind is Kind.TEXT:
            types.append(INTERVAL if _is_added_interval(before, literal) else None)
        elif (own_type := _NUMBER_TYPES[kind]) != DOUBLE:
            types.append(None if is_operand else own_type)  # An operand takes the type of the other side.
        elif is_operand or not view.is_postgres or _IN_TO_TIMESTAMP.search(before):
            types.append(DOUBLE)
        else:
            raise Unsuitable("a decimal literal that varies is part of a computation", [len(types)])
        replacements.setdefault(index, []).append(f"{'-' * _has_operator(split, index, literal)}${len(types)}")
    generic, *others = compile_text(text := replace_literals(split, replacements), types)
    is_query = type(generic.plan) is QueryPlan and generic.is_cacheable
    if others or not is_query or len(generic.parameter_types) != len(types):
        raise Unsuitable(_NEEDS_VALUES)
    # Unlike a parameter, a string does not take the length of the varchar that it is compared with.
    unbounded = [TEXT if one.kind == TypeKind.TEXT and one.length else None for one in generic.parameter_types]
    if any(unbounded):
        return compile_text(text, [own or other for own, other in zip(types, unbounded, strict=True)])[0]
    return generic


def _has_operator(split: SplitText, index: int, literal: str) -> bool:
    """Return True if the literal's minus sign may be a subtraction, so that it has to stay in the text."""
    return literal[0] == "-" and not split.places[index].is_operand


def _is_added_interval(before: str, literal: str) -> bool:
    """Return True for a string that is an interval because it follows a sign, as in ``now() - '1 hour'``."""
    return _AFTER_SIGN.search(before) is not None and _may_be_added(literal)


def _choose_converter(
    split: SplitText, index: int, literal: str, target: DataType, view: SessionView
) -> _Converter | None:
    """Return the converter from literals of this one's kind and place to a parameter's type.

    The converter returns None for a literal that the compiler must handle itself. There is none for a pair of types for
    which the analyzer's choices depend on the value.
    """
    if (kind := kind_of(literal)) is Kind.TEXT:
        return _choose_text_converter(split.pieces[index], target, view)
    start = int(_has_operator(split, index, literal))
    if _NUMBER_TYPES[kind] == DOUBLE:
        return (lambda text: _convert_double(text[start:])) if target == DOUBLE else None
    if target.kind in INTEGER_KINDS:
        # The magnitude is checked, because the analyzer may see the sign as an operator.
        largest = INTEGER_RANGES[target.kind][1]
        return lambda text: value if abs(value := int(text[start:])) <= largest else None
    if target.kind in TIMESTAMP_KINDS | FLOAT_KINDS:
        return lambda text: convert(int(text[start:]), BIGINT, target, is_implicit=True)
    return None


def _choose_text_converter(before: str, target: DataType, view: SessionView) -> _Converter | None:
    """Return the converter for the strings that follow this text."""
    zone = view.zone
    if target == TEXT:
        return _unquote
    if target.kind in INTEGER_KINDS | {TypeKind.IP, TypeKind.UUID}:
        return lambda text: convert(_unquote(text), TEXT, target, is_implicit=True)
    if target.element is not None and (target.element == TEXT or target.element.is_integer):
        # Further braces can add a dimension to the type.
        return lambda text: convert(_unquote(text), TEXT, target, is_implicit=True) if text.rfind("{") == 1 else None
    if target == INTERVAL:
        is_added, zone = _AFTER_SIGN.search(before) is not None, zone or (UTC if view.is_postgres else None)
        return lambda text: _convert_interval(text, zone) if not is_added or _may_be_added(text) else None
    if target.is_timestamp and not (view.has_exact_times or target.has_micros):
        return lambda text: None if has_finer_digits([text]) else _convert_time(_unquote(text), target, zone)
    if target.kind in DATETIME_KINDS:
        return lambda text: _convert_time(_unquote(text), target, zone)
    return None


def _convert_double(literal: str) -> float | None:
    """Return the value of a decimal, or None if a double does not hold all of its digits."""
    return float(literal) if number_literal(literal.lstrip("-")).written is None else None


def _may_be_added(literal: str) -> bool:
    return is_interval_string(Literal(_unquote(literal), TEXT))


def _convert_interval(literal: str, zone: TimeZone | None) -> Any:
    """Convert a string to an interval. Return None if it has microseconds, which change the type of a sum."""
    value = convert_in_zone(_unquote(literal), TEXT, INTERVAL, zone)
    return None if intervals.has_micros(value) else value


def _convert_time(text: str, target: DataType, zone: TimeZone | None) -> Any:
    """Convert a string to a timestamp or a date. Return None if its meaning depends on the session's compatibility."""
    return None if COMPACT_DATE.match(text) else convert_in_zone(text, TEXT, target, zone, is_implicit=True)


def _unquote(literal: str) -> str:
    """Return the value of a single-quoted SQL string literal."""
    return literal[1:-1].replace("''", "'")
