"""Defines the record that describes one SQL type. :mod:`cratepy.types.registry` holds one for each type."""

from __future__ import annotations

import builtins
import enum
from collections.abc import Callable, Set
from typing import Any, Final, NamedTuple

import msgspec
import pyarrow as pa

from cratepy.types.array_casts import Kernel
from cratepy.types.canonical_strings import json_text
from cratepy.types.data_types import DataType, TypeKind


class PostgresType(NamedTuple):
    """The row of pg_type under which PostgreSQL clients see a type. ``length`` is negative if it varies."""

    name: str
    oid: int
    array_oid: int
    length: int


class ArrowForm(NamedTuple):
    """The Arrow type of a SQL type, and the conversions that it needs. ``pa.string()`` stands for any string type."""

    type: pa.DataType
    #: Converts SQL values, with NULLs, to the objects that ``pa.array`` takes. None if they are the same.
    to_objects: Callable[[list[Any]], list[Any]] | None = None
    #: Converts an array to SQL values. None if ``to_pylist`` does that.
    to_values: Callable[[Any], list[Any]] | None = None


#: The SQL value is a string.
STRING: Final = ArrowForm(pa.string())
#: The string is the JSON encoding of the SQL value.
JSON_STRING: Final = ArrowForm(
    pa.string(),
    lambda values: [None if value is None else json_text(value) for value in values],
    lambda array: [None if text is None else msgspec.json.decode(text) for text in array.to_pylist()],
)


class Codec(NamedTuple):
    """Converts a non-NULL value to and from PostgreSQL's text and binary formats. Invalid input raises ValueError."""

    format: Callable[[Any], bytes]
    #: None for a vector, which arrives as an array.
    decode: Callable[[bytes], Any] | None
    encode: Callable[[Any], bytes]
    #: Reads the text of a parameter, if that has spellings which a cast lacks. None if the cast reads it.
    parse: Callable[[str], Any] | None = None
    #: The array form of ``format``. It gives NULL for the values that it leaves to ``format``, or None for all.
    format_array: Callable[[pa.Array], pa.Array | None] | None = None
    #: The bytes of both formats are those of the value's string in Arrow.
    is_verbatim: bool = False


class NumberForm(NamedTuple):
    """The binary format of a type whose values are sent as one number each, for whole columns."""

    dtype: str
    #: Converts an Arrow array to NumPy numbers, with any number for a NULL.
    encode: Callable[[pa.Array], Any] = lambda array: array.fill_null(0).to_numpy()
    #: Converts NumPy numbers to SQL values, or gives None if they have to be decoded one by one.
    decode: Callable[[Any], Any] = lambda numbers: numbers
    #: False if parameters are always decoded one by one.
    is_read_by_column: bool = True


class ExportForm(NamedTuple):
    """The Arrow type in which values leave the database, and the conversions that it needs beyond Arrow's cast."""

    type: pa.DataType
    #: Converts a SQL value to the object that ``pa.array`` takes.
    convert: Callable[[Any], Any] | None = None
    convert_array: Kernel | None = None


class CastRule(enum.Enum):
    """When a cast is allowed: never, only if it is written, or also where the context needs it."""

    NEVER = enum.auto()
    EXPLICIT = enum.auto()
    IMPLICIT = enum.auto()


class TypeDefinition(msgspec.Struct, frozen=True, kw_only=True):
    """Everything that differs between SQL types, apart from their functions and operators."""

    #: The type that ``names`` stand for when they have no parameters.
    type: DataType
    #: The names that SQL accepts for the type.
    names: tuple[str, ...]
    #: In an operation, the type with the lower precedence is cast to the higher (CrateDB's ``DataTypes``).
    precedence: int
    #: The id in ``col_types`` of an HTTP reply. A type that CrateDB lacks has the id of the closest one that it has.
    http_id: int
    postgres: PostgresType
    #: A parameter that is declared with this OID gets this type. False if the OID is borrowed or a pseudo-type's.
    owns_oid: bool = True
    is_storable: bool = True

    #: None if it depends on the parameters of the type (:mod:`cratepy.types.arrow`).
    arrow: ArrowForm | None
    #: None if values consist of values of other types, which ``protocols.postgres`` frames.
    codec: Codec | None
    number: NumberForm | None = None
    #: The forms in Arrow results and in Parquet files with ``native_types``. None if that is the stored form.
    in_results: ExportForm | None = None
    in_parquet: ExportForm | None = None
    #: Prepares a value for orjson, for an HTTP reply. None if the value needs no change.
    to_json: Callable[[Any], Any] | None = None
    #: The array form of ``to_json``, which returns a list. None if the values are converted one by one.
    column_to_json: Callable[[pa.Array], list[Any]] | None = None

    #: Returns a key that Python compares as SQL compares the value. None if the value is such a key.
    sort_key: Callable[[Any], Any] | None = None
    #: Equal values have the same string, and values sort in the order of their strings. The type can then be compared,
    #: grouped, joined and used as a key without code of its own.
    is_ordered_as_text: bool = False

    #: Casts a non-NULL value to this type, given the source and the target type. None if :mod:`cratepy.types.casts`
    #: does it, because it needs other casts or the catalog.
    cast: Callable[[Any, DataType, DataType], Any] | None
    #: Returns the array form of the cast for a source and a target type, or None (:mod:`cratepy.types.array_casts`).
    find_array_cast: Callable[[DataType, DataType], Kernel | None] = lambda _source, _target: None
    #: The Python types whose values an Arrow array of this type either takes as they are or refuses.
    value_types: Set[builtins.type] = frozenset()
    #: Returns the JSON value that stands for a value in objects and documents. None if that is the value itself.
    to_document: Callable[[Any, DataType], Any] | None = None
    #: Formats a value for a cast to text. None for a string, a number, a boolean, a list and a dict as such.
    to_text: Callable[[Any], str] | None = None
    cast_from_text: CastRule
    cast_to_text: CastRule
    #: The other kinds to which the type can be cast implicitly, and those to which only a written cast leads.
    implicit_targets: Set[TypeKind] = frozenset()
    explicit_targets: Set[TypeKind] = frozenset()
