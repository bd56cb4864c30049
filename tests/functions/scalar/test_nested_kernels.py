"""The kernels of JSON, objects, arrays and strings agree with their row functions, and leave only odd rows to them.

In a case, a type stands for a column of random values, and any other argument for a constant.
"""

from __future__ import annotations

import itertools
import json
import random
from collections.abc import Iterator
from typing import Any

import pyarrow as pa
import pytest

from cratepy.errors import CrateError
from cratepy.functions import sliced_kernels
from cratepy.functions.registry import declaration_of, resolve, table_function_of
from cratepy.functions.scalar.cast_kernels import find_cast_kernel
from cratepy.model.plan.expressions import Literal
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget
from cratepy.types.arrow import arrow_type, from_arrow, to_arrow
from cratepy.types.data_types import (
    ANY_JSON,
    BIGINT,
    BOOLEAN,
    BYTEA,
    DATE,
    DOUBLE,
    INTEGER,
    JSON,
    JSONB,
    NUMERIC,
    OBJECT,
    REAL,
    TEXT,
    TIMESTAMP,
    TIMESTAMPTZ,
    UUID,
    DataType,
    Field,
    TypeKind,
    array_of,
    object_of,
)
from cratepy.types.object_numbers import make_json_writer, write_json_column
from cratepy.types.values import float32
from tests import effort
from tests.functions.edge_values import MONEY
from tests.functions.scalar.kernel_checks import check_call, check_cast
from tests.functions.scalar.random_values import make_json, make_value

TEXTS = array_of(TEXT)
PATHS = [["a"], ["0"], ["-1"], ["é"], ["a", "b"], ["b", "-9"], ["0", 'q"'], ["a", "7"], ["a", "0", "a"]]
JSON_PATHS = [
    "$",
    "$.a.b",
    "$[*].a",
    "$.*[0]",
    "$[last]",
    '$.* ? (@ == "a" || @.b > 0)',
    "$ ? (!(@.a < 1) && exists(@.b))",
]
PATTERNS = ["[ab]+", "(a)|(b)", "([(a])(,?)", "((a|b)+) ?", "é(.)$", "(?i)b(.*?)"]
PARTS = ["{}", "[]", "1.00", '"a"', '{"a": 1}', '{"a": {}, "b": []}', "[1, null]", '[{"a": []}]', '{"\\\\": null}']
WRITTEN = [TEXT, BIGINT, BOOLEAN, DOUBLE, REAL, MONEY, NUMERIC, DATE, TIMESTAMP, TIMESTAMPTZ, UUID, JSON, JSONB]
TYPED = object_of((Field("a", REAL), Field("b", MONEY), Field("é", array_of(object_of((Field("a", array_of(REAL)),))))))


def cases(names: str, *argument_lists: Any) -> Iterator[tuple[str, Any]]:
    return ((name, arguments) for name in names.split() for arguments in argument_lists)


