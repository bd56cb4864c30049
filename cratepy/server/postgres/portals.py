"""Defines the prepared statements and portals of a PostgreSQL session.

A prepared statement keeps its plan until the cluster state or the session's view changes. It also caches its parameter
decoders and row encoders, so that a repeated Bind/Execute does not select them again.

Start at ``PreparedStatement.prepare``. A client relies on the types that were *described* to it, even after the plan
has changed. If a column is added to ``t``, a prepared ``SELECT * FROM t`` therefore fails, as in PostgreSQL.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from decimal import Decimal
from functools import partial
from typing import Any, Final

import msgspec
import pyarrow as pa

from cratepy.errors import ConversionError, ProtocolViolation, UnsupportedFeature
from cratepy.execution.results import Result
from cratepy.functions.exact_values import ValueChanged, keep_value, read_text
from cratepy.functions.scalar.operators import array_depth
from cratepy.model.catalog.inferred_types import is_widening
from cratepy.model.catalog.stored_compatibility import is_postgres_sql
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import CompiledStatement
from cratepy.model.plan.relations import OutputColumn
from cratepy.model.settings.client_encodings import Encoding
from cratepy.protocols.postgres.binary import to_result_type
from cratepy.protocols.postgres.encoder import column_formats
from cratepy.protocols.postgres.infinite_times import REPLACED_INFINITY, replace_infinities
from cratepy.protocols.postgres.messages import Bind
from cratepy.protocols.postgres.oids import UNSPECIFIED_OIDS, parameter_type
from cratepy.protocols.postgres.parameters import (
    ColumnDecoder,
    Decoder,
    column_decoder,
    count_dimensions,
    decode_column_in_zone,
    decode_in_zone,
    decode_non_finite_numeric,
    decode_spelled,
    decode_spelled_column,
    is_non_finite_numeric,
    is_vectorized_column,
    parameter_decoder,
    reads_local_times,
)
from cratepy.protocols.postgres.repeated_binds import RepeatedColumn
from cratepy.protocols.postgres.rows import RowEncoder
from cratepy.protocols.postgres.styles import Styles, described_oid
from cratepy.protocols.postgres.transcoding import Converter, value_converter
from cratepy.resources.work_budget import spend_work
from cratepy.server.postgres.cut_keys import has_finer_parameters, list_binary_bounds
from cratepy.server.postgres.parameter_losses import find_parameter_loss
from cratepy.sql.analyze.expression.coercion import deepen_array
from cratepy.statements.client_memory import KeptMemory
from cratepy.statements.session.session import Session
from cratepy.types.casts import cast_json_value
from cratepy.types.data_types import (
    BYTEA,
    DATETIME_KINDS,
    DOUBLE,
    NUMERIC_KINDS,
    OBJECT,
    TEXT,
    TIMESTAMP_KINDS,
    DataType,
    TypeKind,
    array_of,
    innermost,
    is_undetermined,
    with_element,
    with_micros,
)
from cratepy.types.digit_times import holds_times
from cratepy.types.numeric_keys import quote_long_numbers, restore_from_text
from cratepy.types.registry import type_oid

#: A parameter that is declared with one of these types is decoded as the type that the statement needs instead.
_READ_AS_USED: Final = (OBJECT, BYTEA, array_of(BYTEA))
#: The kinds whose normal decoders would alter a string by dropping leading zeros, trailing digits, or a time or offset.
_READ_RAW: Final = NUMERIC_KINDS | TIMESTAMP_KINDS | {TypeKind.DATE, TypeKind.BOOLEAN}
#: The rough time in nanoseconds for decoding a byte of a parameter.
_DECODED_BYTE_NS: Final = 32


def decode_parameters(decoders: Sequence[Decoder], values: Sequence[bytes | None]) -> list[object]:
    """Decode the raw parameters of a Bind message, one decoder per value.

    NULLs stay None, and decoder errors propagate.
    """
    spend_work(_DECODED_BYTE_NS * sum(map(len, filter(None, values))))
    return [None if value is None else decode(value) for decode, value in zip(decoders, values, strict=True)]


def count_parameter_bytes(bind: Bind) -> int:
    """Return the bytes of the parameters of a Bind message."""
    return sum(map(len, filter(None, bind.parameters)))


def _decode_raw(decode_text: Decoder, data_type: DataType, data: bytes) -> Any:
    """Decode a text parameter to ``data_type`` if that loses nothing.

    Otherwise return the value as it was parsed (an integer as a Decimal). The write path then widens the column for it
    or refuses it.
    """
    value = read_text(decode_text(data), data_type)
    try:
        return keep_value(value, data_type)
    except ValueChanged:
        # Messages between nodes cannot carry integers beyond 64 bits.
        return Decimal(value) if type(value) is int else value


def _decode_shape(decode: Decoder, data_type: DataType, data: bytes) -> Any:
    """Decode a shape as valid GeoJSON, which functions expect, also if it was sent as WKT."""
    return cast_json_value(decode(data), data_type)


def _decode_numeric_keys(decode: Decoder, data_type: DataType, data: bytes) -> Any:
    """Decode an object or its text with all digits for the type's numeric keys. A binary jsonb has a version first."""
    if type(value := decode(data)) is str:
        return quote_long_numbers(value, data_type)
    return restore_from_text(value, data.removeprefix(b"\x01"), data_type)


