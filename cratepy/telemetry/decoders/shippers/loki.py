"""Decodes the requests of Loki's push API. The source is the section "Ingest logs" of Loki's HTTP API reference.

A request has streams, each with labels and entries. The labels become the resource, and an entry's structured metadata
becomes its attributes.
"""

from __future__ import annotations

import re
from itertools import repeat
from typing import Any, Final

import msgspec

from cratepy.errors import BadRequest
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import Batch, Outcome, shorten
from cratepy.protocols.decoding.invalid_text import REPAIR_WARNING, repair_utf8
from cratepy.protocols.log_reader.fields import Fields, flatten_all, put_field
from cratepy.protocols.log_reader.records import read_records
from cratepy.protocols.log_reader.times import read_times_ns
from cratepy.support.decoders import make_json_decoder
from cratepy.telemetry.decoders.fixed_tables import InvalidRecord, MalformedRecord
from cratepy.telemetry.decoders.protobuf.message_classes import declare_messages
from cratepy.telemetry.decoders.protobuf.message_reader import MessageReader, check_kind
from cratepy.telemetry.decoders.shippers.json_texts import PIECE_BYTES, parse_chunks, prepare_text
from cratepy.telemetry.decoders.shippers.parameters import Target
from cratepy.telemetry.decoders.shippers.records import ERROR_ATTRIBUTE, LogRecords

TENANT_FIELD: Final = "loki.tenant"
#: The fields that keep labels and a time that cannot be read.
LABELS_FIELD: Final = "loki.labels"
TIME_ATTRIBUTE: Final = "loki.timestamp"

PushRequest: Final = declare_messages(
    "loki.proto",
    {
        "PushRequest": {1: "Stream* streams"},
        "Stream": {1: "string labels", 2: "Entry* entries"},
        "Entry": {1: "Time time", 2: "string line", 3: "Pair* metadata"},
        "Time": {1: "int64 seconds", 2: "int32 nanos"},
        "Pair": {1: "string name", 2: "string value"},
    },
)["PushRequest"]

#: The entries that are converted at once, and the memory for a field of one or for a label.
_CHUNK_ENTRIES, _FIELD_BYTES = 512, 250
_QUOTED: Final = r'"((?>[^"\\]++|\\.)*+)"'
_LABEL: Final = re.compile(rf'\s*+(?:([^\s=",]++)|{_QUOTED})\s*+=\s*+{_QUOTED}\s*+(?:,|\Z)', re.DOTALL)
#: The escapes of a string literal in Go, in which the values of labels are written.
_ESCAPE: Final = re.compile(
    rb"\\(?:x([0-9a-fA-F]{2})|([0-3][0-7]{2})|u([0-9a-fA-F]{4})|U(00(?:0[0-9a-fA-F]|10)[0-9a-fA-F]{4})|(.))", re.DOTALL
)
_CONTROLS: Final = dict(zip(b'abfnrtv\\"', b'\a\b\f\n\r\t\v\\"', strict=True))


class _Stream(msgspec.Struct):
    values: list[msgspec.Raw] | None
    stream: msgspec.Raw = msgspec.Raw(b"{}")


class _Push(msgspec.Struct):
    streams: list[msgspec.Raw] | None


_decode_push: Final = make_json_decoder(_Push).decode
_decode_stream: Final = make_json_decoder(_Stream).decode
_decode_labels: Final = make_json_decoder(dict[str, str | int | float | bool | None] | None).decode


def decode_json_push(body: bytes, target: Target, *, tenant: str) -> tuple[list[Batch], Outcome]:
    """Return the batch of a request in JSON, and an outcome that counts the refused entries.

    Raises CrateError if the body is bad as a whole, or if the allowance lacks the memory for it.
    """
    records = LogRecords(target)
    text = prepare_text(body, records)
    records.allowance.take(PIECE_BYTES * text.count(b","))
    try:
        streams = _decode_push(text).streams or []
    except (msgspec.DecodeError, RecursionError) as error:
        raise BadRequest(f"The body is not a push request of Loki: {shorten(str(error))}") from None
    texts, origins, known = list[bytes](), list[int](), dict[bytes, int]()

    def add_pending() -> None:
        for start, entries in parse_chunks(texts, records):
            chunk = slice(start, start + len(entries))
            _add_json_entries(entries, texts[chunk], origins[chunk], records)
        del texts[:], origins[:]

    for raw in streams:
        try:
            stream = _decode_stream(raw)
        except (msgspec.DecodeError, RecursionError) as error:
            add_pending()
            records.refuse(MalformedRecord(f"Not a valid stream: {shorten(str(error))}"))
            continue
        if stream.values:
            if (origin := known.get(labels := bytes(stream.stream))) is None:
                origin = known[labels] = _add_stream(_read_json_labels(labels, records.allowance), tenant, records)
            texts += map(bytes, stream.values)
            origins += repeat(origin, len(stream.values))
    add_pending()
    return records.build_batches(body)


