"""Provides the kernels that change JSON documents: ``||``, ``-``, ``#-``, ``jsonb_set`` and their kin.

Only the containers along a path are split. The other members are copied as the texts that they are.

To set ``{a,b}`` in ``{"a": {"b": 1}, "c": [2]}``, the document and then ``{"b": 1}`` are split into their members
(:mod:`cratepy.types.json_members`), and ``[2]`` is never parsed. NULL among the texts marks a row that the row function
has to compute.

A *kernel* computes a function for whole columns, and the *row function* for one row in Python. ``null_rows`` puts NULL
at some indexes, and ``leave_nulls`` hands such rows over unless an argument is NULL too. ``keep_stable`` puts NULL
where the row function might spell a number differently.

``Members`` lists the members of all rows in flat arrays: their ``rows``, ``keys``, ``values`` and whole texts
(``items``). For each row it has ``kinds``, ``counts``, and the index of its first member (``offsets``). ``find_step``
returns the index of one member for each row, or -1, and ``assemble`` joins items into containers again. The kinds of
values are ordered: UNSURE (for NULL in the array) is the lowest, and ARRAY and OBJECT are the highest, so ``kind >=
ARRAY`` means a container.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

import numpy as np
import pyarrow as pa

from cratepy import limits
from cratepy.functions.kernel_utils import PartialResult, constant_value_of, leave_nulls, to_mask, to_numbers
from cratepy.functions.scalar.json.json_documents import parse_index
from cratepy.functions.scalar.json.reading_kernels import (
    find_step,
    is_named,
    keep_stable,
    make_regular,
)
from cratepy.types import lazy_compute as pc
from cratepy.types.data_types import JSONB, DataType
from cratepy.types.json_columns import ARRAY, NULL, OBJECT, kinds_of, unquote, write_values
from cratepy.types.json_members import JSON_KERNEL_DEPTH_MAX, Members, assemble, sort_members
from cratepy.types.string_arrays import change_rows, concatenate, find_rows, null_rows

#: Returns the changed containers, given their members, the last step of a path, and their rows in the batch.
_Change = Callable[[Members, str, np.ndarray], pa.Array]


def keep_nestable(texts: pa.Array) -> pa.Array:
    """Return the ``jsonb`` texts that can be copied into another document, and NULL for those that may be too deep."""
    long = find_rows(pc.greater(pc.binary_length(texts), limits.JSONB_DEPTH_MAX))
    if len(long):  # Only a text with more characters than the limit can have more levels.
        deep = long[Members(texts.take(long)).deep_rows]
        texts = null_rows(texts, deep)
    return keep_stable(texts)


def merge(left: pa.Array, right: pa.Array) -> PartialResult:
    """Compute ``||``."""
    are_objects = (kinds_of(left) == OBJECT) & (kinds_of(right) == OBJECT)

    def split(texts: pa.Array) -> Members:
        # Unless both sides are objects, what is no array counts as an array of one element.
        bare = np.flatnonzero(~are_objects & (kinds_of(texts) != ARRAY))
        return Members(change_rows(keep_stable(texts), bare, lambda some: concatenate("[", keep_nestable(some), "]")))

    first, second = split(left), split(right)
    rows: np.ndarray = np.append(first.rows, second.rows)
    # Of a repeated key, this keeps the right side's member. Elements of arrays keep their order.
    order = sort_members(rows, pa.concat_arrays([first.keys, second.keys]))
    items = pa.concat_arrays([first.items, second.items]).take(order)
    kinds = np.minimum(first.kinds, second.kinds)  # This is UNSURE if either side is.
    return leave_nulls(assemble(kinds, rows[order], items), left, right)


def delete_items(texts: pa.Array, what: pa.Array) -> PartialResult:
    """Compute ``-`` for a key, an array of keys or an index."""
    members = Members(null_rows(keep_stable(texts), find_rows(what.is_null())))
    if pa.types.is_integer(what.type):
        # An index is valid only for an array. The row function deals with all other rows.
        rest = _without(members, members.find_elements(to_numbers(what)))
        return leave_nulls(null_rows(rest, np.flatnonzero(members.kinds != ARRAY)), texts, what)
    is_gone = is_named(members, what)
    return leave_nulls(_without(members, np.flatnonzero(is_gone)), texts, what)


def delete_path(texts: pa.Array, paths: pa.Array) -> PartialResult | None:
    """Compute ``#-`` for a constant path."""
    changed = _change_documents(texts, paths, lambda members, step, _rows: _without(members, find_step(members, step)))
    return None if changed is None else leave_nulls(changed, texts)


