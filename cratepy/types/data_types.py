"""Defines the SQL data types: their names, the ids and OIDs that clients see, and their precedence.

One immutable class represents all types; parameters (length, precision, element, fields) are its attributes. Sources:
CrateDB's data types (HTTP ids, precedence of ``DataTypes``) and PostgreSQL's OIDs.

**SQL values.** Outside Arrow (literals, parameters, single rows, serialized plans), a value is always this Python
object:

  boolean               ``bool``
  byte … bigint         ``int``
  real, double          ``float`` (NaN and ±Infinity allowed)
  numeric               ``str``, a canonical decimal such as ``"-12.50"`` (``decimal.Decimal`` would not
                        survive msgpack; :func:`cratepy.types.values.decimal_of` converts)
  string types          ``str`` (text, varchar, char, ip, uuid, bit, json)
  bytea, time, jsonb    ``str``, as PostgreSQL prints it (:mod:`cratepy.types.canonical_strings`)
  enum, row, range      ``str``, as PostgreSQL prints it (:mod:`cratepy.types.user_type_values`)
  timestamp(tz), date   ``int``: ticks since 1970 (:mod:`cratepy.types.temporal`); a date is a midnight
  interval              ``list`` ``[months, days, ticks]``
  object                ``dict``
  array                 ``list``
  NULL                  ``None``
"""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import Final

import msgspec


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
    #: numeric(p, s); None is unconstrained.
    precision: int | None = None
    scale: int | None = None
    #: numeric without precision: digits and scale of a decimal that holds every value, if known. Users never see this.
    bounds: tuple[int, int] | None = None
    #: array: the type of its elements.
    element: DataType | None = None
    #: object and row: the declared fields, in order.
    fields: tuple[Field, ...] = ()
    #: For an object, ``dynamic``, ``strict``, ``ignored``, or ``any`` (ANY_JSON). For other kinds it is empty or marks
    #: a variant: ``oid`` (integer), ``inet`` (ip), or ``catalog`` (see INT2VECTOR).
    policy: str = ""
    #: Set for enum, composite and range types.
    named: NamedType | None = None

    @property
    def attributes(self) -> tuple[Field, ...]:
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
        if self.policy == "inet":
            return "inet"
        if self.policy == "any":
            return "undefined"
        if self.kind == TypeKind.NUMERIC and self.precision is not None:
            return f"numeric({self.precision},{self.scale})" if self.scale is not None else f"numeric({self.precision})"
        return str(self.kind)

    def field(self, name: str) -> DataType | None:
        """Return the type of an object's declared field, or None."""
        for field in self.fields:
            if field.name == name:
                return field.type
        return None

    @property
    def is_numeric(self) -> bool:
        return self.kind in NUMERIC_KINDS

    @property
    def is_integer(self) -> bool:
        return self.kind in INTEGER_KINDS

    @property
    def is_timestamp(self) -> bool:
        return self.kind in TIMESTAMP_KINDS


class TypeFacts(msgspec.Struct, frozen=True):
    """The identifiers of a kind that clients see: the HTTP type id, and PostgreSQL's OID, array OID, name and byte
    length.
    """

    http_id: int
    oid: int
    array_oid: int
    pg_name: str
    pg_length: int
    #: In an operation, the type with the lower precedence is cast to the higher (CrateDB's DataTypes).
    precedence: int