def list_json_calls() -> Iterator[tuple[str, Any]]:
    for kind in (JSON, JSONB):
        name = kind.name
        yield from cases("op_-> op_->>", *([kind, step] for step in ("a", "é", 'q"', 0, TEXT, INTEGER)))
        yield from cases("op_#> op_#>>", *([kind, path] for path in [[], *PATHS]))
        yield from cases(f"{name}_extract_path {name}_extract_path_text", [kind, "a", "0"])
        yield from cases("op_? jsonb_exists", [kind, "a"], [kind, TEXT])
        yield from cases("op_?| op_?& jsonb_exists_any jsonb_exists_all", [kind, TEXTS], [kind, ["a", None, "b"]])
        yield from cases(f"{name}_typeof {name}_array_length {name}_strip_nulls", [kind])
        yield from cases(f"to_{name}", *([one] for one in (*WRITTEN, OBJECT, array_of(TEXTS))))
        yield from cases(f"_{name}_of_items array_to_json", [array_of(kind)], [array_of(MONEY)])
        yield from cases(f"{name}_build_array", [TEXT, kind, BIGINT])
    yield from cases("_whole_row", ["b", JSON, 'q"', TEXT, "b", MONEY], [TEXT, JSONB, INTEGER, TEXTS])
    yield from cases("op_@> op_<@ _jsonb_op_||", [JSONB, JSONB], *([JSONB, Literal(part, JSONB)] for part in PARTS))
    yield from cases("_jsonb_op_< _jsonb_op_>=", [JSONB, JSONB], [JSONB, Literal("1", JSONB)])
    yield from cases("_jsonb_op_-", [JSONB, TEXT], [JSONB, TEXTS], [JSONB, INTEGER])
    for path in PATHS:
        yield from cases("op_#-", [JSONB, path])
        yield from cases("jsonb_set jsonb_insert", [JSONB, path, JSONB, True], [JSONB, path, JSONB, False])
    yield from cases("jsonb_set jsonb_insert", [JSONB, ["1"], JSONB])
    yield from cases(
        "jsonb_path_exists jsonb_path_query_array jsonb_path_query_first", *([JSONB, p] for p in JSON_PATHS)
    )
    yield from cases("jsonb_path_match", [JSONB, "$.a != null"], [JSONB, "$[*] >= $x", Literal('{"x": 1}', JSONB)])
    yield from cases("_map", ["a", TEXT, "b", DOUBLE, "a", OBJECT, "c", MONEY])
    yield from cases("object_keys null_or_empty", [OBJECT])
    yield from cases("op_|| concat", [OBJECT, OBJECT])


def list_array_calls() -> Iterator[tuple[str, Any]]:
    for item in (TEXT, BIGINT, DOUBLE, REAL, BOOLEAN, MONEY, TIMESTAMP):
        items = array_of(item)
        yield from cases("array_position array_positions array_remove", [items, item])
        yield from cases("array_overlap _array_op_@> _array_op_<@ array_unique array_difference", [items, items])
        yield from cases("array_replace", [items, item, item])
        yield from cases("array_to_string", [items, TEXT], [items, ",", TEXT])
    for item in (TEXT, BIGINT, OBJECT, TEXTS):
        items = array_of(item)
        yield from cases("_array", [item, item, item])
        yield from cases("array_append op_||", [items, item])
        yield from cases("array_prepend op_||", [item, items])
        yield from cases("array_cat concat op_||", [items, items])
        yield from cases("array_slice", [items, INTEGER, INTEGER])
        yield from cases("trim_array", [items, INTEGER])
        yield from cases("array_unnest", [array_of(items)])
    yield from cases("array_overlap _array_op_@> _array_op_<@ array_difference", [TEXTS, ["a", None]], [TEXTS, []])
    yield from cases("array_position", [TEXTS, "a", INTEGER])
    yield from cases("array_unique null_or_empty _postgres_cardinality", [TEXTS])
    yield from cases("array_lower", [TEXTS, 1])
    yield from cases("array_sum", [array_of(BIGINT)])
    yield from cases("array_sum array_avg collection_avg", [array_of(DOUBLE)])


