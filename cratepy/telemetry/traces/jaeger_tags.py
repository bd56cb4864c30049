"""Turns a tag of Jaeger's search into a condition, which finds the spans that ``jaeger_format`` prints with it.

A tag is compared as text, and may be an attribute of the span, of its resource or of one of its events. Jaeger 2
also searches for tags that it does not print, such as ``error=false``, ``span.status`` and ``resource.host.name``.
"""

from __future__ import annotations

import contextlib
import re
from typing import Final

import orjson

from cratepy.functions.analysis.field_texts import INNER_SEPARATOR, SEPARATOR, read_field_text
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.telemetry.traces.span_tables import SpanTable, write_among
from cratepy.types.data_types import TEXT, TypeKind

#: Jaeger reads the tag ``error`` as Go does a boolean.
_TRUE_WORDS: Final = ("true", "t", "1")
_FALSE_WORDS: Final = ("false", "f", "0")


def write_tag_condition(table: SpanTable, key: str, value: str) -> str:
    """Return the condition that a span has a tag."""
    alternatives = _compare_derived_tag(table, key, value)
    fields = [("attributes", key), ("resource", key)]
    if key.startswith("resource."):
        fields.append(("resource", key.removeprefix("resource.")))
    for column, field in fields:
        if table.has(column, TypeKind.OBJECT):
            texts = _list_texts(value, may_be_double=table.columns[column].field(field) != TEXT)
            alternatives.append(write_among(f"field_text({column}, {quote_literal(field)})", texts))
    if table.has_objects("events"):
        paths = [f"attributes.{key}", "name"] if key == "event" else [f"attributes.{key}"]
        alternatives += [_search_events(table, path, _list_texts(value, may_be_double=True)) for path in paths]
    return f"({' OR '.join(alternatives) or 'false'})"


def _compare_derived_tag(table: SpanTable, key: str, value: str) -> list[str]:
    """Return the condition for a tag that stands for a column, or nothing for any other tag."""
    columns = {"span.kind": "kind", "otel.status_description": "status_message", "w3c.tracestate": "trace_state"}
    if key == "span.kind":
        value = value.lower()
    if key in columns:
        return [f"{table.text(columns[key])} = {quote_literal(value)}"]
    if key == "resource.service.name":
        return [f"{table.service} = {quote_literal(value)}"]
    if key == "error" and value.lower() in _TRUE_WORDS:
        return [table.has_failed]
    if key == "error" and value.lower() in _FALSE_WORDS:
        return [f"{table.text('status')} IS DISTINCT FROM 'error'"]
    if key == "span.status" and value.lower() == "unset":
        return [f"coalesce({table.text('status')}, '') NOT IN ('ok', 'error')"]
    if key == "span.status":
        return [f"{table.text('status')} = {quote_literal(value.lower())}"]
    if key == "otel.status_code" and value in ("OK", "ERROR"):
        return [f"{table.text('status')} = '{value.lower()}'"]
    if key.removeprefix("otel.") in ("scope.name", "scope.version") and table.has("scope", TypeKind.OBJECT):
        return [f"field_text(scope, '{key.rpartition('.')[2]}') = {quote_literal(value)}"]
    return []


def _list_texts(value: str, *, may_be_double: bool) -> list[str]:
    """Return what ``field_text`` gives for the attributes that Jaeger shows as this value."""
    texts = [value.replace(SEPARATOR, INNER_SEPARATOR)]
    if may_be_double and re.fullmatch("-?[0-9]+", value):
        texts.append(f"{value}.0")
    has_exponent = may_be_double and re.fullmatch("-?[0-9.]+e[-+][0-9]+", value)
    if has_exponent or value.startswith(("[", "{")):
        with contextlib.suppress(orjson.JSONDecodeError):
            texts.append(read_field_text({"tag": orjson.loads(value)}, "tag") or value)
    return texts


def _search_events(table: SpanTable, path: str, texts: list[str]) -> str:
    """Return the condition that some event has one of the texts at a path. ``field_text`` joins those of all events."""
    joined = f"chr(12) || {table.event_text(path)} || chr(12)"
    found = " OR ".join(f"strpos({joined}, chr(12) || {quote_literal(text)} || chr(12)) > 0" for text in texts)
    return f"(events IS NOT NULL AND ({found}))"
