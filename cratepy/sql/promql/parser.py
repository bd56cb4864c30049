"""Parses and checks a PromQL query with the library ``promql_parser``, and converts its tree into ours.

The library checks the syntax and the types, but misreads some literals. ``sql.promql.tokens`` therefore *masks* them
with numbered placeholders: ``rate(up[5m]) > 0.5`` reaches the library as ``rate(up[1]) > 2``. ``_Converter`` puts the
real values back. A *formula* is a duration that is written as an expression.

Errors are ParsingError, StatementTooComplex, or UnsupportedFeature with the name of what is not supported. As in
Prometheus, a modifier on the range of a function that does not take it is a PromqlEvaluationError.
"""

from __future__ import annotations

import math
import re
import sys
from datetime import timedelta
from typing import Any, Final, Literal

from cratepy import limits
from cratepy.errors import BadRequest, ParsingError, PromqlEvaluationError, UnsupportedFeature
from cratepy.functions.promql.durations import DURATION_MS_MAX, VARIABLES, compute_duration
from cratepy.model.plan.promql import (
    ANCHORED,
    AT_END,
    AT_START,
    NAME_LABEL,
    SCALAR,
    SMOOTHED,
    TRIM_OPERATORS,
    VECTOR,
    FunctionCall,
    LabelMatcher,
    Negation,
    Node,
    Number,
    Operation,
    Selector,
    SeriesAggregate,
    String,
    Subquery,
    type_of,
)
from cratepy.protocols.promql.parameters import parse_units_ms
from cratepy.resources.caches import Cache, CacheName
from cratepy.resources.work_budget import leave_event_loop, spend_steps
from cratepy.sql.promql.tokens import ADDED_LABEL, NAME_PARAMETER, NAME_PREFIX, MaskedQuery, mask_literals

#: The step of a subquery that gives none, which is Prometheus' default for ``evaluation_interval``.
_DEFAULT_STEP_MS: Final = 60_000
#: A time after ``@`` that is further from 1970 is taken to be this far. No sample is near it, and no sum overflows.
_TIME_MS_MAX: Final = 2**60
#: The end of a duration, which no hexadecimal number has.
_UNIT: Final = re.compile(r"^[^xX]*[smhdwy]$")
_MATCH_OPERATORS: Final = {"Equal": "=", "NotEqual": "!=", "Re": "=~", "NotRe": "!~"}
_GROUPS: Final[dict[str, Literal["left", "right"]]] = {"ManyToOne": "left", "OneToMany": "right"}
#: The functions that take a range with each modifier.
_TAKERS: Final = {
    ANCHORED: ("changes", "delta", "increase", "rate", "resets"),
    SMOOTHED: ("delta", "increase", "rate"),
}
#: The steps of a compilation that parsing and converting a token count as.
_TOKEN_STEPS: Final = 15
_PARSED: Final[Cache[tuple[str, int], Node]] = Cache(CacheName.PROMQL_QUERIES, limits.PROMQL_PARSED_CHARS_MAX)


def parse_query(text: str, parameter_count: int = 0) -> Node:
    """Return the checked tree of a query, in which so many parameters may stand for label values."""
    return _PARSED.get_or_build((text, parameter_count), lambda: (_parse(text, parameter_count), len(text) + 100))


def parse_selector(text: str, parameter_count: int = 0) -> Selector:
    """Parse a selector of series, without a range or modifiers. ``{}`` selects all series."""
    node = Selector(number=0, matchers=()) if text == "{}" else parse_query(text, parameter_count)
    if not isinstance(node, Selector) or node != Selector(number=0, matchers=node.matchers):
        raise ParsingError('parse error: expected a selector of series, such as up{job="node"}')
    return node


def _parse(text: str, parameter_count: int) -> Node:
    masked = mask_literals(text, parameter_count)
    spend_steps(_TOKEN_STEPS * masked.token_count)
    if "cratepy.functions.promql.instant" not in sys.modules:
        leave_event_loop()
    import promql_parser

    try:
        return _Converter(masked).convert(promql_parser.parse(masked.text))
    except BadRequest as error:
        raise ParsingError(f"parse error: {error.message}") from None
    except (ValueError, OverflowError) as error:
        raise ParsingError(f"parse error: {masked.unmask(str(error))[: limits.PROMQL_MESSAGE_CHARS_MAX]}") from None


