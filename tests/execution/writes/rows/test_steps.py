"""Tests that every step of a write gives the same result for a single row as for a column."""

from __future__ import annotations

import random
import string
from functools import partial
from typing import Any, Final

import msgspec
import pyarrow as pa
import pytest

from cratepy.errors import CrateError
from cratepy.execution.column_values import column_of_raw_values, value_converter
from cratepy.execution.value_lengths import enforce_length, has_length_limit
from cratepy.execution.writes.rows.identity import make_row_id_function, set_ids
from cratepy.execution.writes.rows.layout import make_layout
from cratepy.execution.writes.rows.objects import fit_objects
from cratepy.execution.writes.rows.row_block import RowBlock
from cratepy.execution.writes.rows.steps import add_generated
from cratepy.execution.writes.rows.value_lists import convert_integers, convert_texts, convert_values
from cratepy.functions.evaluate import evaluate_expression
from cratepy.limits import WRITE_ARRAY_IDS_ROWS
from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Item
from cratepy.types.arrow import from_arrow, to_arrow
from cratepy.types.data_types import (
    BIGINT,
    BOOLEAN,
    DATE,
    DOUBLE,
    INTEGER,
    REAL,
    SMALLINT,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    DataType,
    array_of,
    numeric,
    object_of,
    varchar,
)
from cratepy.types.input_casts import convert_parameter
from tests import effort
from tests.execution.writes.fakes import column, context, table

#: Each type, with the minimum number of the edge values below that the single-row path must accept. A step that
#: accepted none would agree trivially.
TYPES: Final[list[tuple[DataType, int]]] = [
    (BOOLEAN, 30),
    (DataType("byte"), 10),
    (SMALLINT, 10),
    (INTEGER, 10),
    (BIGINT, 15),
    (REAL, 25),
    (DOUBLE, 30),
    (numeric(6, 2), 10),
    (numeric(40, 2), 20),
    (TEXT, 50),
    (varchar(3), 20),
    (DataType("character", length=3), 20),
    (TIMESTAMPTZ, 15),
    (TIMESTAMP, 15),
    (DATE, 15),
    (DataType("ip"), 5),
    (DataType("uuid"), 1),
    (array_of(INTEGER), 4),
    (array_of(REAL), 4),
    (array_of(TEXT), 4),
    (array_of(varchar(3)), 4),
    (array_of(BOOLEAN), 2),
    (array_of(TIMESTAMPTZ), 4),
    (DataType("geo_point"), 2),
    (DataType("float_vector", length=2), 2),
]
#: Kinds that cannot be in a primary key.
NO_KEYS: Final = ("array", "geo_point", "float_vector")
EDGES: Final[list[Any]] = [
    True, False, 0, 1, -1, 127, 128, -129, 2**15, 2**31, -(2**31), 2**53 + 1, 2**63 - 1, 2**63, -(2**63), 10**40,
    7.5, 1.005, 1e39, 1e308, -0.0, 5e-324, 3.4028235e38, 3.4028235677973366e38, float("inf"), float("nan"), 9e17,
    253_402_300_799_999, 253_402_300_800_000, 185_542_587_187_199_999, 185_542_587_187_200_000,
    "", " ", "abc", "ab", "abcd", "abc  ", "ä😀x", "\0", "\ud800", "x" * 40_000, "é" * 20_000,
    "1", "-5", " 5 ", "1.5", "1e3", "true", "t", "NaN", "Infinity", "2020-01-01", "2020-01-01T10:00:00+02:00",
    "1.2.3.4", "::1", "FFFF::1", "3B241101-e2bb-4255-8caf-4136c566a962",
    [], [1, 2], [181.0, 0], [0.1, -90], "POINT (1 2)", [0.1, 1e39], [1.5, None], ["a", "bcde"], ["a", "bc  "], [None],
    [True], ["\ud800"], [2**40], {"a": 1},
]  # fmt: skip


