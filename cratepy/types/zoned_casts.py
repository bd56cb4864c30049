"""Casts values for a session whose time zone is not UTC.

The casts of :mod:`cratepy.types.casts` work in UTC. This module first changes a value so that such a cast gives the
right result: a string without an offset gets one, and a timestamp is moved to or from local time.

In Europe/Berlin, ``convert_in_zone`` casts ``'2024-07-01 12:00:00'`` to timestamptz as if it ended in ``+02``.

A day in a time zone does not always have 24 hours. A cast to an interval therefore does not carry hours into days here.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Any, Final

import msgspec
import pyarrow as pa

from cratepy.errors import CircuitBreaking, CrateError
from cratepy.types import intervals, parsing
from cratepy.types import lazy_compute as pc
from cratepy.types.canonical_strings import json_text
from cratepy.types.casts import convert
from cratepy.types.data_types import (
    CHARACTER_KINDS,
    JSON_TEXT_KINDS,
    OBJECT,
    TEXT,
    UNDEFINED,
    DataType,
    Field,
    TypeKind,
    innermost,
    with_element,
)
from cratepy.types.temporal import MICROS
from cratepy.types.time_formatting import append_offsets, iso_timestamp_text
from cratepy.types.time_zones import TimeZone, offset_text
from cratepy.types.user_type_values import map_component_strings

#: The kinds whose values are what a clock or a calendar shows, and not moments.
LOCAL_KINDS: Final = frozenset({TypeKind.TIMESTAMP, TypeKind.DATE})
_SHOWN_KINDS: Final = LOCAL_KINDS | CHARACTER_KINDS | {TypeKind.TIME, TypeKind.TIMETZ}
_USUAL_TIMESTAMP: Final = r"^\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(?:\.\d{1,6})?"
_USUAL_OFFSET: Final = r"(?:Z|[+-]\d\d(?::?\d\d)?)$"
_UNTYPED_KINDS: Final = CHARACTER_KINDS | JSON_TEXT_KINDS | {TypeKind.UNDEFINED}


def holds_moments(data_type: DataType) -> bool:
    """Return True for ``timestamptz``, and for any type that has such an element, sub-column or attribute."""
    inner = innermost(data_type)
    return inner.kind == TypeKind.TIMESTAMPTZ or any(holds_moments(component.type) for component in _components(inner))


def _components(data_type: DataType) -> tuple[Field, ...]:
    return data_type.fields if data_type.named is None else data_type.attributes


def depends_on_zone(source: DataType, target: DataType) -> bool:
    """Return True if the result of a cast between two types may depend on the time zone."""
    if source.element is not None and target.element is not None:
        return depends_on_zone(source.element, target.element)
    if source.kind in _UNTYPED_KINDS:
        return holds_moments(target) or (source.kind in CHARACTER_KINDS and innermost(target).kind == TypeKind.INTERVAL)
    if source.kind == TypeKind.TIMESTAMPTZ:
        return target.kind in _SHOWN_KINDS
    if target.kind == TypeKind.TIMESTAMPTZ:
        return source.kind in LOCAL_KINDS
    if source.kind == target.kind == TypeKind.COMPOSITE:
        pairs = zip(source.attributes, target.attributes, strict=False)
        return any(depends_on_zone(old.type, new.type) for old, new in pairs)
    fields = _components(target) if source.kind == TypeKind.OBJECT else ()
    return any(depends_on_zone(source.field(field.name) or UNDEFINED, field.type) for field in fields)


def convert_in_zone(
    value: Any, source: DataType, target: DataType, zone: TimeZone | None, *, is_implicit: bool = False
) -> Any:
    """Cast a value like :func:`cratepy.types.casts.convert`, in a time zone. None stands for UTC."""
    if zone is None or value is None or not depends_on_zone(source, target):
        return convert(value, source, target, is_implicit=is_implicit)
    if source.element is not None and target.element is not None:
        return [convert_in_zone(item, source.element, target.element, zone, is_implicit=is_implicit) for item in value]
    if source.kind == TypeKind.TIMESTAMPTZ and target.kind in CHARACTER_KINDS | {TypeKind.TIMETZ}:
        unit, local = source.unit, zone.to_local(value, source.unit)
        offset_s = (local - value) // unit.per_second
        if target.kind == TypeKind.TIMETZ:
            return [local % unit.per_day * unit.micros, offset_s]
        return convert(iso_timestamp_text(local, unit) + offset_text(offset_s), TEXT, target, is_implicit=is_implicit)
    if target.kind == TypeKind.INTERVAL:
        convert(value, source, target)  # This reports an invalid string.
        return intervals.keep_hours(*intervals.unpack(parsing.parse_interval_fields(value)))
    if innermost(target).kind == TypeKind.INTERVAL:
        strings = with_element(target, TEXT)
        return convert_in_zone(convert(value, source, strings), strings, target, zone)
    return convert(resolve_local_times(value, source, target, zone), source, target, is_implicit=is_implicit)


def try_convert_in_zone(value: Any, source: DataType, target: DataType, zone: TimeZone) -> Any:
    """Cast a value like :func:`cratepy.types.casts.try_convert`, in a time zone."""
    if value is not None and source.element is not None and target.element is not None:
        return [try_convert_in_zone(item, source.element, target.element, zone) for item in value]
    try:
        return convert_in_zone(value, source, target, zone)
    except CircuitBreaking:
        raise
    except CrateError:
        return None


def resolve_local_times(value: Any, source: DataType, target: DataType, zone: TimeZone) -> Any:
    """Return a value in the form of ``source`` that a cast in UTC turns into what ``value`` means in the zone.

    ``source`` may be undefined. Whatever is not a valid value is returned unchanged, for the cast to report.
    """
    if isinstance(value, list) and target.element is not None:
        return [resolve_local_times(item, source.element or UNDEFINED, target.element, zone) for item in value]
    if isinstance(value, dict):
        return value | {
            component.name: resolve_local_times(
                value[component.name], source.field(component.name) or UNDEFINED, component.type, zone
            )
            for component in _components(target)
            if component.name in value
        }
    if isinstance(value, str) and target.kind == TypeKind.TIMESTAMPTZ:
        return parsing.attach_offset(value, zone)
    if isinstance(value, str) and holds_moments(target):
        try:
            return _resolve_in_text(value, target, zone)
        except CrateError, ValueError:
            return value
    if type(value) is int and source.kind in LOCAL_KINDS and target.kind == TypeKind.TIMESTAMPTZ:
        return zone.from_local(value, source.unit)
    if type(value) is int and source.kind == TypeKind.TIMESTAMPTZ and target.kind in LOCAL_KINDS | {TypeKind.TIME}:
        return zone.to_local(value, source.unit)
    return value


def attach_offsets(
    texts: Any, zone: TimeZone, normalize: Callable[[list[str]], Callable[[str], str]] | None = None
) -> Any:
    """Add the zone's offset to each timestamp that has none, in an Arrow array of ``string`` or ``large_string``.

    Strings in unusual forms are handled one by one. ``normalize`` makes, from all of these, a function that first
    rewrites each of them.
    """
    is_local = pc.match_substring_regex(texts, _USUAL_TIMESTAMP + "$").fill_null(False)
    is_done = pc.match_substring_regex(texts, _USUAL_TIMESTAMP + _USUAL_OFFSET).fill_null(True)
    if is_local.true_count:
        with contextlib.suppress(pa.ArrowInvalid):  # A day or an hour does not exist.
            usual = texts.filter(is_local)
            local = usual.cast(MICROS.arrow).cast(pa.int64()).to_numpy()
            offsets_s = (local - zone.from_local(local, MICROS)) // MICROS.per_second
            texts = pc.replace_with_mask(texts, is_local, append_offsets(usual, offsets_s))
            is_done = pc.or_(is_done, is_local)
    if not is_done.false_count:
        return texts
    others = texts.filter(is_left := pc.invert(is_done)).dictionary_encode()
    strings = others.dictionary.to_pylist()
    rewritten = strings if normalize is None else map(normalize(strings), strings)
    resolved = pa.array([parsing.attach_offset(text, zone) for text in rewritten], texts.type)
    return pc.replace_with_mask(texts, is_left, resolved.take(others.indices))


def _resolve_in_text(text: str, target: DataType, zone: TimeZone) -> str:
    """Give an offset to each timestamp in the text of an array, an object, a range or a composite value."""
    if target.named is not None:
        return map_component_strings(text, target, lambda part, kind: resolve_local_times(part, TEXT, kind, zone))
    return json_text(resolve_local_times(parse_container(text, target), UNDEFINED, target, zone))


def parse_container(text: str, target: DataType) -> Any:
    """Parse the text of an array or an object, and leave the times in it as they were written."""
    if text.lstrip().startswith("["):
        return msgspec.json.decode(text)
    return convert(text, TEXT, with_element(target, OBJECT if innermost(target).kind == TypeKind.OBJECT else TEXT))
