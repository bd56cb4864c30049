"""Parses a request of protobuf messages piece by piece, in the binary encoding or in OTLP's JSON.

The protobuf library parses all of a message or nothing, holds the interpreter's lock meanwhile, and takes up to a
hundred times the message's size. A large or damaged message is therefore split into its children, which are parsed in
small chunks. That bounds the memory and the pauses, and a damaged record costs no other record.

A decoder descends with `MessageReader.open`, and calls `MessageReader.parse` for each record. Both take a *part*, which
is a parsed message or an `Unparsed`.

For example, ``open(reader.root, "streams")`` returns a Loki request and a part for each of its streams.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final

from google.protobuf.message import DecodeError
from google.protobuf.message_factory import GetMessageClass

from cratepy import limits
from cratepy.errors import BodyTooLarge
from cratepy.protocols.decoding.allowances import Allowance, too_large_for_memory
from cratepy.protocols.decoding.batches import shorten
from cratepy.protocols.decoding.invalid_text import repair_json, repair_utf8
from cratepy.resources.work_budget import leave_event_loop, spend_work
from cratepy.support.records import dataclass
from cratepy.telemetry.decoders.fixed_tables import MalformedRecord, OversizedRecord
from cratepy.telemetry.decoders.protobuf.otlp_json import JSON_ERRORS, parse_json, split_json
from cratepy.telemetry.decoders.protobuf.wire import (
    LENGTH_DELIMITED,
    has_foreign_fields,
    predict_bytes,
    repair_strings,
    walk_fields,
)

#: How many oversized records are refused singly before the whole request is. Measuring each can take a second.
INGEST_OVERSIZED_RECORDS_MAX: Final = 3
#: The most memory that one byte of a chunk takes while it is parsed and converted.
_CHUNK_FACTOR: Final = 192
#: What remains of a byte of the body until the batches are built: its strings in Python and in Arrow.
_KEPT_FACTOR: Final = 2
#: The work of a decoder for a message that holds records, such as a resource.
_OPENED_NS: Final = 15_000
#: The memory of a value of JSON while its container is split, and while it is parsed and converted.
_JSON_SPLIT_BYTES, _JSON_VALUE_BYTES = 100, 400
#: What a decoder keeps of a message that it opens, such as a resource.
_OPENED_BYTES: Final = 200
_FOREIGN: Final = "its fields have the types of another kind of message. Check the URL"


@dataclass(frozen=True, slots=True)
class Unparsed:
    """An encoded message. With a ``fault``, a message around it is damaged, and so its records are refused."""

    descriptor: Any
    data: memoryview
    fault: str | None = None


class MessageReader:
    """Reads one request, whose part is ``root``. Every method can raise like ``Allowance.take``."""

    def __init__(self, message_class: Any, body: bytes, *, allowance: Allowance, is_json: bool = False) -> None:
        self._allowance, self._is_json = allowance, is_json
        #: Whether some text was not Unicode. See ``invalid_text``.
        self.has_repaired = False
        self._oversized_count = 0
        if is_json:
            repaired = repair_json(body, allowance)
            self.has_repaired, body = repaired is not body, repaired or b"{}"
            allowance.take(_JSON_SPLIT_BYTES * body.count(b","))
        #: The memory for the record or the chunk that is being converted.
        self._scratch_bytes = _CHUNK_FACTOR * min(len(body), limits.INGEST_PARSE_CHUNK_BYTES)
        allowance.set_aside(self._scratch_bytes)
        allowance.take(_KEPT_FACTOR * len(body))
        self.root = Unparsed(message_class.DESCRIPTOR, memoryview(body))

    def open(self, part: Any, *names: str) -> tuple[Any, Iterable[Any]]:
        """Return a message, which may lack the named fields, and the parts in those fields.

        The names are those of repeated fields, or the name of one ``oneof``. An element that is not a message comes as
        its bytes. If the message is damaged, it is returned empty, and parsing the records in it raises the reason.
        """
        spend_work(_OPENED_NS)
        self._allowance.take(_OPENED_BYTES)
        if type(part) is Unparsed:
            if self._is_json or part.fault or (message := _try_parse(part.descriptor, part.data)) is None:
                leave_event_loop()
                return self._split(part, names)
            part = message
        return part, _list_children(part, names)

    def parse(self, part: Any) -> Any:
        """Return a part as a message. Raises MalformedRecord."""
        if type(part) is not Unparsed:
            return part
        if part.fault:
            raise MalformedRecord(part.fault)
        used_bytes, scratch_bytes = self._allowance.used_bytes, self._scratch_bytes
        try:
            if (missing := self._predict_bytes(part) - self._scratch_bytes) > 0:
                self._allowance.take(missing)
                self._scratch_bytes += missing
            return self._parse_whole(part)
        except (DecodeError, *JSON_ERRORS) as error:
            raise MalformedRecord(_describe_damage(part, error)) from None
        except BodyTooLarge:
            self._oversized_count += 1
            if self._oversized_count > INGEST_OVERSIZED_RECORDS_MAX or used_bytes > 0.75 * self._allowance.bytes_max:
                raise
            self._allowance.used_bytes, self._scratch_bytes = used_bytes, scratch_bytes
            raise OversizedRecord(too_large_for_memory(self._allowance.bytes_max, "The record").message) from None

    def list_values(self, part: Unparsed, name: str) -> Iterator[bytes]:
        """Yield the elements of a repeated field of bytes, up to the first damage of the binary message."""
        wanted = part.descriptor.fields_by_name[name].number << 3 | LENGTH_DELIMITED
        with suppress(DecodeError):
            for count, (tag, _, content, end) in enumerate(walk_fields(part.data)):
                if count > limits.INGEST_MESSAGE_FIELDS_MAX:
                    raise _too_many_fields()
                if tag == wanted:
                    yield bytes(part.data[content:end])

    def decode_text(self, data: bytes) -> str:
        """Return the bytes of a string as text, repaired if they are not UTF-8."""
        try:
            return data.decode()
        except UnicodeDecodeError:
            self.has_repaired = True
            return repair_utf8(data, self._allowance).decode()

    def _predict_bytes(self, part: Unparsed) -> int:
        """Return the memory for parsing and converting a part, or 0 if it is no larger than a chunk."""
        if len(part.data) <= limits.INGEST_PARSE_CHUNK_BYTES:
            return 0
        if not self._is_json:
            return predict_bytes(part.data, part.descriptor, self._allowance)
        text = bytes(part.data)
        return 4 * len(text) + _JSON_VALUE_BYTES * sum(map(text.count, b"{[,"))

    def _parse_whole(self, part: Unparsed) -> Any:
        message_class = GetMessageClass(part.descriptor)
        if self._is_json:
            return parse_json(part.data, message_class)
        try:
            return message_class.FromString(part.data)
        except DecodeError:
            message = message_class.FromString(repair_strings(part.data, part.descriptor, self._allowance))
        if has_foreign_fields(message):
            raise DecodeError(_FOREIGN)
        self.has_repaired = True
        return message

    def _split(self, part: Unparsed, names: tuple[str, ...]) -> tuple[Any, Iterable[Any]]:
        """Open a message without parsing its children."""
        descriptor, fault = part.descriptor, part.fault
        oneof = descriptor.oneofs_by_name.get(names[0])
        fields = list(oneof.fields) if oneof else [descriptor.fields_by_name[name] for name in names]
        head = GetMessageClass(descriptor)()
        try:
            if self._is_json:
                rest, texts = split_json(part.data, fields)
            else:
                rest, chunks = _split_protobuf(part.data, fields)
        except (DecodeError, *JSON_ERRORS) as error:
            return head, _refuse_parts((), fields, fault or _describe_damage(part, error))
        try:
            if fault is None:
                # The message lives while its children are converted, so it cannot share their memory.
                self._allowance.take(self._predict_bytes(unparsed := Unparsed(descriptor, memoryview(rest))))
                head = self._parse_whole(unparsed)
        except (DecodeError, *JSON_ERRORS) as error:
            fault = _describe_damage(part, error)
        if self._is_json:
            children: Iterable[Any] = (Unparsed(field.message_type, memoryview(text)) for field, text in texts)
        else:
            children = _read_chunks(descriptor, chunks, fields, may_parse=fault is None and not oneof)
        return head, children if fault is None else _refuse_parts(children, fields, fault)


def check_kind(message: Any) -> None:
    """Raise MalformedRecord if a parsed message was encoded as another kind of message."""
    if has_foreign_fields(message):
        raise MalformedRecord(f"Not a valid {message.DESCRIPTOR.name}: {_FOREIGN}")


def descriptor_of(part: Any) -> Any:
    """Return the descriptor of a part's type."""
    return part.descriptor if type(part) is Unparsed else part.DESCRIPTOR