def _decode_each(decode: Decoder, column: Sequence[bytes | None] | RepeatedColumn) -> list[Any]:
    """Decode the values of one parameter column one by one, keeping NULLs as None."""
    items = column.items() if isinstance(column, RepeatedColumn) else column
    return [None if item is None else decode(item) for item in items]


def _decode_converted(decode: Decoder, convert: Converter, data: bytes) -> Any:
    """Decode a parameter after converting its text to UTF-8."""
    return decode(convert(data))


def _decode_converted_column(
    decode: ColumnDecoder, convert: Converter, column: Sequence[bytes | None] | RepeatedColumn
) -> Any:
    """Decode the values of one parameter column after converting their text to UTF-8."""
    return decode(_decode_each(convert, column))


class PreparedStatement:
    """A statement created by a Parse message. ``compiled`` is None for an empty statement.

    Without ``converts_text``, its parameters are read as UTF-8 whatever the client's encoding is.
    """

    def __init__(
        self,
        name: str,
        text: str,
        type_oids: tuple[int, ...],
        state: ClusterState | None = None,
        *,
        warnings: list[str] | None = None,
        converts_text: bool = True,
    ) -> None:
        #: Decoders add to this list, and its owner sends the warnings. Each is given once for the statement.
        self.warnings = [] if warnings is None else warnings
        self._given_warnings: set[str] = set()
        self._converts_text = converts_text
        self.name = name
        self.text = text
        self.type_oids = type_oids
        self.declared_types: tuple[DataType | None, ...] = tuple(parameter_type(oid, state) for oid in type_oids)
        #: The types of the array parameters with more dimensions than their OIDs say, by position.
        self._variant_types: dict[int, DataType] = {}
        #: True once the client has asked for the statement's description, and so relies on its result types.
        self.was_described = False
        self.compiled: CompiledStatement | None = None
        #: The result columns that may have been described to the client.
        self._columns: tuple[OutputColumn, ...] | None = None
        #: The parameter types that may have been described to the client.
        self._described_types: tuple[DataType, ...] = ()
        #: True once those two have been set.
        self._has_signature = False
        self._state_version = -1
        self._view_key: tuple[Any, ...] = ()
        self._is_used = False
        self._decoders: dict[tuple[int, ...], list[Decoder]] = {}
        self._encoders: dict[tuple[int, ...], RowEncoder] = {}
        self._styles: Styles | None = None
        #: The object that ``extended_queries`` caches between executions.
        self.extended_query: object = None
        #: The decoded values of the last Bind that the fast path declined, kept until the general path takes them.
        self._declined: tuple[Bind, CompiledStatement, list[object]] | None = None

    @property
    def encoding(self) -> Encoding | None:
        """The client's encoding when the statement was last prepared, or None for UTF-8."""
        return None if self._styles is None else self._styles.encoding

    def get_valid_plan(self, session: Session) -> CompiledStatement | None:
        """Return the cached plan, or None if the statement has to be compiled first.

        That is so if there is no plan, if the cluster state or the session's user, search path or planning settings
        have changed, or if a non-cacheable plan has already been executed.
        """
        compiled = self.compiled
        if (
            compiled is not None
            and self._state_version == session.services.cluster.state.version
            and (self._view_key is session.view_key or self._view_key == session.view_key)
            and (compiled.is_cacheable or not self._is_used)
        ):
            return compiled
        return None

    async def prepare(self, session: Session) -> CompiledStatement:
        """Return the statement's plan, compiling it first unless :meth:`get_valid_plan` has one.

        It is recompiled if the cluster state or the session's user, search path or planning settings have changed.
        Raises UnsupportedFeature with PostgreSQL's message, which drivers match on, if the result columns have changed.
        """
        current = self.get_valid_plan(session)
        if current is not None:
            return current
        compiled = self.compiled
        state = session.services.cluster.state
        # An enum may have gained labels.
        self.declared_types = tuple(
            self._variant_types.get(i) or parameter_type(oid, state) for i, oid in enumerate(self.type_oids)
        )
        if self._styles != session.settings.styles:
            self._styles = session.settings.styles
            self._decoders.clear()
        fresh = await session.compile(self.text, self.declared_types)
        if self._has_signature:
            if (pinned := self._pin_described_types(fresh)) != self.declared_types:
                fresh = await session.compile(self.text, pinned)
            if _get_client_visible_shape(fresh.columns) != _get_client_visible_shape(self._columns):
                self.compiled, self._has_signature = None, False
                raise UnsupportedFeature("cached plan must not change result type")
            parameters = fresh.parameter_types, fresh.raw_parameters, fresh.numeric_keys
            if compiled is not None and parameters != (
                compiled.parameter_types,
                compiled.raw_parameters,
                compiled.numeric_keys,
            ):
                self._decoders.clear()
        else:
            self._columns, self._described_types = fresh.columns, fresh.parameter_types
            self._has_signature = True
        if fresh.columns is not None:
            fresh = msgspec.structs.replace(fresh, is_described=True)
        self.compiled = fresh
        self._state_version = state.version
        self._view_key = session.view_key
        self._is_used = False
        return fresh

    def _pin_described_types(self, fresh: CompiledStatement) -> tuple[DataType | None, ...]:
        """Return the declared types, plus the described type of each parameter that a new plan would read differently.

        The client goes on sending the types that it was given, even if a column has changed its type since.
        """
        changed = {
            index: described
            for index, (described, new) in enumerate(zip(self._described_types, fresh.parameter_types, strict=False))
            if type_oid(described) != type_oid(new) and not (is_widening(described, new) or is_undetermined(described))
        }
        if not changed:
            return self.declared_types
        types = dict(enumerate(self.declared_types)) | changed
        return tuple(types.get(index) for index in range(len(self._described_types)))

    def for_other_types(self, bind: Bind) -> PreparedStatement | None:
        """Return a variant of the statement if a value in the Bind needs another type than its parameter's, else None.

        In PostgreSQL, ``int[]`` stands for an array of any number of dimensions. Here each number is another type. A
        numeric can be infinite or NaN there, which only a double can be here.
        """
        assert self.compiled is not None
        if all(kind.element is None and kind.kind != TypeKind.NUMERIC for kind in self.compiled.parameter_types):
            return None
        changed: dict[int, DataType] = {}
        forms = self._wire_forms(bind.parameter_formats)
        for i, ((kind, is_binary), data) in enumerate(zip(forms, bind.parameters, strict=True)):
            if data and (depth := count_dimensions(data, kind, is_binary=is_binary)) > array_depth(kind):
                changed[i] = deepen_array(kind, depth)
            elif data and is_non_finite_numeric(data, kind, is_binary=is_binary):
                changed[i] = with_element(kind, DOUBLE)
        if not changed:
            return None
        variant = PreparedStatement(self.name, self.text, (), warnings=self.warnings)
        variant.type_oids, variant._variant_types = tuple(self.parameter_oids()), changed
        return variant

    async def prepare_variant(self, variant: PreparedStatement, session: Session) -> CompiledStatement:
        """Compile a result of :meth:`for_other_types`. Raise UnsupportedFeature if the client could not read it."""
        compiled = await variant.prepare(session)
        if self.was_described and _get_client_visible_shape(compiled.columns) != _get_client_visible_shape(
            self._columns
        ):
            if DOUBLE in variant._variant_types.values():
                raise UnsupportedFeature("A numeric cannot be infinite or NaN. Cast the parameter to double precision")
            raise UnsupportedFeature("A nested array changes the result type. Cast its parameter, as in $1::int[][]")
        return compiled

    def mark_used(self) -> None:
        """Record that the plan has been executed, so that a non-cacheable plan is recompiled next time."""
        self._is_used = True

    def parameter_oids(self) -> list[int]:
        """Return the OIDs for ParameterDescription: the declared ones, or else those of the inferred types."""
        assert self.compiled is not None
        declared = self.type_oids
        return [
            declared[i]
            if i < len(declared) and declared[i] not in UNSPECIFIED_OIDS
            else described_oid(data_type, self._styles)
            for i, data_type in enumerate(self.compiled.parameter_types)
        ]

    def get_decoders(self, formats: tuple[int, ...]) -> list[Decoder]:
        """Return one decoder per parameter, for the format codes of a Bind message. The result is cached."""
        found = self._decoders.get(formats)
        if found is None:
            found = [
                self._raw_decoder(i, data_type, is_binary=is_binary)
                or parameter_decoder(data_type, self._declared_oid(i), is_binary=is_binary)
                for i, (data_type, is_binary) in enumerate(self._wire_forms(formats))
            ]
            for i, (data_type, _) in enumerate(self._wire_forms(formats)):
                if data_type.kind == TypeKind.GEO_SHAPE:
                    found[i] = partial(_decode_shape, found[i], data_type)
            # Each step wraps the decoders so far, so the last one, the conversion to UTF-8, sees the bytes first.
            found = self._in_zone(found, formats, decode_in_zone)
            self._spell_digits(found, formats, decode_spelled)
            self._accept_infinities(found, formats)
            self._watch_keys(found, formats)
            self._convert_text(found, formats, _decode_converted)
            self._decoders[formats] = found
        return found

    def decline(self, bind: Bind, values: list[object]) -> None:
        """Record that the fast path declined this Bind.

        Its decoded values are kept for the general path, because arrays are slow to decode.
        """
        assert self.compiled is not None
        self._declined = bind, self.compiled, values

    def forget_declined(self) -> None:
        """Drop the values that :meth:`decline` has kept, if the general path had no use for them."""
        self._declined = None

    def release_plan(self) -> None:
        """Drop the plan if it has been executed. The next plan must still have the described types."""
        if self._is_used and self.compiled is not None:
            self.compiled = self.extended_query = None
            self._decoders.clear()

    def has_declined(self, bind: Bind) -> bool:
        """Return True if the fast path declined this very Bind and kept its decoded values."""
        return self._declined is not None and self._declined[0] is bind

    def decode_bind(self, bind: Bind) -> list[object]:
        """Return the decoded parameters of a Bind message, reusing those that the fast path saved.

        Decoder errors propagate.
        """
        declined, self._declined = self._declined, None
        if declined is not None and declined[0] is bind and declined[1] is self.compiled:
            return declined[2]
        return decode_parameters(self.get_decoders(bind.parameter_formats), bind.parameters)

    def make_column_decoders(self, formats: tuple[int, ...]) -> list[ColumnDecoder]:
        """Return one decoder per parameter that converts that parameter's values from many Bind
        messages in one call.
        """
        found = [
            column_decoder(data_type, self._declared_oid(i), is_binary=is_binary)
            if (raw := self._raw_decoder(i, data_type, is_binary=is_binary)) is None
            else partial(_decode_each, raw)
            for i, (data_type, is_binary) in enumerate(self._wire_forms(formats))
        ]
        found = self._in_zone(found, formats, decode_column_in_zone)
        self._spell_digits(found, formats, decode_spelled_column)
        self._accept_infinities(found, formats)
        self._watch_keys(found, formats)
        self._convert_text(found, formats, _decode_converted_column)
        return found

    def _convert_text(self, decoders: list[Any], formats: tuple[int, ...], wrapper: Callable[..., Any]) -> None:
        """Wrap the decoders of the parameters that can hold text, unless the client's encoding is UTF-8."""
        if (encoding := self.encoding) is None or not self._converts_text:
            return
        for i, (data_type, is_binary) in enumerate(self._wire_forms(formats)):
            if convert := value_converter(data_type, encoding.to_utf8, is_binary=is_binary, oid=self._declared_oid(i)):
                decoders[i] = partial(wrapper, decoders[i], convert)

    def _accept_infinities(self, decoders: list[Any], formats: tuple[int, ...]) -> None:
        """Wrap the decoders of binary dates and timestamps, so that an infinite one becomes finite with a warning."""
        for i, (data_type, is_binary) in enumerate(self._wire_forms(formats)):
            if is_binary and innermost(data_type).kind in DATETIME_KINDS:
                decoders[i] = partial(self._decode_infinite, decoders[i], i, data_type)

    def _decode_infinite(self, decode: Callable[[Any], Any], position: int, data_type: DataType, data: Any) -> Any:
        """Decode one parameter or a column of them. Infinities are rare, so they are only sought after an error."""
        try:
            return decode(data)
        except ConversionError:
            if self.compiled is not None and innermost(data_type).is_timestamp:
                rounded = self.compiled.rounded_parameters.get(position, data_type)
                data_type = with_element(data_type, innermost(rounded))
            if isinstance(data, bytes):
                decoded = decode(replace_infinities([data], data_type)[0])
            else:
                cells = data.items() if isinstance(data, RepeatedColumn) else data
                decoded = decode(replace_infinities(list(cells), data_type))
        self._warn_once(f"{REPLACED_INFINITY}, because dates and timestamps are finite")
        return decoded

    def _warn_once(self, warning: str) -> None:
        if warning not in self._given_warnings:
            self._given_warnings.add(warning)
            self.warnings.append(warning)

    def _watch_keys(self, decoders: list[Any], formats: tuple[int, ...]) -> None:
        """Wrap the decoders of the parameters that may lose digits or bounds, so that they warn of it."""
        assert self.compiled is not None
        forms = self._wire_forms(formats) if self.compiled.lossy_parameters else ()
        for position, target in self.compiled.lossy_parameters.items():
            data_type, is_binary = forms[position]
            is_array = is_binary and data_type.element is not None
            decoders[position] = partial(self._decode_lossy, decoders[position], target, is_array)
        for position, warning in self.compiled.key_parameters.items():
            data_type, is_binary = self._wire_forms(formats)[position]
            if data_type.is_timestamp or data_type.kind == TypeKind.TEXT:
                are_numbers = is_binary and data_type.is_timestamp
                decoders[position] = partial(self._decode_key, decoders[position], warning, are_numbers)
            elif data_type.kind == TypeKind.RANGE:
                decoders[position] = partial(self._decode_range, decoders[position], warning, is_binary)

    def _decode_lossy(self, decode: Callable[[Any], Any], target: DataType, is_binary_array: bool, data: Any) -> Any:
        """Decode one array or object or a column of them, and add a warning if the first ones lose something."""
        decoded = decode(data)
        loss = find_parameter_loss(
            (data,) if isinstance(data, bytes) else data, target, is_binary_array=is_binary_array
        )
        if loss is not None:
            self._warn_once(loss)
        return decoded

    def _warn_of_digits(self, warning: str, times: Any, *, are_numbers: bool) -> None:
        if warning not in self._given_warnings and has_finer_parameters(times, are_numbers=are_numbers):
            self._warn_once(warning)

    def _decode_range(self, decode: Callable[[Any], Any], warning: str, is_binary: bool, data: Any) -> Any:
        """Decode one range of times or a column of them, and add the warning if a bound loses digits."""
        decoded, values = decode(data), (data,) if isinstance(data, bytes) else data
        self._warn_of_digits(warning, list_binary_bounds(values) if is_binary else values, are_numbers=is_binary)
        return decoded

    def _decode_key(self, decode: Callable[[Any], Any], warning: str, are_numbers: bool, data: Any) -> Any:
        """Decode one parameter or a column of them, and add the warning if a value has digits beyond milliseconds."""
        self._warn_of_digits(warning, (data,) if isinstance(data, bytes) else data, are_numbers=are_numbers)
        return decode(data)

    def _spell_digits(self, decoders: list[Any], formats: tuple[int, ...], wrapper: Callable[..., Any]) -> None:
        """Wrap the decoders of times in text format, if strings of digits have PostgreSQL's meaning."""
        if is_postgres_sql(self.text, default=self._styles is not None and self._styles.is_postgres):
            for i, (data_type, is_binary) in enumerate(self._wire_forms(formats)):
                if not is_binary and holds_times(data_type):
                    decoders[i] = partial(wrapper, decoders[i], data_type)

    def _in_zone(self, decoders: list[Any], formats: tuple[int, ...], wrapper: Callable[..., Any]) -> list[Any]:
        """Wrap the decoders of the parameters that depend on the session's time zone, unless that is UTC."""
        if self._styles is None or (zone := self._styles.zone) is None:
            return decoders
        return [
            partial(wrapper, decode, data_type, zone) if reads_local_times(data_type, is_binary=is_binary) else decode
            for decode, (data_type, is_binary) in zip(decoders, self._wire_forms(formats), strict=True)
        ]

    def has_vectorized_decoders(self, formats: tuple[int, ...], columns: Sequence[RepeatedColumn]) -> bool:
        """Return True if all of these parameter columns have a fast, vectorized decoder."""
        return self.encoding is None and all(
            is_vectorized_column(data_type, self._declared_oid(i), column, is_binary=is_binary)
            for i, ((data_type, is_binary), column) in enumerate(zip(self._wire_forms(formats), columns, strict=True))
        )

    def _wire_forms(self, formats: tuple[int, ...]) -> list[tuple[DataType, bool]]:
        """Return the type that each parameter is read as, and whether it is binary.

        A client that was given an integer type keeps sending that type in binary after the column has been widened.
        """
        types = self._wire_types()
        codes = column_formats(formats, len(types))
        return [
            (described if code and is_widening(described, data_type) else data_type, bool(code))
            for data_type, described, code in zip(types, self._described_types, codes, strict=True)
        ]

    def _raw_decoder(self, position: int, data_type: DataType, *, is_binary: bool) -> Decoder | None:
        """Return a lossless decoder for a text-format parameter that is written to a column with an inferred type.

        An object for numeric keys gets one too. Return None for any other parameter, if the client declared its type,
        or if the type needs no such decoder.
        """
        assert self.compiled is not None
        if is_binary and self._variant_types.get(position) == DOUBLE:
            return decode_non_finite_numeric
        if (keys := self.compiled.numeric_keys.get(position)) is not None and data_type.element is None:
            decode = parameter_decoder(data_type, self._declared_oid(position), is_binary=is_binary)
            return partial(_decode_numeric_keys, decode, keys)
        is_raw = position in self.compiled.raw_parameters and self._declared_oid(position) in UNSPECIFIED_OIDS
        if is_binary or not is_raw or innermost(data_type).kind not in _READ_RAW:
            return None
        return partial(_decode_raw, parameter_decoder(TEXT, 0, is_binary=False), data_type)

    def _wire_types(self) -> tuple[DataType, ...]:
        """Return the type that each parameter is read as: the declared one, except that for JSON and bytes the
        statement's type wins. A declared type also says nothing about the unit of a timestamp.
        """
        assert self.compiled is not None
        declared = self.declared_types
        return tuple(
            known
            if i < len(declared)
            and (known := declared[i])
            and known not in _READ_AS_USED
            and with_micros(known) != data_type
            and array_depth(known) >= array_depth(data_type)
            else data_type
            for i, data_type in enumerate(self.compiled.parameter_types)
        )

    def _declared_oid(self, position: int) -> int:
        """Return the type oid that the client declared for a parameter, or 0 if it declared none."""
        return self.type_oids[position] if position < len(self.type_oids) else 0

    def get_encoder(
        self, columns: tuple[OutputColumn, ...], formats: tuple[int, ...], encoding: Encoding | None
    ) -> RowEncoder:
        """Return the row encoder for these result columns and format codes. The result is cached.

        The client's ``encoding`` may have changed since the portal was bound.
        """
        styles = self._styles if encoding is self.encoding else (self._styles or Styles())._replace(encoding=encoding)
        found = self._encoders.get(formats)
        if found is None or found.columns != columns or found.styles != styles:
            found = RowEncoder(columns, formats, styles)
            self._encoders[formats] = found
        return found

    def check_bind(self, bind: Bind) -> None:
        """Raise ProtocolViolation if the Bind message has the wrong number of parameters."""
        assert self.compiled is not None
        wanted = len(self.compiled.parameter_types)
        if len(bind.parameters) != wanted:
            raise ProtocolViolation(
                f"bind message supplies {len(bind.parameters)} parameters, "
                f'but prepared statement "{self.name}" requires {wanted}'
            )


