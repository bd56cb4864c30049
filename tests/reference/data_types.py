"""Builds the page of data types."""

from cratepy.types.registry import TYPE_NAMES
from tests.reference.markdown import GENERATED_NOTICE, format_list, format_names, format_paragraph

INTRODUCTION = (
    "Every type can hold NULL. `CAST(value AS type)` and `value::type` convert between types. Other names of a "
    "type are in parentheses. The results of the examples are shown as JSON, the way HTTP returns them."
)
_RANGES = "[range](postgresql.md#enums-composite-types-and-ranges)"
_CATALOGS = "It is meant for queries on `pg_catalog`."
#: An example value and a description for each type.
TYPES = {
    "boolean": ("true", "True or false."),
    "byte": ("127", "A signed integer of 8 bits."),
    "smallint": ("32767", "A signed integer of 16 bits."),
    "integer": ("42", "A signed integer of 32 bits. An overflow is an error."),
    "bigint": ("42", "A signed integer of 64 bits."),
    "real": ("1.5", "An IEEE 754 floating-point number of 32 bits. Unlike in PostgreSQL, `float` means this type."),
    "double precision": ("1.5", "An IEEE 754 floating-point number of 64 bits."),
    "numeric(9, 2)": (
        "'1.255'",
        "An exact decimal number with a precision (all digits) and a scale (digits after the point). Without a "
        "precision it holds numbers of any size, keeps no trailing zeros, and is slower.",
    ),
    "text": ("'héllo'", "A UTF-8 string, ordered by code point. `varchar(n)` limits it to n characters."),
    "character(3)": ("'a'", "A string of a fixed length, padded with spaces."),
    "timestamp with time zone": (
        "'2026-01-02 03:00+01'",
        "A point in time, stored in UTC without the offset of the input. It has milliseconds, or with a precision from "
        "4 to 6, as in `timestamptz(6)`, [more digits](../guides/time-series.md#microseconds).",
    ),
    "timestamp without time zone": (
        "'2026-01-02 03:00'",
        "A date and a time of day. It has milliseconds, or as `timestamp(6)` microseconds.",
    ),
    "date": ("'2026-01-02'", "A calendar day. HTTP returns its start in milliseconds since 1970."),
    "time": ("'12:30'", "A time of day."),
    "timetz": (
        "'12:30+01'",
        "A time of day with an offset. HTTP returns microseconds and the offset in seconds. A column cannot have "
        "this type.",
    ),
    "interval": ("'1 day 2 hours'", "A length of time in months, days and microseconds. It cannot be part of a key."),
    "ip": ("'10.0.0.1'", "An IPv4 or IPv6 address."),
    "inet": ("'10.0.0.1'", "Like `ip`, but PostgreSQL clients receive it as their own `inet` type."),
    "uuid": ("'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'", "A universally unique identifier of 128 bits."),
    "bytea": ("'ab'", "A string of bytes. HTTP returns it in hexadecimal."),
    "tsvector": (
        "'fat:2 cat:3A'",
        "The words of a text for [PostgreSQL's text search](search.md#postgresqls-text-search).",
    ),
    "tsquery": ("'fat & cat:*'", "A condition on the words of a `tsvector`."),
    "regconfig": ("'english'", "The name of a configuration of that search."),
    "bit(4)": ("B'0110'", "A string of bits of a fixed length."),
    "object": (
        "{a = 1}",
        "An [object](../guides/objects-and-arrays.md) with named values, "
        "which is DYNAMIC, STRICT or IGNORED. A key such as "
        "`o['a']` is read like a column.",
    ),
    "json": ("'[1]'", "A JSON value as text."),
    "jsonb": ("'[1]'", "A JSON value in a normalized form. Unlike an object, it is scanned whole to read one key."),
    "integer[]": ("[1, 2]", "An array. The elements can have any type, and the first index is 1."),
    "geo_point": ("[9.7, 47.4]", "A [geographic point](../guides/geo.md), with the longitude before the latitude."),
    "geo_shape": ("'POINT (9 47)'", "A [geographic shape](../guides/geo.md), written as WKT or GeoJSON."),
    "float_vector(2)": ("[0.5, 1]", "A [vector](../guides/vectors.md) with a fixed number of 32-bit floats."),
    "int4range": ("'[1,4]'", f"A {_RANGES} of `integer` values."),
    "int8range": ("'[1,4]'", "A range of `bigint` values."),
    "numrange": ("'[1.5,4]'", "A range of `numeric` values."),
    "daterange": ("'[2026-01-01,)'", "A range of dates."),
    "tsrange": ("'[2026-01-01,)'", "A range of timestamps without time zone, in milliseconds."),
    "tstzrange": ("'[2026-01-01,)'", "A range of timestamps with time zone, in milliseconds."),
    "oid": ("1259", f"The number of a catalog object, which behaves like an `integer`. {_CATALOGS}"),
    "oidvector": ("[23, 25]", f"A list of OIDs. {_CATALOGS}"),
    "regclass": ("'pg_class'", f"The OID of a relation, which can be written as its name. {_CATALOGS}"),
    "regtype": ("'bigint'", f"The OID of a type, which can be written as its name. {_CATALOGS}"),
    "regproc": ("'abs'", f"The OID of a function, which can be written as its name. {_CATALOGS}"),
}


def find_aliases(written):
    """Return the other names of a type, which may be written with parameters."""
    name = written.partition("(")[0]
    return [other for other, kind in TYPE_NAMES.items() if other != name and kind == TYPE_NAMES.get(name)]


def build_page(session):
    items = format_list(_describe(session, written) for written in TYPES)
    footer = "[CREATE TYPE](statements.md#create-alter-and-drop-type) defines enums and composite types.\n"
    return "\n".join((f"{GENERATED_NOTICE}# Types\n", format_paragraph(INTRODUCTION), items, footer))


def _describe(session, written):
    value, description = TYPES[written]
    aliases = find_aliases(written)
    names = f"`{written}` ({format_names(aliases)})" if aliases else f"`{written}`"
    return f"{names}: {description} {session.format_example(f'CAST({value} AS {written})')}"
