"""Reuses the plan of a statement for others that differ from it only in comments, or in compared or inserted values.

Dashboards and clients of the simple query protocol write keys and time ranges into the SQL text, and compiling such a
query costs more than running it. When a second text of the same shape arrives, it is compiled once more with
parameters in place of the literals that have varied. Later texts get that very plan, and their own values for it::

    SELECT v FROM t WHERE host = 'a' AND ts > 5 LIMIT 9
    SELECT v FROM t WHERE host = 'b' AND ts > 7 LIMIT 9   ─►  SELECT v FROM t WHERE host = $1 AND ts > $2 LIMIT 9

A template is accepted if filling it in gives the statement that the compiler made of the literal text, with the same
types, output names and shards. Another value is filled in only if it is the same kind of literal and converts without
loss; otherwise its text is compiled. For the reasons, see docs/architecture/compiler.md#plan-templates.

The parameters of a template are, in this order: the client's own, the literals, the words of searches
(:mod:`search_templates`), and the constants that are computed from those.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.bound_statement import StatementKind, bind_statement
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import NO_STATEMENT, CompiledStatement, DeletePlan, InsertPlan, QueryPlan, UpdatePlan
from cratepy.model.settings.access_paths import TAKEN, AccessPath, Declined, close_paths
from cratepy.resources.caches import Cache, CacheName
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.sql.parse.literal_slots import (
    Kind,
    SplitText,
    has_real_comments,
    kind_of,
    outline_search,
    replace_literals,
    split_text,
)
from cratepy.sql.plan.generic_plans import (
    GenericPlan,
    Unsuitable,
    check_assigned_values,
    check_inserted_values,
    extract_constants,
    fill_in,
    fold_written_values,
    is_equivalent,
)
from cratepy.sql.search_words import SearchWords
from cratepy.sql.session_view import SessionView
from cratepy.statements.session.literal_values import (
    NUMBER_TYPES,
    Converter,
    choose_converter,
    has_operator,
    is_added_interval,
    without_finer_digits,
)
from cratepy.statements.session.search_templates import fill_search
from cratepy.types.data_types import DOUBLE, INTERVAL, TEXT, DataType, TypeKind

#: After this many attempts to make a plan template have failed, queries of that shape are just compiled.
PLAN_TEMPLATE_FAILURES_MAX: Final = 4
#: The plans that hold nothing of their statement's text, so that its comments do not matter.
SHARED_PLANS: Final = (QueryPlan, InsertPlan, UpdatePlan, DeletePlan)
_IN_TO_TIMESTAMP: Final = re.compile(r"to_timestamp\s{0,9}\(\s{0,9}\Z", re.IGNORECASE)
_NEEDS_VALUES: Final = "the plan depends on the values of the literals"
_NEEDS_SEARCH: Final = "the text of a search decides the plan"
#: The templates of one shape with a search. ``level:warn`` and ``level:error`` need one each, for example.
SEARCH_TEMPLATES_PER_SHAPE_MAX: Final = 16

#: See ``SessionView.search_texts``.
SearchTexts = tuple[tuple[int, str | None], ...]
#: Compiles a text with a sequence of parameter types, and optionally for another ``view``.
Compile = Callable[..., list[CompiledStatement]]


class Refusal(NamedTuple):
    """Why no template could be made, and the indexes of the tokens that are known to be the cause."""

    reason: str
    tokens: frozenset[int] = frozenset()


@dataclass(slots=True)
class PlanTemplate:
    """A statement that was compiled with parameters in place of some literals."""

    compiled: CompiledStatement
    #: For each list of literals that has become parameters: the index of its token, and the converter of each literal.
    slots: tuple[tuple[int, tuple[Converter, ...]], ...]
    #: The index and the text of each list that is a constant of the plan.
    fixed: tuple[tuple[int, str], ...]
    #: The values of the further parameters, which are computed from those of the literals.
    constants: Sequence[Expression] = ()
    #: How the plan depends on the texts of searches, and the indexes of the parameters that are those texts.
    words: SearchWords | None = None
    searched: tuple[int, ...] = ()

    def bind(self, split: SplitText, search_texts: SearchTexts) -> CompiledStatement | None:
        """Return the template's compiled statement with the literals and the searches of a text of its shape.

        Return None if they do not fit the template, so that the text has to be compiled.
        """
        for index, text in self.fixed:
            if split.tokens[index] != text:
                return None
        plan = self.compiled.plan
        try:
            values = self.list_values(split, search_texts)
            if None in values:
                return None
            if self.words is not None:
                assert isinstance(plan, QueryPlan)
                filled = fill_search(plan, self.words, {index: values[index] for index in self.searched})
                if filled.plan is None:
                    return None
                plan = filled.plan
                values += filled.strings
            if self.constants:
                context = NO_STATEMENT.with_parameters(values)
                values += [evaluate_expression(constant, NO_COLUMNS, context) for constant in self.constants]
                if None in values:
                    return None
        except CrateError:
            return None  # The compiler words the error.
        literals = tuple(values) if self.slots else ()
        text = split.get_statement()
        return replace(self.compiled, text=text, plan=plan, literals=literals, search_texts=search_texts)

    def list_values(self, split: SplitText, search_texts: SearchTexts) -> list[Any]:
        """Return the client's parameters, of which only searches are known, and the literals. Raises CrateError."""
        values: list[Any] = [""] * len(self.compiled.parameter_types)
        for index, text in search_texts:
            values[index] = text
        for index, converters in self.slots:
            if index in split.lists:
                values += [to_value(literal) for to_value, literal in zip(converters, split.lists[index], strict=True)]
            else:
                values.append(converters[0](split.tokens[index]))
        return values


