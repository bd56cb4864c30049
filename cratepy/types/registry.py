"""Holds the definition of every SQL type, and derives the tables of names and ids from them.

The HTTP ids, the precedences and the cast rules are CrateDB's, and the OIDs are PostgreSQL's. To add a type, add a
member to ``TypeKind`` and a definition to ``DEFINITIONS``; CONTRIBUTING.md has the steps.
"""

from __future__ import annotations

import decimal
import struct
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec
import orjson
import pyarrow as pa
from msgspec.structs import replace

from cratepy.types import (
    array_casts,
    intervals,
    parsing,
    scalar_casts,
    text_queries,
    text_vectors,
    time_formatting,
    wire_columns,
)
from cratepy.types import canonical_strings as strings
from cratepy.types import lazy_compute as pc
from cratepy.types import wire_formats as wire
from cratepy.types.data_types import (
    ANY_JSON,
    BIGINT,
    BOOLEAN,
    BYTE,
    BYTEA,
    CATALOG_CHAR,
    CATALOG_ID_KINDS,
    CATALOG_NAME_TYPE,
    CHARACTER,
    DATE,
    DATETIME_KINDS,
    DOUBLE,
    GEO_POINT,
    GEO_SHAPE,
    INET,
    INT2VECTOR,
    INTEGER,
    INTERVAL,
    IP,
    JSON,
    JSONB,
    NUMERIC,
    NUMERIC_KINDS,
    OBJECT,
    OID,
    OIDVECTOR,
    RANGES,
    REAL,
    RECORD_OID,
    REGCLASS,
    REGCONFIG,
    REGPROC,
    REGTYPE,
    SMALLINT,
    TEXT,
    TEXT_SEARCH_KINDS,
    TIME,
    TIMESTAMP,
    TIMESTAMPTZ,
    TIMETZ,
    TSQUERY,
    TSVECTOR,
    UNDEFINED,
    UUID,
    DataType,
    TypeKind,
    array_of,
    is_anonymous,
    row_of,
    with_micros,
)
from cratepy.types.definition import (
    JSON_STRING,
    STRING,
    ArrowForm,
    CastRule,
    Codec,
    ExportForm,
    NumberForm,
    PostgresType,
    TypeDefinition,
)
from cratepy.types.float_format import double_text, float_texts, real_text
from cratepy.types.ip_addresses import address_sort_key
from cratepy.types.pg_types import procedure_text
from cratepy.types.temporal import MICROS, MILLIS, TICKS_PER_DAY, TimeUnit
from cratepy.types.text_configurations import CONFIGURATIONS, parse_configuration
from cratepy.types.values import float_sort_key, json_sort_key, jsonb_sort_key

_NEVER, _EXPLICIT, _IMPLICIT = CastRule.NEVER, CastRule.EXPLICIT, CastRule.IMPLICIT
_FROM_NUMBER: Final = NUMERIC_KINDS | DATETIME_KINDS | {TypeKind.BOOLEAN, TypeKind.IP}
_FROM_DATETIME: Final = DATETIME_KINDS | {TypeKind.BIGINT, TypeKind.DOUBLE}

_PG_INT2: Final = PostgresType("int2", 21, 1005, 2)
_PG_VARCHAR: Final = PostgresType("varchar", 1043, 1015, -1)
_PG_JSON: Final = PostgresType("json", 114, 199, -1)
_PG_RECORD: Final = PostgresType("record", RECORD_OID, 2287, -1)
_STRING_CODEC: Final = Codec(str.encode, bytes.decode, str.encode, is_verbatim=True)
_AS_JSON: Final = ExportForm(pa.json_())
_OID_OID: Final = 26
_FLOAT4_OID: Final = 700
_TEXT_OID: Final = 25
_TEXT_ARRAY_OID: Final = 1009


def _as_bytes(to_text: Callable[[Any], str]) -> Callable[[Any], bytes]:
    """Turn a function that formats a value as a string into one that gives UTF-8."""
    return lambda value: to_text(value).encode()


def _as_strings(array: pa.Array) -> pa.Array:
    return array.cast(pa.string())


def _number_codec(code: str, to_bytes: Callable[[Any], bytes], **others: Any) -> Codec:
    """Build the codec of a type whose binary format is one number with the struct format ``code``."""
    layout = struct.Struct(code)
    unpack = layout.unpack
    return Codec(to_bytes, lambda data: unpack(data)[0], layout.pack, **others)


def _arithmetic_codec(data_type: DataType, code: str, to_text: Callable[[float], str] | None = None) -> Codec:
    """Return the codec of an integer type or, with ``to_text``, of a floating-point type."""
    cast = scalar_casts.to_integer if to_text is None else scalar_casts.to_float
    codec = _number_codec(code, b"%d".__mod__ if to_text is None else _as_bytes(to_text))
    return codec._replace(
        parse=lambda text: cast(wire.without_underscores(text), TEXT, data_type),
        format_array=_as_strings if to_text is None else float_texts,
    )


