"""Describes how ``_id`` is made from key columns, in a form that a segment records and that no later ALTER changes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec
import pyarrow as pa

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.subcolumns import find_key_column
from cratepy.model.cluster.routing import clustered_position, composite_ids, key_array
from cratepy.storage.chunks.dictionary_arrays import is_dictionary
from cratepy.support.decoders import make_json_decoder
from cratepy.types.arrow import JSON_KINDS, TEXT_KINDS, stored_type
from cratepy.types.data_types import DataType, TypeKind


class KeyPart(msgspec.Struct, frozen=True, array_like=True):
    """One key column, with as much of its SQL type as determines the text of its values."""

    source: str
    kind: TypeKind
    precision: int | None = None
    scale: int | None = None

    @staticmethod
    def of(source: str, data_type: DataType) -> KeyPart:
        """Describe a key column. All types whose values are the stored strings count as text."""
        if data_type.kind in TEXT_KINDS and data_type.kind not in JSON_KINDS:
            return KeyPart(source, TypeKind.TEXT)
        return KeyPart(source, data_type.kind, data_type.precision, data_type.scale)

    @property
    def type(self) -> DataType:
        return DataType(self.kind, precision=self.precision, scale=self.scale)

    @property
    def is_number(self) -> bool:
        """Return True if the SQL values are integers, whose text is their decimal form."""
        data_type = self.type
        return data_type.is_integer or data_type.is_timestamp or self.kind == TypeKind.DATE

    @property
    def is_ordered(self) -> bool:
        """Return True if values with different texts are different, and are ordered like the chunks' bounds.

        Floats are not: NaN has no place among the bounds, and 0.0 equals -0.0.
        """
        return self.kind == TypeKind.TEXT or self.is_number

    @property
    def is_specified(self) -> bool:
        """Return True if the segment format says what the text of a value is. It does not for vectors, for example."""
        return self.is_ordered or self.kind in (TypeKind.BOOLEAN, TypeKind.REAL, TypeKind.DOUBLE, TypeKind.NUMERIC)


#: The key columns in the order in which their values appear in the id.
type KeyRecipe = tuple[KeyPart, ...]

_RECIPES: Final = make_json_decoder(KeyRecipe)


def find_key_recipe(definition: TableDefinition) -> KeyRecipe:
    """Return the recipe for the ids of new rows. It is empty if the table has no primary key."""
    columns = [column for name in definition.primary_key if (column := find_key_column(definition, name))]
    if len(columns) < len(definition.primary_key):
        return ()
    if position := clustered_position(definition):
        columns.insert(0, columns.pop(position))
    return tuple(KeyPart.of(column.source, column.type) for column in columns)


def format_recipe(recipe: KeyRecipe) -> str:
    return msgspec.json.encode(recipe).decode()


def parse_recipe(text: str) -> KeyRecipe:
    recipe: KeyRecipe = _RECIPES.decode(text)
    return recipe


def has_key_columns(schema: pa.Schema, recipe: KeyRecipe) -> bool:
    """Return True if the schema has all columns of the recipe, in the storage types that it expects."""
    found = [(schema.get_field_index(part.source), part) for part in recipe]
    return all(index >= 0 and schema.field(index).type == stored_type(part.type) for index, part in found)


def make_ids(recipe: KeyRecipe, columns: Sequence[pa.Array]) -> pa.StringArray:
    """Return the ids of the rows with these key columns, which have no NULLs and may be dictionary arrays."""
    texts = [part_texts(part, column) for part, column in zip(recipe, columns, strict=True)]
    return texts[0] if len(texts) == 1 else composite_ids(texts, None)


def part_texts(part: KeyPart, column: Any) -> pa.StringArray:
    """Return the values of a key column, which may be a dictionary array, as they appear in ids."""
    if is_dictionary(column):
        return key_array(column.dictionary, part.type).take(column.indices)
    return key_array(column, part.type)