def find_shape(text: str, parameter_count: int, search_texts: SearchTexts) -> SplitText | None:
    """Cut a statement at what a template can replace. Return None if no other statement has its shape."""
    # The console sends the search as the only parameter, and writes the range of time into the text.
    split = split_text(text, masks_literals=parameter_count == 0 or (parameter_count == 1 and "search" in text))
    if not search_texts:
        return split
    outlines = [
        outline_search(search)
        for _, search in search_texts
        if search is not None and len(search) <= limits.SEARCH_CHARS_MAX
    ]
    if len(outlines) < len(search_texts) or len(text) > limits.PLAN_TEMPLATE_CHARS_MAX:
        return None
    split = split or SplitText(text, (text,), [], {}, {}, [], (text,), is_insert=False)
    split.shape = (split.shape, *outlines)
    return split


@dataclass(slots=True)
class _Shape:
    """What is known about the texts of one shape."""

    first_tokens: list[str]
    #: These return True as long as nothing has changed that the templates, or else the first plan, were made from.
    checks: list[Callable[[], bool]]
    #: The indexes of the lists that have had different values.
    varied: set[int] = field(default_factory=set)
    #: The indexes of lists that cannot be parameters. If there are any, each choice of them is a shape of its own.
    pinned: tuple[int, ...] = ()
    #: There are several only if the words of searches need different plans.
    templates: list[PlanTemplate] = field(default_factory=list)
    failures: int = 0
    last_failure: str = ""
    is_outdated: bool = False


