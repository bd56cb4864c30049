"""Kernels handle common values and leave unusual ones to the row functions.

On a random mix, the engine's results equal the row functions' exactly.
"""

import math
import os
import random

import pytest
import trio

from cratepy.execution.engine.inputs import rows_input
from cratepy.execution.engine.operator_metrics import PROFILED_DATA_FRAMES
from cratepy.functions.registry import resolve
from cratepy.model.plan.expressions import Call, Cast, Column, Literal
from cratepy.model.plan.relations import OutputColumn
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    BYTE,
    DATE,
    DOUBLE,
    INTEGER,
    IP,
    REAL,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    DataType,
    array_of,
    numeric,
)
from tests import effort
from tests.execution.engine.evaluation import computed, expected

ROWS = 300
PATTERNS = int(os.environ.get("PATTERNS", effort.choose(short=30, long=60)))


def one_of(*makers):
    """Return a generator that picks one of ``makers``, each a value or a function of the random generator."""
    return lambda r: maker(r) if callable(maker := r.choice(makers)) else maker


def mostly(usual, *odd):
    return lambda r: usual(r) if r.random() < 0.8 else one_of(None, *odd)(r)


def written(alphabet, longest=12):
    return lambda r: "".join(r.choices(alphabet, k=r.randint(0, longest)))


def lists(item):
    return mostly(lambda r: [item(r) for _ in range(r.randint(0, 4))], lambda r: [item(r), None, item(r)])


def iso(r):
    day = f"{r.randint(1, 9999):04}-{r.randint(1, 12):02}-{r.randint(1, 28):02}"
    clock = f"{r.choice('T ')}{r.randint(0, 23):02}:{r.randint(0, 59):02}:{r.randint(0, 59):02}"
    return r.choice([day, day + clock + r.choice(["", ".5", ".123", ".999999"]) + r.choice(["", "Z", "+02", "-11:30"])])


def ipv4(r):
    return f"{r.choice([9, 10, 11, 200])}.{r.randint(0, 255)}.0.{r.randint(0, 255)}"


WORDS = mostly(written("abAB01 /."), written("aäÄ٣\n\x0b\x1cİıIik\u212a😀 /1"))
INTEGERS = mostly(
    lambda r: str(r.randint(-120, 120)), "+5", "0x1F", " 1", "", "007", "300", "٣", str(2**63 - 1), str(2**63), "1\n"
)
FLOATS = mostly(
    lambda r: repr(r.uniform(-1, 1) * 10 ** r.randint(-9, 30)), ".5", "1.", " 2 ", "NaN", "1e400", "1e39", "-0", "x"
)
TIMES = mostly(
    iso, "2024-1-5", "1700000000000", "2024-01-05T10:00", "2024-01-05 10:00:00+18", "0000-01-01", "2024-01-05Z", "x"
)
DOUBLES = mostly(
    lambda r: r.uniform(-1, 1) * 10 ** r.randint(0, 6),
    *(
        0.0,
        -0.0,
        1.005,
        2.5,
        -0.125,
        1e-3,
        1e7,
        100.0,
        1e300,
        2.0**63,
        -(2.0**63),
        math.inf,
        math.nan,
        99999999.995,
        -1e-9,
    ),
)
MOMENTS = mostly(lambda r: r.randint(-(10**13), 10**13), 0, -1, 86_400_000, 2**62)
ADDRESSES = mostly(ipv4, "::1", "fe80::2")
SMALL = mostly(lambda r: r.randint(-1, 5), 2**31 - 1)
TAG = one_of("a", "b", "", "a text that is longer than a view")