def check_result_formats(formats: tuple[int, ...], columns: tuple[OutputColumn, ...] | None) -> None:
    """Raise ProtocolViolation unless there is no result format code, a single one for all columns, or
    one per column.
    """
    count = len(columns or ())
    if len(formats) > 1 and len(formats) != count:
        raise ProtocolViolation(f"bind message has {len(formats)} result formats but query has {count} columns")


def _get_client_visible_shape(columns: tuple[OutputColumn, ...] | None) -> list[tuple[str, DataType | int]] | None:
    """Return the names and types of the columns as a client sees them, or None if ``columns`` is None.

    A named type, such as an enum, is identified by its OID, so new labels do not count as a change. Neither do more
    digits of a numeric, which a write can give to an inferred column: each value is sent with its own scale. Nor do
    the new keys of an object, which is sent as JSON.
    """
    if columns is None:
        return None
    types = ((column.name, to_result_type(column.type)) for column in columns)
    growing = (TypeKind.NUMERIC, TypeKind.OBJECT)
    return [
        (name, type_oid(kind) if (inner := innermost(kind)).named or inner.kind in growing else kind)
        for name, kind in types
    ]


class Portal:
    """A bound statement and, once it has been executed, the rest of its result.

    ``rows`` and ``batch`` hold rows that have been produced but not sent yet. The portal owns the Result.
    """

    def __init__(
        self,
        statement: PreparedStatement,
        compiled: CompiledStatement | None,
        parameters: Sequence[Any],
        result_formats: tuple[int, ...],
        *,
        user: str,
        parameter_bytes: int,
        memory: KeptMemory,
    ) -> None:
        #: Counts the result while it is read in parts.
        self.memory = memory
        #: The size of the parameters as they were sent. The portal keeps them until its statement starts.
        self.parameter_bytes = parameter_bytes
        #: The user whose privileges the statement was compiled with.
        self.user = user
        self.statement = statement
        self.compiled = compiled
        self.parameters = parameters
        self.result_formats = result_formats
        self.result: Result | None = None
        self.rows: deque[tuple[Any, ...]] = deque()
        self.batch: pa.RecordBatch | None = None
        self.is_complete = False
        #: The transaction status before the statement ran, which its command tag depends on.
        self.status_before = "I"
        #: The :attr:`OpenTransaction.epoch` in which the statement ran.
        self.epoch = -1

    async def aclose(self) -> None:
        """Discard the unsent rows and close the result if it is still running."""
        self.memory.hold(0)
        self.rows.clear()
        self.batch = None
        result, self.result = self.result, None
        if result is not None and not self.is_complete:
            await result.aclose()