class PlanTemplates:
    """A cache of plan templates by shape and session view. A hit is a text that a template has served."""

    def __init__(self, entries_max: int) -> None:
        self._shapes: Cache[tuple[Any, ...], _Shape] = Cache(CacheName.PLAN_TEMPLATES, entries_max)

    def find(
        self,
        split: SplitText,
        search_texts: SearchTexts,
        scope: tuple[Any, ...],
        renew: Callable[[CompiledStatement], CompiledStatement],
    ) -> CompiledStatement | None:
        """Return the compiled statement for the text from a template, or None if the text has to be compiled.

        ``scope`` is what the plan depends on in the session. ``renew`` brings a valid plan up to the cluster's state.
        """

        def bind(shape: _Shape) -> CompiledStatement | None:
            for is_valid in shape.checks:
                shape.is_outdated = shape.is_outdated or not is_valid()
            if shape.is_outdated or not shape.templates:
                return None
            if shape.templates[0].words is None:
                return bind_first(shape.templates)
            try:
                return WorkBudget().run(bind_first, shape.templates)
            except NeedsWorkerThread:
                return None  # The search is too long to be parsed on the event loop.

        def bind_first(templates: list[PlanTemplate]) -> CompiledStatement | None:
            for template in templates:
                template.compiled = renew(template.compiled)
                if (bound := template.bind(split, search_texts)) is not None:
                    return bound
            return None

        return self._shapes.get_through(self._find_key(split, scope), bind)

    def _find_key(self, split: SplitText, scope: tuple[Any, ...]) -> tuple[Any, ...]:
        """Return the key of the text's shape, with the values of the lists that cannot be parameters."""
        key: tuple[Any, ...] = split.shape, scope
        while (shape := self._shapes.peek(key)) is not None and shape.pinned:
            key = (*key, tuple([split.tokens[position] for position in shape.pinned]))
        return key

    def note_compiled(
        self, split: SplitText, search_texts: SearchTexts, scope: tuple[Any, ...], is_valid: Callable[[], bool]
    ) -> frozenset[int] | Declined:
        """Record that a text was compiled, and return the indexes of the lists that a new template should replace.

        If no template should be made, return the reason why the text had none.
        """
        if (shape := self._shapes.peek(key := self._find_key(split, scope))) is None:
            self._shapes.put(key, _Shape(split.tokens, [is_valid]))
            return Declined("it was the first query of its shape to be compiled")
        if shape.is_outdated:
            shape = self._shapes.put(key, _Shape(shape.first_tokens, [is_valid], shape.varied))
        shape.varied |= {index for index in split.places if shape.first_tokens[index] != split.tokens[index]}
        if any(template.words is None and len(template.slots) == len(shape.varied) for template in shape.templates):
            return Declined("a literal does not convert exactly to the type that the template has for it")
        if shape.failures >= PLAN_TEMPLATE_FAILURES_MAX:
            return Declined(shape.last_failure)
        if not shape.varied and shape.first_tokens == split.tokens and not search_texts:
            return Declined("no other text of its shape has been compiled")
        return frozenset(shape.varied)

    def add(
        self, split: SplitText, scope: tuple[Any, ...], template: PlanTemplate | Refusal, is_valid: Callable[[], bool]
    ) -> None:
        """Keep a plan template for the texts of this one's shape, or count a failed attempt to make one.

        After a failure, the lists that have caused it divide the shape. If they are not known even at the last attempt,
        they are taken to be those that are not simply compared with something.
        """
        if (shape := self._shapes.peek(self._find_key(split, scope))) is None:
            return
        if isinstance(template, PlanTemplate):
            if template.words is None or not shape.templates or len(shape.templates[0].slots) != len(template.slots):
                shape.templates.clear()
                shape.checks.clear()
            if len(shape.templates) < SEARCH_TEMPLATES_PER_SHAPE_MAX:
                shape.templates.append(template)
                shape.checks.append(is_valid)
                return
            template = Refusal(_NEEDS_SEARCH)
        shape.failures, shape.last_failure = shape.failures + 1, template.reason
        blamed = set(template.tokens)
        if not blamed and shape.failures == PLAN_TEMPLATE_FAILURES_MAX:
            blamed = {index for index in shape.varied if not split.places[index].is_operand}
        if split.is_insert and not split.comments:
            return  # Inserted values rarely repeat, and a shape for each of them would crowd out the others.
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
    """Make a plan template by compiling the text with parameters for the lists at the ``varied`` indexes.

    ``compiled`` is what the compiler made of the text itself, and ``compile_text`` compiles for ``view``. Refuse if the
    statement is unsuitable, or if filling the template with the text's own literals does not give an equivalent plan.
    """
    if (AccessPath.LITERAL_ROWS, TAKEN) in compiled.path_notes:
        # That path gives columns of values, which cannot be compared with rows of parameters.
        by_grammar = replace(view, settings=close_paths(view.settings, AccessPath.LITERAL_ROWS))
        try:
            (compiled,) = compile_text(split.text, (), view=by_grammar)
        except CrateError:
            return Refusal(_NEEDS_VALUES)
    if compiled.text != split.get_statement() or (split.comments and not has_real_comments(split)):
        return Refusal("its comments cannot be told from its other text")
    notes = {key: None for key in compiled.path_notes if key[0] != AccessPath.PLAN_TEMPLATES}
    compiled = replace(compiled, path_notes=notes | {(AccessPath.PLAN_TEMPLATES, TAKEN): None})
    fixed = tuple((index, split.tokens[index]) for index in split.places if index not in varied)
    if not varied and not view.search_texts:
        return PlanTemplate(compiled, (), fixed)
    own_count = len(compiled.parameter_types)
    if varied and own_count > len(compiled.search_parameters or view.search_texts):
        return Refusal("it has parameters beside the literals that vary", varied)
    is_by_key = bind_statement(compiled.plan).kind is StatementKind.DIRECT_WRITE
    if not is_by_key and not isinstance(compiled.plan, QueryPlan | InsertPlan):
        return Refusal("it searches for rows to update or delete", varied)
    literals = [(index, token_index) for index in sorted(varied) for token_index in split.list_literals(index)]
    try:
        template = PlanTemplate(compiled, (), fixed)
        generic = compiled
        if varied:
            generic = _compile_with_parameters(split, literals, compiled.parameter_types, compile_text, view)
            template.slots = _choose_converters(split, literals, generic, view)
        template.searched = (*dict(view.search_texts), *generic.search_parameters)
        # A statement that still lacks the texts of its searches is only described, so its plan needs no words.
        if template.searched and not compiled.search_parameters:
            generic = _compile_with_words(template, split, generic, compile_text, view)
        _set_plan(template, generic)
        return _compare(template, split, compiled, state) or template
    except Unsuitable as unsuitable:
        blamed = (index for number, (index, _) in enumerate(literals, own_count) if number in unsuitable.parameters)
        return Refusal(str(unsuitable), frozenset(blamed))
    except CrateError, RecursionError:
        return Refusal("a literal that varies stands where no parameter can")


