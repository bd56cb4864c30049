"""Generates random PromQL queries whose answer is the same in Prometheus 2 and 3, up to rounding.

Each expression knows how far two correct engines can differ on it. Functions with jumps, such as ``floor``, ``==`` and
``changes``, only get operands that are the same to the last bit. These differences between the versions are avoided:

- A subquery's range is never a whole number of seconds, so that no step is at its start.
- Version 2 refuses series that have equal labels at different times, keeps the metric's name after ``atan2``, can sum
  to -0, and misses an ambiguous match if a comparison drops it.
- Version 2 mixes up the groups of ``count_values`` unless the name of the new label sorts last.
- Version 2 gives a single infinite value a variance of 0, and interpolates native histograms linearly.
- Version 2 makes a quantile NaN if its rank is exact and at or beside an infinite value.
"""

from __future__ import annotations

import random
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from tests.promql.samples import LABELS, SPAN_MS, START_MS, Dataset


class Precision(IntEnum):
    #: Finite, with so few bits that even sums are exact.
    EXACT = 0
    #: The same to the last bit, but perhaps not finite, and sums depend on their order.
    SAME = 1
    CLOSE = 2


EXACT, SAME, CLOSE = Precision
_COMPARISONS: Final = ("==", "!=", ">", "<", ">=", "<=")
_SMOOTH: Final = ("sin", "cos", "atan", "tanh", "asinh", "rad", "deg", "abs")
_STEEP: Final = ("sqrt", "ln", "log2", "log10", "asin", "acos", "acosh", "atanh")
_FINITE: Final = "clamp({}, -1e30, 1e30)"
_DATES: Final = ("minute", "hour", "day_of_week", "day_of_month", "day_of_year", "days_in_month", "month", "year")


@dataclass(frozen=True)
class Expression:
    text: str
    precision: Precision


@dataclass(frozen=True)
class Request:
    """The path below ``/api/v1/`` and the parameters of a query, and whether the order of its series is defined."""

    path: str
    form: dict[str, str]
    is_ordered: bool = False