def _timestamp_codec(data_type: DataType) -> Codec:
    """Return the wire codec of a timestamp type."""
    unit, keeps_zone = data_type.unit, data_type.kind == TypeKind.TIMESTAMPTZ
    to_text = time_formatting.timestamptz_text if keeps_zone else time_formatting.timestamp_text
    return Codec(
        lambda value: to_text(value, unit).encode(),
        partial(wire.decode_timestamp, unit=unit),
        partial(wire.encode_timestamp, unit=unit),
        lambda text: parsing.parse_timestamp(text.strip(), keeps_zone=keeps_zone, is_lenient=True, unit=unit),
        partial(time_formatting.timestamp_texts, data_type=data_type),
    )


def _timestamp_number(unit: TimeUnit) -> NumberForm:
    encode, decode = wire_columns.encode_timestamps, wire_columns.decode_timestamps
    return NumberForm(">i8", partial(encode, unit=unit), partial(decode, unit=unit))


def _to_ticks(timestamps: pa.Array | pa.ChunkedArray) -> list[int | None]:
    """Return timestamps as integers. Viewing them as integers avoids the fixed cost of Arrow's cast kernel."""
    ticks = timestamps.view(pa.int64()) if isinstance(timestamps, pa.TimestampArray) else timestamps.cast(pa.int64())
    values: list[int | None] = ticks.to_pylist()
    return values


def _interval_to_arrow(interval: list[int]) -> Any:
    months, days, micros = intervals.unpack(interval)
    return pa.MonthDayNano([months, days, micros * 1000])


def _json_codec(parse: Callable[[str], str], encode: Callable[[str], bytes]) -> Codec:
    """Build the codec of json or jsonb. Both accept the binary format of either."""
    return Codec(
        str.encode, lambda data: parse(data.removeprefix(wire.JSONB_VERSION).decode()), encode, parse, _as_strings
    )


def _floats_sort_key(numbers: list[float]) -> list[tuple[int, float]]:
    return list(map(float_sort_key, numbers))


def _regtype_text(value: Any) -> str:
    """Format a regtype for clients, by its short name in pg_type."""
    return value if isinstance(value, str) else TYPE_NAMES_BY_OID.get(value, str(value))


# --- numbers ---------------------------------------------------------------------------------------------------------

