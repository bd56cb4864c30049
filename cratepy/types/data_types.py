"""Defines the kinds of SQL types, and the class that represents a type with its parameters.

One immutable class represents all types; parameters (length, precision, element, fields) are its attributes. How the
values of each kind are parsed, sent, cast and sorted is in :mod:`cratepy.types.registry`.

**SQL values.** Outside Arrow (literals, parameters, single rows, serialized plans), a value is always this Python
object:

  boolean               ``bool``
  byte … bigint         ``int``
  real, double          ``float`` (NaN and ±Infinity allowed)
  numeric               ``str``, a canonical decimal such as ``"-12.50"`` (``decimal.Decimal`` would not
                        survive msgpack; :func:`cratepy.types.values.decimal_of` converts)
  string types          ``str`` (text, varchar, char, ip, uuid, bit, json)
  bytea, time, jsonb    ``str``, as PostgreSQL prints it (:mod:`cratepy.types.canonical_strings`)
  tsvector, tsquery     ``str``, as PostgreSQL prints it (:mod:`cratepy.types.text_vectors`, ``text_queries``)
  regconfig             ``str``, the name of a configuration of text search
  enum, row, range      ``str``, as PostgreSQL prints it (:mod:`cratepy.types.user_type_values`)
  timestamp(tz), date   ``int``: ticks of ``DataType.unit`` since 1970; a date is a midnight
  interval              ``list``, which :mod:`cratepy.types.intervals` packs and unpacks
  object                ``dict``
  array                 ``list``
  NULL                  ``None``
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import Final

import msgspec

from cratepy.types.temporal import MICROS, MILLIS, TimeUnit


class TypeKind(enum.StrEnum):
    """A SQL type without its parameters. The values are stored on disk and sent between nodes, so they never change."""

    UNDEFINED = "undefined"
    CHARACTER = "character"
    TEXT = "text"
    BOOLEAN = "boolean"
    BYTE = "byte"
    SMALLINT = "smallint"
    TIMETZ = "time with time zone"
    INTEGER = "integer"
    REGTYPE = "regtype"
    REGPROC = "regproc"
    REGCLASS = "regclass"
    INTERVAL = "interval"
    DATE = "date"
    TIMESTAMPTZ = "timestamp with time zone"
    TIMESTAMP = "timestamp without time zone"
    UUID = "uuid"
    BIGINT = "bigint"
    IP = "ip"
    REAL = "real"
    DOUBLE = "double precision"
    NUMERIC = "numeric"
    ARRAY = "array"
    RECORD = "record"
    GEO_POINT = "geo_point"
    OBJECT = "object"
    JSON = "json"
    GEO_SHAPE = "geo_shape"
    FLOAT_VECTOR = "float_vector"
    BIT = "bit"
    OIDVECTOR = "oidvector"
    TIME = "time without time zone"
    BYTEA = "bytea"
    JSONB = "jsonb"
    ENUM = "enum"
    RANGE = "range"
    COMPOSITE = "composite"
    TSVECTOR = "tsvector"
    TSQUERY = "tsquery"
    REGCONFIG = "regconfig"


#: The values of ``DataType.policy`` that mark a variant of a kind. They are stored on disk, so they never change.
_OID_VARIANT, _INET_VARIANT, _CATALOG_VARIANT, _ANY_VARIANT = "oid", "inet", "catalog", "any"
_VARCHAR_VARIANT = "varchar"


class Field(msgspec.Struct, frozen=True, gc=False):
    """A named field of an object or row type."""

    name: str
    type: DataType


class NamedType(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """The name and definition of an enum, composite or range type. The oid of its array type is ``oid + 1``."""

    schema: str
    name: str
    oid: int
    #: The labels of an enum, in sort order.
    labels: tuple[str, ...] = ()
    #: The attributes of a composite type, or the two bounds of a range.
    attributes: tuple[Field, ...] = ()


class DataType(msgspec.Struct, frozen=True, gc=False, omit_defaults=True):
    """A SQL type. Compare with ``==``; ``kind`` is the type without its parameters."""

    kind: TypeKind
    #: varchar(n), char(n), bit(n): characters or bits; None is unbounded.
    length: int | None = None
    #: numeric(p, s), where None is unconstrained; and timestamp(p), where None is milliseconds.
    precision: int | None = None
    scale: int | None = None
    #: numeric without precision: digits and scale of a decimal that holds every value, if known. Users never see this.
    bounds: tuple[int, int] | None = None
    #: array: the type of its elements.
    element: DataType | None = None
    #: object and row: the declared fields, in order.
    fields: tuple[Field, ...] = ()
    #: For an object, ``dynamic``, ``strict`` or ``ignored``. It also marks the variants of a kind that have their own
    #: definition in the registry: OID, INET, ANY_JSON and the types of PostgreSQL's catalog.
    policy: str = ""
    #: Set for enum, composite and range types.
    named: NamedType | None = None
    #: numeric without precision: the least digits after the point with which other numbers and zero are written. Only
    #: the columns of a result have it (:mod:`cratepy.types.display_scales`).
    display_scale: tuple[int, int] | None = None

    @property
    def attributes(self) -> tuple[Field, ...]:
        """Return the attributes of a named type such as a composite type, or an empty tuple."""
        return () if self.named is None else self.named.attributes

    @property
    def name(self) -> str:
        """The name as CrateDB prints it: ``integer``, ``text``, ``numeric(10,2)``, ``integer_array``."""
        if self.kind == TypeKind.ARRAY:
            assert self.element is not None
            return f"{self.element.name}_array"
        if self.kind == TypeKind.TEXT and self.length is not None:
            return f"varchar({self.length})"
        if self.kind in (TypeKind.CHARACTER, TypeKind.BIT) and self.length is not None:
            return f"{self.kind}({self.length})"
        if self.named is not None:
            return self.named.name
        if self.policy in (_INET_VARIANT, _VARCHAR_VARIANT):
            return self.policy
        if self.is_any_json:
            return "undefined"
        if self.kind == TypeKind.NUMERIC and self.precision is not None:
            return f"numeric({self.precision},{self.scale})" if self.scale is not None else f"numeric({self.precision})"
        if self.has_micros:
            return self.kind.replace("timestamp", f"timestamp({self.precision})")
        return str(self.kind)

    def field(self, name: str) -> DataType | None:
        """Return the type of an object's declared field, or None."""
        for field in self.fields:
            if field.name == name:
                return field.type
        return None

    @property
    def is_any_json(self) -> bool:
        """True for ANY_JSON, whose values may be any JSON value."""
        return self.policy == _ANY_VARIANT

    @property
    def has_untyped_keys(self) -> bool:
        """True for an object whose undeclared keys may hold values of any type."""
        return self.policy in ("ignored", _ANY_VARIANT)

    @property
    def is_numeric(self) -> bool:
        """Return True for any number type, not only NUMERIC."""
        return self.kind in NUMERIC_KINDS

    @property
    def is_integer(self) -> bool:
        return self.kind in INTEGER_KINDS

    @property
    def is_timestamp(self) -> bool:
        return self.kind in TIMESTAMP_KINDS

    @property
    def has_micros(self) -> bool:
        """True for a timestamp type that has a precision, with or without a zone. Its values count microseconds."""
        return self.precision is not None and self.kind in TIMESTAMP_KINDS

    @property
    def second_digits(self) -> int:
        """The number of digits after the point in the seconds of a timestamp."""
        return MILLIS.digits if self.precision is None else self.precision

    @property
    def unit(self) -> TimeUnit:
        """The unit in which a timestamp or date counts. It is MILLIS for any other type, such as a number."""
        return MICROS if self.precision is not None and self.kind in TIMESTAMP_KINDS else MILLIS


