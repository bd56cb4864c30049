"""Implements PostgreSQL's JSON operations (its manual, section 9.16) on decoded documents. JSON's null is None here."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Any, Final

from cratepy.errors import BadRequest, ConversionError
from cratepy.resources.work_budget import spend_steps, spend_work
from cratepy.runtime.abandonment import end_if_abandoned
from cratepy.types.canonical_strings import document_text, json_document, jsonb_text
from cratepy.types.casts import cast_to_text
from cratepy.types.data_types import JSON_TEXT_KINDS, DataType, TypeKind
from cratepy.types.display_scales import pad_number
from cratepy.types.postgres_output import output_text
from cratepy.types.time_zones import TimeZone, offset_text
from cratepy.types.user_type_values import parse_composite

#: The result of looking up a key or index that does not exist. It becomes SQL's NULL.
MISSING: Final = object()

_INDEX: Final = re.compile(r"\s*[+-]?[0-9]{1,10}")
_TYPE_NAMES: Final = {dict: "object", list: "array", str: "string", bool: "boolean", type(None): "null"}


def to_document(value: Any, data_type: DataType, zone: TimeZone | None = None) -> Any:
    """Convert any SQL value to a decoded JSON document. Raise ConversionError for invalid JSON text.

    With a ``zone``, times are written in that zone and as by PostgreSQL.
    """
    kind = data_type.kind
    if value is None:
        return None
    if kind in JSON_TEXT_KINDS:
        try:
            return json_document(value)
        except ValueError as error:
            raise ConversionError(f"Cannot cast value `{value[:200]}` to type `json`") from error
    if data_type.element is not None:
        return [to_document(item, data_type.element, zone) for item in value]
    if kind == TypeKind.COMPOSITE:
        pairs = zip(data_type.attributes, parse_composite(value, data_type), strict=True)
        return {field.name: to_document(part, field.type, zone) for field, part in pairs}
    if kind == TypeKind.RECORD:
        return {
            field.name: to_document(part, field.type, zone) for field, part in zip(data_type.fields, value, strict=True)
        }
    if data_type.display_scale is not None:
        return Decimal(pad_number(value, data_type.display_scale))
    if zone is not None and kind in (TypeKind.INTERVAL, TypeKind.TIMETZ, TypeKind.RANGE):
        return output_text(value, data_type, zone)
    if data_type.is_numeric and not data_type.is_integer:
        number = Decimal(cast_to_text(value, data_type).removesuffix("" if kind == TypeKind.NUMERIC else ".0"))
        return number if number.is_finite() else str(number)
    if data_type.is_timestamp:
        offset_s = zone.offset_s(value, data_type.unit) if zone is not None and kind == TypeKind.TIMESTAMPTZ else 0
        text = cast_to_text(value + offset_s * data_type.unit.per_second, data_type).replace(" ", "T", 1)
        text = text.rstrip("0").rstrip(".") if "." in text else text
        offset = offset_text(offset_s) + ("" if offset_s % 3600 else ":00")
        return text + offset if kind == TypeKind.TIMESTAMPTZ else text
    return cast_to_text(value, data_type) if kind in (TypeKind.DATE, TypeKind.INTERVAL, TypeKind.TIMETZ) else value


def document_to_sql_value(document: Any, result: DataType, *, is_jsonb: bool) -> Any:
    """Convert a decoded JSON document to a SQL value of type ``result``. MISSING becomes NULL.

    For ``json``, ``jsonb`` and ``text`` it is serialized, in jsonb's format if ``is_jsonb``; but as with ``->>``,
    ``text`` takes a string unquoted and a JSON null as NULL. For any other type the document is returned unchanged.
    """
    if document is MISSING:
        return None
    if result.kind not in JSON_TEXT_KINDS and (
        result.kind != TypeKind.TEXT or document is None or isinstance(document, str)
    ):
        return document
    return jsonb_text(document) if is_jsonb else document_text(document)


def type_of(document: Any) -> str:
    """Return the JSON type name of a document, as json_typeof does."""
    return _TYPE_NAMES.get(type(document), "number")


def expect(wanted: str, document: Any) -> Any:
    """Return the document, or raise BadRequest if its JSON type is not ``wanted``."""
    if type_of(document) != wanted:
        raise BadRequest(f"Expected a JSON {wanted}, but got a value of type {type_of(document)}")
    return document


def child(document: Any, step: str | int | None) -> Any:
    """Return the value of a key or the element at an index, or MISSING. A negative index counts from the end."""
    if isinstance(document, dict):
        return document.get(step, MISSING)
    if isinstance(document, list) and isinstance(step, int) and -len(document) <= step < len(document):
        return document[step]
    return MISSING


def _parse_path_step(document: Any, text: str | None) -> Any:
    """Return a path element as an integer index if the document is an array and the text is a number,
    else unchanged.
    """
    index = parse_index(text) if isinstance(document, list) and text is not None else None
    return text if index is None else index


def parse_index(text: str) -> int | None:
    """Return the array index that a path element spells, or None if it can only be a key."""
    return int(text) if _INDEX.fullmatch(text) else None


def descendant(document: Any, path: Sequence[str | None]) -> Any:
    """Return the value at a path of keys and indexes, or MISSING."""
    for text in path:
        document = child(document, _parse_path_step(document, text))
    return document


def contains(whole: Any, part: Any) -> bool:
    """Return True if ``whole`` contains ``part``, as ``@>`` does. Only a top-level array can contain a bare scalar."""
    is_bare = isinstance(whole, list) and not isinstance(part, dict | list)
    return _Containment().test(whole, [part] if is_bare else part)


class _Containment:
    """One test of ``@>``. Arrays of arrays or objects may have to be compared in pairs, so it can be interrupted."""

    _STEP_NS: Final = 1_000
    _STEPS_PER_CHECK: Final = 1_000
    _INDEXED_ITEMS_MIN: Final = 16

    def __init__(self) -> None:
        self._steps = 0

    def test(self, whole: Any, part: Any) -> bool:
        """Return True if ``whole`` contains ``part`` recursively, with matching JSON types at every level."""
        if type_of(whole) != type_of(part):
            return False
        if isinstance(part, dict):
            return all(key in whole and self.test(whole[key], value) for key, value in part.items())
        if not isinstance(part, list):
            return bool(whole == part)
        self._count(len(whole) // 4)
        scalars = {(type_of(item), item) for item in whole if not isinstance(item, dict | list)}
        if not all(isinstance(item, dict | list) or (type_of(item), item) in scalars for item in part):
            return False
        nested = [item for item in part if isinstance(item, dict | list)]
        if len(nested) < self._INDEXED_ITEMS_MIN:
            return all(self._find(whole, item) for item in nested)
        # An element can contain an item only if it has all of the item's leaves. So the elements are indexed by leaf,
        # and only those with the item's rarest leaf are tested.
        by_leaf: dict[int, list[Any]] = {}
        for element in whole:
            for leaf in set(self._hash_leaves(element)):
                by_leaf.setdefault(leaf, []).append(element)
        return all(
            self._find(min((by_leaf.get(leaf, ()) for leaf in self._hash_leaves(item)), key=len), item)
            for item in nested
        )

    def _hash_leaves(self, document: Any) -> Iterator[int]:
        """Yield a hash of each value within the document and of its keys. Of a container, only the type counts."""
        waiting = [(0, document)]
        while waiting:
            self._count(1)
            path, value = waiting.pop()
            if isinstance(value, dict):
                waiting += [(hash((path, key)), item) for key, item in value.items()]
            elif isinstance(value, list):
                waiting += [(path + 1, item) for item in value]
            yield hash((path, type_of(value) if isinstance(value, dict | list) else value))

    def _find(self, elements: Sequence[Any], part: Any) -> bool:
        """Return True if one of the elements contains ``part``."""
        for element in elements:
            self._count(1)
            if self.test(element, part):
                return True
        return False

    def _count(self, steps: int) -> None:
        self._steps += steps
        if self._steps > self._STEPS_PER_CHECK:
            spend_work(self._STEP_NS * self._steps)
            spend_steps(0)  # This ends a compilation that was cancelled.
            end_if_abandoned()
            self._steps = 0


def has_key(document: Any, key: str) -> bool:
    """Implement ``?``: return True if the key is an object key, an array element or the document itself."""
    return key in document if isinstance(document, dict | list) else bool(document == key)


def concatenate(left: Any, right: Any) -> Any:
    """Implement ``||``: merge two objects, or else concatenate both sides as arrays."""
    if isinstance(left, dict) and isinstance(right, dict):
        return left | right
    return [item for side in (left, right) for item in (side if isinstance(side, list) else [side])]


def delete_items(document: Any, what: str | int | list[str | None]) -> Any:
    """Implement ``-``: return the document without these keys or string elements, or without the
    element at an index.
    """
    if isinstance(what, int):
        return delete_path(expect("array", document), [str(what)])
    keys = {what} if isinstance(what, str) else set(what)
    if isinstance(document, list):
        return [item for item in document if not (isinstance(item, str) and item in keys)]
    return {key: value for key, value in expect("object", document).items() if key not in keys}


def _resolve_parent(document: Any, path: Sequence[str | None]) -> tuple[Any, Any]:
    """Return the container that the last element of a path applies to, and that element as a key or an index.

    The container is MISSING if the path is empty or leads nowhere. Raise BadRequest for a scalar document, a NULL in
    the path, or a last element that is no index of its array.
    """
    if not isinstance(document, dict | list):
        raise BadRequest("A JSON scalar has no paths")
    if None in path:
        raise BadRequest("A JSON path must not have a NULL")
    if not path:
        return MISSING, None
    parent = descendant(document, path[:-1])
    step = _parse_path_step(parent, path[-1])
    if isinstance(parent, list) and not isinstance(step, int):
        raise BadRequest(f"'{step}' is not an index of a JSON array")
    return parent, step


def delete_path(document: Any, path: Sequence[str | None]) -> Any:
    """Implement ``#-``: delete the value at a path in place, and return the document."""
    parent, step = _resolve_parent(document, path)
    if child(parent, step) is not MISSING:
        del parent[step]
    return document