def _choose_converters(
    split: SplitText, literals: list[tuple[int, str]], generic: CompiledStatement, view: SessionView
) -> tuple[tuple[int, tuple[Converter, ...]], ...]:
    """Return ``PlanTemplate.slots`` for the literals, which are the last parameters of ``generic``."""
    converters: dict[int, list[Converter]] = {index: [] for index, _ in literals}
    for number, (index, literal) in enumerate(literals, len(generic.parameter_types) - len(literals)):
        converter = choose_converter(split, index, literal, generic.parameter_types[number], view)
        if converter is None:
            raise Unsuitable("the meaning of a literal of this type depends on its value", [number])
        converters[index].append(without_finer_digits(converter) if number in generic.key_parameters else converter)
    return tuple((index, tuple(of_list)) for index, of_list in converters.items())


def _compile_with_words(
    template: PlanTemplate, split: SplitText, generic: CompiledStatement, compile_text: Compile, view: SessionView
) -> CompiledStatement:
    """Compile the statement with parameters for the words of its searches, and record their uses in the template."""
    if not isinstance(generic.plan, QueryPlan):
        raise Unsuitable(_NEEDS_SEARCH, template.searched)
    values = template.list_values(split, view.search_texts)
    template.words = SearchWords(first_parameter=len(values))
    texts = tuple((index, values[index]) for index in template.searched)
    recording_view = replace(view, search_texts=texts, search_words=template.words)
    (generic,) = compile_text(generic.text, generic.parameter_types, view=recording_view)
    are_texts = generic.parameter_types[len(values) :] == (TEXT,) * len(template.words.parameters)
    if not (template.words.is_reusable and are_texts and generic.is_cacheable):
        raise Unsuitable(_NEEDS_SEARCH, template.searched)
    return generic


