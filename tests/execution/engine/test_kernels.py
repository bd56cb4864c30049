"""Kernels that need constant arguments or many rows agree with the row functions."""

import random

import pytest
import trio

from cratepy.execution.engine import kernels
from cratepy.execution.engine.inputs import rows_input
from cratepy.functions.scalar.time.date_format import _MYSQL
from cratepy.functions.scalar.time.templates import _SPELLINGS
from cratepy.model.plan.expressions import Call, Column, Literal
from cratepy.model.plan.relations import OutputColumn
from cratepy.types.arrow import from_arrow, to_arrow
from cratepy.types.data_types import INTERVAL, JSONB, TEXT, TIMESTAMP, TIMESTAMPTZ, array_of
from tests.execution.engine.evaluation import computed, expected

CHANCE = random.Random(1)
#: Times around daylight saving changes in Berlin and on Lord Howe Island, and random ones.
TIMES = [
    None,
    *(at + step * 1_799_999 for at in (1711846800000, 1729990800000, 1712415600000) for step in range(-60, 60)),
    *(CHANCE.randrange(-(10**13), 10**13) for _ in range(100)),
]
TIME, WORD = Column(1, "x", TIMESTAMPTZ), Column(1, "x", TEXT)
ZONES = ("Europe/Berlin", "Australia/Lord_Howe", "-03:30")


def call(name, result, *arguments):
    return Call(name, tuple(Literal(one, TEXT) if isinstance(one, str) else one for one in arguments), result)


def check(engine, expression, values):
    (column,) = (one for one in expression.arguments if isinstance(one, Column))
    given = rows_input((OutputColumn(1, "x", column.type),), [(value,) for value in values])
    wanted = [expected(expression, {1: value}) for value in values]
    assert trio.run(computed, engine, expression, given) == next(
        (one for one in wanted if isinstance(one, type)), wanted
    ), expression


@pytest.mark.parametrize(
    "expression",
    [
        call("date_format", TEXT, TIME),
        *(
            call("date_format", TEXT, " %".join(["a", *_MYSQL, "%", "q", ""]), zone, TIME)
            for zone in (*ZONES, "nowhere")
        ),
        *(call("to_char", TEXT, TIME, "th/".join(_SPELLINGS[part::4]) + '"HH" x') for part in range(4)),
        *(
            call("date_trunc", TIMESTAMPTZ, unit, zone, TIME)
            for unit in ("minute", "hour", "day", "week", "year")
            for zone in ZONES
        ),
        *(call("timezone", TIMESTAMP, zone, TIME) for zone in ZONES),
        *(call("timezone", TIMESTAMPTZ, zone, Column(1, "x", TIMESTAMP)) for zone in ZONES),
        call("date_bin", TIMESTAMPTZ, Literal([0, 1, 7], INTERVAL), TIME, Literal(-12345, TIMESTAMPTZ)),
    ],
)
def test_time_kernels_agree_with_the_row_functions(engine, expression):
    check(engine, expression, TIMES)


def test_repeated_values_give_the_same_results_as_row_by_row_evaluation(engine):
    for expression in (call("initcap", TEXT, WORD), call("concat_ws", TEXT, "-", WORD, "z")):
        check(engine, expression, ["", None, "a b", "longer than a view is", "longer than a view"] * 300)


def test_regexp_replace_in_the_engine_agrees_with_python_on_random_patterns(engine):
    chance = random.Random(2)
    atoms = ["a", "b*", "/", ".", ".*", ".+?", "[^/]+", "[a-b]?", "(a|ab)", "(.*)", "(?:b/)?", "(b)?", r"\."]
    texts = ["".join(chance.choices("aab/.é", k=chance.randrange(6))) for _ in range(60)] + ["a\n", "a\nb", "a\r", None]
    for _ in range(150):
        pattern = chance.choice(["", "^"]) + "".join(chance.choices(atoms, k=3)) + chance.choice(["", "$", ".*$", "|b"])
        check(engine, call("regexp_replace", TEXT, WORD, pattern, chance.choice(["", "$1", "<$1x"])), texts)


@pytest.mark.parametrize("keys", [("a", "b"), ("a", "0"), ("0", "b"), ("a", "b", "c")])
def test_a_chain_of_keys_does_not_index_arrays(engine, keys):
    documents = ['{"a": {"0": 1, "b": {"c": "x"}}}', '{"a": [5]}', '[{"b": 2}]', '{"a": null}', "1", None]
    chain = Column(1, "x", JSONB)
    for key in keys[:-1]:
        chain = call("op_->", JSONB, chain, key)
    given = rows_input((OutputColumn(1, "x", JSONB),), [(text,) for text in documents])
    for expression in (call("op_->", JSONB, chain, keys[-1]), call("op_->>", TEXT, chain, keys[-1])):
        assert trio.run(computed, engine, expression, given) == [expected(expression, {1: text}) for text in documents]


@pytest.mark.parametrize(("data_type", "wrap"), [(TEXT, str), (array_of(TEXT), lambda text: [text, None])])
def test_a_row_function_converts_large_results_in_pieces(monkeypatch, data_type, wrap):
    def record(values, *rest, **options):
        counts.append(len(values))
        return to_arrow(values, *rest, **options)

    def enlarge(text):
        return text and wrap(text * 100_000)

    counts, texts = [], [None if number % 7 == 0 else f"{number:03}" for number in range(100)]
    monkeypatch.setattr(kernels, "to_arrow", record)
    kernel = kernels.row_kernel("enlarge", enlarge, [TEXT], data_type, kernels.FragmentStatus(), takes_null=False)
    assert from_arrow(kernel(to_arrow(texts, TEXT)), data_type) == list(map(enlarge, texts))
    assert max(counts) < 40
