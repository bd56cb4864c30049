"""Finds the *details* of log records, which is the second step of reading them, for files and for every protocol.

Details are the fields of an access log or of syslog, the ids of a trace within a line, and the level of a line to
which syslog has given its default. For example, ``Mar  1 10:00:00 gate sshd[7]: closed`` gives the attribute ``pid``,
and ``host`` and ``program`` for the resource.

A retry is recognized by what the first step (``records.py``) has read, so the results of that must never change. New
rules belong here, and must leave the time of a shipped record alone, because that chooses its partition.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import field
from itertools import compress, count
from operator import not_
from typing import Any, Final

from cratepy.protocols.log_reader import known_logs
from cratepy.protocols.log_reader import usual_fields as usual
from cratepy.protocols.log_reader.context import ReadContext
from cratepy.protocols.log_reader.fields import Fields, take_field
from cratepy.protocols.log_reader.line_ids import find_ids
from cratepy.protocols.log_reader.records import ReadRecords, read_records
from cratepy.protocols.log_reader.times import read_head_time_ns
from cratepy.runtime.loop_priority import give_way
from cratepy.support.records import dataclass

#: The lines that one call of C searches, between which the event loop can have its turn.
LOG_DETAIL_CHUNK_LINES: Final = 256
#: The memory of the fields of one line, apart from their texts.
_LINE_BYTES: Final = 1_000
#: The level that rsyslog, syslog-ng and ``logger`` give to any line of a file, and that of a service's output.
_DEFAULT_LEVELS: Final = frozenset({"notice", "Notice", "informational", "Informational"})
#: Applications also say these, so they count as defaults only in the fields of a record of syslog.
_DOUBTFUL_DEFAULT_LEVELS: Final = frozenset({"info", "Info", "INFO", "NOTICE", None})
#: The fields by which a program says its own name. Others, such as ``container`` or ``job``, name what it works on.
_OWN_NAMES: Final = frozenset({"service.name", "service_name", "service", "app", "application", "app_name", "appname"})
#: Among the fields for a resource, this replaces the service that the first step has taken from the body.
_CORRECTED_SERVICE: Final = "corrected service"


@dataclass(frozen=True, slots=True)
class Details:
    """What the lines of some records add to them, by the indexes of the records."""

    attributes: dict[int, Fields] = field(default_factory=dict)
    #: The fields for resources, which the caller passes to :func:`extend_resource`.
    resources: dict[int, Fields] = field(default_factory=dict)
    ids: dict[int, tuple[str, str | None]] = field(default_factory=dict)
    levels: dict[int, str] = field(default_factory=dict)
    times_ns: dict[int, int | None] = field(default_factory=dict)

    def __bool__(self) -> bool:
        return bool(self.attributes or self.resources or self.ids or self.levels)

    def add_to(self, read: ReadRecords) -> None:
        """Add all but the resources to the records. No value is replaced, except the number of a default level."""
        for index, fields in self.attributes.items():
            fields.update(read.body_fields.get(index, ()))
        read.body_fields.update(self.attributes)
        for index, (trace_id, span_id) in self.ids.items():
            read.trace_ids[index] = trace_id
            read.span_ids[index] = read.span_ids[index] or span_id
        for index, level in self.levels.items():
            read.severity_texts[index] = read.severity_texts[index] or level
            read.severity_numbers[index] = usual.number_severity(level)
        for index, time_ns in self.times_ns.items():
            read.times_ns[index] = time_ns


def find_details(read: ReadRecords, context: ReadContext) -> Details:
    """Return the details of records whose body fields have not been merged yet. Raises like ``Allowance.take``."""
    details = Details()
    allowance = context.allowance
    if not (context.reads_bodies and context.reads_details) or allowance.omits_optional_parts:
        return details
    lines = _unwrap_lines(read)
    used_before = allowance.used_bytes
    for start in range(0, len(lines), LOG_DETAIL_CHUNK_LINES):
        give_way()
        chunk = slice(start, start + LOG_DETAIL_CHUNK_LINES)
        _find_known_fields(lines[chunk], start, read, details, context)
        if None in read.trace_ids[chunk]:
            ids = find_ids(read.bodies[chunk])
            details.ids.update({start + at: found for at, found in ids.items() if not read.trace_ids[start + at]})
    _find_levels(read, details, context)
    allowance.used_bytes = used_before  # The caller counts the fields in the form in which it keeps them.
    if read.adopted_services is None:
        _find_services(read, details)
    _prefer_programs(read, details)
    allowance.has_optional_parts |= bool(details)
    return details


def extend_resource(resource: Fields, fields: Fields) -> tuple[Fields, Fields]:
    """Return a resource with the fields of a line, and those of them that have to be attributes instead.

    The sender's values stay. If a relay calls itself ``host``, the host that the line names becomes an attribute.
    """
    if _CORRECTED_SERVICE in fields:
        fields = fields.copy()
        resource = resource | {"service.name": fields.pop(_CORRECTED_SERVICE)}
    extended = fields | resource
    if service := usual.find_service(resource) or usual.find_service(fields):
        extended["service.name"] = resource.get("service.name", service)
    displaced = {name: value for name, value in fields.items() if extended[name] != value and name != "service.name"}
    return extended, displaced


def _unwrap_lines(read: ReadRecords) -> Sequence[str]:
    """Return each body, or the line within it if it is an envelope like Docker's ``{"log": "…"}``."""
    if not read.body_fields:
        return read.bodies
    records = list(read.body_fields.values())
    messages = take_field(records, set[str]().union(*records), usual.MESSAGE_FIELDS, usual.read_texts, is_kept=True)
    lines = list(read.bodies)
    for index, message in zip(read.body_fields, messages, strict=True):
        if message and lines[index].startswith(("{", "log=")):
            lines[index] = message
    return lines


