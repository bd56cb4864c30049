"""Parses and checks a PromQL query with the library ``promql_parser``, and converts its tree into ours.

The library checks the syntax and the types. :mod:`cratepy.sql.promql.tokens` keeps from it what it would get wrong.
Errors are ParsingError, StatementTooComplex, or UnsupportedFeature with the name of what is not supported.
"""

from __future__ import annotations

import math
import sys
from datetime import timedelta
from typing import Any, Final, Literal

from cratepy import limits
from cratepy.caches import Cache, CacheName
from cratepy.errors import ParsingError, UnsupportedFeature
from cratepy.model.plan.compile_budget import leave_event_loop
from cratepy.model.plan.promql import (
    AT_END,
    AT_START,
    NAME_LABEL,
    SCALAR,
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
from cratepy.sql.promql.tokens import ADDED_LABEL, MaskedQuery, mask_literals

#: The step of a subquery that gives none, which is Prometheus' default for ``evaluation_interval``.
_DEFAULT_STEP_MS: Final = 60_000
#: Go's longest duration.
_DURATION_MS_MAX: Final = (2**63 - 1) // 1_000_000
#: A time after ``@`` that is further from 1970 is taken to be this far. No sample is near it, and no sum overflows.
_TIME_MS_MAX: Final = 2**60
_MATCH_OPERATORS: Final = {"Equal": "=", "NotEqual": "!=", "Re": "=~", "NotRe": "!~"}
_GROUPS: Final[dict[str, Literal["left", "right"]]] = {"ManyToOne": "left", "OneToMany": "right"}
_PARSED: Final[Cache[str, Node]] = Cache(CacheName.PROMQL_QUERIES, limits.PROMQL_PARSED_CHARS_MAX)


def parse_query(text: str) -> Node:
    """Return the checked tree of a query."""
    return _PARSED.get_or_build(text, lambda: (_parse(text), len(text) + 100))


def parse_selector(text: str) -> Selector:
    """Parse a selector of series, without a range or modifiers. ``{}`` selects all series."""
    node = Selector(number=0, matchers=()) if text == "{}" else parse_query(text)
    if not isinstance(node, Selector) or node != Selector(number=0, matchers=node.matchers):
        raise ParsingError('parse error: expected a selector of series, such as up{job="node"}')
    return node


def _parse(text: str) -> Node:
    masked = mask_literals(text)
    if masked.token_count > limits.PROMQL_INLINE_TOKENS_MAX or "cratepy.functions.promql.instant" not in sys.modules:
        leave_event_loop()
    import promql_parser

    try:
        return _Converter(masked).convert(promql_parser.parse(masked.text))
    except (ValueError, OverflowError) as error:
        raise ParsingError(f"parse error: {masked.unmask(str(error))[: limits.PROMQL_MESSAGE_CHARS_MAX]}") from None


class _Converter:
    """Converts the library's tree of one query, and numbers its selectors. Raises ValueError for a bad query."""

    def __init__(self, masked: MaskedQuery) -> None:
        self._masked = masked
        self._selectors = 0

    def convert(self, node: Any) -> Node:
        match type(node).__name__:
            case "NumberLiteral":
                return Number(node.val)
            case "StringLiteral":
                return String(self._masked.unmask(node.val))
            case "ParenExpr":
                return self.convert(node.expr)
            case "UnaryExpr":
                return Negation(self.convert(node.expr))
            case "VectorSelector":
                return self._convert_selector(node, None)
            case "MatrixSelector":
                return self._convert_selector(node.vector_selector, _to_length(node.range))
            case "SubqueryExpr":
                return Subquery(
                    operand=self.convert(node.expr),
                    range_ms=_to_length(node.range),
                    step_ms=_DEFAULT_STEP_MS if node.step is None else _to_length(node.step),
                    offset_ms=_to_millis(node.offset),
                    at=self._convert_at(node.at),
                )
            case "Call":
                return self._convert_call(node)
            case "AggregateExpr":
                return self._convert_aggregate(node)
            case "BinaryExpr":
                return self._convert_operation(node)
            case other:
                raise UnsupportedFeature(f"The PromQL expression {other} is not supported")

    def _convert_selector(self, node: Any, range_ms: int | None) -> Selector:
        from cratepy.functions.promql.matchers import matches_missing_label

        if node.matchers.or_matchers:
            raise ValueError('unexpected "or" in label matching')
        matchers = [] if node.name is None else [LabelMatcher(NAME_LABEL, "=", node.name)]
        for one in (one for one in node.matchers.matchers if one.name != ADDED_LABEL):
            name, value = self._masked.unmask(one.name), self._masked.unmask(one.value)
            if name == NAME_LABEL and node.name is not None:
                raise ValueError(f'metric name must not be set twice: "{node.name}" or "{value}"')
            matchers.append(LabelMatcher(name, _MATCH_OPERATORS[_name_of(one.op)], value))
        if all([matches_missing_label(one) for one in matchers]):  # noqa: C419 - this also checks each pattern
            raise ValueError("vector selector must contain at least one non-empty matcher")
        self._selectors += 1
        return Selector(
            number=self._selectors - 1,
            matchers=tuple(matchers),
            range_ms=range_ms,
            offset_ms=_to_millis(node.offset),
            at=self._convert_at(node.at),
        )

    def _convert_at(self, modifier: Any) -> int | str | None:
        import promql_parser

        if modifier is None:
            return None
        if (kind := _name_of(modifier.type)) != "At":
            return AT_START if kind == "Start" else AT_END
        number: Any = promql_parser.parse(self._masked.times[round(modifier.at.timestamp())])
        if not abs(seconds := number.val) < 2**63:
            raise ValueError(f"timestamp out of bounds for @ modifier: {seconds}")
        return int(math.copysign(min(math.floor(abs(seconds) * 1000 + 0.5), _TIME_MS_MAX), seconds))

    def _convert_call(self, node: Any) -> FunctionCall:
        from cratepy.functions.promql.instant import INSTANT_FUNCTIONS
        from cratepy.functions.promql.ranges import RANGE_FUNCTIONS

        name = node.func.name
        if name not in INSTANT_FUNCTIONS and name not in RANGE_FUNCTIONS and name not in ("absent", "absent_over_time"):
            raise UnsupportedFeature(f"The PromQL function {name} is not supported")
        kind = SCALAR if _name_of(node.func.return_type) == "Scalar" else VECTOR
        arguments = tuple([self.convert(argument) for argument in node.args])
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
        left, right, modifier = self.convert(node.lhs), self.convert(node.rhs), node.modifier
        kind = SCALAR if type_of(left) == type_of(right) == SCALAR else VECTOR
        if modifier is None:
            return Operation(operator=str(node.op), left=left, right=right, type=kind)
        if modifier.fill_values.lhs is not None or modifier.fill_values.rhs is not None:
            raise UnsupportedFeature("The PromQL modifier fill is experimental, and is not supported")
        matching = modifier.matching
        labels = self._convert_names(matching and matching.labels)
        included = self._convert_names(modifier.group_labels)
        is_on = matching is not None and _name_of(matching.type) == "Include"
        if is_on and (shared := set(labels) & set(included)):
            raise ValueError(f'label "{min(shared)}" must not occur in ON and GROUP clause at once')
        return Operation(
            operator=str(node.op),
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


def _list_absent_labels(node: Node) -> list[String]:
    """Return the names and values, in turn, of the labels that ``absent`` derives from the matchers of a selector."""
    labels: dict[str, str] = {}
    seen = {NAME_LABEL}
    for one in node.matchers if isinstance(node, Selector) else ():
        if one.operator == "=" and one.name not in seen:
            labels[one.name] = one.value
            seen.add(one.name)
        else:
            labels.pop(one.name, None)
    return [String(text) for pair in labels.items() if pair[1] for text in pair]


def _name_of(member: Any) -> str:
    """Return the name of a member of one of the library's enumerations."""
    return repr(member).rpartition(".")[2]


def _to_millis(duration: timedelta | None) -> int:
    millis = 0 if duration is None else round(duration / timedelta(milliseconds=1))
    if abs(millis) > _DURATION_MS_MAX:
        raise ValueError("duration out of range")
    return millis


def _to_length(duration: timedelta) -> int:
    """Return the milliseconds of a range or a step."""
    if (millis := _to_millis(duration)) <= 0:
        raise ValueError("duration must be greater than 0")
    return millis