INTEGER_KINDS: Final = frozenset({TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER, TypeKind.BIGINT})
INTEGER_DIGITS: Final = {TypeKind.BYTE: 3, TypeKind.SMALLINT: 5, TypeKind.INTEGER: 10, TypeKind.BIGINT: 19}
#: Digits of the widest decimal that Arrow has (256 bits).
DECIMAL_DIGITS_MAX: Final = 76
FLOAT_KINDS: Final = frozenset({TypeKind.REAL, TypeKind.DOUBLE})
NUMERIC_KINDS: Final = INTEGER_KINDS | FLOAT_KINDS | {TypeKind.NUMERIC}
CHARACTER_KINDS: Final = frozenset({TypeKind.TEXT, TypeKind.CHARACTER})
#: Kinds whose values are oids of PostgreSQL's catalog, and are written as names.
CATALOG_ID_KINDS: Final = frozenset({TypeKind.REGCLASS, TypeKind.REGPROC, TypeKind.REGTYPE})
#: Kinds defined by labels or other types. Equal values have the same string, but do not sort in string order.
CONSTRUCTED_KINDS: Final = frozenset({TypeKind.ENUM, TypeKind.COMPOSITE, TypeKind.RANGE})
TEXT_SEARCH_KINDS: Final = frozenset({TypeKind.TSVECTOR, TypeKind.TSQUERY, TypeKind.REGCONFIG})
JSON_TEXT_KINDS: Final = frozenset({TypeKind.JSON, TypeKind.JSONB})
TIMESTAMP_KINDS: Final = frozenset({TypeKind.TIMESTAMPTZ, TypeKind.TIMESTAMP})
#: Kinds whose values are ticks since 1970.
DATETIME_KINDS: Final = TIMESTAMP_KINDS | {TypeKind.DATE}
#: Kinds whose equal values have identical bytes, so no function or hash can distinguish them (unlike 0.0 and -0.0).
IDENTICAL_KINDS: Final = INTEGER_KINDS | TIMESTAMP_KINDS | {TypeKind.BOOLEAN, TypeKind.TEXT, TypeKind.IP, TypeKind.DATE}