class Generator:
    """Makes requests for one dataset."""

    def __init__(self, dataset: Dataset, seed: int) -> None:
        self._dataset, self._chance = dataset, random.Random(f"queries {seed}")
        self._choose = self._chance.choice

    def request(self) -> Request:
        start, kind = self._time(), self._chance.random()
        if kind < 0.04:
            text = f"{self._choose(('sort', 'sort_desc'))}({self._selector('gauge')})"
            return Request("query", {"query": text, "time": str(start)}, is_ordered=True)
        if kind < 0.08:
            text = self._choose((self._range("odd"), self._range("native"), self._subquery(self._vector(1))))
            return Request("query", {"query": text, "time": str(start)})
        text = self._choose((self._special, *[lambda: self._vector(self._choose((1, 2, 2, 3, 4))).text] * 4))()
        if kind < 0.3:
            return Request("query", {"query": text, "time": str(start)})
        step = self._choose((1, 7, 15, 30, 60, 60, 120, 400))
        end = start + step * self._chance.randrange(40) + self._choose((0, 0, 5))
        return Request("query_range", {"query": text, "start": str(start), "end": str(end), "step": str(step)})

    def _time(self) -> int:
        unit = self._choose((1, 60))
        return (START_MS // 1000 + self._chance.randrange(-120, SPAN_MS // 1000)) // unit * unit

    def _special(self) -> str:
        """Return a query that cannot be a part of another."""
        native = f"{self._choose(('rate', 'increase'))}({self._range('native')})"
        names = f'{{__name__=~"{self._dataset.prefix}(gauge|other|info)"}}'
        return self._choose(
            (
                self._scalar(2).text,
                f"{self._selector('gauge')} or {self._matching()} {self._selector('other')}",
                names,
                f"count by (__name__, {self._label()}) ({names})",
                f"last_over_time({names}[{self._duration()}])",
                f"sum {self._grouping()} (rate({self._range('total')})) / {self._matching()} "
                f"sum {self._grouping()} (increase({self._range('total')}))",
                self._selector("native"),
                native,
                f"histogram_{self._choose(('count', 'sum'))}({self._choose(('', 'sum', 'sum by (job)'))} ({native}))",
            )
        )

    # --- selectors ---

    def _label(self) -> str:
        return self._choose(tuple(LABELS))

    def _labels(self) -> str:
        return f"({', '.join(self._chance.sample([*LABELS, 'version'], self._choose((0, 1, 1, 2, 3))))})"

    def _grouping(self) -> str:
        return self._choose(("", f"by {self._labels()}", f"by {self._labels()}", f"without {self._labels()}"))

    def _matching(self) -> str:
        return self._choose(("", "", f"on {self._labels()}", f"ignoring {self._labels()}"))

    def _matcher(self) -> str:
        name, sign = self._label(), self._choose(("=", "!=", "=~", "!~"))
        first, second = self._chance.sample(LABELS[name], 2)
        value = self._choose((f"{first}|{second}", f"{first[:1]}.*", ".+", "[a-c].*")) if "~" in sign else first
        return f'{name}{sign}"{value}"'

    def _series(self, metric: str) -> str:
        matchers = (self._matcher() for _ in range(self._choose((0, 0, 0, 1, 1, 2))))
        return f"{self._dataset.prefix}{metric}{{{', '.join(matchers)}}}"

    def _modifiers(self) -> str:
        at = f" @ {self._choose((self._time(), 'start()', 'end()'))}" if self._chance.random() < 0.08 else ""
        return at + (f" offset {self._choose(('45s', '3m', '-2m', '11m'))}" if self._chance.random() < 0.2 else "")

    def _duration(self) -> str:
        return self._choose(("20s", "1m", "75s", "2m", "5m", "12m")) + ("250ms" if self._dataset.is_aligned else "")

    def _selector(self, metric: str) -> str:
        return self._series(metric) + self._modifiers()

    def _range(self, metric: str) -> str:
        return f"{self._series(metric)}[{self._duration()}]{self._modifiers()}"

    def _subquery(self, operand: Expression) -> str:
        span, step = self._choose(("1m", "3m", "10m")), self._choose(("", "20s", "45s", "1m", "2m"))
        modifiers = self._modifiers()
        # If a subquery is moved so that its first step is that of the query, Prometheus misplaces an "@" inside it.
        if "@" in operand.text and ("@" in modifiers or "-" in modifiers):
            modifiers = ""
        return f"({operand.text})[{span}250ms:{step}]{modifiers}"

    def _metric(self) -> tuple[str, Precision]:
        metric = self._choose(("gauge", "gauge", "other", "total", "odd"))
        return metric, SAME if metric == "odd" else EXACT

    # --- expressions ---

    def _vector(self, depth: int, limit: Precision = CLOSE) -> Expression:
        """Return an instant vector that is at least as precise as the limit."""
        while depth > 0:
            make = self._choose(
                (
                    *[self._over_range, self._aggregation] * 3,
                    *[self._function, self._with_scalar, self._with_vector] * 2,
                    self._set_operation,
                    self._label_function,
                    self._other_function,
                )
            )
            if (made := make(depth - 1)).precision <= limit:
                return made
        metric, precision = self._metric()
        return Expression(self._selector(metric), precision) if precision <= limit else self._vector(0, limit)

    def _scalar(self, depth: int) -> Expression:
        if depth > 0 and self._chance.random() < 0.3:
            operand = self._vector(depth - 1, SAME)
            return Expression(f"scalar({self._choose(('max', 'count', ''))}({operand.text} + 0))", SAME)
        return Expression(self._choose(("2", "0.5", "(-3)", "20", "1", "(time() % 7)", "(3 > bool 2)")), EXACT)

    def _over_range(self, depth: int) -> Expression:
        if self._chance.random() < 0.3:
            return Expression(f"{self._choose(('rate', 'increase'))}({self._range('total')})", CLOSE)
        metric, precision = self._metric()
        operand = self._range(metric)
        finite = operand if precision is EXACT else None
        if depth:
            inner = self._vector(depth)
            operand, precision = self._subquery(inner), inner.precision
            finite = operand.replace(f"({inner.text})", _FINITE.format(inner.text), 1)
        forms = [(f"{name}_over_time({{}})", precision) for name in ("min", "max", "last")]
        forms += [(f"{name}_over_time({{}})", EXACT) for name in ("count", "present", "absent")]
        forms += [("sum_over_time({})", EXACT if precision is EXACT else CLOSE), ("avg_over_time({})", CLOSE)]
        forms += [("delta({})", CLOSE), ("idelta({})", precision)]
        if precision <= SAME:
            forms += [("changes({})", EXACT), ("resets({})", EXACT), ("irate({})", SAME)]
            forms += [] if finite is None else [(f"quantile_over_time({self._quantile()}, {{finite}})", CLOSE)]
        if precision is EXACT:
            names = ("stddev_over_time({})", "stdvar_over_time({})", "deriv({})")
            forms += [(name, CLOSE) for name in names]
            # Prometheus 2 moves the range of predict_linear from step to step in spite of "@", and version 3 does not.
            forms += [] if "@" in str(operand) else [("predict_linear({}, 90)", CLOSE)]
        form, precision = self._choose(forms)
        return Expression(form.format(operand, finite=finite), precision)

    def _quantile(self) -> float:
        return self._choose((0, 0.25, 0.5, 0.913, 0.913, 1, 1.5, -1))

    def _aggregation(self, depth: int) -> Expression:
        operand, grouping = self._vector(depth), self._grouping()
        precision = operand.precision
        forms = [("min", "{}", precision), ("max", "{}", precision), ("count", "{}", EXACT), ("group", "{}", EXACT)]
        forms += [("sum", "{}", EXACT if precision is EXACT else CLOSE)] * 3 + [("avg", "{}", CLOSE)]
        if precision <= SAME:
            forms += [("quantile", f"{self._quantile()}, {_FINITE}", CLOSE), ("count_values", '"zz", ({}) + 0', EXACT)]
        if precision is EXACT:
            forms += [("stddev", "{}", CLOSE), ("stdvar", "{}", CLOSE)]
        name, arguments, precision = self._choose(forms)
        if self._chance.random() < 0.15:
            choice = f"{self._choose(('topk', 'bottomk'))} {grouping} ({self._choose((1, 2, 3, 100))}, {{}})"
            if self._chance.random() < 0.5:
                return Expression(choice.format(self._selector("gauge")), EXACT)
            # Either of two equal series may be chosen, which their sum does not show.
            name, arguments, precision = "sum", choice, EXACT if operand.precision is EXACT else CLOSE
        return Expression(f"{name} {grouping} ({arguments.format(operand.text)})", precision)

    def _function(self, depth: int) -> Expression:
        operand = self._vector(depth)
        precision = operand.precision
        forms = [(form, precision) for form in ("-({})", "abs({})", "clamp_min({}, 3)", "clamp_max({}, 20)")]
        forms += [(f"clamp({{}}, 2, {self._choose((1, 30))})", precision)]
        forms += [(f"{self._choose(_SMOOTH)}(clamp({{}}, -50, 50))", CLOSE)]
        if precision <= SAME:
            forms += [(f"{name}({{}})", precision) for name in ("ceil", "floor", "round", "sgn")]
            forms += [(f"round({{}}, {self._choose((0.1, 5))})", SAME), (f"{self._choose(_STEEP)}({{}})", CLOSE)]
            forms += [(f"{self._choose(('exp', 'sinh', 'cosh', 'tan'))}(clamp({{}}, -1, 1.5))", CLOSE)]
        if precision is EXACT:
            forms += [(f"{self._choose(_DATES)}(({{}}) % 1000 * 1000003)", EXACT)]
        form, precision = self._choose(forms)
        return Expression(form.format(operand.text), precision)

    def _operator(self, precision: Precision) -> tuple[str, Precision]:
        """Return an operator that is safe for operands of a precision, and the precision of its result."""
        operators = [("+", precision), ("-", precision)]
        if precision <= SAME:
            operators += [("*", SAME), ("/", SAME), ("%", SAME), ("atan2", CLOSE)]
            operators += [(self._choose(_COMPARISONS), precision)] * 2
            operators += [(f"{self._choose(_COMPARISONS)} bool", EXACT)]
        return self._choose(operators)

    def _with_scalar(self, depth: int) -> Expression:
        vector, scalar = self._vector(depth), self._scalar(depth)
        if self._chance.random() < 0.2:
            form = self._choose(("({}) * 100", "({}) / 8", "({}) > 3.14159", "0.31415 > ({})", "clamp({}, -9, 9) ^ 2"))
            return Expression(form.format(vector.text), CLOSE if "^" in form else max(vector.precision, SAME))
        operator, precision = self._operator(max(vector.precision, scalar.precision))
        sides = [_operand(vector, operator), scalar.text]
        self._chance.shuffle(sides)
        return Expression(f"({sides[0]} {operator} {sides[1]})", precision)

    def _with_vector(self, depth: int) -> Expression:
        left, right = self._vector(depth), self._vector(self._chance.randrange(depth + 1))
        if self._chance.random() < 0.15:
            info = self._dataset.prefix + "info"
            return Expression(f"(({left.text}) * on (instance) group_left (version) {info})", left.precision)
        operator, precision = self._operator(max(left.precision, right.precision))
        first, second, label = _operand(left, operator), _operand(right, operator), self._label()
        forms = [
            f"{first} {operator} {second}",
            f"max by ({label}) {first} {operator} min by ({label}) {second}",
            f"{first} {operator} on ({label}) group_left () max by ({label}) {second}",
            f"min by ({label}) {first} {operator} on ({label}) group_right () {second}",
        ]
        if operator not in _COMPARISONS:
            matching = self._matching()
            group = self._choose(("", "group_left ()", f"group_right ({self._choose(('version', 'le'))})"))
            forms += [
                f"{first} {operator} {matching} {group if matching and 'version' not in matching else ''} {second}"
            ]
        text = self._choose(forms)
        return Expression(f"({text})", precision)

    def _set_operation(self, depth: int) -> Expression:
        left, right = self._vector(depth), self._vector(self._chance.randrange(depth + 1))
        operator = self._choose(("and", "or", "unless"))
        if operator == "or":
            text = f"(({left.text}) + 0 or {self._matching()} ({right.text}) + 0)"
            return Expression(text, max(left.precision, right.precision))
        return Expression(f"(({left.text}) {operator} {self._matching()} ({right.text}))", left.precision)

    def _label_function(self, depth: int) -> Expression:
        operand, target = self._vector(depth), f"made{depth}"
        if self._chance.random() < 0.3:
            sources = "".join(f', "{self._label()}"' for _ in range(self._chance.randrange(4)))
            return Expression(f'label_join({operand.text}, "{target}", "-"{sources})', operand.precision)
        pattern = self._choose(
            ("(.*)", "(.)(.*)", "(?P<first>[a-c])(?:\\\\.(d))?", "web-(\\\\d)|(db)", "", "[(]?(.+)h")
        )
        replacement = self._choose(("$1", "${2}x$1", "$first-$2", "$1x", "$$1", "plain", "", "$0$9$"))
        text = f'label_replace({operand.text}, "{target}", "{replacement}", "{self._label()}", "{pattern}")'
        return Expression(text, operand.precision)

    def _other_function(self, depth: int) -> Expression:
        buckets = self._choose((self._selector("bucket"), f"rate({self._range('bucket')})"))
        buckets = self._choose(("{}", "sum by (le) ({})", "sum without (instance, zone) ({})")).format(buckets)
        scalar = self._scalar(depth)
        return self._choose(
            (
                *[Expression(f"histogram_quantile({self._choose((0.2137, 0.5713, 0.7913, 2))}, {buckets})", CLOSE)] * 3,
                Expression(f"absent({self._vector(depth).text})", EXACT),
                Expression(f"vector({scalar.text})", scalar.precision),
                Expression(f"(timestamp({self._series(self._metric()[0])}) - {START_MS // 1000})", SAME),
                Expression(f"(timestamp(-({self._vector(depth).text})) % 1000)", EXACT),
                Expression(f"{self._choose(_DATES)}()", EXACT),
            )
        )


def _operand(vector: Expression, operator: str) -> str:
    """Parenthesize a vector. Where it matters, adding 0 drops its name and turns -0 into 0."""
    return f"(({vector.text}) + 0)" if operator in ("/", "atan2") else f"({vector.text})"