def _describe_damage(part: Unparsed, error: Exception) -> str:
    return f"Not a valid {part.descriptor.name}: {shorten(str(error))}"


def _try_parse(descriptor: Any, data: memoryview) -> Any:
    """Return the parsed message, or None if it is larger than a chunk or damaged."""
    try:
        return GetMessageClass(descriptor).FromString(data) if len(data) <= limits.INGEST_PARSE_CHUNK_BYTES else None
    except DecodeError:
        return None


def _list_children(message: Any, names: Iterable[str]) -> list[Any]:
    children = []
    for name in names:
        if (repeated := getattr(message, name, None)) is not None:
            children += repeated[:]  # A slice of a repeated field is a list, which is faster to iterate over.
        elif chosen := message.WhichOneof(name):
            children.append(getattr(message, chosen))
    return children


def _split_protobuf(data: memoryview, fields: list[Any]) -> tuple[bytes, list[memoryview]]:
    """Return the message without the given fields, and all of it in chunks. Only a chunk of one field is large."""
    tags = {field.number << 3 | LENGTH_DELIMITED for field in fields}
    rest, chunks, chunk_start = bytearray(), [], 0
    for count, (tag, start, _, end) in enumerate(walk_fields(data)):
        if tag not in tags:
            rest += data[start:end]
        if end - chunk_start > limits.INGEST_PARSE_CHUNK_BYTES:
            if count > limits.INGEST_MESSAGE_FIELDS_MAX:
                raise _too_many_fields()
            chunks.append(data[chunk_start:start])
            chunk_start = start
    return bytes(rest), [*chunks, data[chunk_start:]]