TYPE_FACTS: Final[dict[TypeKind, TypeFacts]] = {
    TypeKind.UNDEFINED: TypeFacts(0, 705, 705, "unknown", -2, 0),
    TypeKind.CHARACTER: TypeFacts(27, 1042, 1014, "bpchar", -1, 1),
    TypeKind.TEXT: TypeFacts(4, 1043, 1015, "varchar", -1, 2),
    TypeKind.BOOLEAN: TypeFacts(3, 16, 1000, "bool", 1, 4),
    TypeKind.BYTE: TypeFacts(2, 21, 1005, "int2", 2, 5),
    TypeKind.SMALLINT: TypeFacts(8, 21, 1005, "int2", 2, 6),
    TypeKind.TIMETZ: TypeFacts(20, 1266, 1270, "timetz", 12, 7),
    TypeKind.INTEGER: TypeFacts(9, 23, 1007, "int4", 4, 8),
    TypeKind.REGTYPE: TypeFacts(30, 2206, 2211, "regtype", 4, 9),
    TypeKind.REGPROC: TypeFacts(19, 24, 1008, "regproc", 4, 10),
    TypeKind.REGCLASS: TypeFacts(23, 2205, 2210, "regclass", 4, 11),
    TypeKind.INTERVAL: TypeFacts(17, 1186, 1187, "interval", 16, 12),
    TypeKind.DATE: TypeFacts(24, 1082, 1182, "date", 4, 13),
    TypeKind.TIMESTAMPTZ: TypeFacts(11, 1184, 1185, "timestamptz", 8, 14),
    TypeKind.TIMESTAMP: TypeFacts(15, 1114, 1115, "timestamp", 8, 15),
    TypeKind.UUID: TypeFacts(29, 2950, 2951, "uuid", 16, 16),
    TypeKind.BIGINT: TypeFacts(10, 20, 1016, "int8", 8, 17),
    TypeKind.IP: TypeFacts(5, 1043, 1015, "varchar", -1, 18),
    TypeKind.REAL: TypeFacts(7, 700, 1021, "float4", 4, 19),
    TypeKind.DOUBLE: TypeFacts(6, 701, 1022, "float8", 8, 20),
    TypeKind.NUMERIC: TypeFacts(22, 1700, 1231, "numeric", -1, 21),
    TypeKind.ARRAY: TypeFacts(100, 114, 199, "json", -1, 22),
    TypeKind.RECORD: TypeFacts(18, 2249, 2287, "record", -1, 23),
    TypeKind.GEO_POINT: TypeFacts(13, 600, 1017, "point", 16, 24),
    TypeKind.OBJECT: TypeFacts(12, 114, 199, "json", -1, 25),
    TypeKind.JSON: TypeFacts(26, 114, 199, "json", -1, 26),
    TypeKind.GEO_SHAPE: TypeFacts(14, 114, 199, "json", -1, 27),
    TypeKind.FLOAT_VECTOR: TypeFacts(28, 1021, 1021, "_float4", -1, 28),
    TypeKind.BIT: TypeFacts(25, 1560, 1561, "bit", -1, 29),
    TypeKind.OIDVECTOR: TypeFacts(21, 30, 1013, "oidvector", -1, 30),
    # Types that only PostgreSQL has. Over HTTP they get the id of the closest type that CrateDB clients know.
    TypeKind.TIME: TypeFacts(4, 1083, 1183, "time", 8, 3),
    TypeKind.BYTEA: TypeFacts(4, 17, 1001, "bytea", -1, 31),
    TypeKind.JSONB: TypeFacts(26, 3802, 3807, "jsonb", -1, 32),
    TypeKind.ENUM: TypeFacts(4, 3500, 2277, "anyenum", 4, 33),
    TypeKind.RANGE: TypeFacts(4, 3831, 2277, "anyrange", -1, 34),
    TypeKind.COMPOSITE: TypeFacts(4, 2249, 2287, "record", -1, 35),
}

_INET_FACTS: Final = msgspec.structs.replace(TYPE_FACTS[TypeKind.IP], oid=869, array_oid=1041, pg_name="inet")
INTEGER_KINDS: Final = frozenset({TypeKind.BYTE, TypeKind.SMALLINT, TypeKind.INTEGER, TypeKind.BIGINT})
INTEGER_DIGITS: Final = {TypeKind.BYTE: 3, TypeKind.SMALLINT: 5, TypeKind.INTEGER: 10, TypeKind.BIGINT: 19}
#: Digits of the widest decimal that Arrow has (256 bits).
DECIMAL_DIGITS_MAX: Final = 76
NUMERIC_KINDS: Final = INTEGER_KINDS | {TypeKind.REAL, TypeKind.DOUBLE, TypeKind.NUMERIC}
#: Kinds whose equal values have the same string, and whose values sort in the order of their strings.
ORDERED_AS_TEXT: Final = frozenset({TypeKind.UUID, TypeKind.BYTEA, TypeKind.TIME})
#: Kinds defined by labels or other types. Equal values have the same string, but do not sort in string order.
CONSTRUCTED_KINDS: Final = frozenset({TypeKind.ENUM, TypeKind.COMPOSITE, TypeKind.RANGE})
JSON_TEXT_KINDS: Final = frozenset({TypeKind.JSON, TypeKind.JSONB})
TIMESTAMP_KINDS: Final = frozenset({TypeKind.TIMESTAMPTZ, TypeKind.TIMESTAMP})
#: Kinds whose equal values have identical bytes, so no function or hash can distinguish them (unlike 0.0 and -0.0).
IDENTICAL_KINDS: Final = INTEGER_KINDS | TIMESTAMP_KINDS | {TypeKind.BOOLEAN, TypeKind.TEXT, TypeKind.IP, TypeKind.DATE}