def list_string_calls() -> Iterator[tuple[str, Any]]:
    yield from cases("initcap quote_ident quote_literal quote_nullable sha1", [TEXT])
    yield from cases("lpad rpad", [TEXT, INTEGER], [TEXT, 9, "0"], [TEXT, INTEGER, "éx"])
    yield from cases("repeat", [TEXT, INTEGER])
    yield from cases("concat_ws", ["-", TEXT, "b"])
    yield from cases("chr", [INTEGER])
    yield from cases("overlay", [TEXT, TEXT, INTEGER], [TEXT, TEXT, INTEGER, INTEGER])
    yield from cases("trim", [TEXT, "aé", "leading"], [TEXT, " a", "TRAILING"], [TEXT, "", "BOTH"])
    yield from cases("split_part _postgres_split_part", [TEXT, "a", INTEGER])
    yield from cases("string_to_array", [TEXT, "a"], [TEXT, ",", TEXT])
    yield from cases(
        "regexp_match regexp_instr regexp_substr substring", *([TEXT, p] for p in (*PATTERNS, "^(a*)(x)?"))
    )
    yield from cases("format _postgres_format", *(["%s|%<-7s|%1$L %%|%1$08s", one] for one in WRITTEN))
    yield from cases("format", ["%I %05d%n", TEXT, BIGINT], ["%.1f %<9f", MONEY], ["plain"])
    yield from cases("sha224 sha256 sha384 sha512 _bytea_md5 _bytea_length _bytea_octet_length", [BYTEA])
    yield from cases("encode decode", [TEXT, "hex"], [TEXT, "BASE64"])
    yield from cases("_bytea_encode", [BYTEA, "hex"], [BYTEA, "base64"])
    yield from cases("_bytea_op_||", [BYTEA, BYTEA])
    yield from cases("convert_to", [TEXT, "UTF8"])
    yield from cases("convert_from", [BYTEA, "utf-8"])


def list_set_calls() -> Iterator[tuple[str, Any]]:
    for name in [
        "each",
        "each_text",
        "array_elements",
        "array_elements_text",
        "object_keys",
        "to_record",
        "to_recordset",
    ]:
        yield from ((f"{kind.name}_{name}", [kind]) for kind in (JSON, JSONB))
    yield from cases("jsonb_path_query", *([JSONB, path] for path in JSON_PATHS))
    yield from cases("regexp_matches", *([TEXT, pattern, flags] for pattern in PATTERNS for flags in ("i", "g")))
    yield from cases("string_to_table regexp_split_to_table", [TEXT, "a"])


def make_columns(name: str, arguments: list[Any]) -> tuple[tuple[DataType, ...], list[list[Any]]]:
    chance, count = random.Random(effort.seed(f"{name}{arguments}")), effort.choose(short=120, long=2_000)
    known = {str: TEXT, int: INTEGER, bool: BOOLEAN, list: TEXTS}
    given = [Literal(one, known[type(one)]) if type(one) in known else one for one in arguments]
    columns = [
        [one.value if isinstance(one, Literal) else make_value(chance, one) for _ in range(count)] for one in given
    ]
    return tuple(one.type if isinstance(one, Literal) else one for one in given), columns


@pytest.mark.parametrize(("name", "arguments"), [*list_json_calls(), *list_array_calls(), *list_string_calls()])
def test_a_kernel_agrees_with_its_row_function(name: str, arguments: list[Any]) -> None:
    types, columns = make_columns(name, arguments)
    result = resolve(name, types).result_type
    assert len(check_call(name, types, result, columns)) < 0.4 * len(columns[0])
    # Kernels have shortcuts for batches whose rows are all alike, such as all NULL or all empty.
    for row in range(effort.choose(short=1, long=40)):
        check_call(name, types, result, [column[row : row + 1] for column in columns])
    check_call(
        name,
        types,
        result,
        [[None] if isinstance(one, DataType) else column[:1] for one, column in zip(arguments, columns, strict=True)],
    )


@pytest.mark.parametrize(
    ("name", "arguments", "result"),
    [
        *(("subscript", [OBJECT, "a"], one) for one in (TEXT, BIGINT, DOUBLE, BOOLEAN, ANY_JSON)),
        *(("_output", [TIMESTAMPTZ, zone, "[]"], one) for zone in ("UTC", "Asia/Kolkata") for one in (TEXT, JSON)),
        *(("_output", [array_of(NUMERIC), "UTC", "[[3, 3]]"], one) for one in (TEXTS, JSON, array_of(JSON))),
        ("_format_output", ["Europe/Berlin", "[[2, 2]]", "%s %L %s", DOUBLE, TIMESTAMPTZ, NUMERIC], TEXT),
        ("_object_json", [TYPED], JSON),
    ],
)
def test_a_kernel_whose_type_the_analyzer_chooses_agrees_too(name: str, arguments: list[Any], result: DataType) -> None:
    types, columns = make_columns(name, arguments)
    assert len(check_call(name, types, result, columns)) < 0.4 * len(columns[0])