class _Converter:
    """Converts the library's tree of one query, and numbers its selectors. Raises ValueError for a bad query."""

    def __init__(self, masked: MaskedQuery) -> None:
        self._masked = masked
        self._selectors = 0
        self._angle_operators = iter(masked.angle_operators)

    def convert(self, node: Any) -> Node:
        match type(node).__name__:
            case "NumberLiteral":
                return Number(self._read_number(node.val))
            case "StringLiteral":
                return String(self._masked.unmask(node.val))
            case "ParenExpr":
                return self.convert(node.expr)
            case "UnaryExpr":
                return Negation(self.convert(node.expr))
            case "VectorSelector":
                return self._convert_selector(node, None)
            case "MatrixSelector":
                return self._convert_selector(node.vector_selector, node.range)
            case "SubqueryExpr":
                return Subquery(
                    operand=self.convert(node.expr),
                    range_ms=self._read_length(node.range),
                    step_ms=_DEFAULT_STEP_MS if node.step is None else self._read_length(node.step),
                    offset_ms=self._read_duration(node.offset),
                    at=self._convert_at(node.at),
                    range_formula=self._read_formula(node.range, is_length=True),
                    step_formula=self._read_formula(node.step, is_length=True),
                    offset_formula=self._read_formula(node.offset, is_length=False),
                )
            case "Call":
                return self._convert_call(node)
            case "AggregateExpr":
                return self._convert_aggregate(node)
            case "BinaryExpr":
                return self._convert_operation(node)
            case other:
                raise UnsupportedFeature(f"The PromQL expression {other} is not supported")

    def _convert_selector(self, node: Any, length: timedelta | None) -> Selector:
        from cratepy.functions.promql.matchers import matches_missing_label

        if node.matchers.or_matchers:
            raise ValueError('unexpected "or" in label matching')
        if node.name and node.name.startswith(NAME_PARAMETER):
            index = int(node.name.removeprefix(NAME_PARAMETER))
            matchers = [LabelMatcher(NAME_LABEL, "=", metric := f"${index + 1}", index)]
        else:
            metric = node.name and node.name.removeprefix(NAME_PREFIX)
            matchers = [] if metric is None else [LabelMatcher(NAME_LABEL, "=", metric)]
        for written in (matcher for matcher in node.matchers.matchers if matcher.name != ADDED_LABEL):
            name, value = self._masked.unmask(written.name), self._masked.unmask(written.value)
            if name == NAME_LABEL and metric is not None:
                raise ValueError(f'metric name must not be set twice: "{metric}" or "{value}"')
            parameter = self._masked.parameters.get(written.value)
            matchers.append(LabelMatcher(name, _MATCH_OPERATORS[_name_of(written.op)], value, parameter))
        if all([matches_missing_label(matcher) for matcher in matchers]):  # noqa: C419 - this also checks each pattern
            raise ValueError("vector selector must contain at least one non-empty matcher")
        self._selectors += 1
        added = next((matcher.value for matcher in node.matchers.matchers if matcher.name == ADDED_LABEL), None)
        return Selector(
            number=self._selectors - 1,
            matchers=tuple(matchers),
            range_ms=None if length is None else self._read_length(length),
            offset_ms=self._read_duration(node.offset),
            at=self._convert_at(node.at),
            modifier=added if added in _TAKERS else None,
            range_formula=self._read_formula(length, is_length=True),
            offset_formula=self._read_formula(node.offset, is_length=False),
        )

    def _convert_at(self, modifier: Any) -> int | str | None:
        if modifier is None:
            return None
        if (kind := _name_of(modifier.type)) != "At":
            return AT_START if kind == "Start" else AT_END
        if not abs(seconds := self._read_number(modifier.at.timestamp())) < 2**63:
            raise ValueError(f"timestamp out of bounds for @ modifier: {seconds}")
        return int(math.copysign(min(math.floor(abs(seconds) * 1000 + 0.5), _TIME_MS_MAX), seconds))

    def _read_number(self, position: float) -> float:
        """Return the number for a placeholder, which has its sign. Any formula counts as 1."""
        if (index := round(abs(position))) in self._masked.formulas:
            return 1
        number = _parse_number(self._masked.numbers[index - 1])
        return -number if position < 0 else number

    def _read_formula(self, placeholder: timedelta | None, *, is_length: bool) -> str | None:
        """Return the formula of a duration that is an expression. One that is constant is checked at once."""
        if placeholder is None or (index := round(placeholder.total_seconds())) not in self._masked.formulas:
            return None
        words = self._masked.numbers[index - 1].split()
        formula = " ".join([repr(_parse_number(word)) if word[0] in "0123456789." else word for word in words])
        if not any(word in VARIABLES for word in words):
            compute_duration(formula, 0, 0, is_length)
        return formula

    def _read_duration(self, placeholder: timedelta | None) -> int:
        millis = 0 if placeholder is None else self._read_number(placeholder.total_seconds()) * 1000
        if not abs(millis) <= DURATION_MS_MAX:
            raise ValueError("duration out of range")
        return round(millis)

    def _read_length(self, placeholder: timedelta) -> int:
        """Return the milliseconds of a range or a step."""
        if (millis := self._read_duration(placeholder)) <= 0:
            raise ValueError("duration must be greater than 0")
        return millis

    def _convert_call(self, node: Any) -> FunctionCall:
        from cratepy.functions.promql.instant import INSTANT_FUNCTIONS
        from cratepy.functions.promql.ranges import RANGE_FUNCTIONS

        name = node.func.name
        if name not in INSTANT_FUNCTIONS and name not in RANGE_FUNCTIONS and name not in ("absent", "absent_over_time"):
            raise UnsupportedFeature(f"The PromQL function {name} is not supported")
        kind = SCALAR if _name_of(node.func.return_type) == "Scalar" else VECTOR
        arguments = tuple([self.convert(argument) for argument in node.args])
        for operand in arguments:
            if (
                isinstance(operand, Selector)
                and operand.range_ms
                and operand.modifier
                and name not in _TAKERS[operand.modifier]
            ):
                takers = ", ".join(_TAKERS[operand.modifier])
                raise PromqlEvaluationError(
                    f"{operand.modifier} modifier can only be used with: {takers} - not with {name}"
                )
        # The library lets functions such as ln take a number for which they have no finite result.
        if arguments and _name_of(node.func.arg_types[0]) == "Vector" and type_of(arguments[0]) != VECTOR:
            raise ValueError(f"expected type vector in call to function '{name}', got {type_of(arguments[0])}")
        if name not in ("absent", "absent_over_time"):
            return FunctionCall(name, arguments, kind)
        vector = arguments[0] if name == "absent" else FunctionCall("last_over_time", arguments, VECTOR)
        return FunctionCall("absent", (vector, *_list_absent_labels(arguments[0])), VECTOR)

    def _convert_aggregate(self, node: Any) -> SeriesAggregate:
        from cratepy.functions.promql.aggregations import AGGREGATIONS

        name, modifier = str(node.op), node.modifier
        if name not in AGGREGATIONS:
            raise UnsupportedFeature(f"The PromQL aggregation {name} is not supported")
        return SeriesAggregate(
            name=name,
            parameter=None if node.param is None else self.convert(node.param),
            operand=self.convert(node.expr),
            labels=self._convert_names(modifier and modifier.labels),
            is_without=modifier is not None and _name_of(modifier.type) == "Without",
        )

    def _convert_operation(self, node: Any) -> Operation:
        left, modifier = self.convert(node.lhs), node.modifier
        operator = next(self._angle_operators) if str(node.op) in ("<", ">") else str(node.op)
        right = self.convert(node.rhs)
        kind = SCALAR if type_of(left) == type_of(right) == SCALAR else VECTOR
        if modifier is None:
            return Operation(operator=operator, left=left, right=right, type=kind)
        if modifier.return_bool and operator in TRIM_OPERATORS:
            raise ValueError("bool modifier can only be used on comparison operators")
        if modifier.fill_values.lhs is not None or modifier.fill_values.rhs is not None:
            raise UnsupportedFeature("The PromQL modifier fill is experimental, and is not supported")
        matching = modifier.matching
        labels = self._convert_names(matching and matching.labels)
        included = self._convert_names(modifier.group_labels)
        is_on = matching is not None and _name_of(matching.type) == "Include"
        if is_on and (shared := set(labels) & set(included)):
            raise ValueError(f'label "{min(shared)}" must not occur in ON and GROUP clause at once')
        return Operation(
            operator=operator,
            left=left,
            right=right,
            type=kind,
            returns_bool=modifier.return_bool,
            labels=labels,
            is_on=is_on,
            group=_GROUPS.get(_name_of(modifier.card)),
            included=included,
        )

    def _convert_names(self, names: list[str] | None) -> tuple[str, ...]:
        converted = tuple(map(self._masked.unmask, names or ()))
        if "" in converted:
            raise ValueError('invalid label name for grouping: ""')
        return converted