CASTS = [
    *((TEXT, target, INTEGERS) for target in (BYTE, INTEGER, BIGINT)),
    *((TEXT, target, FLOATS) for target in (REAL, DOUBLE)),
    *((TEXT, target, TIMES) for target in (TIMESTAMP, TIMESTAMPTZ, DATE)),
    (TEXT, DataType("text", length=9), WORDS),
    (TIMESTAMPTZ, DATE, MOMENTS),
    *((DOUBLE, target, DOUBLES) for target in (TEXT, REAL, INTEGER, BIGINT, numeric(10, 2), numeric(38, 0))),
]
TEXTS, NUMBERS = array_of(TEXT), array_of(INTEGER)
#: A function and, for each argument, its type and either a constant or a generator of its values.
CALLS = [
    *((name, (TEXT, WORDS), (INTEGER, 7), (TEXT, "ä")) for name in ("lpad", "rpad")),
    ("trim", (TEXT, WORDS), (TEXT, "a ")),
    ("concat_ws", (TEXT, "ä,"), (TEXT, one_of(WORDS, None)), (TEXT, one_of(WORDS, None))),
    ("string_to_array", (TEXT, WORDS), (TEXT, "a")),
    *(("regexp_split_to_array", (TEXT, WORDS), (TEXT, pattern)) for pattern in (r"\s+", "[/.] *", "(a)(b)?", r"\d|B")),
    ("_array_text", (TEXTS, lists(one_of(WORDS, "", "nUll", "null\n", written('a{},"\\ \t\n\v\f', 2))))),
    ("_array_text", (NUMBERS, lists(SMALL))),
    ("array_to_string", (TEXTS, lists(TAG)), (TEXT, ", "), (TEXT, "null")),
    *(
        (f"op_{word}_{symbol}", (INTEGER, SMALL), (NUMBERS, lists(SMALL)))
        for word in ("any", "all")
        for symbol in ("=", "<>", "<", ">=")
    ),
    *((f"op_{word}_=", (TEXT, "a"), (TEXTS, lists(TAG))) for word in ("any", "all")),
    ("op_any_>", (TEXT, mostly(TAG)), (TEXTS, lists(TAG))),
    *(
        (f"op_{word}_{name}", (TEXT, WORDS), (TEXTS, ["a%", "%b_"]))
        for word in ("any", "all")
        for name in ("like", "not_like", "ilike")
    ),
    ("array_overlap", (TEXTS, lists(TAG)), (TEXTS, ["a", None])),
    ("array_overlap", (NUMBERS, [2, 3]), (NUMBERS, lists(SMALL))),
    ("subscript", (TEXTS, lists(TAG)), (INTEGER, SMALL)),
    ("subscript", (array_of(BOOLEAN), lists(one_of(True, False))), (INTEGER, 2)),
    ("cardinality", (TEXTS, lists(TAG))),
    ("collection_count", (TEXTS, lists(TAG))),
    ("array_upper", (NUMBERS, lists(SMALL)), (INTEGER, 1)),
    *(
        (name, (array_of(kind), lists(item)))
        for name in ("array_min", "array_max")
        for kind, item in ((DOUBLE, lambda r: DOUBLES(r) or 0.0), (TIMESTAMP, lambda r: MOMENTS(r) or 0))
    ),
    ("op_-", (TIMESTAMP, MOMENTS), (TIMESTAMP, MOMENTS)),
    ("op_<<", (IP, ADDRESSES), (TEXT, "10.128/9")),
    ("op_<", (IP, mostly(ipv4)), (IP, mostly(ipv4))),
    ("sign", (DOUBLE, DOUBLES)),
]


def check(engine, expression, arguments, seed=0):
    """Assert that the engine agrees with the row function, and return the fraction of rows that were evaluated in
    Python.
    """
    r = random.Random(seed)
    columns = tuple(OutputColumn(n, f"x{n}", kind) for n, (kind, given) in enumerate(arguments) if callable(given))
    rows = [[arguments[column.id][1](r) for column in columns] for _ in range(ROWS)]
    wanted = [expected(expression, {c.id: value for c, value in zip(columns, row, strict=True)}) for row in rows]
    good = [(row, value) for row, value in zip(rows, wanted, strict=True) if not isinstance(value, type)]
    bad = [(row, value) for row, value in zip(rows, wanted, strict=True) if isinstance(value, type)]
    frames = []

    async def main():
        for row, error in bad[:4]:
            assert (
                await computed(engine, expression, rows_input(columns, [row, *(one for one, _ in good[:5])])) is error
            ), (expression, row)
        PROFILED_DATA_FRAMES.set(frames)
        found = await computed(engine, expression, rows_input(columns, [row for row, _ in good]))
        assert not isinstance(found, type), expression
        for (row, value), answer in zip(good, found, strict=True):
            assert repr(answer) == repr(value), (expression, row)

    trio.run(main)
    return sum(counts.total() for _, counts in frames) / ROWS