_BOOLEAN: Final = TypeDefinition(
    type=BOOLEAN,
    names=("boolean", "bool"),
    precedence=4,
    http_id=3,
    postgres=PostgresType("bool", 16, 1000, 1),
    arrow=ArrowForm(pa.bool_()),
    codec=_number_codec(
        ">?", lambda truth: b"t" if truth else b"f", format_array=lambda array: pc.if_else(array, "t", "f")
    ),
    value_types={bool},
    number=NumberForm(
        "u1", lambda truths: truths.fill_null(False).to_numpy(zero_copy_only=False), lambda numbers: numbers != 0
    ),
    cast=scalar_casts.to_boolean,
    cast_from_text=_IMPLICIT,
    cast_to_text=_IMPLICIT,
)
_INTEGER: Final = TypeDefinition(
    type=INTEGER,
    names=("integer", "int", "int4"),
    precedence=8,
    http_id=9,
    postgres=PostgresType("int4", 23, 1007, 4),
    arrow=ArrowForm(pa.int32()),
    codec=_arithmetic_codec(INTEGER, ">i"),
    number=NumberForm(">i4"),
    cast=scalar_casts.to_integer,
    find_array_cast=array_casts.find_integer_cast,
    value_types={int},
    cast_from_text=_IMPLICIT,
    cast_to_text=_IMPLICIT,
    implicit_targets=_FROM_NUMBER | CATALOG_ID_KINDS,
)
_SMALLINT: Final = replace(
    _INTEGER,
    type=SMALLINT,
    names=("smallint", "short", "int2"),
    precedence=6,
    http_id=8,
    postgres=_PG_INT2,
    arrow=ArrowForm(pa.int16()),
    codec=_arithmetic_codec(SMALLINT, ">h"),
    number=NumberForm(">i2"),
)
_BYTE: Final = replace(
    _SMALLINT,
    type=BYTE,
    names=("byte",),
    precedence=5,
    http_id=2,
    owns_oid=False,
    arrow=ArrowForm(pa.int8()),
    codec=_arithmetic_codec(BYTE, ">h")._replace(decode=wire.decode_byte),
    number=NumberForm(">i2", is_read_by_column=False),
)
_BIGINT: Final = replace(
    _INTEGER,
    type=BIGINT,
    names=("bigint", "long", "int8"),
    precedence=17,
    http_id=10,
    postgres=PostgresType("int8", 20, 1016, 8),
    arrow=ArrowForm(pa.int64()),
    codec=_arithmetic_codec(BIGINT, ">q"),
    number=NumberForm(">i8"),
)
_DOUBLE: Final = TypeDefinition(
    type=DOUBLE,
    names=("double precision", "double", "float8"),
    precedence=20,
    http_id=6,
    postgres=PostgresType("float8", 701, 1022, 8),
    arrow=ArrowForm(pa.float64()),
    codec=_arithmetic_codec(DOUBLE, ">d", double_text),
    number=NumberForm(">f8"),
    to_json=wire.double_to_json,
    column_to_json=wire_columns.floats_to_json,
    sort_key=float_sort_key,
    cast=scalar_casts.to_float,
    find_array_cast=array_casts.find_float_cast,
    value_types={float, int},
    cast_from_text=_IMPLICIT,
    cast_to_text=_IMPLICIT,
    implicit_targets=_FROM_NUMBER,
)
_REAL: Final = replace(
    _DOUBLE,
    type=REAL,
    names=("real", "float", "float4"),
    precedence=19,
    http_id=7,
    postgres=PostgresType("float4", _FLOAT4_OID, 1021, 4),
    arrow=ArrowForm(pa.float32()),
    codec=_arithmetic_codec(REAL, ">f", real_text),
    value_types=frozenset(),  # Arrow would turn a large double into infinity.
    number=NumberForm(">f4"),
    to_json=wire.real_to_json,
)
_NUMERIC: Final = TypeDefinition(
    type=NUMERIC,
    names=("numeric", "decimal"),
    precedence=21,
    http_id=22,
    postgres=PostgresType("numeric", 1700, 1231, -1),
    arrow=None,
    codec=Codec(str.encode, wire.decode_numeric, wire.encode_numeric, wire.parse_numeric),
    to_json=orjson.Fragment,
    sort_key=decimal.Decimal,
    cast=scalar_casts.to_numeric,
    find_array_cast=array_casts.find_numeric_cast,
    cast_from_text=_IMPLICIT,
    cast_to_text=_IMPLICIT,
    implicit_targets=_FROM_NUMBER,
)

# --- strings, and values that are represented by a canonical string --------------------------------------------------