UNDEFINED: Final = DataType(TypeKind.UNDEFINED)
#: The type of an undeclared object key whose context gives it no type. It is represented as JSON text like an object,
#: but may be any JSON value, and clients see its type as undefined.
ANY_JSON: Final = DataType(TypeKind.OBJECT, policy="any")
BOOLEAN: Final = DataType(TypeKind.BOOLEAN)
BYTE: Final = DataType(TypeKind.BYTE)
SMALLINT: Final = DataType(TypeKind.SMALLINT)
INTEGER: Final = DataType(TypeKind.INTEGER)
BIGINT: Final = DataType(TypeKind.BIGINT)
#: An integer that differs only in the OID that PostgreSQL clients see. asyncpg reads the catalog with built-in codecs
#: only, and it has array codecs only for oid and text.
OID: Final = DataType(TypeKind.INTEGER, policy="oid")
REAL: Final = DataType(TypeKind.REAL)
DOUBLE: Final = DataType(TypeKind.DOUBLE)
NUMERIC: Final = DataType(TypeKind.NUMERIC)
TEXT: Final = DataType(TypeKind.TEXT)
CHARACTER: Final = DataType(TypeKind.CHARACTER, length=1)
#: Types of PostgreSQL's catalog. They differ from ``character``, ``text`` and ``smallint[]`` in the OID that clients
#: see. A vector is indexed from 0.
CATALOG_CHAR: Final = DataType(TypeKind.CHARACTER, length=1, policy="catalog")
CATALOG_NAME_TYPE: Final = DataType(TypeKind.TEXT, policy="catalog")
INT2VECTOR: Final = DataType(TypeKind.ARRAY, element=SMALLINT, policy="catalog")
TIMESTAMP: Final = DataType(TypeKind.TIMESTAMP)
TIMESTAMPTZ: Final = DataType(TypeKind.TIMESTAMPTZ)
DATE: Final = DataType(TypeKind.DATE)
INTERVAL: Final = DataType(TypeKind.INTERVAL)
TIMETZ: Final = DataType(TypeKind.TIMETZ)
IP: Final = DataType(TypeKind.IP)
UUID: Final = DataType(TypeKind.UUID)
JSON: Final = DataType(TypeKind.JSON)
JSONB: Final = DataType(TypeKind.JSONB)
BYTEA: Final = DataType(TypeKind.BYTEA)
TIME: Final = DataType(TypeKind.TIME)
#: An ``ip`` that PostgreSQL clients see as ``inet``.
INET: Final = DataType(TypeKind.IP, policy="inet")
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

#: The type for each name accepted in SQL. The analyzer adds parameters (``varchar(3)``, ``numeric(5,2)``).
TYPE_NAMES: Final[dict[str, DataType]] = {
    "boolean": BOOLEAN, "bool": BOOLEAN,
    "byte": BYTE, "char": CHARACTER, "\"char\"": CHARACTER, "character": CHARACTER, "bpchar": CHARACTER,
    "smallint": SMALLINT, "short": SMALLINT, "int2": SMALLINT,
    "integer": INTEGER, "int": INTEGER, "int4": INTEGER, "oid": OID,
    "bigint": BIGINT, "long": BIGINT, "int8": BIGINT,
    "real": REAL, "float": REAL, "float4": REAL,
    "double precision": DOUBLE, "double": DOUBLE, "float8": DOUBLE,
    "numeric": NUMERIC, "decimal": NUMERIC,
    "text": TEXT, "string": TEXT, "varchar": TEXT, "character varying": TEXT, "name": TEXT,
    "timestamp": TIMESTAMP, "timestamp without time zone": TIMESTAMP,
    "timestamptz": TIMESTAMPTZ, "timestamp with time zone": TIMESTAMPTZ,
    "date": DATE, "interval": INTERVAL,
    "timetz": TIMETZ, "time with time zone": TIMETZ,
    "ip": IP, "uuid": UUID, "json": JSON,
    "inet": INET, "jsonb": JSONB, "bytea": BYTEA, "time": TIME, "time without time zone": TIME,
    "object": OBJECT, "geo_point": GEO_POINT, "geo_shape": GEO_SHAPE,
    "regclass": REGCLASS, "regproc": REGPROC, "regprocedure": REGPROC, "regoper": REGPROC, "regoperator": REGPROC,
    "regtype": REGTYPE, "oidvector": OIDVECTOR, "undefined": UNDEFINED, "unknown": UNDEFINED,
    "bit": DataType(TypeKind.BIT, length=1), "float_vector": DataType(TypeKind.FLOAT_VECTOR),
    **RANGES,
}  # fmt: skip


