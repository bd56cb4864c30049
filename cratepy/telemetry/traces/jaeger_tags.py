"""Turns a tag of Jaeger's search into a condition, which finds the spans that ``jaeger_format`` prints with it.

A tag is compared as text, and may be an attribute of the span, of its resource or of one of its events.
"""

from __future__ import annotations

import contextlib
import re

import orjson

from cratepy.functions.analysis.field_texts import INNER_SEPARATOR, SEPARATOR, read_field_text
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.telemetry.traces.span_tables import SpanTable, write_among
from cratepy.types.data_types import TEXT, TypeKind


def write_tag_condition(table: SpanTable, key: str, value: str) -> str:
    """Return the condition that a span has a tag."""
    alternatives = _compare_derived_tag(table, key, value)
    for column in ("attributes", "resource"):
        if table.has(column, TypeKind.OBJECT):
            texts = _list_texts(value, may_be_double=table.columns[column].field(key) != TEXT)
            alternatives.append(write_among(f"field_text({column}, {quote_literal(key)})", texts))
    if table.has_objects("events"):
        paths = [f"attributes.{key}", "name"] if key == "event" else [f"attributes.{key}"]
        alternatives += [_search_events(table, path, _list_texts(value, may_be_double=True)) for path in paths]
    return f"({' OR '.join(alternatives) or 'false'})"


def _compare_derived_tag(table: SpanTable, key: str, value: str) -> list[str]:
    """Return the condition for a tag that stands for a column, or nothing for any other tag."""
    columns = {"span.kind": "kind", "otel.status_description": "status_message", "w3c.tracestate": "trace_state"}
    if key in columns:
        return [f"{table.text(columns[key])} = {quote_literal(value)}"]
    if key == "error" and value == "true":
        return [table.has_failed]
    if key == "otel.status_code" and value in ("OK", "ERROR"):
        return [f"{table.text('status')} = '{value.lower()}'"]
    if key in ("otel.scope.name", "otel.scope.version") and table.has("scope", TypeKind.OBJECT):
        return [f"field_text(scope, '{key.removeprefix('otel.scope.')}') = {quote_literal(value)}"]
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