def test_the_kernels_for_arguments_of_a_known_form_agree() -> None:
    chance = random.Random(effort.seed("forms"))
    groups = [[f"[{make_json(chance, 0)},{make_json(chance, 1)}]" for _ in range(size % 4)] for size in range(200)]
    for kind in (JSON, JSONB):
        assert len(check_call(f"_{kind.name}_of_pairs", (array_of(JSON),), kind, [[*groups, None]])) < 20
    objects = [f'{{"a": {make_json(chance, 0)}}}' for _ in range(200)]
    for kind in (TEXT, INTEGER, BOOLEAN, MONEY):
        assert len(check_call("_json_field", (JSON, TEXT), kind, [objects, ["a"] * 200])) < 40
    record = DataType(TypeKind.RECORD, fields=(Field("key", TEXT), Field("value", JSONB)))
    records = [[make_value(chance, field.type) for field in record.fields] for _ in range(50)]
    for field in record.fields:
        assert not check_call("subscript", (record, TEXT), field.type, [records, [field.name] * 50])
    doubles = [chance.randint(-9_999, 9_999) / 1_000 for _ in range(197)] + [-0.001, -0.0, float("nan")]
    assert len(check_call("format", (TEXT, DOUBLE), TEXT, [["%.2f"] * 200, doubles])) < 40


@pytest.mark.parametrize(("name", "arguments"), list(list_set_calls()))
def test_the_kernel_of_a_set_returning_function_gives_its_rows(name: str, arguments: list[Any]) -> None:
    types, columns = make_columns(name, arguments)
    function, row_type = table_function_of(name), resolve(name, types).result_type
    found = function.arrow(types, row_type)(*map(to_arrow, columns, types))
    sets, left = from_arrow(found.values.cast(arrow_type(array_of(row_type))), array_of(row_type)), 0
    for values, rows, is_left in zip(zip(*columns, strict=True), sets, found.needs_fallback, strict=True):
        try:
            expected = [list(row) if len(row) > 1 else row[0] for row in function.rows(values, types)]
        except CrateError:
            assert is_left, values
        else:
            assert is_left or (rows or []) == expected, values
            left += is_left
    assert left < 0.2 * len(sets)


@pytest.mark.parametrize(
    ("source", "target"),
    [
        *((JSONB, one) for one in (INTEGER, DOUBLE, REAL, NUMERIC, MONEY, BOOLEAN, OBJECT)),
        *((TEXT, one) for one in (JSONB, BOOLEAN, BYTEA, OBJECT)),
        *((one, JSONB) for one in (JSON, OBJECT)),
        (JSON, OBJECT),
        (TEXTS, array_of(INTEGER)),
        (array_of(BIGINT), TEXTS),
        (array_of(JSON), array_of(JSONB)),
    ],
)
def test_a_cast_agrees_with_its_row_function(source: DataType, target: DataType) -> None:
    _, (values,) = make_columns(target.name, [source])
    assert len(check_cast(source, target, values)) < 0.2 * len(values)
    check_cast(source, target, [None])


@pytest.mark.parametrize("name", ["op_=", "op_<>", "op_is_distinct_from", "op_is_not_distinct_from"])
def test_documents_and_arrays_are_tested_for_equality(name: str) -> None:
    numbers = ["1", "1.0", "true", '"1"', "0", "-0.0", "1E+500", "1.0E+500", str(2**63), str(2**63 + 1), "null"]
    documents = [form % number for number in numbers for form in ("%s", '{"a": [%s]}')]
    pools = {JSONB: [*documents, *PARTS], TEXTS: [[], [None], [""], ["a", None], ["a", "b"], ["b", "a"]]}
    for item in (BIGINT, BOOLEAN, MONEY, NUMERIC, DATE, TIMESTAMP, UUID):
        pools[array_of(item)] = make_columns(name, [array_of(item)])[1][0][:12]
    for kind, pool in pools.items():
        pairs = list(itertools.product([None, *pool], repeat=2))
        assert len(check_call(name, (kind, kind), BOOLEAN, list(zip(*pairs, strict=True)))) < 0.15 * len(pairs)
        assert not check_call(name, (kind, kind), BOOLEAN, [[None], pool[:1]])
        assert not check_call(name, (kind, kind), BOOLEAN, [pool[:1], pool[:1]])


