"""Determines a table's full-text fields (INDEX USING fulltext columns and named indexes) and extracts their texts from
blocks.

Only top-level columns can have an index of their own. Sub-columns of objects are indexed through named indexes.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, Protocol

import msgspec
import pyarrow as pa

from cratepy.errors import BadRequest
from cratepy.functions.analysis.analyzers import find_analyzer, may_be_costly
from cratepy.functions.analysis.index_analyzers import get_analyzer
from cratepy.functions.analysis.index_values import FieldEncoder, Value
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.model.catalog.schema import TableDefinition
from cratepy.support.records import dataclass

_PATH_PART: Final = re.compile(r"\['((?:[^']|'')*)'\]")
#: The maximum nesting depth of arrays that are searched for strings; deeper than any realistic document.
_NESTING_MAX: Final = 64
_decode_json: Final = msgspec.json.Decoder().decode


class HasColumns(Protocol):
    """The interface of a block whose columns can be read."""

    row_count: int

    def column(self, source: str) -> pa.Array | None:
        """Return a column in storage representation, or None if the rows do not store it."""


@dataclass(frozen=True, slots=True)
class IndexedColumn:
    """A column that feeds an index, with the key path if it is a sub-column of an object."""

    source: str
    path: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class TextField:
    """A field of the text index. ``columns`` is empty if the table no longer has the field."""

    source: str
    columns: tuple[IndexedColumn, ...]
    analyzer: AnalyzerDefinition


def text_fields(definition: TableDefinition) -> tuple[TextField, ...]:
    """Return a table's text index fields in oid order, so that newer fields come last."""
    fields: dict[int, TextField] = {}
    for column in definition.columns:
        if column.index == "fulltext":
            analyzer = _analyzer(definition, column.analyzer, column.analyzer_version)
            fields[column.oid] = TextField(f"c{column.oid}", (IndexedColumn(f"c{column.oid}"),), analyzer)
    for index in definition.indexes:
        name = "keyword" if index.method == "plain" and index.analyzer is None else index.analyzer
        columns = tuple(found for path in index.columns if (found := _indexed_column(definition, path)) is not None)
        fields[index.oid] = TextField(f"c{index.oid}", columns, _analyzer(definition, name, index.analyzer_version))
    return tuple(fields[oid] for oid in sorted(fields))


def may_need_reindexing(before: TableDefinition, after: TableDefinition) -> bool:
    """Return True if an analyzer's version has changed, or if it may have while the partition was cold."""
    versions = {index.oid: index.analyzer_version for index in before.text_indexes}
    if versions and before.cold is not None:
        return after.cold is None
    return any(index.oid in versions and versions[index.oid] != index.analyzer_version for index in after.text_indexes)


def _analyzer(definition: TableDefinition, name: str | None, version: int) -> AnalyzerDefinition:
    """Return the definition of the named built-in or custom analyzer of the table."""
    found = find_analyzer(name, definition.analyzers, version)
    # Analyzer names were checked when the table was created, and custom analyzers are copied into its definition.
    assert found is not None, f"{definition.name} has an unknown analyzer {name}"
    # Segments share a searcher only if their analyzers are equal, and earlier releases write no ``base``.
    return found if found.base is None else msgspec.structs.replace(found, base=None)


def _indexed_column(definition: TableDefinition, path: str) -> IndexedColumn | None:
    """Return the stored column and the object keys for a column path, or None if it was dropped."""
    column = definition.column(path)
    if column is not None:
        return IndexedColumn(f"c{column.oid}")
    name = path.partition("['")[0]
    column = definition.column(name)
    if column is None:
        return None  # The column was dropped.
    parts = tuple(part.replace("''", "'") for part in _PATH_PART.findall(path[len(name) :]))
    return IndexedColumn(f"c{column.oid}", parts)


def make_encoder(field: TextField, blocks: Iterable[HasColumns]) -> FieldEncoder:
    """Return the encoder with which to index a field of these blocks."""
    samples = (_texts_of_rows(_read_columns(field, block), block.row_count) for block in blocks)
    return FieldEncoder(get_analyzer(field.analyzer), samples)


def field_values(field: TextField, encoder: FieldEncoder, block: HasColumns) -> Iterable[Value | None]:
    """Return the value to index in a field for each row of a block, or None for a row without text."""
    present = _read_columns(field, block)
    if not present:
        return [None] * block.row_count
    if len(present) == 1 and not present[0][0].path and present[0][1].type == pa.string():
        return encoder.encode_column(present[0][1])
    return encoder.encode_rows(_texts_of_rows(present, block.row_count))


def _read_columns(field: TextField, block: HasColumns) -> list[tuple[IndexedColumn, pa.Array]]:
    """Return the columns of a field that a block stores."""
    return [(column, array) for column in field.columns if (array := block.column(column.source)) is not None]


def refused_rows(
    definition: TableDefinition, columns: Mapping[int, pa.Array], count: int
) -> Iterable[tuple[int, BadRequest]]:
    """Yield the (row, error) of each row whose text is too costly to analyze. ``columns`` are storage arrays by oid.

    This costs nothing for tables with ordinary analyzers.
    """
    for field in costly_fields(definition):
        sources = {f"c{oid}": array for oid, array in columns.items()}
        present = [(column, sources[column.source]) for column in field.columns if column.source in sources]
        for row, error in get_analyzer(field.analyzer).check(_texts_of_rows(present, count)):
            yield row, BadRequest(f"A text cannot be indexed by analyzer '{field.analyzer.name}': {error.message}")


def costly_fields(definition: TableDefinition) -> tuple[TextField, ...]:
    """Return the text fields whose analyzers may refuse a text as too costly."""
    return tuple(field for field in text_fields(definition) if may_be_costly(field.analyzer))


def _texts_of_rows(columns: Sequence[tuple[IndexedColumn, pa.Array]], count: int) -> list[list[str]]:
    """Return, for each of ``count`` rows, the strings that it has in the indexed columns."""
    rows: list[list[str]] = [[] for _ in range(count)]
    for column, array in columns:
        for texts, value in zip(rows, array.to_pylist(), strict=True):
            if isinstance(value, str) and not column.path:
                texts.append(value)
            else:
                texts.extend(_texts(_at_path(value, column.path)))
    return rows


def _at_path(value: Any, path: Sequence[str]) -> Any:
    """Return the values at a key path in an object's JSON text, descending into every element of arrays of objects."""
    if not path or value is None:
        return value
    parsed = (
        [_decode_json(text) for text in value if text is not None] if isinstance(value, list) else _decode_json(value)
    )
    found = [parsed]
    for part in path:
        inner = []
        for item in found:
            for element in item if isinstance(item, list) else [item]:
                if isinstance(element, dict) and part in element:
                    inner.append(element[part])  # noqa: PERF401
        found = inner
    return found


def _texts(value: Any, depth: int = 0) -> Iterable[str]:
    """Yield the strings in a value, flattening nested lists."""
    if isinstance(value, str):
        yield value
    elif isinstance(value, list) and depth < _NESTING_MAX:
        for item in value:
            if isinstance(item, str):
                yield item
            else:
                yield from _texts(item, depth + 1)