def _parse_number(text: str) -> float:
    """Return the value of a number, or the seconds of a duration."""
    import promql_parser

    if _UNIT.search(text):
        # The library takes a count of 2**32 or more for 0, such as 50 days in milliseconds.
        if (millis := parse_units_ms(text.lstrip("+-"))) is None:
            raise ValueError(f"bad number or duration syntax: {text}")
        return (-millis if text[0] == "-" else millis) / 1000
    literal: Any = promql_parser.parse(text)
    if type(literal).__name__ != "NumberLiteral":
        raise ValueError(f"bad number or duration syntax: {text}")
    return float(literal.val)


def _list_absent_labels(node: Node) -> list[String]:
    """Return the names and values, in turn, of the labels that ``absent`` derives from the matchers of a selector."""
    from cratepy.functions.promql.labels import METRIC_LABELS

    labels: dict[str, String] = {}
    seen = set(METRIC_LABELS)
    for matcher in node.matchers if isinstance(node, Selector) else ():
        if matcher.operator == "=" and matcher.name not in seen:
            labels[matcher.name] = String(matcher.value, matcher.parameter)
            seen.add(matcher.name)
        else:
            labels.pop(matcher.name, None)
    return [part for name, given in labels.items() if given.value for part in (String(name), given)]


def _name_of(member: Any) -> str:
    """Return the name of a member of one of the library's enumerations."""
    return repr(member).rpartition(".")[2]
