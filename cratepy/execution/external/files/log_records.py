"""Reads a chunk of any format as log records, with the columns of ``otel.logs`` and the reader that shippers use.

A line is a JSON object or plain text, whatever its neighbours are, so no line is an error. A row of CSV or Parquet is
read like an object. A plain line without a time, as in a stack trace, gets that of the line before it::

    2026-03-01 10:00:00 ERROR closed       ─►  10:00:00  ERROR
        at Pool.take(Pool.java:7)          ─►  10:00:00  ERROR, with its line number as an attribute
    {"ts": 1772359201, "msg": "retried"}   ─►  10:00:01  no severity

That line may be in the previous chunk. Record 0 is therefore the one before the chunk, and is dropped at the end, so
the record at ``index`` is the chunk's row ``index - 1``.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

import msgspec
import pyarrow as pa

from cratepy.errors import BadCopyFileFormat
from cratepy.execution.external.files.file_columns import parse_csv_strings
from cratepy.execution.external.files.formats.line_records import RECORD_TRACE_LINE, split_lines
from cratepy.execution.external.files.formats.parsed_block import Chunk, ParsedBlock
from cratepy.execution.external.files.line_rows import parse_lines
from cratepy.execution.external.files.log_patterns import KNOWN_PATTERNS, MESSAGE, TIME_TYPE, extract_groups
from cratepy.execution.external.files.options import CopyOptions
from cratepy.protocols.log_reader import usual_fields as usual
from cratepy.protocols.log_reader.bodies import decode_object, read_scalar
from cratepy.protocols.log_reader.context import FieldNames, ReadContext
from cratepy.protocols.log_reader.details import extend_resource, find_details
from cratepy.protocols.log_reader.fields import Fields
from cratepy.protocols.log_reader.records import ReadRecords, read_documents
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import BOOLEAN, INTEGER, TEXT, object_of
from cratepy.types.epoch_units import NANOS_PER_UNIT
from cratepy.types.temporal import MICROS

RECORD_COLUMNS: Final = {
    "time": TIME_TYPE,
    "severity_number": INTEGER,
    "severity_text": TEXT,
    "body": TEXT,
    "is_body_json": BOOLEAN,
    "attributes": object_of((), "ignored"),
    "trace_id": TEXT,
    "span_id": TEXT,
    "service": TEXT,
    "resource": object_of((), "ignored"),
    "scope": object_of((), "ignored"),
}
#: The attribute that orders the lines that have got the time of another line.
LINE_ATTRIBUTE: Final = "log.file.line"
_USUAL_NAMES: Final = frozenset(
    {*usual.TIME_FIELDS, *usual.MESSAGE_FIELDS, *usual.SEVERITY_FIELDS, *usual.SERVICE_FIELDS}
)
_DOUBTS: Final = {
    "year": "some times have no year, and are read as the latest such days that are not in the future; "
    "the option year names the year of the first line",
    "day": "some times have no date, and are read as the latest such times that are not in the future",
    "order": "some dates do not show the order of day and month, and are not read; the option date_order names it",
}
_encode: Final = msgspec.json.Encoder(enc_hook=str).encode


def parse_log_records(chunk: Chunk, options: CopyOptions) -> ParsedBlock:
    """Parse a chunk into the `RECORD_COLUMNS`. The times are strings in ISO 8601."""
    parsed, texts = _list_texts(chunk, options)
    texts.insert(0, chunk.record_before)
    values: list[Fields | None] = [decode_object(text) for text in texts]
    is_plain = [value is None and chunk.line_format is not None for value in values]
    if options.pattern and not (_is_left_to_reader(options) and options.keeps_unmatched):
        _match_pattern(texts, values, options, parsed)
    read, line_resources = _read_fields(values, texts, chunk, options, parsed)
    if None in read.times_ns[1:]:
        continued = _continue_records(read, is_plain, parsed)
        _warn_of_missing_times(read, [] if options.multiline else continued, parsed)
    columns = _build_columns(read, line_resources, options)
    parsed.targets = tuple(columns)
    parsed.columns = [column[1:] for column in columns.values()]
    return parsed


def _read_fields(
    values: list[Fields | None], texts: list[str], chunk: Chunk, options: CopyOptions, parsed: ParsedBlock
) -> tuple[ReadRecords, dict[int, Fields]]:
    """Return the records and the fields for their resources, and warn of what had to be guessed."""
    context = ReadContext(
        now_us=options.now_ms * 1000,
        is_file=True,
        is_syslog_file=options.pattern == "syslog",
        zone=options.zone,
        date_order=options.date_order,
        year=options.year,
        first_month=1 if chunk.line_format is None else chunk.line_format.first_month,
    )
    names = FieldNames(
        time=(options.time_field,) if options.time_field else (),
        time_unit_ns=NANOS_PER_UNIT.get(options.time_unit or ""),
        message=(options.message_field,) if options.message_field else (),
    )
    read = read_documents(values, texts.__getitem__, names, context)
    details = find_details(read, context)
    details.add_to(read)
    parsed.warnings |= {f".{doubt}": _DOUBTS[doubt] for doubt in sorted(context.doubts)}
    return read, details.resources


def _build_columns(read: ReadRecords, line_resources: dict[int, Fields], options: CopyOptions) -> dict[str, Any]:
    services, resources = _take_resources(read, line_resources, options.service)
    times = pa.array([time_ns // 1000 if time_ns else options.now_ms * 1000 for time_ns in read.times_ns], MICROS.arrow)
    return {
        "time": pc.binary_join_element_wise(times.cast(pa.string()), "Z", ""),
        "severity_number": read.severity_numbers,
        "severity_text": read.severity_texts,
        "body": read.bodies,
        "is_body_json": read.is_body_json,
        "attributes": read.merge_body_fields(),
        "trace_id": read.trace_ids,
        "span_id": read.span_ids,
        "service": services,
        "resource": resources,
        "scope": [{} for _ in services],
    }


def _list_texts(chunk: Chunk, options: CopyOptions) -> tuple[ParsedBlock, list[str]]:
    """Return a block with the lines and errors of a chunk's records, and the text of each record."""
    if chunk.line_format is not None:
        parsed = parse_lines(chunk, replace(options, pattern=None))
        return parsed, _list_values(parsed.columns[parsed.targets.index(MESSAGE)])
    if isinstance(chunk.data, pa.RecordBatch):
        parsed = ParsedBlock(len(chunk.data), (), [], chunk.line_of)
        return parsed, _spell_rows(chunk.data.schema.names, list(map(_list_values, chunk.data.columns)), options)
    if chunk.header is not None:
        parsed = parse_csv_strings(chunk, options)
        columns = list(map(_list_values, parsed.columns))
        for index, name in enumerate(parsed.targets):
            if name != options.message_field and name.strip().lower() not in usual.MESSAGE_FIELDS:
                columns[index] = [read_scalar(cell.strip()) if cell else None for cell in columns[index]]
        return parsed, _spell_rows(parsed.targets, columns, options)
    texts = split_lines(chunk.data).to_pylist()
    parsed = ParsedBlock(len(texts), (), [], chunk.line_of)
    parsed.errors = {row: BadCopyFileFormat(fault) for row, fault in chunk.faults.items()}
    return parsed, texts