def _set_plan(template: PlanTemplate, generic: CompiledStatement) -> None:
    """Give a template the statement with parameters, of which a client is to see only its own."""
    plan = generic.plan
    if not isinstance(plan, GenericPlan):
        raise Unsuitable(_NEEDS_VALUES)
    if isinstance(plan, UpdatePlan):
        check_assigned_values(plan)
    if template.slots:
        searched = {*template.searched, *(template.words.parameters if template.words else ())}
        plan, template.constants = extract_constants(plan, generic.parameter_types, searched=searched)
    if isinstance(plan, InsertPlan):
        check_inserted_values(plan)
    literal = template.compiled
    template.compiled = replace(
        generic,
        plan=plan,
        parameter_types=literal.parameter_types,
        raw_parameters=literal.raw_parameters,
        key_parameters=literal.key_parameters,
        lossy_parameters=literal.lossy_parameters,
        rounded_parameters=literal.rounded_parameters,
        cuts_intervals=literal.cuts_intervals,
        path_notes=literal.path_notes,
        shape=literal.shape,
    )


def _compare(
    template: PlanTemplate, split: SplitText, compiled: CompiledStatement, state: ClusterState
) -> Refusal | None:
    """Return a refusal unless the template, filled in for a text, is what the compiler has made of that text."""
    bound = template.bind(split, compiled.search_texts)
    if bound is None:
        return Refusal("a literal does not convert exactly to the type of its parameter")
    if bound.literals:
        assert isinstance(bound.plan, GenericPlan)
        plan = fill_in(bound.plan, bound.literals, state, first=len(bound.parameter_types))
        bound = replace(bound, plan=plan, literals=())
    if is_equivalent(fold_written_values(bound), fold_written_values(compiled)):
        return None
    if bound.columns != compiled.columns:
        return Refusal("the name or type of a result column depends on a literal that varies")
    return Refusal(_NEEDS_VALUES)


def _compile_with_parameters(
    split: SplitText,
    literals: list[tuple[int, str]],
    own_types: Sequence[DataType],
    compile_text: Compile,
    view: SessionView,
) -> CompiledStatement:
    """Compile the text with a parameter for each of these literals, which come with the indexes of their tokens."""
    replacements: dict[int, list[str]] = {}
    types: list[DataType | None] = list(own_types)
    for index, literal in literals:
        kind, is_operand, before = kind_of(literal), split.places[index].is_operand, split.pieces[index]
        if split.places[index].is_stored:
            types.append(None)
        elif kind is Kind.TEXT:
            types.append(INTERVAL if is_added_interval(before, literal) else None)
        elif (own_type := NUMBER_TYPES[kind]) != DOUBLE:
            types.append(None if is_operand else own_type)  # An operand takes the type of the other side.
        elif is_operand or not view.is_postgres or _IN_TO_TIMESTAMP.search(before):
            types.append(DOUBLE)
        else:
            raise Unsuitable("a decimal literal that varies is part of a computation", [len(types)])
        replacements.setdefault(index, []).append(f"{'-' * has_operator(split, index, literal)}${len(types)}")
    generic, *others = compile_text(text := replace_literals(split, replacements), types)
    if others or not generic.is_cacheable or len(generic.parameter_types) != len(types):
        raise Unsuitable(_NEEDS_VALUES)
    # Unlike a parameter, a string does not take the length of the varchar that it is stored in.
    unbounded = [
        TEXT if data_type.kind == TypeKind.TEXT and data_type.length else None for data_type in generic.parameter_types
    ]
    if any(unbounded):
        return compile_text(text, [declared or other for declared, other in zip(types, unbounded, strict=True)])[0]
    return generic