def call_of(name, arguments):
    parts = (
        Column(n, f"x{n}", kind) if callable(given) else Literal(given, kind)
        for n, (kind, given) in enumerate(arguments)
    )
    return Call(name, tuple(parts), resolve(name, [kind for kind, _ in arguments]).result_type)


@pytest.mark.parametrize("is_try", [False, True])
@pytest.mark.parametrize(("source", "target", "values"), CASTS, ids=lambda one: getattr(one, "name", ""))
def test_cast_kernels_agree_with_the_row_functions_and_handle_most_rows(engine, source, target, values, is_try):
    assert check(engine, Cast(Column(0, "x", source), target, is_try=is_try), [(source, values)]) < 0.4


@pytest.mark.parametrize("call", CALLS, ids=lambda call: call[0])
def test_function_kernels_agree_with_the_row_functions_and_handle_most_rows(engine, call):
    assert check(engine, call_of(call[0], call[1:]), call[1:]) < 0.4


def test_an_overlong_string_is_truncated_only_by_an_explicit_cast(engine):
    check(engine, Cast(Column(0, "x", TEXT), DataType("text", length=9), is_implicit=True), [(TEXT, WORDS)])


def test_casting_nonexistent_dates_agrees_with_the_row_function(engine):
    values = mostly(iso, "2023-02-29", "2024-01-01 24:00:00", "2024-01-01 23:59:60")
    check(engine, Cast(Column(0, "x", TEXT), TIMESTAMP, is_try=True), [(TEXT, values)])


def test_the_epoch_of_a_timestamp_difference_agrees_with_the_row_function(engine):
    times = [(TIMESTAMP, MOMENTS), (TIMESTAMP, MOMENTS)]
    assert check(engine, Call("extract_epoch", (call_of("op_-", times),), DOUBLE), times) < 0.4


def pattern_of(r, depth=0):
    atoms = [
        *"abAik1ä /.^$",
        *(f"\\{letter}" for letter in "dDwWsSbB.A"),
        "[ab]",
        "[^a]",
        "[\\w/]",
        "[\\d-a]",
        "[a-]",
        "(?=a)",
        "{",
        "x{,2}",
    ]
    parts = []
    for _ in range(r.randint(1, 3)):
        atom = f"{r.choice(['(', '(?:'])}{pattern_of(r, 1)})" if not depth and r.random() < 0.35 else r.choice(atoms)
        parts.append(atom + r.choice(["", "", "", "+", "*", "?", "*?", "{2}"]))
    flags = "" if depth else r.choice(["", "", "", "", "(?s)", "(?m)", "(?is)"])
    return flags + "".join(parts) + (f"|{pattern_of(r, 1)}" if r.random() < 0.2 else "")


PATTERN_CALLS = [
    ("op_~",),
    ("op_~*",),
    ("regexp_count",),
    ("regexp_like", "i"),
    ("regexp_substr",),
    ("substring",),
    ("regexp_replace", "<$1>"),
    ("regexp_replace", "-$0", "g"),
    ("regexp_replace", "-", "i"),
]


@pytest.mark.parametrize("call", PATTERN_CALLS, ids=" ".join)
def test_regex_kernels_agree_with_the_row_functions_on_random_patterns(engine, call):
    r, shares = random.Random(" ".join(call)), []
    for seed in map(effort.seed, range(PATTERNS)):
        arguments = [(TEXT, WORDS), *((TEXT, one) for one in (pattern_of(r), *call[1:]))]
        shares.append(check(engine, call_of(call[0], arguments), arguments, seed))
    assert sum(share < 0.4 for share in shares) > PATTERNS / 5
