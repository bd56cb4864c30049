"""Bounds contain every row for which a condition is true, and exact bounds contain no other.

Random conditions over the edge values of each type are compared with their evaluation. The same conditions check the
primary keys that are read. ``tests/execution/scan/test_pruning.py`` compares block ranges with the engine.
"""

from __future__ import annotations

import itertools
import math
import random
from collections import Counter
from typing import Any

import msgspec
import pytest

from cratepy.errors import CrateError
from cratepy.functions.evaluate import evaluate_expression
from cratepy.functions.scalar.text.pattern_values import list_matches
from cratepy.functions.scalar.text.regex_translation import translate_pattern
from cratepy.model.cluster.routing import key_text
from cratepy.model.plan.expressions import FALSE, TRUE, Call, Cast, Column, Expression, InList, Literal, Parameter
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import KeyRead, Scan, ScanColumn
from cratepy.plan_analysis.bounds import Bounds, Domain, compute_bounds
from cratepy.plan_analysis.restrictions import analyze_condition, restrictions_of
from cratepy.sql.plan.direct_reads import as_key_read
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DATE,
    DOUBLE,
    INTEGER,
    INTERVAL,
    IP,
    NUMERIC,
    REAL,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    TIMESTAMPTZ_MICROS,
    DataType,
    TypeKind,
    array_of,
)
from cratepy.types.equal_values import make_equal_finder
from tests import effort
from tests.plan_analysis.partitions import CONTEXT, DAY, partitioned_scan
from tests.sql.analyze.helpers import with_tables

INF = math.inf
TENTH = 0.10000000149011612  # The real that is nearest to 0.1.
TIMES = [-DAY - 1, -DAY, -1, 0, 1, 999, 1000, 3_599_999, 3_600_000, DAY - 1, DAY, DAY + 1, 31 * DAY]
VARCHAR = DataType(TypeKind.TEXT, length=2)
VALUES: dict[DataType, list[Any]] = {
    INTEGER: [-(2**31), -1, 0, 1, 2, 3, 2**24, 2**24 + 1, 2**31 - 1],
    BIGINT: [-(2**63), -(2**53) - 1, -1, 0, 1, 2, 1000, 2**24 + 1, 2**53 - 1, 2**53, 2**53 + 1, 2**63 - 1],
    REAL: [-INF, -0.0, 0.0, TENTH, 1.0, 1.5, 2.0**24, INF, math.nan],
    DOUBLE: [-INF, -0.5, -5e-324, -0.0, 0.0, 5e-324, 0.1, TENTH, 1.0, 1.5, 2.0**24, 2.0**53, INF, math.nan],
    NUMERIC: ["-0.5", "0", "1", "1.00", "1.5", str(2**53 + 1), str(2**70)],
    TEXT: ["", "\0", "a", "a\0", "a%", "a\\", "ab", "abc", "b", "\ud7ff", "\ue000", "\U0010ffff", "a\U0010ffffb"],
    VARCHAR: ["", "a", "ab", "b"],
    BOOLEAN: [False, True],
    IP: ["9.0.0.1", "10.0.0.1", "10.0.0.2", "::1"],
    DATE: [-DAY, 0, DAY, 31 * DAY],
    TIMESTAMP: TIMES,
    TIMESTAMPTZ: TIMES,
    TIMESTAMPTZ_MICROS: [-1001, -1000, -1, 0, 1, 499, 500, 999, 1000, 1001, 1000 * DAY - 1, 1000 * DAY],
}
#: The types of the columns, each with its name in SQL and the types that it is cast to. Some casts lose digits.
COLUMNS: dict[DataType, tuple[str, list[DataType]]] = {
    INTEGER: ("int", [BIGINT, REAL, DOUBLE, NUMERIC, TEXT]),
    BIGINT: ("bigint", [INTEGER, REAL, DOUBLE, NUMERIC]),
    REAL: ("real", [DOUBLE, INTEGER]),
    DOUBLE: ("double", [REAL, BIGINT]),
    TEXT: ("text", [VARCHAR]),
    VARCHAR: ("varchar(2)", [TEXT]),
    BOOLEAN: ("boolean", []),
    IP: ("ip", [TEXT]),
    DATE: ("date", [TIMESTAMPTZ, TIMESTAMPTZ_MICROS]),
    TIMESTAMPTZ: ("timestamptz", [TIMESTAMP, TIMESTAMPTZ_MICROS, DATE, BIGINT]),
    TIMESTAMPTZ_MICROS: ("timestamptz(6)", [TIMESTAMPTZ, DATE, BIGINT]),
}
PATTERNS = [
    "",
    "%",
    "a",
    "a%",
    "a_",
    "ab%c",
    "a\\%",
    "a\\%%",
    "a\\\\%",
    "a%%",
    "\ud7ff%",
    "a\U0010ffff%",
    "\U0010ffff%",
]
REGULAR_EXPRESSIONS = ["a|b", "^(a|ab)$", "a(|b|bc)", "a.*", "(?s)^(a|b)\\Z", "(?s)^a", "a\\%", "a.", "(a)?"]
COMPARISONS = ["op_=", "op_=", "op_<>", "op_<", "op_<=", "op_>", "op_>="]