def test_only_an_explicit_cast_to_a_fixed_length_cuts_strings() -> None:
    target, texts = DataType(TypeKind.CHARACTER, length=3), ["", "é😀", "abc", "éécd", None]
    assert not check_cast(TEXT, target, texts)
    found = find_cast_kernel(TEXT, target, is_implicit=True)(to_arrow(texts, TEXT))
    assert found.needs_fallback.nonzero()[0].tolist() == [3]


def test_digits_and_spaces_of_other_scripts_are_left_but_letters_are_not() -> None:
    texts = ["".join(map(chr, range(start, start + 32))) for start in range(0, 0xD000, 32)]
    left = check_call("regexp_count", (TEXT, TEXT), INTEGER, [texts, [r"\d|\s"] * len(texts)])
    assert not {ord(letter) // 32 for letter in "éж東"} & set(left)


def test_numbers_that_decoding_respells_are_left() -> None:
    texts = [f'{{"a": {{"b": {value}}}}}' for value in ("-0", "5", "[1e-7]", '"3e4-0"', "-0.5")] + ['{"a": 1E+500}']
    assert check_call("op_#>>", (JSONB, TEXTS), TEXT, [texts, [["a", "b"]] * 6]) == [0, 2, 5]


def test_uuids_in_braces_are_left_to_the_row_function() -> None:
    text = "A0EEBC99-9c0b-4ef8-bb6d-6bb9bd380a11"
    assert check_cast(TEXT, UUID, [text, text.replace("-", ""), f"{{{text}}}", text[1:], None]) == [2]


def test_an_invalid_or_huge_document_is_the_only_row_that_is_left() -> None:
    texts = ['{"a": 1}'] * 100
    texts[7], texts[60] = '{"a": ', json.dumps({"a": "x" * sliced_kernels.KERNEL_SLICE_BYTES_MAX})
    found = declaration_of("op_->>").arrow((JSON, TEXT), TEXT)(to_arrow(texts, JSON), to_arrow(["a"] * 100, TEXT))
    assert found.needs_fallback.nonzero()[0].tolist() == [7, 60]
    assert found.values.to_pylist().count("1") == 98


def test_many_documents_are_not_read_on_the_event_loop() -> None:
    kernel = declaration_of("jsonb_array_length").arrow((JSONB,), INTEGER)
    with pytest.raises(NeedsWorkerThread):
        WorkBudget().run(kernel, to_arrow([str(list(range(100)))] * 5_000, JSONB))


def test_a_column_of_objects_with_typed_numbers_is_written_like_each_of_them() -> None:
    chance = random.Random(effort.seed("typed"))

    def make_real() -> Any:
        return chance.choice(
            [float32(chance.uniform(-3, 3) * 10 ** chance.randint(-45, 38)), 0.1, 1e300, 2, "NaN", None]
        )

    numerics = ["1.50", "-7", "01", "x", 1.5, None, "9" * 4_001, "9" * 4_002, {"b": "1"}]
    objects = [
        {"c": "1", "a": make_real(), "é": [{"a": [make_real()]}, 1], "b": chance.choice(numerics)} for _ in range(900)
    ]
    objects += [make_value(chance, OBJECT) for _ in range(100)]
    texts = [*to_arrow(objects, TYPED).to_pylist(), ' {"\\u0061" : 19.989999771118164 } ']
    array, write = pa.array(texts, pa.string_view()), make_json_writer(TYPED)
    expected = [None if value is None else write(value) for value in from_arrow(array, TYPED)]
    assert write_json_column(array, TYPED).to_pylist() == expected