def array_of(element: DataType) -> DataType:
    return DataType(TypeKind.ARRAY, element=element)


def row_of(types: Iterable[DataType]) -> DataType:
    """Return the anonymous composite type of ``ROW(…)`` with these attribute types."""
    attributes = tuple(Field(f"f{number}", kind) for number, kind in enumerate(types, 1))
    return DataType(TypeKind.COMPOSITE, named=NamedType("pg_catalog", "record", RECORD_OID, attributes=attributes))


def is_anonymous(data_type: DataType) -> bool:
    """Return True if this is the unnamed composite type of a ``ROW(…)`` expression."""
    return data_type.named is not None and data_type.named.oid == RECORD_OID


def innermost(data_type: DataType) -> DataType:
    """Return the element type of an array of any depth, or the type itself if it is not an array."""
    while data_type.element is not None:
        data_type = data_type.element
    return data_type


def is_undetermined(data_type: DataType) -> bool:
    """Return True if the type, or its element type, is still undefined, as for a column that has only
    ever held ``[]``.
    """
    while data_type.element is not None:
        data_type = data_type.element
    return data_type.kind == TypeKind.UNDEFINED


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
    """Return the type without the known digit bounds of a numeric (or array of numerics), so it holds values of any
    size.
    """
    if data_type.element is not None:
        return array_of(unbounded(data_type.element))
    return NUMERIC if data_type.bounds is not None else data_type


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


def stored_common_type(left: DataType, right: DataType) -> DataType:
    """Return the type for a new column that receives values of both types.

    This is their common type, except that very large integers mixed with fractions become double precision.
    """
    common = common_type(left, right)
    return DOUBLE if common.kind == TypeKind.NUMERIC and common.precision is None else common


def varchar(length: int) -> DataType:
    return DataType(TypeKind.TEXT, length=length)


def object_of(fields: tuple[Field, ...], policy: str = "dynamic") -> DataType:
    return DataType(TypeKind.OBJECT, fields=fields, policy=policy)


def type_facts(data_type: DataType) -> TypeFacts:
    """Return the HTTP id, the PostgreSQL OIDs and the precedence of a type."""
    if data_type.policy == "inet":
        return _INET_FACTS
    if (named := data_type.named) is not None and named.oid != RECORD_OID:
        return msgspec.structs.replace(
            TYPE_FACTS[data_type.kind], oid=named.oid, array_oid=named.oid + 1, pg_name=named.name
        )
    return TYPE_FACTS[TypeKind.UNDEFINED if data_type == ANY_JSON else data_type.kind]


def http_type_id(data_type: DataType) -> int | list[object]:
    """Return the type's id in ``col_types`` of an HTTP reply: a number, or ``[100, inner]`` for an array."""
    if data_type.kind == TypeKind.ARRAY:
        assert data_type.element is not None
        return [100, http_type_id(data_type.element)]
    return type_facts(data_type).http_id


_CATALOG_OIDS: Final = {TypeKind.CHARACTER: (18, 1002), TypeKind.TEXT: (19, 1003), TypeKind.ARRAY: (22, 1006)}
_OID_OID: Final = 26
_OID_ARRAY_OID: Final = 1028
_TEXT_ARRAY_OID: Final = 1009


