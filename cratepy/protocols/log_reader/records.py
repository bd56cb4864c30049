"""Reads log records: takes their times, messages, severities and ids out of their fields, or else from their bodies.

What a sender says about a record always wins over what its body says. Fields are read for many records at a time, and
a record that has a time, a severity and a plain message costs only one look at the beginning of its body.

For example, ``{"ts": 1772359200, "msg": "WARN disk is full", "host": "a"}`` gets its time and its body from fields, and
its severity from the body. Only ``host`` remains as an attribute.

A retry of a record with an id is recognized by these values, so they must never change. See ``details.py``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import compress, count
from typing import Any, Final

from cratepy.protocols.log_reader import usual_fields as usual
from cratepy.protocols.log_reader.bodies import begins_with_fields, split_body
from cratepy.protocols.log_reader.context import FieldNames, ReadContext
from cratepy.protocols.log_reader.fields import Fields, flatten_all, take_field
from cratepy.protocols.log_reader.line_heads import REPLICA_NUMBER, read_head
from cratepy.protocols.log_reader.times import read_head_time_ns, restore_hidden_times, take_times
from cratepy.runtime.loop_priority import give_way
from cratepy.support.records import dataclass

#: How far the time in the body of a shipper's record may be ahead of its arrival, and still become the record's time.
LOG_BODY_TIME_AHEAD_S: Final = 5
#: The memory of a field that is read from a body, apart from its text.
_FIELD_BYTES: Final = 150
_USUAL_NAMES: Final = FieldNames()

_read_severities: Final = partial(usual.read_repeated, usual.read_severity)
_read_known_severities: Final = partial(usual.read_repeated, usual.read_known_severity)
_name_levels: Final = partial(usual.read_repeated, usual.name_level)
_read_severity_numbers: Final = partial(usual.read_repeated, usual.read_severity_number)


@dataclass(slots=True, kw_only=True)
class ReadRecords:
    """Some log records, column by column."""

    bodies: Sequence[str]
    is_body_json: list[bool]
    #: The fields that have filled no column, and at least their names.
    attributes: list[Fields]
    names: set[str]
    #: The fields of the bodies by the indexes of their records, until :meth:`merge_body_fields` is called.
    body_fields: dict[int, Fields]
    times_ns: list[int | None]
    #: Those of the times that tell when the record was logged or shipped. Only they can prove that it is a retry.
    sent_ns: list[int | None]
    severity_texts: list[str | None]
    severity_numbers: list[int | None]
    trace_ids: list[str | None]
    span_ids: list[str | None]
    #: The indexes of the records that have the fields of syslog or of the journal.
    relayed: set[int]
    #: The indexes of the records that have got the services that their bodies name, or None if that was not tried.
    adopted_services: set[int] | None = None

    def merge_body_fields(self) -> list[Fields]:
        """Add the fields of each body to its record's attributes, without replacing any, and return the attributes."""
        for index, fields in self.body_fields.items():
            self.attributes[index] = fields | self.attributes[index]
        self.body_fields = {}
        return self.attributes


def read_documents(
    values: list[Any], spell: Callable[[int], str], names: FieldNames, context: ReadContext
) -> ReadRecords:
    """Return the records of JSON objects, which it changes. Any other value stands for a line of text.

    ``spell`` returns the text of the value at an index, which is the body if there is no message. The attributes still
    have the fields of the resource.
    """
    documents = flatten_all([value if type(value) is dict else {} for value in values])
    present = set[str]().union(*documents)
    if "time" in present and restore_hidden_times(documents, spell):
        present.add("@timestamp")
    times_ns, sent_ns = take_times(documents, present, names, context)
    bodies, is_body_json = _take_bodies(values, documents, present, names, spell)
    # A severity that the sender wants in the resource stays among the fields.
    shared = [name for name in usual.SEVERITY_FIELDS if name in names.resource] if names.resource else []
    severities = take_field(documents, present, shared, _read_severities, is_kept=True) if shared else None
    read = read_records(documents, bodies, times_ns, context, present=present - names.resource, severities=severities)
    read.sent_ns = sent_ns
    read.is_body_json = is_body_json
    read.names = present
    for index in compress(count(), is_body_json):
        bodies[index] = spell(index)
    _adopt_services(read)
    return read


def _take_bodies(
    values: list[Any], documents: list[Fields], present: set[str], names: FieldNames, spell: Callable[[int], str]
) -> tuple[list[str], list[bool]]:
    """Return each record's message or line, and whether it is an object without a message.

    The body of such an object is left empty for now, so that its fields are not read a second time.
    """
    bodies: list[Any] = take_field(documents, present, (*names.message, *usual.MOVED_MESSAGE_FIELDS), usual.read_texts)
    take_field(documents, present, usual.KEPT_MESSAGE_FIELDS, usual.read_texts, found=bodies, is_kept=True)
    without_message = [index for index, body in enumerate(bodies) if body is None] if None in bodies else []
    is_body_json = [False] * len(values)
    for index in without_message:
        is_body_json[index] = type(values[index]) is dict
        bodies[index] = "" if is_body_json[index] else spell(index)
    return bodies, is_body_json


def _adopt_services(read: ReadRecords) -> None:
    """Give the records without a service the one that their body names."""
    read.adopted_services = set()
    for index, fields in read.body_fields.items():
        service = usual.find_service(fields)
        if service and "service.name" not in read.attributes[index] and not usual.find_service(read.attributes[index]):
            read.adopted_services.add(index)
            read.attributes[index]["service.name"] = service
            read.names.add("service.name")