def decode_protobuf_push(body: bytes, target: Target, *, tenant: str) -> tuple[list[Batch], Outcome]:
    """Return the batch of a decompressed request in protobuf. Otherwise like :func:`decode_json_push`."""
    records = LogRecords(target)
    reader = MessageReader(PushRequest, body, allowance=records.allowance)
    entries, origins, known = list[Any](), list[int](), dict[str, int]()

    def add_pending() -> None:
        if entries:
            _add_protobuf_entries(entries, origins, records)
        del entries[:], origins[:]

    for stream_part in reader.open(reader.root, "streams")[1]:
        stream, parts = reader.open(stream_part, "entries")
        if (origin := known.get(labels := stream.labels)) is None:
            origin = known[labels] = _add_stream(parse_labels(labels, records.allowance), tenant, records)
        for part in parts:
            try:
                if not (entry := reader.parse(part)).line:
                    check_kind(entry)
            except InvalidRecord as error:
                add_pending()
                records.refuse(error)
                continue
            entries.append(entry)
            origins.append(origin)
            if len(entries) == _CHUNK_ENTRIES or entry is not part:
                add_pending()
    add_pending()
    if reader.has_repaired:
        records.warn(REPAIR_WARNING)
    return records.build_batches(body)


def parse_labels(text: str, allowance: Allowance) -> Fields:
    """Return the labels of a text like ``{app="shop", env="test"}``. Any other text is kept whole as one field."""
    allowance.check(_FIELD_BYTES * text.count("=") + 8 * len(text))
    inner, start = text.strip().removeprefix("{").removesuffix("}").strip(), 0
    labels: Fields = {}
    while start < len(inner):
        if (found := _LABEL.match(inner, start)) is None:
            return {LABELS_FIELD: text}
        put_field(labels, found[1] or _unescape(found[2], allowance), _unescape(found[3], allowance))
        start = found.end()
    return labels


def _unescape(text: str, allowance: Allowance) -> str:
    if "\\" not in text:
        return text
    allowance.check(PIECE_BYTES * text.count("\\"))
    return repair_utf8(_ESCAPE.sub(_read_escape, text.encode()), allowance).decode()


def _read_escape(found: re.Match[bytes]) -> bytes:
    byte, octal, short, long, letter = found.groups()
    if letter is not None:
        return bytes([_CONTROLS[letter[0]]]) if letter[0] in _CONTROLS else found[0]
    if byte or octal:
        return bytes([int(byte, 16) if byte else int(octal, 8)])
    return chr(int(short or long, 16)).encode(errors="surrogatepass")


def _read_json_labels(text: bytes, allowance: Allowance) -> Fields:
    allowance.check(_FIELD_BYTES * text.count(b",") + 8 * len(text))
    try:
        return dict(_decode_labels(text) or {})
    except msgspec.DecodeError:
        return {LABELS_FIELD: text.decode()}


def _add_stream(labels: Fields, tenant: str, records: LogRecords) -> int:
    if tenant:
        put_field(labels, TENANT_FIELD, tenant)
    return records.add_resource(labels)


def _add_json_entries(entries: list[Any], texts: list[bytes], origins: list[int], records: LogRecords) -> None:
    """Add entries of the form ``[time, line]`` or ``[time, line, metadata]``. Any other one is stored as its text."""
    times, lines, attributes = list[Any](), list[str](), list[Fields]()
    for entry, text in zip(entries, texts, strict=True):
        match entry:
            case [time, line, metadata] if type(line) is str and (type(metadata) is dict or metadata in (None, [])):
                metadata = metadata or {}
            case [time, line] if type(line) is str:
                metadata = {}
            case _:
                time = entry[0] if type(entry) is list and entry else None
                line, metadata = text.decode(), {ERROR_ATTRIBUTE: "not an entry of Loki"}
        times.append(time)
        lines.append(line)
        attributes.append(metadata)
    _add_entries(times, lines, flatten_all(attributes), origins, records)


def _add_protobuf_entries(entries: list[Any], origins: list[int], records: LogRecords) -> None:
    # A slice of a repeated field is a list, which is faster to iterate over.
    with records.allowance.borrow(_FIELD_BYTES * sum([len(entry.metadata) for entry in entries])):
        attributes = [_convert_metadata(entry.metadata[:]) for entry in entries]
        times = [(time := entry.time).seconds * 10**9 + time.nanos for entry in entries]
        _add_entries(times, [entry.line for entry in entries], attributes, origins, records, unit_ns=1)


def _convert_metadata(pairs: list[Any]) -> Fields:
    if len(fields := {pair.name: pair.value for pair in pairs}) < len(pairs):
        fields = {}
        for pair in pairs:
            put_field(fields, pair.name, pair.value)
    return fields


def _add_entries(
    times: list[Any],
    lines: list[str],
    attributes: list[Fields],
    origins: list[int],
    records: LogRecords,
    *,
    unit_ns: int | None = None,
) -> None:
    times_ns = read_times_ns(records.context, unit_ns, times)
    for time, time_ns, fields in zip(times, times_ns, attributes, strict=True) if None in times_ns else ():
        if time and time_ns is None:
            put_field(fields, TIME_ATTRIBUTE, str(time))
    read = read_records(attributes, lines, times_ns, records.context, severities=records.list_severities(origins))
    records.add(read, origins=origins)
