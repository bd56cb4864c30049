"""Decodes all log records of a binary OTLP request at once with NumPy, without a Python object for each.

The rows equal those of :mod:`cratepy.telemetry.decoders.otlp.decoder`, which decodes record by record. A request that
has anything unusual is left to that module as a whole, so nothing here reports an error or repairs a text.

Start at ``_decode``. A request nests resources, scopes and records, and each level is split for all its messages at
once. Each field then becomes a column: the attributes b = 2 and a = "x" become the text ``{"a":"x","b":2}``. An
*origin* is the columns that the records of one resource and scope share. ``_require`` gives up on an unusual request.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec
import numpy as np
import pyarrow as pa
from google.protobuf.message import DecodeError
from opentelemetry.proto.common.v1.common_pb2 import AnyValue

from cratepy import limits
from cratepy.errors import BodyTooLarge
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import ANY_STRING, FlatRows, count_nested_values, json_column
from cratepy.protocols.decoding.series import take_items
from cratepy.support.records import dataclass
from cratepy.telemetry.decoders.fixed_tables import Row, build_arrays, encode_json
from cratepy.telemetry.decoders.otlp.attributes import convert_value
from cratepy.telemetry.decoders.otlp.tables import LOGS
from cratepy.telemetry.decoders.otlp.validity import SPAN_ID_BYTES, TRACE_ID_BYTES
from cratepy.telemetry.decoders.protobuf.arrays import Fields, WireBytes
from cratepy.types import lazy_compute as pc
from cratepy.types.fixed_width import from_numpy, view_numbers
from cratepy.types.string_arrays import string_offsets, take_strings, view_strings

#: The smallest OTLP request whose log records are decoded as arrays.
INGEST_COLUMNAR_LOGS_BYTES_MIN: Final = 64 * limits.KIB
#: The tags of a request's resources, and those of the fields of both a group for a resource and one for a scope.
_RESOURCES, _HEAD, _CHILDREN, _SCHEMA_URL = 0x0A, 0x0A, 0x12, 0x1A
#: The tags of the fields of a log record.
_TIME, _SEVERITY_NUMBER, _SEVERITY_TEXT, _BODY, _ATTRIBUTE, _DROPPED = 0x09, 0x10, 0x1A, 0x2A, 0x32, 0x38
_FLAGS, _TRACE_ID, _SPAN_ID, _OBSERVED_TIME, _EVENT_NAME = 0x45, 0x4A, 0x52, 0x59, 0x62
_RECORD_TAGS: Final = [
    *(_TIME, _SEVERITY_NUMBER, _SEVERITY_TEXT, _BODY, _ATTRIBUTE, _DROPPED),
    *(_FLAGS, _TRACE_ID, _SPAN_ID, _OBSERVED_TIME, _EVENT_NAME),
]
#: The tag of an AnyValue that is an integer.
_INTEGER: Final = 0x18
#: The memory for a byte of the body, and for a resource, a scope, a record or an attribute apart from its bytes.
_BODY_FACTOR, _MESSAGE_BYTES = 8, 300
#: The copies of the JSON text of a key or a value that exist while the attributes are joined.
_TEXT_COPIES: Final = 6
#: The memory for a byte of a value that the protobuf library parses.
_PARSED_FACTOR: Final = 192
#: The library refuses messages that are nested 100 deep, and a level of JSON takes up to three.
_BRACKETS_MAX: Final = 30
_EMPTY, _QUOTE, _COMMA, _OPENING, _CLOSING = (pa.scalar(text, pa.string()) for text in ("", '"', ",", "{", "}"))

#: Returns the columns for each scope of a request without records, or None if one is damaged.
ListOrigins = Callable[[bytes], list[Row] | None]


@dataclass(frozen=True, slots=True, kw_only=True)
class LogColumns:
    """The rows of all records of a request, and the times that their sender has given them (uint64, 0 for none)."""

    rows: pa.RecordBatch
    flat: FlatRows
    times_ns: np.ndarray
    observed_ns: np.ndarray


@dataclass(frozen=True, slots=True)
class _Attributes:
    """The JSON text of each record's attributes, and what `FlatRows` says about them."""

    texts: pa.Array
    keys: frozenset[str] = frozenset()
    examples: Sequence[Row] = ()
    nested_values: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class _Values:
    """The JSON texts of some AnyValues: first the strings without escapes, then the integers, and then all others."""

    texts: pa.Array
    #: The index of the value that each text belongs to, for each of those three parts.
    strings: np.ndarray
    integers: np.ndarray
    others: np.ndarray
    numbers: np.ndarray
    #: The distinct texts of the others, and the index of each of the others among them.
    other_texts: Sequence[Any]
    other_codes: np.ndarray