class _Conditions:
    """Builds random conditions over two columns, and collects the values of their parameters."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.columns = [Column(key, f"c{key}", self.random.choice(list(COLUMNS))) for key in (1, 2)]
        self.parameters: list[Any] = []

    @property
    def context(self) -> StatementContext:
        return msgspec.structs.replace(CONTEXT, parameters=tuple(self.parameters))

    def evaluate(self, condition: Expression) -> list[tuple[dict[int, Any], bool]]:
        """Return all rows of edge values for which the condition does not fail, and whether it is true."""
        found, context = [], self.context
        first, second = ([*VALUES[column.type], None] for column in self.columns)
        for row in itertools.product(first, self.random.sample(second, 3)):
            named = dict(enumerate(row, 1))
            try:
                found.append((named, evaluate_expression(condition, named, context) is True))
            except CrateError:
                continue
        return found

    def condition(self, depth: int) -> Expression:
        if depth and self.random.random() < 0.7:
            function = self.random.choice(["op_and", "op_or"] * 3 + ["op_not", "op_not", "op_is_true", "op_is_false"])
            count = 2 if function in ("op_and", "op_or") else 1
            return Call(function, tuple(self.condition(depth - 1) for _ in range(count)), BOOLEAN)
        operand = self._operand()
        kind, shape = operand.type, self.random.randrange(12)
        if shape == 0:
            return self.random.choice(
                [Call("op_isnull", (operand,), BOOLEAN)] * 6 + [TRUE, FALSE, Literal(None, BOOLEAN)]
            )
        if shape == 11 and self.random.random() < 0.4:
            return Call(self.random.choice(COMPARISONS), (self._value(kind), self._value(kind)), BOOLEAN)
        if shape == 8 and kind == TEXT:
            pattern = self._constant(self.random.choice([*REGULAR_EXPRESSIONS, None]), TEXT)
            return Call(self.random.choice(["op_~", "_postgres_match"]), (operand, pattern), BOOLEAN)
        if shape in (1, 2):
            return InList(operand, tuple(self._value(kind) for _ in range(self.random.randint(1, 3))))
        if shape in (3, 4):
            return Call(
                self.random.choice(["op_any_=", "op_any_=", "op_all_<>"]), (operand, self._array(kind)), BOOLEAN
            )
        if shape < 8 and kind == BOOLEAN:
            return operand
        if shape < 8 and kind.kind == TypeKind.TEXT:
            pattern = self._constant(self.random.choice([*PATTERNS, None]), TEXT)
            escape = [Literal(self.random.choice(["", "%", "a", None]), TEXT)] if shape == 5 else []
            return Call("op_ilike" if shape == 6 else "op_like", (operand, pattern, *escape), BOOLEAN)
        sides = (operand, self._value(kind))
        return Call(self.random.choice(COMPARISONS), sides[:: self.random.choice([1, -1])], BOOLEAN)

    def _operand(self) -> Expression:
        operand: Expression = self.columns[self.random.random() < 0.25]
        if operand.type.is_timestamp and self.random.random() < 0.25:
            unit, zone = Literal(self.random.choice(["second", "day", "month"]), TEXT), Literal("Asia/Tokyo", TEXT)
            shifted = Call("op_+", (operand, Literal([0, 1, 0], INTERVAL)), operand.type)
            truncated = [Call("date_trunc", (unit, *more, operand), operand.type) for more in ([], [zone])]
            binned = Call(
                "date_bin", (Literal([0, 0, 7000], INTERVAL), operand, Literal(1, operand.type)), operand.type
            )
            epoch = Call("extract_epoch", (operand,), DOUBLE)
            millis = Call("op_*", (epoch, Literal(1000.0, DOUBLE)), DOUBLE)
            return self.random.choice([shifted, *truncated, binned, epoch, millis])
        while (targets := COLUMNS.get(operand.type, ("", []))[1]) and self.random.random() < 0.35:
            operand = Cast(operand, self.random.choice(targets), is_try=self.random.random() < 0.2)
        return operand

    def _draw(self, kind: DataType) -> Any:
        return None if self.random.random() < 0.07 else self.random.choice(VALUES[kind])

    def _value(self, kind: DataType) -> Expression:
        value = self._constant(self._draw(kind), kind)
        return Call("coalesce", (value, Literal(None, kind)), kind) if self.random.random() < 0.1 else value

    def _array(self, kind: DataType) -> Expression:
        count, shape = self.random.randrange(4), self.random.randrange(8)
        if shape == 0:
            return self._constant(None, array_of(kind))
        if shape == 1:
            return self._constant([[self._draw(kind)] * count, None, [self._draw(kind)]], array_of(array_of(kind)))
        if shape == 2:
            return Call("_array", tuple(self._value(kind) for _ in range(count)), array_of(kind))
        return self._constant([self._draw(kind) for _ in range(count)], array_of(kind))

    def _constant(self, value: Any, kind: DataType) -> Expression:
        if self.random.random() < 0.6:
            return Literal(value, kind)
        self.parameters.append(value)
        return Parameter(len(self.parameters) - 1, kind)


def _contains(domain: Domain, value: Any) -> bool:
    if value is None:
        return domain.allows_null
    return (
        (domain.values is None or value in domain.values)
        and (domain.low is None or value != value or domain.low <= value)
        and (domain.high is None or value <= domain.high)
        and (not domain.prefix or value.startswith(domain.prefix))
        and (not domain.alternatives or any(_contains(part, value) for part in domain.alternatives))
    )


def _is_within(bounds: Bounds, row: dict[int, Any]) -> bool:
    return not bounds.is_empty and all(_contains(domain, row[key]) for key, domain in bounds.domains.items())


def test_bounds_contain_every_matching_row_and_exact_bounds_no_other() -> None:
    seeds, seen = effort.choose(short=2_000, long=100_000), Counter[str]()
    for seed in range(seeds):
        maker = _Conditions(seed)
        condition = maker.condition(seed % 4)
        restriction, rows = analyze_condition(condition), maker.evaluate(condition)
        for context, columns in ((None, (1, 2)), (maker.context, (1,)), (maker.context, (1, 2))):
            bounds = compute_bounds(restriction, columns, context)
            for row, is_true in rows:
                if is_true or bounds.is_exact:
                    assert _is_within(bounds, row) == is_true, (seed, condition, row, bounds)
        seen["empty" if bounds.is_empty else "unknown" if not bounds.domains else f"exact: {bounds.is_exact}"] += 1
    assert min(seen["exact: True"], seen["exact: False"]) > seeds // 5, seen
    assert seen["empty"] > seeds // 50, seen


def test_a_read_by_key_finds_exactly_the_matching_rows() -> None:
    states = {
        kind: with_tables(f"CREATE TABLE t (c1 {name} PRIMARY KEY, c2 int)") for kind, (name, _) in COLUMNS.items()
    }
    seeds, reads = effort.choose(short=2_000, long=100_000), 0
    for seed in range(seeds):
        maker = _Conditions(seed)
        condition, kind = maker.condition(seed % 3), maker.columns[0].type
        columns = tuple(ScanColumn(one.id, one.name, one.type, one.name) for one in maker.columns)
        table = states[kind].tables["table-0"].definition
        read = as_key_read(
            Scan(table_uuid=table.uuid, table=table.name, columns=columns, filter=condition), states[kind]
        )
        if not isinstance(read, KeyRead):
            continue
        reads, context = reads + 1, maker.context
        given = [(evaluate_expression(value, {}, context), value.type) for (value,) in read.keys]
        if read.key_list is not None:
            given = [(one, read.key_list.type.element) for one in evaluate_expression(read.key_list, {}, context) or []]
        texts = set()
        for value, compared in given:
            find = make_equal_finder(kind, compared) or (lambda one: [one])
            texts |= set() if value is None else {key_text(key, kind) for key in find(value)}
        for row, is_true in maker.evaluate(condition):
            if row[1] is not None:
                is_read = key_text(row[1], kind) in texts
                passes = is_read and evaluate_expression(read.filter or TRUE, row, context) is True
                assert passes == is_true, (seed, condition, row, read)
    assert reads > seeds // 10


STATE = with_tables("CREATE TABLE t (ts timestamptz, n int, name varchar(9), flag boolean)")


def _bounds(condition: str) -> tuple[list[Domain], bool]:
    scan = partitioned_scan(STATE, condition)
    bounds = compute_bounds(restrictions_of(scan), {column.id for column in scan.columns}, CONTEXT)
    return list(bounds.domains.values()), bounds.is_exact


@pytest.mark.parametrize(
    ("domain", "spellings"),
    [
        (
            Domain(380 * DAY, 400 * DAY),
            [
                f"ts >= {380 * DAY} AND ts <= {400 * DAY}",
                "ts BETWEEN $1 AND now()",
                "now() - interval '20 days' <= ts AND now() >= ts",
                "NOT (ts < '1971-01-16' OR ts::timestamp > '1971-02-05'::date)",
                f"(ts > {380 * DAY - 1}) IS TRUE AND (ts > now()) IS FALSE",
                f"extract(epoch FROM ts) BETWEEN {380 * DAY // 1000} AND {400 * DAY // 1000}",
                f"extract(epoch FROM ts) * 1000 > {380 * DAY - 1} AND ts::bigint <= {400 * DAY}",
                "ts::date > '1971-01-15' AND ts + interval '1 day' <= '1971-02-06'",
                "date_trunc('day', ts) >= '1971-01-15 10:00' AND ts::timestamp(6) < '1971-02-05 00:00:00.0005'",
            ],
        ),
        (
            Domain(1, 7, frozenset({1, 7})),
            [
                "n IN (7, 1, NULL)",
                "n = 1 OR 7 = n",
                "n::bigint = ANY([1, 7])",
                "NOT n <> ALL([1, 7])",
                "n IN (1, 2.5, 7.0)",
                "n::numeric IN (1, 7)",
                "n IN (1, 7, 9) AND n < 8.5",
            ],
        ),
        (Domain("b", "b", frozenset("b")), ["name = 'b'", "name = $2", "name::text = ANY([$2])", "NOT name <> 'b'"]),
        (Domain("b", "b", frozenset("b")), ["name ~ '^(b)$'", "name LIKE $2", "$2 IS NULL OR name = $2", "name ~ $2"]),
        (Domain(59 * DAY, 90 * DAY - 1), ["date_trunc('month', ts) = '1970-03-01'"]),
        (Domain(False, False, frozenset({False})), ["NOT flag", "flag = false", "flag IS FALSE"]),
    ],
)
def test_equivalent_spellings_have_the_same_exact_bounds(domain: Domain, spellings: list[str]) -> None:
    for spelling in spellings:
        assert _bounds(spelling) == ([domain], True), spelling


@pytest.mark.parametrize(
    "condition", ["n::smallint = 1", "name::varchar(1) = 'a'", "n = 1 / (n - n)", "n = 1 / 0", "n > length(name)"]
)
def test_lossy_casts_and_values_that_are_not_constant_or_fail_bound_nothing(condition: str) -> None:
    assert _bounds(condition) == ([], False)


def test_a_pattern_is_a_list_only_if_it_matches_just_those_strings() -> None:
    chance, listed = random.Random(0), Counter[tuple[bool, bool]]()
    pieces = [*"aab||()^$.-\n", "(a|b)", "(?:a|)", "\\.", "\\|", "\\\\", "\\d", ".*", "?", "\\Z"]
    texts = ["".join(letters) for length in range(3) for letters in itertools.product("ab.|\\\n", repeat=length)]
    for _ in range(effort.choose(short=1_500, long=100_000)):
        pattern, is_searched = "".join(chance.choices(pieces, k=chance.randrange(5))), chance.random() < 0.5
        pattern = translate_pattern(chance.choice(["^{}$", "^{}", "{}"]).format(pattern)) if is_searched else pattern
        if (found := list_matches(pattern, is_searched=is_searched)) is not None:
            strings, are_prefixes = found
            listed[is_searched, are_prefixes] += 1
            for text in (*texts, *strings):
                arguments = Literal(text, TEXT), Literal(pattern, TEXT)
                call = Call("_postgres_match" if is_searched else "op_~", arguments, BOOLEAN)
                is_listed = text.startswith(tuple(strings)) if are_prefixes else text in strings
                assert evaluate_expression(call, {}, CONTEXT) == is_listed, (pattern, text)
    assert len(listed) == 4


def test_a_volatile_value_bounds_nothing() -> None:
    condition = Call("op_<", (Column(1, "x", DOUBLE), Call("random", (), DOUBLE)), BOOLEAN)
    assert compute_bounds(analyze_condition(condition), (1,), CONTEXT) == Bounds({}, is_exact=False)


def test_a_scan_is_analyzed_once_and_its_copies_do_not_inherit_the_result() -> None:
    scan = partitioned_scan(STATE, "n = 1 AND ts > $1")
    sent = msgspec.msgpack.encode(scan)
    assert restrictions_of(scan) is restrictions_of(scan)
    assert len(restrictions_of(scan).parts) == 2
    assert restrictions_of(msgspec.structs.replace(scan, filter=None)).parts == ()
    assert msgspec.msgpack.encode(scan) == sent