def _list_values(column: list[Any] | pa.Array) -> list[Any]:
    if isinstance(column, list):
        return column
    if pa.types.is_temporal(column.type) or pa.types.is_binary(column.type):
        with suppress(pa.ArrowException):  # Bytes that are no text are written in Base64.
            column = column.cast(pa.string())
    try:
        return list(column.to_pylist())
    except (ValueError, OverflowError) as error:
        raise BadCopyFileFormat(f"a value of the type {column.type} cannot be an attribute: {error}") from error


def _spell_rows(names: Sequence[str], columns: list[list[Any]], options: CopyOptions) -> list[str]:
    """Return the rows of a table as JSON objects without their NULLs. The usual names may have any case."""
    keys = list(names)
    for index, name in enumerate(names):
        is_named = name in (options.time_field, options.message_field)
        lower = name.strip().lower()
        if lower in _USUAL_NAMES and lower not in keys and not is_named:
            keys[index] = lower
    rows = (zip(keys, row, strict=True) for row in zip(*columns, strict=True))
    return [_encode({key: value for key, value in row if value is not None}).decode() for row in rows]


def _is_left_to_reader(options: CopyOptions) -> bool:
    """Return True for a well-known pattern, whose fields the reader finds itself, unless one is to be the message."""
    return options.pattern in KNOWN_PATTERNS and options.message_field is None