def read_records(
    attributes: list[Fields],
    bodies: Sequence[str],
    times_ns: list[int | None],
    context: ReadContext,
    *,
    present: set[str] | None = None,
    severities: Sequence[str | None] | None = None,
) -> ReadRecords:
    """Return the records of these bodies, and take their severities and ids out of the attributes.

    ``present`` has at least the names of the attributes. ``severities`` are for the records whose attributes have none.
    """
    present = set[str]().union(*attributes) if present is None else present
    relayed = set[int]()
    for names in filter(present.issuperset, usual.RELAY_FIELDS):
        relayed.update(compress(count(), map(names.issubset, attributes)))
    texts = _take_severities(attributes, present)
    if severities is not None and None in texts:
        texts = [text or shared for text, shared in zip(texts, severities, strict=True)]
    read = ReadRecords(
        bodies=bodies,
        is_body_json=[False] * len(bodies),
        attributes=attributes,
        names=present,
        body_fields={},
        times_ns=times_ns.copy(),
        sent_ns=times_ns,
        severity_texts=texts,
        severity_numbers=[],
        relayed=relayed,
        trace_ids=take_field(attributes, present, usual.TRACE_FIELDS, partial(usual.read_ids, 32)),
        span_ids=take_field(attributes, present, usual.SPAN_FIELDS, partial(usual.read_ids, 16)),
    )
    if context.reads_bodies and (indexes := _choose_bodies(read)):
        _read_bodies(read, indexes, context)
    read.severity_numbers = usual.read_repeated(usual.number_severity, texts)
    if "severity_number" in present:
        given = take_field(attributes, present, ("severity_number",), _read_severity_numbers)
        read.severity_numbers = [number or named for number, named in zip(given, read.severity_numbers, strict=True)]
    return read


def _take_severities(records: list[Fields], present: set[str], found: list[str | None] | None = None) -> list[Any]:
    texts = take_field(records, present, usual.MOVED_SEVERITY_FIELDS, _read_severities, found=found)
    if None in texts:
        take_field(records, present, usual.DOUBTFUL_SEVERITY_FIELDS, _read_known_severities, found=texts)
        take_field(records, present, usual.KEPT_SEVERITY_FIELDS, _read_known_severities, found=texts, is_kept=True)
        take_field(records, present, usual.MOVED_SEVERITY_FIELDS, _name_levels, found=texts, is_kept=True)
        if not present.isdisjoint(usual.IMPLYING_FIELDS):
            texts[:] = [text or usual.imply_severity(record) for text, record in zip(texts, records, strict=True)]
    return texts


def _choose_bodies(read: ReadRecords) -> list[int]:
    """Return the indexes of the records that lack a time or a severity, or whose bodies may have fields."""
    marks: Any = map(begins_with_fields, read.bodies)
    if None in read.times_ns or None in read.severity_texts:
        records = zip(marks, read.times_ns, read.severity_texts, strict=True)
        marks = [mark or not (time_ns and severity) for mark, time_ns, severity in records]
    return list(compress(count(), marks))


def _read_bodies(read: ReadRecords, indexes: list[int], context: ReadContext) -> None:
    """Fill the gaps of the records at the indexes from their bodies."""
    allowance = context.allowance
    used_before = allowance.used_bytes
    for index in indexes:
        give_way()
        body = read.bodies[index]
        head, fields = split_body(body)
        if head.level and not read.severity_texts[index]:
            read.severity_texts[index] = head.level
        if head.time and not read.times_ns[index]:
            read.times_ns[index] = read_head_time_ns(head.time, context)
        if head.container and (head.time or head.level or fields or REPLICA_NUMBER.search(head.container)):
            service = REPLICA_NUMBER.sub("", head.container)
            fields = {"container.name": head.container, "compose_service": service} | fields
        if fields:
            read.body_fields[index] = fields
            allowance.take(len(body) + _FIELD_BYTES * max(len(fields), body.count(",")))
    if read.body_fields:
        _take_body_fields(read, context)
    allowance.used_bytes = used_before  # The caller counts the attributes in the form in which it keeps them.
    if not context.is_file and None in read.sent_ns:
        # A local time east of UTC seems to lie ahead, and could get its record refused.
        latest_ns = (context.now_us + LOG_BODY_TIME_AHEAD_S * 10**6) * 1000
        for index in indexes:
            if not read.sent_ns[index] and (read.times_ns[index] or 0) > latest_ns:
                read.times_ns[index] = None


def _take_body_fields(read: ReadRecords, context: ReadContext) -> None:
    """Move the fields of the bodies into the columns that are still empty."""
    indexes = list(read.body_fields)
    records = list(read.body_fields.values())
    restore_hidden_times(records, lambda at: read.bodies[indexes[at]])
    present = set[str]().union(*records)

    def fill(column: list[Any], take: Callable[..., Any]) -> None:
        found = [column[index] for index in indexes]
        take(records, present, found=found)
        for index, value in zip(indexes, found, strict=True):
            column[index] = value

    fill(read.times_ns, partial(take_times, names=_USUAL_NAMES, context=context))
    fill(read.trace_ids, partial(take_field, names=usual.TRACE_FIELDS, read=partial(usual.read_ids, 32)))
    fill(read.span_ids, partial(take_field, names=usual.SPAN_FIELDS, read=partial(usual.read_ids, 16)))
    fill(read.severity_texts, _take_severities)
    if None in read.severity_texts:  # The body may be the envelope of a plain line, as in the files of Docker.
        fill(read.severity_texts, partial(take_field, names=usual.MESSAGE_FIELDS, read=_read_levels, is_kept=True))


def _read_levels(messages: list[Any]) -> list[str | None]:
    return [read_head(message).level if type(message) is str else None for message in messages]