def _random_value(chance: random.Random) -> Any:
    """Return a random value of any kind, often one that resembles another kind."""
    match chance.randrange(5):
        case 0:
            return chance.choice((-1, 1)) * chance.getrandbits(chance.randint(1, 66))
        case 1:
            return chance.uniform(-1, 1) * 10.0 ** chance.randint(-50, 50)
        case 2:
            return str(chance.randint(-(10**6), 10**6) / 10 ** chance.randint(0, 4))
        case 3:
            return "".join(chance.choices(string.printable + "éß漢😀", k=chance.randint(0, 5)))
        case _:
            return [chance.choice((None, _random_value(chance))) for _ in range(chance.randint(0, 3))]


def _by_row(value: Any, data_type: DataType) -> Any:
    """Return the single-row path's result for a value, or None if it needs the columnar path."""
    fit = value_converter(data_type)
    assert fit is not None
    try:
        return fit(convert_parameter(value, data_type))
    except CrateError, ValueError, TypeError, OverflowError:
        return None


def _in_column(value: Any, data_type: DataType) -> Any:
    errors: dict[int, CrateError] = {}
    array = column_of_raw_values([value], data_type, errors)
    of = column(2, "v", data_type)
    array = enforce_length(array, of, errors) if has_length_limit(of) else array
    return errors[0] if errors else from_arrow(array, data_type)[0]


@pytest.mark.parametrize(("data_type", "taken_min"), TYPES, ids=lambda value: getattr(value, "name", ""))
def test_a_value_is_converted_identically_on_the_single_row_and_columnar_paths(
    data_type: DataType, taken_min: int
) -> None:
    chance = random.Random(effort.seed(7))
    taken = 0
    for value in [*EDGES, *(_random_value(chance) for _ in range(2_000))]:
        found = _by_row(value, data_type)
        if found is not None:
            taken += value in EDGES
            # repr distinguishes -0.0 from 0.0 and 1 from True, and makes NaN equal to itself.
            assert repr(found) == repr(_in_column(value, data_type)), value
    assert taken >= taken_min


