"""Every kind has a complete definition, whose parts agree with each other and with PostgreSQL's catalog."""

from __future__ import annotations

import itertools
from typing import Any

import pytest

from cratepy.errors import CrateError
from cratepy.protocols.postgres.binary import binary_encoder
from cratepy.protocols.postgres.oids import parameter_type
from cratepy.protocols.postgres.parameters import parameter_decoder
from cratepy.protocols.postgres.text import text_encoder
from cratepy.types.arrow import from_arrow, to_arrow
from cratepy.types.cast_rules import can_cast
from cratepy.types.casts import convert
from cratepy.types.data_types import INTEGER, RANGES, DataType, NamedType, TypeKind, array_of, row_of
from cratepy.types.ordering import order_key
from cratepy.types.pg_types import pg_type_facts
from cratepy.types.registry import DEFINITIONS, TYPE_NAMES, VARIANTS, definition_of, type_oid

#: Two values of each kind as text parameters, the smaller one first.
SAMPLES = {
    TypeKind.BOOLEAN: ("f", "t"),
    **dict.fromkeys((TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER, TypeKind.BIGINT), ("9", "10")),
    **dict.fromkeys((TypeKind.REAL, TypeKind.DOUBLE, TypeKind.NUMERIC), ("9.5", "1000000")),
    **dict.fromkeys((TypeKind.TIMESTAMP, TypeKind.TIMESTAMPTZ, TypeKind.DATE), ("0044-03-15 BC", "2024-01-02 03:04")),
    **dict.fromkeys((TypeKind.TIME, TypeKind.TIMETZ), ("9:00:00", "10:00:00.5")),
    TypeKind.INTERVAL: ("29 days 1 ms", "1 mon"),
    **dict.fromkeys((TypeKind.TEXT, TypeKind.CHARACTER), ("Z", "ä")),
    TypeKind.IP: ("9.0.0.1", "10.0.0.1"),
    TypeKind.UUID: ("0000000A-0000-0000-0000-000000000000", "0000000b-0000-0000-0000-000000000000"),
    TypeKind.BYTEA: ("A", "\\xff"),
    TypeKind.TSVECTOR: ("b:2 a:1A", "b"),
    TypeKind.TSQUERY: ("a:* & !b <2> c", "b"),
    TypeKind.REGCONFIG: ("pg_catalog.English", "simple"),
    TypeKind.BIT: ("0", "1"),
    **dict.fromkeys((TypeKind.OBJECT, TypeKind.JSONB), ('{"a": 9}', '{"a": 10}')),
    TypeKind.JSON: ("1", "2"),
    TypeKind.GEO_SHAPE: ('{"type": "Point", "coordinates": [1, 2]}', '{"type": "Point", "coordinates": [1, 3]}'),
    TypeKind.GEO_POINT: ("(9,1)", "(10,1)"),
    **dict.fromkeys((TypeKind.FLOAT_VECTOR, TypeKind.OIDVECTOR, TypeKind.ARRAY), ("{9,1}", "{10,1}")),
    **dict.fromkeys((TypeKind.REGCLASS, TypeKind.REGPROC, TypeKind.REGTYPE), ("9", "10")),
    TypeKind.ENUM: ("low", "high"),
    TypeKind.RANGE: ("[9,20)", "[10,20)"),
    TypeKind.COMPOSITE: ("(9)", "(10)"),
}
WITH_PARAMETERS = {
    TypeKind.ARRAY: array_of(INTEGER),
    TypeKind.ENUM: DataType(TypeKind.ENUM, named=NamedType("doc", "level", 20_000, labels=("low", "high"))),
    TypeKind.RANGE: RANGES["int4range"],
    TypeKind.COMPOSITE: row_of([INTEGER]),
}


def sample(kind: TypeKind) -> tuple[DataType, list[Any]]:
    data_type = WITH_PARAMETERS.get(kind, DEFINITIONS[kind].type)
    return data_type, [parameter_decoder(data_type, 0, is_binary=False)(text.encode()) for text in SAMPLES[kind]]


def test_every_kind_has_a_definition_and_samples() -> None:
    assert set(DEFINITIONS) == set(TypeKind)
    # No parameter has the type of NULL or of a table function's row.
    assert set(SAMPLES) == set(TypeKind) - {TypeKind.UNDEFINED, TypeKind.RECORD}


def test_precedences_and_names_are_unique() -> None:
    assert len({one.precedence for one in DEFINITIONS.values()}) == len(DEFINITIONS)
    names = [name for one in (*DEFINITIONS.values(), *VARIANTS.values()) for name in one.names]
    assert sorted([*names, *RANGES]) == sorted(TYPE_NAMES)


def test_pg_type_lists_the_oids_of_every_type() -> None:
    names = {row["oid"]: row["typname"] for row in pg_type_facts()}
    for one in (*DEFINITIONS.values(), *VARIANTS.values()):
        assert names[one.postgres.oid] == one.postgres.name
        assert one.postgres.array_oid in names
        assert definition_of(one.type) is one


def test_a_parameter_can_be_declared_with_the_oid_of_any_named_type() -> None:
    for data_type in set(TYPE_NAMES.values()) - {TYPE_NAMES["unknown"]}:
        assert parameter_type(type_oid(data_type)) is not None


@pytest.mark.parametrize("kind", SAMPLES)
def test_values_survive_arrow_and_both_wire_formats_and_keep_their_order(kind: TypeKind) -> None:
    data_type, values = sample(kind)
    for for_storage in (False, True):
        assert from_arrow(to_arrow([*values, None], data_type, for_storage=for_storage), data_type) == [*values, None]
    for is_binary, encode in ((False, text_encoder(data_type)), (True, binary_encoder(data_type))):
        decode = parameter_decoder(data_type, 0, is_binary=is_binary)
        assert [decode(encode(value)) for value in values] == values
    assert order_key(values[0], data_type) < order_key(values[1], data_type)
    if DEFINITIONS[kind].is_ordered_as_text:
        assert values[0] < values[1]


def test_every_allowed_cast_gives_a_value_of_the_target_type_or_a_sql_error() -> None:
    for (source, values), (target, _) in itertools.permutations(map(sample, SAMPLES), 2):
        if can_cast(source, target, explicit=True):
            try:
                result = convert(values[0], source, target)
            except CrateError:
                continue
            assert from_arrow(to_arrow([result], target), target) == [result], (source, target)