def _too_many_fields() -> BodyTooLarge:
    return BodyTooLarge(f"A message may have {limits.INGEST_MESSAGE_FIELDS_MAX:,} fields. Send smaller batches.")


def _read_chunks(descriptor: Any, chunks: list[memoryview], fields: list[Any], *, may_parse: bool) -> Iterator[Any]:
    """Yield the children in the chunks of a message. Those of a chunk that cannot be parsed whole stay unparsed."""
    by_tag = {field.number << 3 | LENGTH_DELIMITED: field.message_type for field in fields}
    for chunk in chunks:
        if may_parse and (message := _try_parse(descriptor, chunk)) is not None:
            yield from _list_children(message, [field.name for field in fields])
            continue
        for tag, _, content, end in walk_fields(chunk):
            if tag in by_tag:
                yield bytes(chunk[content:end]) if by_tag[tag] is None else Unparsed(by_tag[tag], chunk[content:end])


def _refuse_parts(parts: Iterable[Any], fields: list[Any], fault: str) -> Iterator[Unparsed]:
    """Yield the messages among the parts with the fault. If there are none, one stands for whatever was lost."""
    count = 0
    for part in parts:
        if type(part) is Unparsed:
            count += 1
            yield Unparsed(part.descriptor, part.data, fault)
    if not count:
        yield Unparsed(fields[0].message_type, memoryview(b""), fault)