def set_path(document: Any, path: Sequence[str | None], value: Any, creates: bool = True) -> Any:
    """Implement ``jsonb_set``: set the value at a path in place, and return the document.

    A missing last key or index is added if ``creates`` is true. Nothing changes if an earlier part of the path is
    missing.
    """
    parent, step = _resolve_parent(document, path)
    if child(parent, step) is MISSING:
        return insert_at_path(document, path, value) if creates else document
    parent[step] = value
    return document


def insert_at_path(document: Any, path: Sequence[str | None], value: Any, is_after: bool = False) -> Any:
    """Implement ``jsonb_insert``: insert an array element or a new object key in place. Return the document.

    An element goes before the index, or after it with ``is_after``. Nothing changes if the path's parent is missing.
    Raise BadRequest if the key exists already.
    """
    parent, step = _resolve_parent(document, path)
    if isinstance(parent, list):
        parent.insert(max(0, (step + len(parent) if step < 0 else step) + is_after), value)
    elif isinstance(parent, dict):
        if step in parent:
            raise BadRequest(f"The key '{step}' exists already; jsonb_set replaces its value")
        parent[step] = value
    return document


def strip_nulls(document: Any) -> Any:
    """Return a copy of the document without the object keys whose value is null, at all levels."""
    if isinstance(document, dict):
        return {key: strip_nulls(value) for key, value in document.items() if value is not None}
    return list(map(strip_nulls, document)) if isinstance(document, list) else document


def object_of_pairs(keys: Sequence[Any], values: Sequence[Any]) -> dict[str, Any]:
    """Build a JSON object from parallel keys and values. Raises BadRequest if a key is NULL or has no value."""
    if len(keys) != len(values):
        raise BadRequest(f"json_object got {len(keys)} keys and {len(values)} values")
    if None in keys:
        raise BadRequest("A key of a JSON object must not be NULL")
    return {key if isinstance(key, str) else document_text(key): value for key, value in zip(keys, values, strict=True)}


def object_of_arrays(items: list[Any], values: list[Any] | None = None) -> dict[str, Any]:
    """Implement ``json_object``. Without ``values``, the items are pairs, or alternating keys and values."""
    if values is None and any(isinstance(item, list) for item in items):
        if any(len(item or ()) != 2 for item in items):
            raise BadRequest("Each array in the argument of json_object must have a key and a value")
        items = [part for item in items for part in item]
    keys, values = (items[::2], items[1::2]) if values is None else (items, values)
    return object_of_pairs(keys, values)