@pytest.mark.parametrize("key", [("k",), ("n", "k")], ids=["single", "composite"])
@pytest.mark.parametrize(
    "data_type", [kind for kind, _ in TYPES if kind.kind not in NO_KEYS], ids=lambda kind: kind.name
)
def test_a_row_has_the_same_id_and_shard_on_the_single_row_and_columnar_paths(
    data_type: DataType, key: tuple[str, ...]
) -> None:
    definition = table((column(1, "n", BIGINT), column(2, "k", data_type)), key=key, clustered_by="k", shards=6)
    layout = make_layout(definition)
    values = [value for edge in EDGES if (value := _by_row(edge, data_type)) is not None]
    ids = list(map(make_row_id_function(layout), enumerate(values)))
    for times in (1, 1 + WRITE_ARRAY_IDS_ROWS // len(values)):
        columns = {
            1: pa.array(list(range(len(values))) * times, pa.int64()),
            2: to_arrow(values * times, data_type, for_storage=True),
        }
        block = RowBlock(layout, len(values) * times, columns)
        set_ids(block, _new_ids)
        assert list(block.ids) == ids * times
        if len(key) == 1:
            assert block.shards.tolist() == [layout.shard_of(row_id) for row_id in ids] * times
    for value in values:
        same = {
            1: pa.array([7] * 3, pa.int64()),
            2: to_arrow([values[0], *[value] * 3], data_type, for_storage=True)[1:],
        }
        set_ids(block := RowBlock(layout, 3, same), _new_ids)
        assert list(block.ids) == [make_row_id_function(layout)((7, value))] * 3


class _RowEngine:
    """Evaluates expressions over column 1 row by row, and counts its calls."""

    calls = 0

    def evaluate(self, items: tuple[Item, ...], batch: pa.RecordBatch, scope: StatementContext) -> pa.RecordBatch:
        self.calls += 1
        (item,), times = items, from_arrow(batch.column(0), _TIME.type)
        values = [evaluate_expression(item.expression, {1: time}, scope) for time in times]
        return pa.record_batch([to_arrow(values, item.expression.type)], names=["c2"])


_TIME: Final = Column(1, "time", TIMESTAMPTZ)
_DAY: Final = Literal("day", TEXT)


@pytest.mark.parametrize(
    ("expression", "never_decreases"),
    [
        (Call("date_trunc", (_DAY, _TIME), TIMESTAMPTZ), True),
        (Call("date_trunc", (Literal("month", TEXT), _TIME), TIMESTAMPTZ), True),
        (Cast(_TIME, DATE), True),
        (Call("extract_year", (_TIME,), INTEGER), True),
        (Call("extract_hour", (_TIME,), INTEGER), False),
        (Call("date_trunc", (_DAY, Literal("America/Havana", TEXT), _TIME), TIMESTAMPTZ), False),
    ],
)
def test_a_generated_partition_column_of_a_batch_has_the_value_of_each_row(
    expression: Expression, never_decreases: bool
) -> None:
    definition = table((column(1, "time", TIMESTAMPTZ), column(2, "part", expression.type)), key=())
    layout = make_layout(msgspec.structs.replace(definition, partitioned_by=("part",)))
    chance, day_ms, rounds = random.Random(effort.seed(3)), 86_400_000, 60
    engine: Any = _RowEngine()
    for _ in range(rounds):
        first = chance.choice([-1, 0, 1_793_404_800_000]) + chance.randint(-2, 2) * day_ms // 2
        span = chance.choice([0, 1, day_ms // 2, day_ms, 40 * day_ms])
        times = [
            first + span,
            *(first + chance.randint(0, span) for _ in range(5)),
            chance.choice([first] * 9 + [None]),
        ]
        block = RowBlock(layout, len(times), {1: to_arrow(times, TIMESTAMPTZ)})
        add_generated(block, [Item(2, "part", expression)], {"time"}, engine, context())
        expected = [evaluate_expression(expression, {1: time}, context()) for time in times]
        assert from_arrow(block.columns[2], expression.type) == expected
    assert (engine.calls < rounds) == never_decreases


def _new_ids(count: int) -> list[str]:
    raise AssertionError(f"{count} new ids for rows with a key")


@pytest.mark.parametrize(
    "data_type", [DataType("object"), array_of(DataType("geo_point")), array_of(DATE), array_of(array_of(TEXT))]
)
def test_some_types_need_the_columnar_path(data_type: DataType) -> None:
    assert value_converter(data_type) is None


def test_points_and_vectors_need_the_right_number_of_non_null_elements() -> None:
    """A query can produce invalid ones, because such a parameter takes whatever type is wanted."""
    rows = pa.array([[1.0, 2.0], [None], None, [1.0, None], [1.0, 2.0, 3.0], []], pa.list_(pa.float64()))
    for data_type in (DataType("geo_point"), DataType("float_vector", length=2)):
        errors: dict[int, CrateError] = {}
        enforce_length(rows, column(2, "v", data_type), errors)
        assert sorted(errors) == [1, 3, 4, 5]


def test_a_very_large_integer_in_an_object_stays_an_integer() -> None:
    """The first value creates a numeric key. A cast turns later ones into numerics, which are otherwise strings."""
    errors: dict[int, CrateError] = {}
    values, grown = fit_objects([{"n": 2**63}], name="o", data_type=object_of((), "dynamic"), errors=errors)
    assert fit_objects([{"n": str(2**63)}], name="o", data_type=grown, errors=errors) == (values, grown)
    assert not errors


@pytest.mark.parametrize(
    ("data_type", "usual", "convert"),
    [
        (TEXT, "a line", convert_texts),
        (INTEGER, 7, partial(convert_integers, bound=2**31 - 1)),
        (DOUBLE, 0.5, partial(convert_values, unchanged=float)),
    ],
)
def test_the_values_of_a_few_rows_are_converted_as_each_alone(data_type: DataType, usual: Any, convert: Any) -> None:
    fit = value_converter(data_type)
    for value in EDGES:
        try:
            wanted = [usual, None, fit(value), usual]
        except (CrateError, ValueError) as error:
            with pytest.raises(type(error)):
                convert([usual, None, value, usual], fit)
        else:
            assert repr(convert([usual, None, value, usual], fit)) == repr(wanted)
