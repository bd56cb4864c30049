"""Converts the columns of an Arrow batch into the values of a block.

Objects come as structs, maps or JSON texts (the extension type ``arrow.json``). The tags of a series repeat, so each
distinct object is checked and encoded once. Some decoders also say which keys occur (`FlatRows`). Their
columns go to the write path unconverted if they have the table's types, and their objects are checked once for a batch.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np
import orjson
import pyarrow as pa

from cratepy.errors import ConversionError, CrateError
from cratepy.execution.writes.batches.stored_types import SHARED_TEXTS, STORED_AS_GIVEN
from cratepy.execution.writes.batches.undeclared_labels import find_undeclared_labels, list_rows_of_labels
from cratepy.execution.writes.rows.known_objects import KnownObjects
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.object_cache import EncodedObjects, ObjectCache
from cratepy.execution.writes.rows.row_block import TargetValues, encode_json
from cratepy.model.catalog.schema import Keys
from cratepy.model.plan.parameter_columns import ObjectTexts
from cratepy.protocols.decoding.batches import ANY_STRING, FlatRows
from cratepy.protocols.http import json_numbers
from cratepy.support.records import dataclass
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.fixed_width import view_numbers
from cratepy.types.numeric_keys import has_numeric_keys, restore_from_text

#: Converts columns of any Arrow types for a table, and adds the rows that fail to the dictionary of errors.
Convert = Callable[[pa.RecordBatch, dict[int, CrateError]], dict[str, TargetValues]]


class _StoredObjects(EncodedObjects):
    """Objects that fit their column, as the array that it stores. The list itself is empty."""

    texts: pa.StringArray

    def to_array(self) -> pa.Array:
        return self.texts

    def decode(self) -> list[Any]:
        return list(map(orjson.loads, self.texts.to_pylist()))


@dataclass(frozen=True, slots=True)
class ColumnReader:
    """Converts the columns of batches for one version of a table."""

    layout: TableLayout
    convert: Convert
    #: The checks of the object columns, or nothing if every object has to take the general path.
    known: dict[str, KnownObjects]
    cache: ObjectCache
    #: The block's record of the values that are kept without a sub-column.
    conflicts: dict[tuple[str, Keys, str], list[int]]

    def read(self, batch: pa.RecordBatch, flat: FlatRows | None, errors: dict[int, CrateError]) -> list[TargetValues]:
        """Return the values of each column, and add the rows with a value that cannot be converted to ``errors``."""
        names, columns = batch.schema.names, dict[str, TargetValues]()
        for name, array in zip(names, batch.columns, strict=True):
            if flat is not None and (stored := self._find_stored(name, array, flat)) is not None:
                columns[name] = stored
            elif name in self.layout.known_objects and is_json(array.type):
                columns[name] = self._read_json(name, array, errors)
            elif name in self.known and pa.types.is_struct(array.type):
                if (encoded := self._encode_structs(name, array)) is not None:
                    columns[name] = encoded
        if len(columns) < len(names):
            columns |= self.convert(batch.select([name for name in names if name not in columns]), errors)
        return [columns[name] for name in names]

    def _find_stored(self, name: str, array: pa.Array, flat: FlatRows) -> TargetValues | None:
        """Return the values of a decoder's column if the table stores them as they are, and otherwise None."""
        if (column := self.layout.find(name)) is None:
            return None
        if name in flat.keys:
            return self._find_stored_objects(name, array, flat)
        if STORED_AS_GIVEN.get(array.type) != column.type:
            return None
        if array.type == SHARED_TEXTS:
            return expand_texts(array.dictionary, array.indices)
        return array.view(stored_type(column.type)) if column.type.is_timestamp else array

    def takes_objects_unchanged(self, name: str, flat: FlatRows | None) -> bool:
        """Return True if a column stores all of a decoder's objects as they are, with a sub-column for every key."""
        return flat is not None and name in flat.keys and self._check_objects(name, flat) == frozenset()

    def _find_stored_objects(self, name: str, array: pa.DictionaryArray, flat: FlatRows) -> TargetValues | None:
        """Return a decoder's objects if their column is known to take them all unchanged, and otherwise None."""
        undeclared = self._check_objects(name, flat)
        if undeclared is None:
            return None
        if undeclared:
            self.conflicts[name, (), "field limit"] = list_rows_of_labels(array, undeclared)
        encoded = _StoredObjects()
        encoded.column, encoded.texts = self.known[name].column, expand_texts(array.dictionary.storage, array.indices)
        return encoded

    def _check_objects(self, name: str, flat: FlatRows) -> frozenset[str] | None:
        """Return the keys that a full table keeps without a sub-column, or None if an object may not fit as it is."""
        known = self.known.get(name)
        if known is None or known.column.type.kind != TypeKind.OBJECT:
            return None
        undeclared, examples = frozenset[str](), flat.examples.get(name)
        if examples is None:
            undeclared = find_undeclared_labels(self.layout.definition, known.column, flat.keys[name])
            examples = [dict.fromkeys(flat.keys[name] - undeclared, ANY_STRING)]
        converted, others = known.convert_all(examples)
        is_changed = any(map(operator.is_not, converted, examples))
        # No example can stand for all strings of a limited length, or for all integers that become dates.
        kinds = (field.type for field in known.column.type.fields)
        if others or is_changed or any(kind.length is not None or kind.kind == TypeKind.DATE for kind in kinds):
            return None
        return undeclared

    def _read_json(self, name: str, array: pa.Array, errors: dict[int, CrateError]) -> TargetValues:
        """Return the values of an object column that are given as JSON texts."""
        if pa.types.is_dictionary(array.type):
            array = pa.DictionaryArray.from_arrays(array.indices, array.dictionary.storage, safe=False)
        else:
            array = array.storage.cast(pa.large_string()).dictionary_encode()
        # The dictionary may have texts that no row uses, which must not add keys to the table.
        used, indices = np.unique(array.indices.cast(pa.int64()).fill_null(-1).to_numpy(), return_inverse=True)
        distinct = array.dictionary.cast(pa.large_binary()).take(pa.array(used, mask=used < 0))
        texts: list[bytes] = distinct.fill_null(b"null").to_pylist()
        kind = self.layout.column(name).type
        # Finding numeric keys takes a step for each key of the column, which is too much for each row.
        decode = partial(_decode_all, name, kind if has_numeric_keys(kind) else None)
        if name in self.known and kind.kind == TypeKind.OBJECT:
            try:
                encoded = self.cache.encode(ObjectTexts(texts, decode), self.known[name])
            except ConversionError:
                encoded = None
            if encoded is not None:
                encoded.indices = indices
                return encoded
        values: list[Any] = []
        for row, index in enumerate(indices.tolist()):
            try:
                values += decode(texts[index : index + 1])
            except ConversionError as error:
                errors.setdefault(row, error.without_frames())
                values.append(None)
        return values

    def _encode_structs(self, name: str, array: pa.StructArray) -> EncodedObjects | None:
        """Return the stored texts of structs of scalars, or None if one of them needs the general path."""
        known = self.known[name]
        if known.column.type.kind != TypeKind.OBJECT or (groups := _group_structs(array)) is None:
            return None
        examples, indices = groups
        errors: dict[int, CrateError] = {}
        given = self.convert(pa.record_batch({name: array.take(examples)}), errors)[name]
        if errors or not isinstance(given, list):
            return None
        values, others = known.convert_all(given)
        if others:
            return None
        encoded = EncodedObjects(None if value is None else encode_json(value) for value in values)
        encoded.column, encoded.indices = known.column, indices
        return encoded