UNDEFINED: Final = DataType(TypeKind.UNDEFINED)
#: The type of an undeclared object key whose context gives it no type. It is represented as JSON text like an object,
#: but may be any JSON value, and clients see its type as undefined.
ANY_JSON: Final = DataType(TypeKind.OBJECT, policy=_ANY_VARIANT)
#: What a client declares for a parameter whose JSON values are numbers mixed with strings. It is still untyped.
MIXED_NUMBERS: Final = DataType(TypeKind.UNDEFINED, policy="mixed")
BOOLEAN: Final = DataType(TypeKind.BOOLEAN)
BYTE: Final = DataType(TypeKind.BYTE)
SMALLINT: Final = DataType(TypeKind.SMALLINT)
INTEGER: Final = DataType(TypeKind.INTEGER)
BIGINT: Final = DataType(TypeKind.BIGINT)
#: An integer that differs only in the OID that PostgreSQL clients see. asyncpg reads the catalog with built-in codecs
#: only, and it has array codecs only for oid and text.
OID: Final = DataType(TypeKind.INTEGER, policy=_OID_VARIANT)
REAL: Final = DataType(TypeKind.REAL)
DOUBLE: Final = DataType(TypeKind.DOUBLE)
NUMERIC: Final = DataType(TypeKind.NUMERIC)
TEXT: Final = DataType(TypeKind.TEXT)
#: How the catalogs describe a column that was declared as ``varchar`` without a length. No value has this type.
VARCHAR: Final = DataType(TypeKind.TEXT, policy=_VARCHAR_VARIANT)
CHARACTER: Final = DataType(TypeKind.CHARACTER, length=1)
#: PostgreSQL's ``character`` without a length, whose values keep their trailing spaces. No column of a table has it.
BPCHAR: Final = DataType(TypeKind.CHARACTER)
#: Types of PostgreSQL's catalog. They differ from ``character``, ``text`` and ``smallint[]`` in the OID that clients
#: see. A vector is indexed from 0.
CATALOG_CHAR: Final = DataType(TypeKind.CHARACTER, length=1, policy=_CATALOG_VARIANT)
CATALOG_NAME_TYPE: Final = DataType(TypeKind.TEXT, policy=_CATALOG_VARIANT)
INT2VECTOR: Final = DataType(TypeKind.ARRAY, element=SMALLINT, policy=_CATALOG_VARIANT)
TIMESTAMP: Final = DataType(TypeKind.TIMESTAMP)
TIMESTAMPTZ: Final = DataType(TypeKind.TIMESTAMPTZ)
TIMESTAMP_MICROS: Final = DataType(TypeKind.TIMESTAMP, precision=MICROS.digits)
TIMESTAMPTZ_MICROS: Final = DataType(TypeKind.TIMESTAMPTZ, precision=MICROS.digits)
DATE: Final = DataType(TypeKind.DATE)
INTERVAL: Final = DataType(TypeKind.INTERVAL)
TIMETZ: Final = DataType(TypeKind.TIMETZ)
IP: Final = DataType(TypeKind.IP)
UUID: Final = DataType(TypeKind.UUID)
JSON: Final = DataType(TypeKind.JSON)
JSONB: Final = DataType(TypeKind.JSONB)
BYTEA: Final = DataType(TypeKind.BYTEA)
TIME: Final = DataType(TypeKind.TIME)
TSVECTOR: Final = DataType(TypeKind.TSVECTOR)
TSQUERY: Final = DataType(TypeKind.TSQUERY)
REGCONFIG: Final = DataType(TypeKind.REGCONFIG)
#: An ``ip`` that PostgreSQL clients see as ``inet``.
INET: Final = DataType(TypeKind.IP, policy=_INET_VARIANT)
REGCLASS: Final = DataType(TypeKind.REGCLASS)
REGPROC: Final = DataType(TypeKind.REGPROC)
REGTYPE: Final = DataType(TypeKind.REGTYPE)
OIDVECTOR: Final = DataType(TypeKind.OIDVECTOR)
GEO_POINT: Final = DataType(TypeKind.GEO_POINT)
GEO_SHAPE: Final = DataType(TypeKind.GEO_SHAPE)
OBJECT: Final = DataType(TypeKind.OBJECT, policy="dynamic")