def _find_known_fields(
    lines: Sequence[str], start: int, read: ReadRecords, details: Details, context: ReadContext
) -> None:
    """Add the fields of syslog and of access logs, for the lines of the records from ``start`` on."""
    syslog = known_logs.match_syslog(lines, is_certain=context.is_syslog_file)
    messages = list(lines)
    for at, found in syslog.items():
        messages[at] = found["message"] or ""
    access = known_logs.match_access_log(messages)
    if not syslog and not access:
        return
    context.allowance.has_optional_parts = True
    context.allowance.take(_LINE_BYTES * (len(syslog) + len(access)) + sum(map(len, lines)))
    attributes = known_logs.read_access_fields(access)
    for at, fields in known_logs.read_syslog_fields(syslog).items():
        details.resources[start + at] = {name: fields.pop(name) for name in ("host", "program") if name in fields}
        attributes.setdefault(at, {}).update(fields)
    details.attributes.update(zip(map(start.__add__, attributes), attributes.values(), strict=True))
    if context.is_file:
        for at, found in (access | syslog).items():
            if not read.times_ns[start + at] and ":" in found["time"]:
                details.times_ns[start + at] = read_head_time_ns(found["time"], context)


def _find_services(read: ReadRecords, details: Details) -> None:
    """Add the services that the fields of bodies name."""
    records = list(read.body_fields.values())
    services = take_field(records, set[str]().union(*records), usual.SERVICE_FIELDS, usual.read_texts, is_kept=True)
    for index, service in compress(zip(read.body_fields, services, strict=True), services):
        details.resources.setdefault(index, {})["service.name"] = service


def _prefer_programs(read: ReadRecords, details: Details) -> None:
    """Make ``dockerd`` the service of a line like ``… dockerd[9]: msg=stopped container=ab12``."""
    for index in details.resources.keys() & read.body_fields.keys():
        fields = details.resources[index]
        if isinstance(fields.get("program"), str) and _OWN_NAMES.isdisjoint(read.body_fields[index]):
            fields.pop("service.name", None)
            if index in (read.adopted_services or ()):
                fields[_CORRECTED_SERVICE] = fields["program"]


def _find_levels(read: ReadRecords, details: Details, context: ReadContext) -> None:
    """Add the levels in syslog's rarer fields, and those of the lines whose records have only a default of syslog."""
    levels = read.severity_texts
    if not read.names.isdisjoint(usual.SYSLOG_SEVERITY_FIELDS):
        levels = levels.copy()
        named = take_field(read.attributes, read.names, usual.SYSLOG_SEVERITY_FIELDS, _name_levels, is_kept=True)
        for index in compress(count(), map(not_, read.severity_numbers)):
            if (level := named[index]) and not levels[index]:
                levels[index] = details.levels[index] = level
    doubtful = [index for index in read.relayed if levels[index] in _DOUBTFUL_DEFAULT_LEVELS]
    doubtful += compress(count(), map(_DEFAULT_LEVELS.__contains__, levels))
    if not doubtful:
        return
    bodies = [_strip_header(read.bodies[index]) for index in doubtful]
    # The reader gets a time for each line, so that it does not parse one.
    reread = read_records([{} for _ in bodies], bodies, [1] * len(bodies), context)
    for at, index in enumerate(doubtful):
        level = reread.severity_texts[at]
        number = read.severity_numbers[index]
        is_number_given = number != usual.number_severity(read.severity_texts[index])
        if level and reread.severity_numbers[at] not in (None, number) and not is_number_given:
            details.levels[index] = level
        if at in reread.body_fields and index not in read.body_fields and not read.is_body_json[index]:
            details.attributes[index] = details.attributes.get(index, {}) | reread.body_fields[at]


def _strip_header(body: str) -> str:
    """Return what a program has written, without the header of syslog or the blank that rsyslog leaves of it."""
    if body.startswith("<") and (matches := known_logs.match_syslog([body], is_certain=False)):
        return matches[0]["message"] or ""
    return body.lstrip(" ")


def _name_levels(values: list[Any]) -> list[str | None]:
    return usual.read_repeated(lambda value: usual.name_level(value) or usual.read_known_severity(value), values)