def _decode_all(name: str, numeric_type: DataType | None, texts: Sequence[bytes]) -> list[Any]:
    """Decode the JSON texts of a column, keeping the digits of long numbers. Raises ConversionError.

    ``numeric_type`` is the column's type if that has numeric keys.
    """
    try:
        if numeric_type is not None:
            return [restore_from_text(json_numbers.loads(text), text, numeric_type) for text in texts]
        return list(map(json_numbers.loads, texts))
    except (orjson.JSONDecodeError, RecursionError) as error:
        raise ConversionError(f"A value of column {name} is not JSON: {error}") from None


def _group_structs(array: pa.StructArray) -> tuple[np.ndarray, np.ndarray] | None:
    """Return a row of each distinct struct and each row's index among them, or None if a field is not a plain scalar.

    A field is hashed only if the earlier ones do not decide it, as the name of a host decides its other tags.
    """
    parts = array.flatten()
    for kind in (part.type for part in parts):
        # Floats rarely repeat, and Arrow need not tell 0.0 from -0.0.
        if pa.types.is_floating(kind) or pa.types.is_nested(kind) or isinstance(kind, pa.BaseExtensionType):
            return None
    examples: np.ndarray = np.zeros(1, np.int64)
    indices: np.ndarray = np.zeros(len(array), np.int64)
    example_of_row = pa.array(indices)
    for part in (array.is_valid(), *parts):
        if len(examples) == len(array) or part.take(example_of_row).equals(part):
            continue
        try:
            encoded = part.dictionary_encode()
        except pa.ArrowNotImplementedError:
            return None
        codes = encoded.indices.cast(pa.int64()).fill_null(len(encoded.dictionary)).to_numpy()
        pairs = pa.array(codes * len(examples) + indices).dictionary_encode()
        examples, indices = np.empty(len(pairs.dictionary), np.int64), pairs.indices.to_numpy().astype(np.int64)
        examples[indices] = np.arange(len(array))
        example_of_row = pa.array(examples.take(indices))
    return examples, indices


def is_json(arrow_type: pa.DataType) -> bool:
    """Return True for JSON texts, or a dictionary of them."""
    return isinstance(arrow_type.value_type if pa.types.is_dictionary(arrow_type) else arrow_type, pa.JsonType)


def expand_texts(texts: pa.Array, indices: pa.Array) -> pa.Array:
    """Return ``texts[i]`` for each of the indices. If those are 0, 1, 2, …, as in a scrape, nothing is copied."""
    if len(texts) == len(indices) and not indices.null_count and (view_numbers(indices) == np.arange(len(texts))).all():
        return texts
    return texts.take(indices)