def type_oid(data_type: DataType) -> int:
    """Return the type's PostgreSQL OID. Nested arrays and arrays of objects are json, as in CrateDB.

    An array of text is ``_text`` (CrateDB uses ``_fit_varchar``): every client has a codec for it, and asyncpg has no
    other.
    """
    if data_type.policy == "catalog":
        return _CATALOG_OIDS[data_type.kind][0]
    if data_type.kind == TypeKind.ARRAY:
        assert data_type.element is not None
        element = data_type.element
        if element.kind in (TypeKind.ARRAY, TypeKind.OBJECT, TypeKind.GEO_SHAPE):
            return 199 if element.kind == TypeKind.OBJECT else 114
        if element == OID:
            return _OID_ARRAY_OID
        if element.policy == "catalog":
            return _CATALOG_OIDS[element.kind][1]
        if element == TEXT:
            return _TEXT_ARRAY_OID
        return type_facts(element).array_oid
    if data_type == OID:
        return _OID_OID
    return type_facts(data_type).oid


def common_type(left: DataType, right: DataType) -> DataType:
    """Return the type to which both operands of an operation are cast: the one with the higher precedence.

    The analyzer decides whether that cast is allowed. Arrays combine element-wise. Objects keep the left type's fields,
    promoted if both sides are numbers, and add the right type's fields.
    """
    if left == right or right.kind == TypeKind.UNDEFINED or right == ANY_JSON:
        return left if left.kind != TypeKind.UNDEFINED else right
    if left.kind == TypeKind.UNDEFINED or left == ANY_JSON:
        return right
    if left.kind == TypeKind.ARRAY and right.kind == TypeKind.ARRAY:
        assert left.element is not None
        assert right.element is not None
        return array_of(common_type(left.element, right.element))
    if left.kind == right.kind:
        if left.kind == TypeKind.NUMERIC:
            return _common_numeric(left, right)
        if left.kind == TypeKind.OBJECT:
            types = {field.name: field.type for field in left.fields}
            for field in right.fields:
                types[field.name] = _common_key_type(types.get(field.name, field.type), field.type)
            return object_of(tuple(Field(name, kind) for name, kind in types.items()), left.policy)
        if is_anonymous(left) and is_anonymous(right) and len(left.attributes) == len(right.attributes):
            return row_of(common_type(a.type, b.type) for a, b in zip(left.attributes, right.attributes, strict=True))
        if left.named is not None:
            return right if is_anonymous(left) else left
        if left.kind == TypeKind.IP:
            return left
        if left.length is None or right.length is None or left.kind == TypeKind.BIT:
            return DataType(left.kind)  # Bit strings are never padded.
        return left if left.length >= right.length else right
    higher = left if TYPE_FACTS[left.kind].precedence > TYPE_FACTS[right.kind].precedence else right
    if higher.kind == TypeKind.NUMERIC and left.is_numeric and right.is_numeric:
        return _common_numeric(left, right)
    return higher


def _common_key_type(left: DataType, right: DataType) -> DataType:
    """Return the common type of a key that two object types both have. Numbers are promoted, so no fraction is lost."""
    if left.element is not None and right.element is not None:
        return array_of(_common_key_type(left.element, right.element))
    if left.kind == right.kind == TypeKind.OBJECT or (left.is_numeric and right.is_numeric):
        return common_type(left, right)
    # A string mixed with a number or a boolean: each object keeps its own JSON value.
    are_scalars = all(one.is_numeric or one.kind in (TypeKind.TEXT, TypeKind.BOOLEAN) for one in (left, right))
    return UNDEFINED if are_scalars and left.kind != right.kind else left


def _common_numeric(left: DataType, right: DataType) -> DataType:
    """Return a numeric type that holds the values of both types exactly."""
    first, second = decimal_digits(left), decimal_digits(right)
    if first is None or second is None:
        return NUMERIC
    scale = max(first[1], second[1])
    digits = max(first[0] - first[1], second[0] - second[1]) + scale
    # Prefer a column's declared type to one that only has bounds: a column without a cast can be used for lookups.
    fitting = [
        one for one, known in ((left, first), (right, second)) if known == (digits, scale) and not one.is_integer
    ]
    return min(fitting, key=lambda one: one.precision is None, default=bounded_numeric(digits, scale))
