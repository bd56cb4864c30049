"""Derives columns from a file's path: its name, and the values of Hive-style folders such as ``year=2024``.

A query over ``data/*/*.csv`` gives the rows of ``data/year=2024/a.csv`` a bigint column ``year``. With
``WHERE year = 2023``, ``may_have_matches`` lets the scan skip that file.
"""

from __future__ import annotations

import datetime
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final
from urllib.parse import unquote

import pyarrow as pa

from cratepy.execution.external.files.formats.parsed_block import ParsedBlock
from cratepy.execution.external.files.options import CopyOptions
from cratepy.execution.external.files.sources import SourceFile
from cratepy.execution.external.files.values.cells import convert_strings
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.storage.operations import ColumnRange
from cratepy.types.arrow import from_arrow
from cratepy.types.data_types import BIGINT, DATE, TEXT, DataType
from cratepy.types.temporal import TICKS_PER_DAY

#: Hive, Spark and Arrow write the first for NULL, and DuckDB writes either.
_NULL_FOLDERS: Final = ("__HIVE_DEFAULT_PARTITION__", "NULL")
#: Only these notations survive a round trip through a number or a date.
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,17}")
_DATE: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}")
_EPOCH: Final = datetime.date(1970, 1, 1)


def read_folder_values(file: SourceFile, options: CopyOptions) -> dict[str, str | None]:
    """Return the values of the file's Hive-style partition folders, keyed by name. None stands for NULL.

    Without the option ``hive_partitioning``, only folders from the first wildcard on count. A folder that the statement
    names literally may contain an equals sign by chance. If the option is false, or the file is an upload, none count.
    """
    if options.hive_partitioning is False or file.is_upload:
        return {}
    folders = (file.path or file.uri.partition("?")[0]).split("/")[:-1]
    if options.hive_partitioning is None:
        folders = folders[len(folders) - file.matched_folders :]
    pairs = (folder.partition("=") for folder in folders)
    return {
        unquote(name): None if value in _NULL_FOLDERS else unquote(value)
        for name, equals, value in pairs
        if name and equals
    }


def read_path_values(file: SourceFile, options: CopyOptions) -> dict[str, str | None]:
    """Return the values of the partition folders, and the file's path or URI if the options ask for it."""
    name = {options.filename_column: display_path(file)} if options.filename_column else {}
    return {**read_folder_values(file, options), **name}


def display_path(file: SourceFile) -> str:
    """Return the path of a local file, or the URI of a remote file without credentials."""
    return file.path.encode(errors="replace").decode() or file.uri


def infer_folder_types(files: Iterable[SourceFile], options: CopyOptions) -> dict[str, DataType]:
    """Return a type for each name of a partition folder. ``month=01`` is text, because a number would lose its zero."""
    values: dict[str, set[str | None]] = {}
    for file in files:
        for name, value in read_folder_values(file, options).items():
            values.setdefault(name, set()).add(value)
    types = {name: {_infer_value_type(value) for value in found if value is not None} for name, found in values.items()}
    return {name: found.pop() if len(found) == 1 else TEXT for name, found in types.items()}


def _infer_value_type(value: str) -> DataType:
    """Infer BIGINT, DATE or TEXT from the value in a Hive-style folder name."""
    if _INTEGER.fullmatch(value):
        return BIGINT
    try:
        return DATE if _DATE.fullmatch(value) and datetime.date.fromisoformat(value) else TEXT
    except ValueError:
        return TEXT


def add_path_columns(
    parsed: ParsedBlock, values: Mapping[str, str | None], layout: TableLayout, options: CopyOptions
) -> None:
    """Add the values from a file's path to the parsed rows of a COPY FROM, converting them like CSV cells.

    A value in the file itself takes precedence.
    """
    for name, value in values.items():
        rows = parsed.absent.pop(name, []) if name in parsed.targets else range(parsed.count)
        if not rows:
            continue
        cells = ParsedBlock(len(rows), (name,), [pa.repeat(pa.scalar(value, pa.string()), len(rows))], parsed.line_of)
        convert_strings(cells, layout, options, is_csv=True, may_widen=True)
        parsed.errors = {rows[row]: error for row, error in cells.errors.items()} | parsed.errors
        (filled,) = cells.columns
        if name not in parsed.targets:
            parsed.targets = (*parsed.targets, name)
            parsed.columns.append(filled)
            continue
        index = parsed.targets.index(name)
        if len(rows) < parsed.count:
            first = filled[0] if isinstance(filled, list) else from_arrow(filled[:1], layout.column(name).type)[0]
            filled = list(parsed.columns[index])
            for row in rows:
                filled[row] = first
        parsed.columns[index] = filled


def may_have_matches(
    values: Mapping[str, str | None], types: Mapping[str, DataType], ranges: Sequence[ColumnRange]
) -> bool:
    """Return False if a file with these path values cannot have a row in the ranges."""
    for wanted in ranges:
        if wanted.source not in types:
            continue
        text, data_type = values.get(wanted.source), types[wanted.source]
        if text is None:
            if wanted.is_null is False:
                return False
            continue
        if wanted.is_null:
            return False
        if data_type not in (TEXT, _infer_value_type(text)):
            continue
        value: int | str = text
        if data_type == BIGINT:
            value = int(text)
        elif data_type == DATE:
            value = (datetime.date.fromisoformat(text) - _EPOCH).days * TICKS_PER_DAY
        if _is_below(value, wanted.minimum) or _is_below(wanted.maximum, value):
            return False
    return True


def _is_below(low: object, high: object) -> bool:
    """Return True if ``low < high`` and both are strings or both are integers."""
    if isinstance(low, str) and isinstance(high, str):
        return low < high
    return isinstance(low, int) and isinstance(high, int) and low < high