class _Unusual(Exception):
    """The request has to be decoded record by record."""


def decode_log_columns(
    body: bytes, list_origins: ListOrigins, allowance: Allowance, *, now_us: int
) -> LogColumns | None:
    """Return the rows of a request, or None if it is unusual, or too small or too large to gain from this.

    Raises TooManyRequests if other requests have the memory for it.
    """
    if len(body) < INGEST_COLUMNAR_LOGS_BYTES_MIN:
        return None
    used_bytes = allowance.used_bytes
    try:
        allowance.take(_BODY_FACTOR * len(body))
        columns = _decode(WireBytes(body), list_origins, allowance, now_us)
    except _Unusual, BodyTooLarge:
        columns = None
    allowance.used_bytes = used_bytes + (0 if columns is None else columns.rows.nbytes)
    return columns


def _require(condition: object) -> None:
    if not condition:
        raise _Unusual


def _decode(wire: WireBytes, list_origins: ListOrigins, allowance: Allowance, now_us: int) -> LogColumns:
    if (resources := wire.list_fields(allowance)) is None:
        raise _Unusual
    _require((resources.tags == _RESOURCES).all())
    scopes, resource_heads = _split_children(wire, resources, allowance)
    records, scope_heads = _split_children(wire, scopes, allowance)
    count = len(records.starts)
    _require(0 < count <= limits.INGEST_RECORDS_MAX)
    origins, of_scopes = _describe_origins(resource_heads, scopes.owners, scope_heads, list_origins)
    fields = _RecordFields(wire, _split(wire, records, allowance), count)
    times_ns, observed_ns = fields.read_fixed(_TIME, np.uint64), fields.read_fixed(_OBSERVED_TIME, np.uint64)
    known_ns = np.where(times_ns, times_ns, observed_ns)
    bodies, is_body_json = fields.read_bodies(allowance)
    attributes, of_records = fields.read_attributes(allowance), of_scopes[records.owners]
    columns = {
        "time": _wrap("time", np.where(known_ns, (known_ns // np.uint64(1000)).astype(np.int64), now_us)),
        "observed_time": _wrap("observed_time", observed_ns // np.uint64(1000), observed_ns),
        "severity_number": _wrap("severity_number", numbers := fields.read_varints(_SEVERITY_NUMBER), numbers),
        "severity_text": fields.read_texts(_SEVERITY_TEXT),
        "body": bodies,
        "is_body_json": pa.array(is_body_json),
        "event_name": fields.read_texts(_EVENT_NAME),
        "attributes": json_column(attributes.texts, np.arange(count, dtype=np.int32)),
        "dropped_attributes": _wrap("dropped_attributes", dropped := fields.read_varints(_DROPPED), dropped),
        "trace_id": fields.read_ids(_TRACE_ID, TRACE_ID_BYTES),
        "span_id": fields.read_ids(_SPAN_ID, SPAN_ID_BYTES),
        "flags": _wrap("flags", flags := fields.read_fixed(_FLAGS, np.uint32), flags),
        **build_arrays(LOGS, origins, of_records),
    }
    rows = pa.record_batch({name: array for name, array in columns.items() if array.null_count < count})
    flat = _describe_rows(rows, attributes, origins, np.bincount(of_records, minlength=len(origins)).tolist())
    return LogColumns(rows=rows, flat=flat, times_ns=times_ns, observed_ns=observed_ns)


def _describe_rows(rows: pa.RecordBatch, attributes: _Attributes, origins: list[Row], counts: list[int]) -> FlatRows:
    """Return what is known about the rows. ``counts`` has the number of rows of each origin."""
    text_bytes = sum(
        array.nbytes for name, array in zip(rows.schema.names, rows, strict=True) if name not in origins[0]
    )
    keys, examples = {"attributes": attributes.keys}, {"attributes": attributes.examples}
    nested_values = attributes.nested_values
    for origin, count in zip(origins, counts, strict=True):
        # The service is in the resource's text too, and a character of the URL has up to four bytes.
        sizes = 2 * len(origin["resource"]), len(origin["scope"]), 4 * len(origin["resource_schema_url"] or "")
        text_bytes += count * sum(sizes)
        nested_values += count * count_nested_values(origin["resource"] + origin["scope"])
    for name in ("resource", "scope"):
        examples[name] = list(map(msgspec.json.decode, {origin[name] for origin in origins}))
        keys[name] = frozenset[str]().union(*examples[name])
    return FlatRows(text_bytes=text_bytes, keys=keys, examples=examples, nested_values=nested_values)


def _wrap(name: str, values: np.ndarray, given: np.ndarray | None = None) -> pa.Array:
    """Return numbers as a column of the table, with NULL where ``given`` is 0."""
    kind = LOGS.columns[name].arrow
    assert kind is not None
    return from_numpy(values.astype(f"i{kind.byte_width}"), kind, None if given is None else given != 0)


# --- resources and scopes --------------------------------------------------------------------------------------------


def _split(wire: WireBytes, messages: Fields, allowance: Allowance) -> Fields:
    """Return the fields of the messages that some fields hold."""
    _require(len(messages.starts))
    allowance.take(_MESSAGE_BYTES * len(messages.starts))
    fields, is_regular = wire.split_messages(wire.find_contents(messages.starts), messages.ends, allowance)
    _require(is_regular.all() and len(fields.starts) <= limits.INGEST_MESSAGE_FIELDS_MAX)
    return fields


def _split_children(wire: WireBytes, messages: Fields, allowance: Allowance) -> tuple[Fields, pa.BinaryArray]:
    """Return the scopes of resources or the records of scopes, and each of those messages without them."""
    fields = _split(wire, messages, allowance)
    is_child = fields.tags == _CHILDREN
    others = fields.select(np.flatnonzero(~is_child))
    _require(((others.tags == _HEAD) | (others.tags == _SCHEMA_URL)).all())
    pieces = wire.slice(others.starts, others.ends)
    offsets = string_offsets(pieces)[others.owners.searchsorted(np.arange(len(messages.starts) + 1))]
    return fields.select(np.flatnonzero(is_child)), view_strings(pieces.buffers()[2] or b"", offsets).view(pa.binary())


def _describe_origins(
    resources: pa.BinaryArray, owners: np.ndarray, scopes: pa.BinaryArray, list_origins: ListOrigins
) -> tuple[list[Row], np.ndarray]:
    """Return the columns of each distinct pair of a resource and a scope, and the index of each scope's pair.

    ``owners`` has the index of each scope's resource. Resources without a scope are passed on too, to be checked.
    """
    distinct = resources.dictionary_encode()
    by_resource: list[dict[bytes, int]] = [{} for _ in range(len(distinct.dictionary))]
    codes = view_numbers(distinct.indices)[owners]
    pairs = zip(codes.tolist(), scopes.to_pylist(), strict=True)
    numbers = [by_resource[code].setdefault(scope, len(by_resource[code])) for code, scope in pairs]
    request = b"".join(
        _enclose(_RESOURCES, resource + b"".join(_enclose(_CHILDREN, scope) for scope in resource_scopes))
        for resource, resource_scopes in zip(distinct.dictionary.to_pylist(), by_resource, strict=True)
    )
    firsts = np.cumsum([0, *map(len, by_resource)])
    if (origins := list_origins(request)) is None:
        raise _Unusual
    assert len(origins) == firsts[-1]
    return origins, firsts[codes] + numbers


def _enclose(tag: int, content: bytes) -> bytes:
    """Return a field with these contents. A varint may be padded, so its length always has five bytes."""
    size = len(content)
    return bytes([tag, *(size >> shift & 0x7F | 0x80 for shift in (0, 7, 14, 21)), size >> 28]) + content


# --- records ---------------------------------------------------------------------------------------------------------


class _RecordFields:
    """Reads one field of all records at a time. A missing field gives 0 or NULL."""

    def __init__(self, wire: WireBytes, fields: Fields, count: int) -> None:
        self._wire, self._fields, self._count = wire, fields, count
        self._tag_counts = np.bincount(fields.tags, minlength=256)
        _require(self._tag_counts[_RECORD_TAGS].sum() == len(fields.tags))

    def _select(self, tag: int) -> Fields:
        fields = self._fields.select(
            np.flatnonzero(self._fields.tags == tag) if self._tag_counts[tag] else np.arange(0)
        )
        _require(tag == _ATTRIBUTE or (fields.owners[1:] != fields.owners[:-1]).all())
        return fields

    def read_fixed(self, tag: int, kind: type[np.uint32 | np.uint64]) -> np.ndarray:
        values: np.ndarray = np.zeros(self._count, kind)
        fields = self._select(tag)
        values[fields.owners] = self._wire.read_words(fields.starts + 1).astype(kind)
        return values

    def read_varints(self, tag: int) -> np.ndarray:
        values: np.ndarray = np.zeros(self._count, np.int64)
        if self._tag_counts[tag]:
            fields = self._select(tag)
            values[fields.owners] = self._wire.read_varints(fields.starts + 1)[0]
            _require(values.max() < 2**31)
        return values

    def read_texts(self, tag: int) -> pa.Array:
        """Return strings, with NULL for an empty one."""
        if not self._tag_counts[tag]:
            return pa.nulls(self._count, pa.string())
        fields = self._select(tag)
        starts = self._wire.find_contents(fields.starts)
        given = np.flatnonzero(starts < fields.ends)
        return _scatter(
            _as_text(self._wire.slice(starts[given], fields.ends[given])), fields.owners[given], self._count
        )

    def read_ids(self, tag: int, size: int) -> pa.Array:
        """Return ids of ``size`` bytes in hexadecimal, with NULL for one that is empty or all zeros."""
        fields = self._select(tag)
        starts = self._wire.find_contents(fields.starts)
        if not len(given := np.flatnonzero(starts < fields.ends)):
            return pa.nulls(self._count, pa.string())
        starts, sizes = starts[given], (fields.ends - starts)[given]
        _require((sizes == size).all())
        words = self._wire.read_words(starts[:, None] + np.arange(0, size, 8))
        is_set = (words[:, 0] | words[:, -1]) != 0
        texts = view_strings(words[is_set].tobytes().hex().encode(), np.arange(is_set.sum() + 1) * 2 * size)
        return _scatter(texts, fields.owners[given][is_set], self._count)

    def read_bodies(self, allowance: Allowance) -> tuple[pa.Array, np.ndarray]:
        """Return each body as its string, or else as its JSON text, and a mask of the latter."""
        wire, fields = self._wire, self._select(_BODY)
        starts = wire.find_contents(fields.starts)
        is_string, contents = wire.find_sole_strings(starts, fields.ends)
        texts = _as_text(wire.slice(contents[is_string], fields.ends[is_string]))
        rows = fields.owners[is_string]
        is_json: np.ndarray = np.zeros(self._count, bool)
        if not is_string.all():
            others, indexes = _convert_values(
                wire.slice(starts[~is_string], fields.ends[~is_string]), _format_body, allowance
            )
            texts = pa.concat_arrays([texts, _expand(others, indexes, allowance)])
            rows = np.concatenate([rows, other_rows := fields.owners[~is_string]])
            is_json[other_rows] = np.array([isinstance(other, bytes) for other in others])[indexes]
        return _scatter(texts, rows, self._count), is_json

    def read_attributes(self, allowance: Allowance) -> _Attributes:
        """Return the attributes. The keys of each record's text are sorted."""
        fields = self._select(_ATTRIBUTE)
        if not len(fields.starts):
            return _Attributes(pa.repeat(pa.scalar("{}", pa.string()), self._count))
        allowance.take(_MESSAGE_BYTES * len(fields.starts))
        ranges, is_regular = self._wire.find_pairs(fields.starts, fields.ends)
        _require(is_regular.all())
        keys = self._wire.slice(ranges[0], ranges[1]).dictionary_encode()
        names, codes = _as_text(keys.dictionary).to_pylist(), view_numbers(keys.indices)
        # Sort the attributes by record and then by key. Two equal places mean that a record repeats a key.
        ranks = np.argsort(sorted(range(len(names)), key=names.__getitem__))
        places = fields.owners * len(names) + ranks[codes]
        order = places.argsort(kind="stable")
        _require(np.diff(places[order]).all())
        prefixes = _expand([encode_json(name) + b":" for name in names], codes[order], allowance)
        values = _format_values(self._wire, ranges[2], ranges[3], allowance)
        indexes = np.empty_like(order)
        indexes[np.concatenate([values.strings, values.integers, values.others])] = np.arange(len(order))
        members = pc.binary_join_element_wise(prefixes, take_items(values.texts, indexes[order]), _EMPTY)
        firsts = from_numpy(fields.owners.searchsorted(np.arange(self._count + 1)).astype(np.int32), pa.int32())
        joined = pc.binary_join(pa.ListArray.from_arrays(firsts, members), _COMMA)
        texts = pc.binary_join_element_wise(_OPENING, joined, _CLOSING, _EMPTY)
        nested = np.array(list(map(count_nested_values, values.other_texts)), np.int64)[values.other_codes].sum()
        allowance.take(_PARSED_FACTOR * int(nested))
        return _Attributes(texts, frozenset(names), _list_examples(names, codes, values), int(nested))


def _list_examples(names: list[str], codes: np.ndarray, values: _Values) -> list[Row]:
    """Return objects of one key each: with a string, with the key's extreme integers, and with each other value."""
    has_string = np.bincount(codes[values.strings], minlength=len(names))
    examples: list[Row] = [{names[code]: ANY_STRING} for code in np.flatnonzero(has_string).tolist()]
    integer_codes = codes[values.integers]
    for choose, start in ((np.minimum, 2**63 - 1), (np.maximum, 0)):
        choose.at(extremes := np.full(len(names), start), integer_codes, values.numbers)
        examples += ({names[code]: int(extremes[code])} for code in np.flatnonzero(np.bincount(integer_codes)).tolist())
    pairs = set(zip(codes[values.others].tolist(), values.other_codes.tolist(), strict=True))
    return examples + [{names[code]: msgspec.json.decode(values.other_texts[index])} for code, index in pairs]


def _format_values(wire: WireBytes, starts: np.ndarray, ends: np.ndarray, allowance: Allowance) -> _Values:
    """Return the JSON texts of the AnyValues in the ranges."""
    is_string, contents = wire.find_sole_strings(starts, ends)
    strings = _as_text(wire.slice(contents[is_string], ends[is_string]))
    if len(escaped := _find_escaped(strings)):
        is_string[np.flatnonzero(is_string)[escaped]] = False
        strings = take_items(strings, np.delete(np.arange(len(strings)), escaped))
    rest = np.flatnonzero(~is_string)
    numbers, sizes = wire.read_varints(starts[rest] + 1)
    is_integer = (wire.read_tags(starts[rest]) == _INTEGER) & (starts[rest] + 1 + sizes == ends[rest])
    others = rest[~is_integer]
    parts = [
        pc.binary_join_element_wise(_QUOTE, strings, _QUOTE, _EMPTY),
        from_numpy(numbers[is_integer], pa.int64()).cast(pa.string()),
    ]
    texts, codes = list[bytes | str | None](), others
    if len(others):
        texts, codes = _convert_values(wire.slice(starts[others], ends[others]), encode_json, allowance)
        parts.append(_expand(texts, codes, allowance))
    return _Values(
        texts=pa.concat_arrays(parts),
        strings=np.flatnonzero(is_string),
        integers=rest[is_integer],
        others=others,
        numbers=numbers[is_integer],
        other_texts=texts,
        other_codes=codes,
    )


def _find_escaped(strings: pa.Array) -> np.ndarray:
    """Return the indexes of the strings with a character that JSON escapes."""
    offsets = string_offsets(strings)
    data = np.frombuffer(strings.buffers()[2] or b"", np.uint8, offsets[-1])
    if not ((data < ord(" ")) | (data == ord('"')) | (data == ord("\\"))).any():
        return np.arange(0)
    return np.flatnonzero(pc.match_substring_regex(strings, r'[\x00-\x1f"\\]').to_numpy(zero_copy_only=False))


def _convert_values(
    encoded: pa.BinaryArray, convert: Callable[[Any], bytes | str | None], allowance: Allowance
) -> tuple[list[bytes | str | None], np.ndarray]:
    """Parse each distinct AnyValue with the protobuf library. Return their texts, and the index of each value's text.

    ``convert`` gives the text of a value for JSON, which has to be bytes if it is JSON.
    """
    distinct = encoded.dictionary_encode()
    longest = int(np.diff(string_offsets(distinct.dictionary)).max())
    _require(longest <= limits.INGEST_PARSE_CHUNK_BYTES)
    try:
        with allowance.borrow(_PARSED_FACTOR * longest):
            texts = [
                convert(convert_value(AnyValue.FromString(message))) for message in distinct.dictionary.to_pylist()
            ]
    except DecodeError:
        raise _Unusual from None
    nested = (text for text in texts if type(text) is bytes and text[0] in b"[{")
    _require(all(text.count(b"[") + text.count(b"{") <= _BRACKETS_MAX for text in nested))
    return texts, view_numbers(distinct.indices)


def _format_body(value: Any) -> bytes | str | None:
    return value if value is None or isinstance(value, str) else encode_json(value)


def _expand(texts: Sequence[bytes | str | None], indexes: np.ndarray, allowance: Allowance) -> pa.Array:
    """Return the texts at the indexes. Escapes can make them several times as long as the bytes that they come from."""
    sizes = np.array([len(text or "") for text in texts])
    allowance.take(_TEXT_COPIES * int(sizes[indexes].sum()))
    return take_strings(pa.array(texts, pa.string()), indexes)


def _scatter(texts: pa.Array, rows: np.ndarray, count: int) -> pa.Array:
    """Return ``count`` strings, with the texts at the rows and NULL elsewhere."""
    if len(rows) == count and (rows[1:] > rows[:-1]).all():
        return texts
    indexes = np.full(count, -1)
    indexes[rows] = np.arange(len(rows))
    return take_strings(texts, indexes, indexes >= 0)


def _as_text(data: pa.BinaryArray) -> pa.Array:
    try:
        return data.cast(pa.string())
    except pa.ArrowInvalid:
        raise _Unusual from None