def put_at_path(
    texts: pa.Array, paths: pa.Array, values: pa.Array, options: pa.Array | None = None, *, replaces: bool
) -> PartialResult | None:
    """Compute ``jsonb_set`` or, without ``replaces``, ``jsonb_insert``, for a constant path and option."""
    # The option is ``create_if_missing`` of jsonb_set, which is true by default, or ``insert_after``, which is false.
    option = replaces if options is None else constant_value_of(options)
    if option is None:
        return None
    new = keep_nestable(values)

    def change(members: Members, step: str, rows: np.ndarray) -> pa.Array:
        found, given = find_step(members, step), new.take(rows)
        if not replaces:
            # jsonb_insert must not replace a key of an object, so the row function gets those rows and raises.
            inserted = _insert(members, step, given, is_after=option)
            return null_rows(inserted, np.flatnonzero((found >= 0) & (members.kinds == OBJECT)))
        # jsonb_set replaces what exists, and with its option inserts what does not.
        replaced = members.replace_values(found[found >= 0], given.filter(found >= 0))
        if not option or (found >= 0).all():
            return replaced
        return pc.if_else(found >= 0, replaced, _insert(members, step, given, is_after=False))

    changed = _change_documents(null_rows(texts, find_rows(new.is_null())), paths, change)
    return None if changed is None else leave_nulls(changed, texts, values)


def strip_nulls(source: DataType, _result: DataType, texts: pa.Array) -> PartialResult:
    """Compute ``json_strip_nulls``."""

    def strip(documents: pa.Array) -> pa.Array:
        # Only a container in which a key seems to be followed by null has to be split.
        suspects = find_rows(pc.match_substring_regex(documents, '": ?null'))
        return change_rows(documents, suspects[kinds_of(documents)[suspects] >= ARRAY], strip_containers)

    def strip_containers(containers: pa.Array) -> pa.Array:
        members = Members(containers)
        # Leave the rows that are nested too deeply to the row function, and start again without them.
        if len(members.deep_rows):
            return strip(null_rows(containers, members.deep_rows))
        colons = pc.if_else(members.has_key, ": " if source == JSONB else ":", "")
        is_kept = ~members.has_key | (kinds_of(members.values) != NULL)
        items = concatenate(members.keys, strip(members.values), separator=colons).filter(is_kept)
        return assemble(members.kinds, members.rows[is_kept], items, is_jsonb=source == JSONB)

    return leave_nulls(strip(keep_stable(texts) if source == JSONB else make_regular(texts, source)), texts)


def _change_documents(texts: pa.Array, paths: pa.Array, change: _Change) -> pa.Array | None:
    """Apply a change at the end of a path. Return None unless the path is constant, short and free of NULLs."""
    path = constant_value_of(paths)
    if not path or None in path or len(path) > JSON_KERNEL_DEPTH_MAX:
        return None
    containers = null_rows(keep_stable(texts), np.flatnonzero(kinds_of(texts) < ARRAY))
    return _change_at(containers, path, np.arange(len(texts)), change)


def _change_at(texts: pa.Array, path: Sequence[str], rows: np.ndarray, change: _Change) -> pa.Array:
    """Follow a path to its last container, change that, and put the result back into each container above it."""
    members = Members(texts)
    if len(path) == 1:
        changed = change(members, path[0], rows)
        # A step that is no integer cannot address an array, so the row function gets those rows.
        return null_rows(changed, np.flatnonzero((members.kinds == ARRAY) & (parse_index(path[0]) is None)))
    found = find_step(members, path[0])
    children = members.pick(found)
    # A row in which the path is missing or meets a scalar stays unchanged.
    inner = np.flatnonzero(kinds_of(children) >= ARRAY)
    return members.replace_values(found[inner], _change_at(children.take(inner), path[1:], rows[inner], change))


def _without(members: Members, indexes: np.ndarray) -> pa.Array:
    """Return the containers without the members at these indexes, among which -1 is ignored."""
    is_kept: np.ndarray = np.ones(len(members.rows), bool)
    is_kept[indexes[indexes >= 0]] = False
    return assemble(members.kinds, members.rows[is_kept], members.items.filter(is_kept))


def _insert(members: Members, step: str, values: pa.Array, *, is_after: bool) -> pa.Array:
    """Return the containers with one more member each, at the key or index ``step``."""
    key = write_values([step])[0].as_py()
    index = parse_index(step) or 0
    is_object = members.kinds == OBJECT
    # jsonb orders keys by their length, and then by their bytes. Each distinct key is compared once.
    names = members.keys.dictionary_encode()
    size = len(step.encode())
    plain = unquote(names.dictionary)
    lengths = to_numbers(pc.binary_length(plain))
    is_name_before = (lengths < size) | ((lengths == size) & to_mask(pc.less(plain, step)))
    is_before = is_name_before[names.indices.to_numpy()]
    # Count the members that precede the new one in each row. A negative index counts from the end.
    in_objects = np.bincount(members.rows[is_before], minlength=len(values))
    in_arrays = np.clip(index + is_after + members.counts * (index < 0), 0, members.counts)
    places = members.offsets[:-1] + np.where(is_object, in_objects, in_arrays)
    count = len(members.rows)
    items = pa.concat_arrays([members.items, concatenate(pc.if_else(is_object, f"{key}: ", ""), values)])
    # The new members were appended to the items. Put their indexes at their places among those of the old ones.
    order: np.ndarray = np.insert(np.arange(count), places, count + np.arange(len(values)))
    return assemble(members.kinds, np.repeat(np.arange(len(values)), members.counts + 1), items.take(order))