RECORD_OID: Final = 2249
RANGES: Final = {
    name: DataType(
        TypeKind.RANGE, named=NamedType("pg_catalog", name, oid, attributes=(Field("lower", of), Field("upper", of)))
    )
    for name, oid, of in (
        ("int4range", 3904, INTEGER),
        ("numrange", 3906, NUMERIC),
        ("tsrange", 3908, TIMESTAMP),
        ("tstzrange", 3910, TIMESTAMPTZ),
        ("daterange", 3912, DATE),
        ("int8range", 3926, BIGINT),
    )
}


def array_of(element: DataType) -> DataType:
    return DataType(TypeKind.ARRAY, element=element)


def row_of(types: Iterable[DataType]) -> DataType:
    """Return the anonymous composite type of ``ROW(…)`` with these attribute types."""
    attributes = tuple(Field(f"f{number}", kind) for number, kind in enumerate(types, 1))
    return DataType(TypeKind.COMPOSITE, named=NamedType("pg_catalog", "record", RECORD_OID, attributes=attributes))


def is_anonymous(data_type: DataType) -> bool:
    """Return True if this is the unnamed composite type of a ``ROW(…)`` expression."""
    return data_type.named is not None and data_type.named.oid == RECORD_OID


def with_element(data_type: DataType, element: DataType) -> DataType:
    """Return the type with its innermost element type replaced. For a scalar type, return ``element``."""
    return element if data_type.element is None else array_of(with_element(data_type.element, element))


def innermost(data_type: DataType) -> DataType:
    """Return the element type of an array of any depth, or the type itself if it is not an array."""
    while data_type.element is not None:
        data_type = data_type.element
    return data_type


def with_micros(data_type: DataType) -> DataType:
    """Return a timestamp type, or an array of one, with all six digits. Other types are returned unchanged."""
    if data_type.is_timestamp:
        return TIMESTAMP_MICROS if data_type.kind == TypeKind.TIMESTAMP else TIMESTAMPTZ_MICROS
    if data_type.element is not None and innermost(data_type).is_timestamp:
        return array_of(with_micros(data_type.element))
    return data_type


def with_millis(data_type: DataType) -> DataType:
    """Return the type with every timestamp in it, also in arrays and objects, in milliseconds."""
    if data_type.element is not None:
        return msgspec.structs.replace(data_type, element=with_millis(data_type.element))
    if data_type.has_micros:
        return DataType(data_type.kind)
    fields = tuple(Field(field.name, with_millis(field.type)) for field in data_type.fields)
    return msgspec.structs.replace(data_type, fields=fields)


def is_undetermined(data_type: DataType) -> bool:
    """Return True if the type, or its element type, is still undefined, as for a column that has only
    ever held ``[]``.
    """
    return innermost(data_type).kind == TypeKind.UNDEFINED


def numeric(precision: int, scale: int = 0) -> DataType:
    return DataType(TypeKind.NUMERIC, precision=precision, scale=scale)


def bounded_numeric(digits: int, scale: int) -> DataType:
    """Return an unconstrained numeric type whose values are known to fit ``digits`` and ``scale``.

    If no Arrow decimal is that wide, the result is the numeric of unlimited size.
    """
    digits = max(digits, scale, 1)
    return DataType(TypeKind.NUMERIC, bounds=(digits, scale)) if digits <= DECIMAL_DIGITS_MAX else NUMERIC


def numeric_of(text: str) -> DataType:
    """Return the unconstrained numeric type with just enough digits for this canonical decimal string."""
    whole, _, fraction = text.removeprefix("-").partition(".")
    return bounded_numeric(len(whole.lstrip("0")) + len(fraction), len(fraction))


def unbounded(data_type: DataType) -> DataType:
    """Return a numeric type, or an array of it, without the digit bounds that were inferred for its values.

    A declared precision and scale are kept, and other types are returned unchanged.
    """
    if data_type.element is not None:
        return array_of(unbounded(data_type.element))
    return NUMERIC if data_type.bounds is not None or data_type.display_scale is not None else data_type


def decimal_digits(data_type: DataType) -> tuple[int, int] | None:
    """Return the (digits, scale) of a decimal that holds every value of an integer or numeric type, or
    None if unknown.
    """
    if data_type.kind in INTEGER_DIGITS:
        return INTEGER_DIGITS[data_type.kind], 0
    if data_type.kind != TypeKind.NUMERIC:
        return None
    return data_type.bounds if data_type.precision is None else (data_type.precision, data_type.scale or 0)


#: The column type for integers beyond 64 bits.
LONG_INTEGER: Final = numeric(38)


def varchar(length: int) -> DataType:
    return DataType(TypeKind.TEXT, length=length)


def object_of(fields: tuple[Field, ...], policy: str = "dynamic") -> DataType:
    return DataType(TypeKind.OBJECT, fields=fields, policy=policy)