_TEXT: Final = TypeDefinition(
    type=TEXT,
    names=("text", "string", "varchar", "character varying", "name"),
    precedence=2,
    http_id=4,
    postgres=_PG_VARCHAR,
    arrow=STRING,
    codec=_STRING_CODEC,
    cast=None,
    find_array_cast=array_casts.find_text_cast,
    value_types={str},
    cast_from_text=_IMPLICIT,
    cast_to_text=_IMPLICIT,
    explicit_targets={TypeKind.FLOAT_VECTOR},
)
_CHARACTER: Final = replace(
    _TEXT,
    type=CHARACTER,
    names=("character", "char", '"char"', "bpchar"),
    precedence=1,
    http_id=27,
    postgres=PostgresType("bpchar", 1042, 1014, -1),
    value_types=frozenset(),
    explicit_targets=frozenset(),
)
_IP_CODEC: Final = Codec(str.encode, wire.decode_address, str.encode, format_array=_as_strings, is_verbatim=True)
_IP: Final = TypeDefinition(
    type=IP,
    names=("ip",),
    precedence=18,
    http_id=5,
    postgres=_PG_VARCHAR,
    owns_oid=False,
    arrow=STRING,
    codec=_IP_CODEC,
    sort_key=address_sort_key,
    cast=scalar_casts.to_ip,
    cast_from_text=_IMPLICIT,
    cast_to_text=_IMPLICIT,
)
_UUID: Final = TypeDefinition(
    type=UUID,
    names=("uuid",),
    precedence=16,
    http_id=29,
    postgres=PostgresType("uuid", 2950, 2951, 16),
    arrow=STRING,
    codec=Codec(
        format=str.encode,
        format_array=_as_strings,
        decode=lambda data: str(uuid.UUID(bytes=data)),
        encode=lambda value: uuid.UUID(value).bytes,
    ),
    in_parquet=ExportForm(pa.uuid(), lambda value: uuid.UUID(value).bytes),
    is_ordered_as_text=True,
    cast=scalar_casts.cast_from_parser(parsing.parse_uuid),
    cast_from_text=_IMPLICIT,
    cast_to_text=_EXPLICIT,
)
_BYTEA: Final = TypeDefinition(
    type=BYTEA,
    names=("bytea",),
    precedence=31,
    http_id=4,
    postgres=PostgresType("bytea", 17, 1001, -1),
    arrow=STRING,
    codec=Codec(str.encode, strings.bytea_text, strings.bytea_bytes, format_array=_as_strings),
    in_results=ExportForm(pa.binary(), convert_array=wire_columns.decode_byteas),
    in_parquet=ExportForm(pa.binary(), strings.bytea_bytes),
    is_ordered_as_text=True,
    cast=scalar_casts.cast_from_parser(strings.parse_bytea),
    cast_from_text=_IMPLICIT,
    cast_to_text=_EXPLICIT,
)
_BIT: Final = TypeDefinition(
    type=DataType(TypeKind.BIT, length=1),
    names=("bit",),
    precedence=29,
    http_id=25,
    postgres=PostgresType("bit", 1560, 1561, -1),
    arrow=STRING,
    codec=Codec(
        str.encode,
        wire.decode_bit,
        wire.encode_bit,
        lambda text: scalar_casts.to_bit(text.strip(), TEXT, DataType(TypeKind.BIT)),
        _as_strings,
    ),
    to_json=lambda value: f"B'{value}'",
    cast=scalar_casts.to_bit,
    cast_from_text=_IMPLICIT,
    cast_to_text=_NEVER,
)
_TSVECTOR: Final = TypeDefinition(
    type=TSVECTOR,
    names=("tsvector",),
    precedence=36,
    http_id=4,
    postgres=PostgresType("tsvector", 3614, 3643, -1),
    arrow=STRING,
    codec=Codec(str.encode, text_vectors.decode_vector, text_vectors.encode_vector, format_array=_as_strings),
    is_ordered_as_text=True,
    cast=scalar_casts.cast_from_parser(text_vectors.parse_vector),
    cast_from_text=_IMPLICIT,
    cast_to_text=_EXPLICIT,
)
_TSQUERY: Final = replace(
    _TSVECTOR,
    type=TSQUERY,
    names=("tsquery",),
    precedence=37,
    postgres=PostgresType("tsquery", 3615, 3645, -1),
    codec=Codec(str.encode, text_queries.decode_query, text_queries.encode_query, format_array=_as_strings),
    cast=scalar_casts.cast_from_parser(text_queries.parse_query),
)
_REGCONFIG: Final = replace(
    _TSVECTOR,
    type=REGCONFIG,
    names=("regconfig",),
    precedence=38,
    postgres=PostgresType("regconfig", 3734, 3735, 4),
    codec=Codec(
        format=str.encode,
        format_array=_as_strings,
        decode=lambda data: parse_configuration(str(wire.unpack_one(">I", data))),
        encode=lambda name: wire.pack_int4(CONFIGURATIONS[name]),
    ),
    cast=scalar_casts.cast_from_parser(parse_configuration),
)

# --- dates and times -------------------------------------------------------------------------------------------------