def _match_pattern(texts: list[str], values: list[Fields | None], options: CopyOptions, parsed: ParsedBlock) -> None:
    """Give each plain record that matches the pattern its groups as fields. Its message stays the whole record."""
    assert options.pattern
    groups, is_matched = extract_groups(pa.array([text.partition("\n")[0] for text in texts]), options.pattern)
    rows = zip(is_matched.to_pylist(), *(group.to_pylist() for group in groups.values()), strict=True)
    for index, (matches, *row) in enumerate(rows):
        if matches and values[index] is None and not _is_left_to_reader(options):
            fields = {name: read_scalar(text) for name, text in zip(groups, row, strict=True) if text is not None}
            values[index] = fields | {MESSAGE: texts[index]}
        elif index and not matches and not options.keeps_unmatched:
            parsed.errors[index - 1] = BadCopyFileFormat("The line does not match the pattern")


def _continue_records(read: ReadRecords, is_plain: list[bool], parsed: ParsedBlock) -> list[int]:
    """Give plain lines without a time that of the line before, and the lines of a stack trace its severity too.

    The lines above the first time of a file get that time. Return the indexes of the lines that have got a time.
    """
    is_trace = pc.match_substring_regex(pa.array(read.bodies, pa.string()), RECORD_TRACE_LINE).to_pylist()
    last_ns = next(filter(None, read.times_ns), None)
    continued = []
    for index, time_ns in enumerate(read.times_ns):
        if time_ns is not None:
            last_ns = time_ns
        elif index > 0 and is_plain[index]:
            continued.append(index)
            read.times_ns[index] = last_ns
            read.attributes[index][LINE_ATTRIBUTE] = parsed.line_of(index - 1)
            if is_trace[index] and read.severity_texts[index] is None:
                read.severity_texts[index] = read.severity_texts[index - 1]
                read.severity_numbers[index] = read.severity_numbers[index - 1]
    return continued if last_ns else []


def _warn_of_missing_times(read: ReadRecords, continued: list[int], parsed: ParsedBlock) -> None:
    example = next((index for index in continued if read.bodies[index]), None)
    if example is not None:
        parsed.warnings[".continued"] = (
            f"some lines have no time, such as line {parsed.line_of(example - 1)}, and get that of a neighbour; "
            "the option multiline joins the lines of a stack trace to one record"
        )
    if None in read.times_ns[1:]:
        line = parsed.line_of(read.times_ns.index(None, 1) - 1)
        parsed.warnings[".time"] = (
            f"some records have no readable time, such as line {line}, and get the time of loading"
        )


def _take_resources(
    read: ReadRecords, line_resources: dict[int, Fields], default_service: str | None
) -> tuple[list[str | None], list[Fields]]:
    """Take the fields of each record's resource out of its attributes. Return the services and the resources."""
    shared = set(filter(usual.is_resource_field, read.names))
    resources = [{name: fields.pop(name) for name in sorted(shared.intersection(fields))} for fields in read.attributes]
    for index, fields in line_resources.items():
        resources[index], displaced = extend_resource(resources[index], fields)
        read.body_fields[index] = displaced | read.body_fields[index]
    services = [(usual.find_service(resource) if resource else None) or default_service for resource in resources]
    for resource, service in zip(resources, services, strict=True):
        if service is not None:
            resource.setdefault("service.name", service)
    return services, resources
