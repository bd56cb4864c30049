"""Lists a column of every type that a table can store, each with a few different values."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True)
class Column:
    name: str
    declared: str
    #: Expressions of different values, in ascending order if the type has one.
    values: tuple[str, ...]
    is_ordered: bool = True
    #: False if the type has no ``=``, so that only its NULLs and its text can be tested.
    has_equality: bool = True
    #: False for the types that cannot be cast to text.
    has_text: bool = True


def _column(name: str, declared: str, *texts: str, is_ordered: bool = True, has_equality: bool = True) -> Column:
    values = tuple(f"CAST('{text}' AS {declared})" for text in texts)
    return Column(
        name, declared, values, is_ordered and has_equality, has_equality, not declared.startswith(("geo", "bit"))
    )


def _object(name: str, declared: str, *values: str) -> Column:
    return Column(name, declared, values, is_ordered=False)


def _conflicts(name: str, *parts: str, declared: str = "object") -> Column:
    """Return a column of objects whose key ``n`` has these values."""
    return _object(name, declared, *(f"{{n = {part}}}" for part in parts), "{}")


USER_TYPES: Final = {"mood": "ENUM ('sad', 'calm', 'glad')", "pair": "(a INTEGER, b TEXT)"}
_TIMES: Final = ("1969-12-31 23:59:59", "1970-01-01 00:00:00", "2024-02-29 12:00:00")
COLUMNS: Final = (
    _column("c_boolean", "boolean", "false", "true"),
    _column("c_byte", "byte", "-128", "0", "127"),
    _column("c_smallint", "smallint", "-32768", "0", "7"),
    _column("c_integer", "integer", "-1", "0", "2147483647"),
    _column("c_bigint", "bigint", "-9223372036854775807", "0", "9007199254740992", "9007199254740993"),
    _column("c_real", "real", "-Infinity", "0", "0.5", "NaN"),
    _column("c_double", "double precision", "-1.5", "0", "Infinity", "NaN"),
    _column("c_numeric", "numeric(9, 2)", "-1.25", "0", "9", "10"),
    _column("c_wide", "numeric(38, 4)", "-1", "0", "9", "100000000000000000000000.0001"),
    _column("c_text", "text", "", "a", "ab", "é"),
    _column("c_varchar", "varchar(3)", "a", "abc", "b"),
    _column("c_character", "character(3)", "a", "ab", "abc"),
    _column("c_timestamptz", "timestamptz", *_TIMES),
    _column("c_timestamp", "timestamp", *_TIMES),
    _column("c_micros", "timestamptz(6)", *_TIMES, "2024-02-29 12:00:00.000001"),
    _column("c_date", "date", "1969-12-31", "1970-01-01", "2024-02-29"),
    _column("c_time", "time", "00:00", "09:30", "23:59:59"),
    _column("c_interval", "interval", "-1 hour", "0 seconds", "2 days", "1 month"),
    _column("c_ip", "ip", "9.0.0.1", "10.0.0.1", "10.0.0.10", "2001:db8::1"),
    _column("c_inet", "inet", "9.0.0.1", "10.0.0.2", "10.0.0.10"),
    _column("c_uuid", "uuid", *(f"{digit * 8}-0000-0000-0000-000000000000" for digit in "09af")),
    _column("c_bytea", "bytea", "", "\\x00", "\\x61", "\\xff"),
    _column("c_bit", "bit(4)", "0000", "0110", "1000", is_ordered=False),
    _column("c_oid", "oid", "0", "23", "1000"),
    _column("c_json", "json", "[1]", '{"a": 1}', '"x"', has_equality=False),
    _column("c_jsonb", "jsonb", "null", "[1]", '{"a": 1}', '"x"', is_ordered=False),
    _column("c_integers", "integer[]", "{}", "{1}", "{1,2}", "{9}"),
    _column("c_texts", "text[]", "{}", "{a}", "{a,b}"),
    _column("c_ips", "ip[]", "{}", "{9.0.0.1}", "{10.0.0.1}", is_ordered=False),
    _column("c_point", "geo_point", "POINT(0 0)", "POINT(9.5 47.25)", is_ordered=False),
    _column("c_shape", "geo_shape", "POINT(1 2)", "LINESTRING(0 0, 1 1)", has_equality=False),
    Column(
        "c_vector", "float_vector(2)", ("[0, 1]::float_vector(2)", "[1, 0.5]::float_vector(2)"), False, False, False
    ),
    _column("c_int4range", "int4range", "empty", "[9,20)", "[10,12)"),
    _column("c_int8range", "int8range", "empty", "(,5)", "[1,)"),
    _column("c_numrange", "numrange", "empty", "[1.5,4]", "[10,11)"),
    _column("c_daterange", "daterange", "empty", "[2026-01-01,)"),
    _column("c_tsrange", "tsrange", "empty", "[2026-01-01,2026-01-02)"),
    _column("c_tstzrange", "tstzrange", "empty", "[2026-01-01,2026-01-02)"),
    _column("c_enum", "mood", "sad", "calm", "glad"),
    _column("c_composite", "pair", "(9,b)", "(10,a)", "(10,b)", is_ordered=False),
    _object("c_strict", "object(strict) AS (address ip, n integer)", "{}", "{address = '10.0.0.1'}", "{n = 1}"),
    _object("c_ignored", "object(ignored)", "{}", "{n = 1}", "{n = 'a'}"),
    _object("c_labels", "object", "{}", "{pod = 'a'}", "{pod = 'a', zone = 'b'}", "{zone = ''}"),
    # The first value gives the key its type, and the table keeps the others although they conflict with it.
    _conflicts("c_number_key", "1", "'a'", "true", "[1]", "{k = 1}", "5", "'5'", "'05'"),
    _conflicts("c_float_key", "1.5", "'a'", "[2.5]", "'1.5'"),
    _conflicts("c_text_key", "'a'", "[1]", "{k = 1}", "5", "'5'", "true", "'t'", "'[1]'"),
    _conflicts("c_boolean_key", "true", "'a'", "[true]", "'t'", "7"),
    _conflicts("c_array_key", "[1]", "'a'", "['a']", "['1']", "1"),
    _conflicts("c_object_key", "{k = 1}", "'a'", "{k = 'a'}", "{k = '1'}"),
    _conflicts("c_declared_key", "1", "'a'", "[1]", declared="object AS (n integer)"),
    _conflicts("c_inner_key", "{k = 1}", "1", "{j = 1, k = 'a'}", declared="object AS (n object AS (j int, k int))"),
)