_TIMESTAMP: Final = TypeDefinition(
    type=TIMESTAMP,
    names=("timestamp", "timestamp without time zone"),
    precedence=15,
    http_id=15,
    postgres=PostgresType("timestamp", 1114, 1115, 8),
    arrow=ArrowForm(MILLIS.arrow, to_values=_to_ticks),
    codec=_timestamp_codec(TIMESTAMP),
    number=_timestamp_number(MILLIS),
    cast=scalar_casts.to_timestamp,
    find_array_cast=array_casts.find_time_cast,
    value_types={int},
    to_text=time_formatting.iso_timestamp_text,
    cast_from_text=_IMPLICIT,
    cast_to_text=_IMPLICIT,
    implicit_targets=_FROM_DATETIME,
    explicit_targets={TypeKind.TIME},
)
_TIMESTAMPTZ: Final = replace(
    _TIMESTAMP,
    type=TIMESTAMPTZ,
    names=("timestamptz", "timestamp with time zone"),
    precedence=14,
    http_id=11,
    postgres=PostgresType("timestamptz", 1184, 1185, 8),
    explicit_targets={TypeKind.TIME, TypeKind.TIMETZ},
    codec=_timestamp_codec(TIMESTAMPTZ),
    in_results=ExportForm(MILLIS.arrow_utc),
)
_DATE: Final = TypeDefinition(
    type=DATE,
    names=("date",),
    precedence=13,
    http_id=24,
    postgres=PostgresType("date", 1082, 1182, 4),
    arrow=ArrowForm(
        pa.date32(),
        lambda values: [None if value is None else value // TICKS_PER_DAY for value in values],
        lambda array: [None if days is None else days * TICKS_PER_DAY for days in array.cast(pa.int32()).to_pylist()],
    ),
    codec=Codec(
        _as_bytes(time_formatting.date_text),
        wire.decode_date,
        wire.encode_date,
        wire.parse_date,
        time_formatting.iso_timestamp_texts,
    ),
    number=NumberForm(">i4", wire_columns.encode_dates, is_read_by_column=False),
    cast=scalar_casts.to_date,
    find_array_cast=array_casts.find_time_cast,
    value_types={int},
    to_text=time_formatting.iso_date_text,
    cast_from_text=_IMPLICIT,
    cast_to_text=_IMPLICIT,
    implicit_targets=_FROM_DATETIME,
)
_TIME: Final = TypeDefinition(
    type=TIME,
    names=("time", "time without time zone"),
    precedence=3,
    http_id=4,
    postgres=PostgresType("time", 1083, 1183, 8),
    arrow=STRING,
    codec=Codec(
        format=str.encode,
        format_array=_as_strings,
        decode=lambda data: strings.time_text(wire.unpack_one(">q", data)),
        encode=lambda value: wire.pack_int8(strings.time_micros(value)),
    ),
    in_results=ExportForm(pa.time64("us"), convert_array=wire_columns.parse_times),
    in_parquet=ExportForm(pa.time64("us"), strings.time_micros),
    is_ordered_as_text=True,
    cast=scalar_casts.to_time,
    find_array_cast=array_casts.find_time_of_day_cast,
    cast_from_text=_IMPLICIT,
    cast_to_text=_EXPLICIT,
    implicit_targets={TypeKind.TIMETZ},
)
_TIMETZ: Final = TypeDefinition(
    type=TIMETZ,
    names=("timetz", "time with time zone"),
    precedence=7,
    http_id=20,
    postgres=PostgresType("timetz", 1266, 1270, 12),
    is_storable=False,
    arrow=JSON_STRING,
    codec=Codec(
        parse=partial(parsing.parse_time, is_lenient=True),
        format=_as_bytes(time_formatting.timetz_text),
        decode=wire.decode_timetz,
        encode=wire.encode_timetz,
    ),
    in_results=ExportForm(pa.string(), time_formatting.timetz_text),
    # Of two times that are the same in UTC, the one further west is the greater.
    sort_key=lambda time: (time[0] - time[1] * MICROS.per_second, -time[1]),
    cast=scalar_casts.to_timetz,
    value_types={list},
    to_text=time_formatting.timetz_text,
    cast_from_text=_IMPLICIT,
    cast_to_text=_EXPLICIT,
    explicit_targets={TypeKind.TIME},
)
_INTERVAL: Final = TypeDefinition(
    type=INTERVAL,
    names=("interval",),
    precedence=12,
    http_id=17,
    postgres=PostgresType("interval", 1186, 1187, 16),
    arrow=ArrowForm(
        pa.month_day_nano_interval(),
        lambda values: [None if v is None else _interval_to_arrow(v) for v in values],
        lambda array: [None if v is None else intervals.pack(v[0], v[1], v[2] // 1000) for v in array.to_pylist()],
    ),
    codec=Codec(
        parse=parsing.parse_interval_fields,
        format=_as_bytes(time_formatting.interval_text),
        decode=wire.decode_interval,
        encode=wire.encode_interval,
    ),
    to_json=time_formatting.interval_text,
    sort_key=intervals.length_micros,
    cast=scalar_casts.cast_from_parser(parsing.parse_interval),
    value_types={list},
    to_document=lambda value, _type: time_formatting.interval_text(value),
    to_text=time_formatting.interval_text,
    cast_from_text=_EXPLICIT,
    cast_to_text=_EXPLICIT,
)

# --- documents, shapes and vectors -----------------------------------------------------------------------------------

_DOCUMENT_CODEC: Final = Codec(wire.json_bytes, msgspec.json.decode, wire.json_bytes, msgspec.json.decode)
_OBJECT: Final = TypeDefinition(
    type=OBJECT,
    names=("object",),
    precedence=25,
    http_id=12,
    postgres=_PG_JSON,
    arrow=JSON_STRING,
    codec=_DOCUMENT_CODEC._replace(is_verbatim=True),
    in_results=_AS_JSON,
    to_json=wire.document_to_json,
    column_to_json=wire_columns.documents_to_json,
    sort_key=json_sort_key,
    cast=None,
    cast_from_text=_IMPLICIT,
    cast_to_text=_EXPLICIT,
    implicit_targets={TypeKind.JSON, TypeKind.JSONB, TypeKind.GEO_SHAPE},
)
_JSON: Final = TypeDefinition(
    type=JSON,
    names=("json",),
    precedence=26,
    http_id=26,
    postgres=_PG_JSON,
    owns_oid=False,
    arrow=STRING,
    codec=_json_codec(strings.parse_json, str.encode)._replace(is_verbatim=True),
    in_results=_AS_JSON,
    cast=None,
    cast_from_text=_IMPLICIT,
    cast_to_text=_EXPLICIT,
    implicit_targets={TypeKind.OBJECT, TypeKind.JSONB},
)
_JSONB: Final = replace(
    _JSON,
    type=JSONB,
    names=("jsonb",),
    precedence=32,
    postgres=PostgresType("jsonb", 3802, 3807, -1),
    codec=_json_codec(strings.parse_jsonb, lambda value: wire.JSONB_VERSION + value.encode()),
    sort_key=lambda value: jsonb_sort_key(strings.json_document(value)),
    implicit_targets={TypeKind.OBJECT, TypeKind.JSON},
    explicit_targets=NUMERIC_KINDS | {TypeKind.BOOLEAN},
)
_GEO_SHAPE: Final = replace(
    _OBJECT,
    type=GEO_SHAPE,
    names=("geo_shape",),
    precedence=27,
    http_id=14,
    owns_oid=False,
    codec=Codec(
        wire.json_bytes,
        lambda data: wire.parse_shape(data.decode()),
        wire.json_bytes,
        wire.parse_shape,
        is_verbatim=True,
    ),
    cast_to_text=_NEVER,
    implicit_targets={TypeKind.OBJECT},
)
_GEO_POINT: Final = TypeDefinition(
    type=GEO_POINT,
    names=("geo_point",),
    precedence=24,
    http_id=13,
    postgres=PostgresType("point", 600, 1017, 16),
    arrow=ArrowForm(pa.list_(pa.float64())),
    codec=Codec(
        parse=parsing.parse_coordinates,
        format=wire.format_point,
        decode=lambda data: list(struct.unpack(">dd", data)),
        encode=lambda value: struct.pack(">dd", *value),
    ),
    to_json=lambda value: list(map(wire.double_to_json, value)),
    sort_key=_floats_sort_key,
    cast=scalar_casts.to_point,
    cast_from_text=_IMPLICIT,
    cast_to_text=_NEVER,
)
_FLOAT_VECTOR: Final = TypeDefinition(
    type=DataType(TypeKind.FLOAT_VECTOR),
    names=("float_vector",),
    precedence=28,
    http_id=28,
    postgres=PostgresType("_float4", 1021, 1021, -1),
    owns_oid=False,
    arrow=ArrowForm(pa.list_(pa.float32())),
    codec=Codec(
        parse=wire.parse_vector,
        format=partial(wire.format_array, encode=_as_bytes(real_text)),
        decode=None,
        encode=partial(wire.encode_vector, element_oid=_FLOAT4_OID),
    ),
    to_json=wire.vector_to_json,
    sort_key=_floats_sort_key,
    cast=scalar_casts.to_vector,
    cast_from_text=_NEVER,
    cast_to_text=_NEVER,
)

# --- types of PostgreSQL's catalog -----------------------------------------------------------------------------------

_REGCLASS: Final = TypeDefinition(
    type=REGCLASS,
    names=("regclass",),
    precedence=11,
    http_id=23,
    postgres=PostgresType("regclass", 2205, 2210, 4),
    is_storable=False,
    arrow=ArrowForm(pa.int32()),
    codec=_number_codec(">i", _as_bytes(str), parse=wire.parse_oid, format_array=_as_strings),
    number=NumberForm(">i4", is_read_by_column=False),
    cast=None,
    cast_from_text=_IMPLICIT,
    cast_to_text=_IMPLICIT,
    implicit_targets={TypeKind.INTEGER, TypeKind.BIGINT},
)
_REGPROC: Final = replace(
    _REGCLASS,
    type=REGPROC,
    names=("regproc", "regprocedure", "regoper", "regoperator"),
    precedence=10,
    http_id=19,
    postgres=PostgresType("regproc", 24, 1008, 4),
    codec=_number_codec(">i", _as_bytes(procedure_text), parse=wire.parse_oid),
    in_results=ExportForm(pa.string(), procedure_text),
    to_json=procedure_text,
    to_text=procedure_text,
)
_REGTYPE: Final = replace(
    _REGCLASS,
    type=REGTYPE,
    names=("regtype",),
    precedence=9,
    http_id=30,
    postgres=PostgresType("regtype", 2206, 2211, 4),
    codec=_number_codec(">i", _as_bytes(_regtype_text), parse=wire.parse_oid),
    in_results=ExportForm(pa.string(), _regtype_text),
    to_json=_regtype_text,
)
_OIDVECTOR: Final = TypeDefinition(
    type=OIDVECTOR,
    names=("oidvector",),
    precedence=30,
    http_id=21,
    postgres=PostgresType("oidvector", 30, 1013, -1),
    is_storable=False,
    arrow=ArrowForm(pa.list_(pa.int32())),
    codec=Codec(
        parse=wire.parse_oidvector,
        format=wire.format_oidvector,
        decode=None,
        encode=partial(wire.encode_array, encode=wire.pack_int4, element_oid=_OID_OID, lower_bound=0),
    ),
    cast=scalar_casts.keep_value,
    cast_from_text=_NEVER,
    cast_to_text=_NEVER,
)

# --- the type of NULL, and types that are built from other types -----------------------------------------------------

_UNDEFINED: Final = TypeDefinition(
    type=UNDEFINED,
    names=("undefined", "unknown"),
    precedence=0,
    http_id=0,
    postgres=PostgresType("unknown", 705, 705, -2),
    owns_oid=False,
    arrow=ArrowForm(pa.null()),
    codec=Codec(wire.json_bytes, bytes.decode, wire.json_bytes, str),
    cast=scalar_casts.keep_value,
    cast_from_text=_IMPLICIT,
    cast_to_text=_IMPLICIT,
)
_ARRAY: Final = TypeDefinition(
    type=array_of(UNDEFINED),
    names=(),
    precedence=22,
    http_id=100,
    postgres=_PG_JSON,
    owns_oid=False,
    arrow=None,
    codec=None,
    cast=None,
    cast_from_text=_EXPLICIT,
    cast_to_text=_NEVER,
)
_RECORD: Final = TypeDefinition(
    type=DataType(TypeKind.RECORD),
    names=(),
    precedence=23,
    http_id=18,
    postgres=_PG_RECORD,
    owns_oid=False,
    is_storable=False,
    arrow=JSON_STRING,
    codec=None,
    in_results=_AS_JSON,
    sort_key=json_sort_key,
    cast=scalar_casts.keep_value,
    cast_from_text=_NEVER,
    cast_to_text=_EXPLICIT,
)
_COMPOSITE: Final = TypeDefinition(
    type=row_of(()),
    names=(),
    precedence=35,
    http_id=4,
    postgres=_PG_RECORD,
    owns_oid=False,
    arrow=STRING,
    codec=None,
    cast=None,
    cast_from_text=_IMPLICIT,
    cast_to_text=_EXPLICIT,
)
_ENUM: Final = replace(
    _COMPOSITE,
    type=DataType(TypeKind.ENUM),
    precedence=33,
    postgres=PostgresType("anyenum", 3500, 2277, 4),
    codec=_STRING_CODEC,
)
_RANGE: Final = replace(
    _COMPOSITE, type=DataType(TypeKind.RANGE), precedence=34, postgres=PostgresType("anyrange", 3831, 2277, -1)
)

# --- the registry ----------------------------------------------------------------------------------------------------

#: The definition of every kind.
DEFINITIONS: Final[dict[TypeKind, TypeDefinition]] = {
    definition.type.kind: definition
    for definition in (
        _BOOLEAN, _BYTE, _SMALLINT, _INTEGER, _BIGINT, _REAL, _DOUBLE, _NUMERIC,
        _TIMESTAMP, _TIMESTAMPTZ, _DATE, _TIMETZ, _INTERVAL,
        _TEXT, _CHARACTER, _IP, _UUID, _TIME, _BYTEA, _BIT, _TSVECTOR, _TSQUERY, _REGCONFIG,
        _OBJECT, _JSON, _JSONB, _GEO_SHAPE, _GEO_POINT, _FLOAT_VECTOR,
        _REGCLASS, _REGPROC, _REGTYPE, _OIDVECTOR,
        _UNDEFINED, _ARRAY, _RECORD, _ENUM, _RANGE, _COMPOSITE,
    )
}  # fmt: skip
#: The definitions of the types that differ from their kind only in how clients see them, by kind and policy.
VARIANTS: Final[dict[tuple[TypeKind, str], TypeDefinition]] = {
    (definition.type.kind, definition.type.policy): definition
    for definition in (
        replace(_INTEGER, type=OID, names=("oid",), postgres=PostgresType("oid", _OID_OID, 1028, 4)),
        replace(
            _IP,
            type=INET,
            names=("inet",),
            postgres=PostgresType("inet", 869, 1041, -1),
            codec=_IP_CODEC._replace(encode=wire.encode_inet, is_verbatim=False),
        ),
        replace(_CHARACTER, type=CATALOG_CHAR, names=(), postgres=PostgresType("char", 18, 1002, -1)),
        replace(_TEXT, type=CATALOG_NAME_TYPE, names=(), postgres=PostgresType("name", 19, 1003, -1)),
        replace(_ARRAY, type=INT2VECTOR, postgres=PostgresType("int2vector", 22, 1006, -1)),
        replace(
            _OBJECT,
            type=ANY_JSON,
            names=(),
            http_id=_UNDEFINED.http_id,
            postgres=_UNDEFINED.postgres,
            codec=_DOCUMENT_CODEC,
        ),
    )
}
#: The definitions of ``timestamp(4)`` to ``timestamp(6)``, by kind.
MICROSECOND_DEFINITIONS: Final[dict[TypeKind, TypeDefinition]] = {
    definition.type.kind: replace(
        definition,
        type=with_micros(definition.type),
        names=(),
        arrow=ArrowForm(MICROS.arrow, to_values=_to_ticks),
        codec=_timestamp_codec(with_micros(definition.type)),
        number=_timestamp_number(MICROS),
        in_results=definition.in_results and ExportForm(MICROS.arrow_utc),
        to_json=wire.micros_to_json,
        column_to_json=wire_columns.micros_to_json,
        to_document=wire.micros_to_document,
        to_text=partial(time_formatting.iso_timestamp_text, unit=MICROS),
    )
    for definition in (_TIMESTAMP, _TIMESTAMPTZ)
}

#: The type for each name accepted in SQL. The analyzer adds parameters (``varchar(3)``, ``numeric(5,2)``).
TYPE_NAMES: Final[dict[str, DataType]] = {
    **{
        name: definition.type for definition in (*DEFINITIONS.values(), *VARIANTS.values()) for name in definition.names
    },
    **RANGES,
}
#: The names that a user's own type may have too, because earlier releases lacked them. It then takes precedence.
ADDED_TYPE_NAMES: Final = frozenset(map(str, TEXT_SEARCH_KINDS))
RESERVED_TYPE_NAMES: Final = TYPE_NAMES.keys() - ADDED_TYPE_NAMES
POSTGRES_TYPES: Final = tuple(definition.postgres for definition in DEFINITIONS.values())
#: PostgreSQL's short name for each OID, as clients get a regtype.
TYPE_NAMES_BY_OID: Final[dict[int, str]] = {
    **{postgres_type.array_oid: f"_{postgres_type.name}" for postgres_type in POSTGRES_TYPES},
    **{postgres_type.oid: postgres_type.name for postgres_type in POSTGRES_TYPES},
    **{definition.named.oid: name for name, definition in RANGES.items() if definition.named is not None},
}
#: Kinds whose equal values have the same string, and whose values sort in the order of their strings.
ORDERED_AS_TEXT: Final = frozenset(kind for kind, definition in DEFINITIONS.items() if definition.is_ordered_as_text)
#: Their names, for the signatures of functions that compare values.
NAMES_ORDERED_AS_TEXT: Final = tuple(
    definition.names[0] for definition in DEFINITIONS.values() if definition.is_ordered_as_text
)


def definition_of(data_type: DataType) -> TypeDefinition:
    """Return the registry's record for a type: its ids, Arrow type, parser, formatter and codecs.

    Types such as ``inet`` and ``timestamp(6)`` share a kind with another type, but have a record of their own.
    """
    if data_type.policy and (variant := VARIANTS.get((data_type.kind, data_type.policy))) is not None:
        return variant
    return (MICROSECOND_DEFINITIONS if data_type.has_micros else DEFINITIONS)[data_type.kind]


def codec_of(data_type: DataType) -> Codec:
    """Return the codec of a type whose values do not consist of values of other types."""
    codec = definition_of(data_type).codec
    assert codec is not None, data_type
    return codec


def http_type_id(data_type: DataType) -> int | list[object]:
    """Return the type's id in ``col_types`` of an HTTP reply: a number, or ``[100, inner]`` for an array."""
    type_id = definition_of(data_type).http_id
    return type_id if data_type.element is None else [type_id, http_type_id(data_type.element)]


def postgres_type_oid(data_type: DataType) -> int:
    """Return the type's OID for ``compatibility = postgres``, where a string without a length is not a ``varchar``."""
    return _TEXT_OID if data_type == TEXT else type_oid(data_type)


def is_json_array(data_type: DataType) -> bool:
    """Return True for an array that PostgreSQL clients get as one JSON value."""
    return data_type.element is not None and data_type.element.kind in (TypeKind.ARRAY, TypeKind.GEO_SHAPE)


def type_oid(data_type: DataType) -> int:
    """Return the type's PostgreSQL OID.

    As in CrateDB, nested arrays and arrays of shapes are ``json``, and arrays of objects are ``_json``. An array of
    text is ``_text`` (CrateDB uses ``_varchar``): every client has a codec for it, and asyncpg has no other.
    """
    element = data_type.element
    if element is None or data_type == INT2VECTOR:
        return definition_of(data_type).postgres.oid if data_type.named is None else data_type.named.oid
    if is_json_array(data_type):
        return _PG_JSON.oid
    if element.kind == TypeKind.OBJECT:
        return _PG_JSON.array_oid
    if element.named is not None and not is_anonymous(element):
        return element.named.oid + 1
    return _TEXT_ARRAY_OID if element == TEXT else definition_of(element).postgres.array_oid
