"""Arranges the points of line protocol as batches, with a table for each measurement and a column for each field.

A point is identified by its series and its time, as in InfluxDB. A timestamp column has microseconds, so the remaining
nanoseconds are a key column of their own. See ``docs/reference/agent-tables.md`` for the layout.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Hashable, Iterable, Iterator
from typing import Final

import numpy as np
import orjson
import pyarrow as pa

from cratepy import limits
from cratepy.errors import BadRequest, BodyTooLarge
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import SYSTEM_COLUMNS, TableDefinition
from cratepy.protocols.decoding.allowances import Allowance
from cratepy.protocols.decoding.batches import (
    AMBIGUOUS_PERCENT,
    PARTITION_COLUMN,
    AdaptedRows,
    FlatRows,
    OnDuplicate,
    Outcome,
    TableBatch,
    TableTemplate,
    json_column,
    percent_encode,
    table_name,
)
from cratepy.protocols.decoding.decoded_rows import DecodedSeries, Rows, expand_rows
from cratepy.protocols.decoding.series import SeriesBatch, number_distinct
from cratepy.resources.memory import LEDGER
from cratepy.telemetry.decoders.line_protocol.parser import FieldKind, Points, parse_points
from cratepy.telemetry.decoders.line_protocol.series_keys import (
    ESCAPE_IN_NAME,
    ESCAPE_IN_QUESTDB,
    choose_key_reader,
    find_fault,
)
from cratepy.telemetry.decoders.series_cache import NO_CACHE, KnownSeries
from cratepy.types.fixed_width import from_numpy

#: The columns of all tables of one request.
INGEST_COLUMNS_MAX: Final = 20_000
#: The node's memory is divided by this for the lines times the tags that become columns of a declared table.
INGEST_TAG_CELLS_MEMORY_FRACTION: Final = 64
#: The batches into which the lines of one measurement are split if they disagree about the types of fields.
INGEST_TYPE_VARIANTS_MAX: Final = 16
#: The parts into which a batch for a declared table is split if its lines use one name for a tag, a field or the time.
INGEST_NAME_VARIANTS_MAX: Final = 256

_TIME, _TAGS, _SERIES, _NANOS = OWN_COLUMNS = ("time", "tags", "series_id", "time_nanos")
TEMPLATE: Final = TableTemplate(
    columns=f'"{_TIME}" TIMESTAMPTZ(6), {_TAGS} OBJECT(DYNAMIC), {_SERIES} BIGINT, {_NANOS} SMALLINT',
    time_column=_TIME,
    key=(_SERIES, _TIME, _NANOS),
    routing=_SERIES,
    sort_key=(_SERIES, _TIME, _NANOS),
)
_RESERVED: Final = frozenset((*OWN_COLUMNS, PARTITION_COLUMN, *SYSTEM_COLUMNS))
_ANY_RESERVED: Final = "|".join(sorted(_RESERVED))
#: What a column's name cannot hold, and the first character of a name that is taken.
_NOT_IN_COLUMN_NAMES: Final = re.compile(rf"[.\x00]|\[(?=['\d])|{AMBIGUOUS_PERCENT}|\A(?=(?:{_ANY_RESERVED})\Z).")
SERIES_COLUMNS: Final = frozenset((_TAGS, _SERIES))
_TAGS_TYPE: Final = pa.dictionary(pa.int32(), pa.json_())
DERIVED_COLUMNS: Final = frozenset((_TAGS, _SERIES, _NANOS))
TIME_TYPE: Final = pa.timestamp("us", "UTC")
#: The memory for one field of one line, whether the line has it or not.
_CELL_BYTES: Final = 13
#: Unsigned integers need all 20 digits.
UNSIGNED: Final = pa.decimal128(20, 0)


def decode_lines(
    body: bytes,
    *,
    schema: str,
    unit_ns: int | None,
    now_ns: int,
    is_questdb: bool = False,
    allowance: Allowance | None = None,
    cache: KnownSeries = NO_CACHE,
) -> tuple[list[TableBatch], Outcome]:
    """Return the batches for a body, and an outcome with its malformed lines. Raises BodyTooLarge.

    A measurement has one batch, unless its lines disagree about the type of a field.
    """
    points = parse_points(body, unit_ns=unit_ns, now_ns=now_ns, is_questdb=is_questdb)
    outcome = Outcome(quote_row=functools.partial(_quote_numbered, body, points.numbers, points.starts, points.ends))
    is_good: np.ndarray = np.ones(len(points.numbers), dtype=bool)

    def refuse(lines: np.ndarray, reason: str) -> None:
        if len(lines):
            lines = np.unique(lines[is_good[lines]])
            outcome.refuse(points.numbers[lines], BadRequest(f"unable to parse: {reason}"))
            is_good[lines] = False

    for fault in points.faults:
        refuse(*fault)
    keys, line_keys = points.series.dictionary.to_pylist(), points.series.indices.to_numpy()
    is_escaped = is_questdb and b"\\" in body
    is_identified, series = cache.identify(keys, choose_key_reader(is_questdb=is_escaped))
    if len(series) < len(keys):
        faults: np.ndarray = np.full(len(keys), "", object)
        for index in np.flatnonzero(~is_identified).tolist():
            faults[index] = find_fault(keys[index], is_questdb=is_escaped)
        for reason in sorted(set(faults.tolist()) - {""}):
            refuse(np.flatnonzero((faults == reason)[line_keys]), reason)
    if not is_good.any():
        return [], outcome
    # A line with a malformed key gets some other series here, which does no harm because it is refused.
    line_series = (is_identified.cumsum() - 1)[line_keys]
    measurements = pa.array(series.metrics, pa.string()).dictionary_encode()
    groups = measurements.indices.to_numpy()[line_series].astype(np.int64) * INGEST_TYPE_VARIANTS_MAX
    conflicting = _separate_types(points, groups, series.ids[line_series], is_good)
    refuse(conflicting, "field type conflict with other fields of the request")
    batches, escape = [], ESCAPE_IN_QUESTDB if is_questdb else ESCAPE_IN_NAME
    for lines, fields in _gather_columns(points, groups, is_good, escape, allowance or Allowance()):
        row_series = line_series[lines]
        # The tags of a row are within its series' texts, and its strings within its line.
        tag_bytes = int(series.text_bytes[row_series].sum())
        text_bytes = tag_bytes
        if FieldKind.STRING in points.values:
            text_bytes += int((points.ends[lines] - points.starts[lines]).sum())
        tag_names = frozenset[str]().union(*set(series.label_names[row_series].tolist()))
        flat = FlatRows(text_bytes=text_bytes, keys={_TAGS: tag_names})
        rows = _build_rows(series, row_series, points.times[lines], fields, tag_bytes=tag_bytes)
        batches.append(make_batch(table_name(schema, series.metrics[row_series[0]]), rows, points.numbers[lines], flat))
    return batches, outcome


def _build_rows(
    series: SeriesBatch, row_series: np.ndarray, times_ns: np.ndarray, fields: dict[str, pa.Array], *, tag_bytes: int
) -> DecodedSeries:
    """Return the rows of one measurement. ``row_series`` has the index of each row's series."""
    series_ids = series.ids[row_series]

    def read_series(rows: np.ndarray) -> pa.RecordBatch:
        distinct, codes = number_distinct(row_series[rows])
        tags = json_column(series.read_labels(distinct), codes)
        return pa.record_batch({_TAGS: tags, _SERIES: from_numpy(series_ids[rows], pa.int64())})

    micros, nanos = np.divmod(times_ns, 1000)
    times = {_TIME: from_numpy(micros, TIME_TYPE), _NANOS: from_numpy(nanos.astype(np.int16), pa.int16())}
    types = dict(zip(OWN_COLUMNS, (TIME_TYPE, _TAGS_TYPE, pa.int64(), pa.int16()), strict=True))
    return DecodedSeries(
        series_ids=series_ids,
        fingerprints=series.fingerprints[row_series],
        points=pa.record_batch(times | fields),
        read_series=read_series,
        schema=pa.schema(types | {name: values.type for name, values in fields.items()}),
        series_columns=SERIES_COLUMNS,
        series_bytes=2 * tag_bytes,  # The tags exist as a key and as JSON.
    )


def make_batch(table: RelationName, rows: DecodedSeries, numbers: np.ndarray, flat: FlatRows) -> TableBatch:
    """Return the batch for the lines with these numbers."""
    return TableBatch(
        table=table,
        build_template=lambda: TEMPLATE,
        rows=rows,
        on_duplicate=OnDuplicate.MERGE,
        positions=numbers,
        derived=DERIVED_COLUMNS,
        adapt=_adapt_to_table,
        flat=flat,
        point_columns=OWN_COLUMNS,
    )


def _quote_numbered(body: bytes, numbers: np.ndarray, starts: np.ndarray, ends: np.ndarray, number: int) -> str:
    """Return the beginning of the line with this number."""
    index = np.searchsorted(numbers, number)
    return quote_line(memoryview(body)[starts[index] : ends[index]])


def quote_line(line: bytes | memoryview) -> str:
    """Return the beginning of a line."""
    return bytes(line[: 4 * limits.INGEST_ERROR_CHARS_MAX + 1]).decode(errors="backslashreplace")


# --- fields ----------------------------------------------------------------------------------------------------------


def _separate_types(points: Points, groups: np.ndarray, series_ids: np.ndarray, is_good: np.ndarray) -> np.ndarray:
    """Move lines to later groups of their measurement, in place, until each field has one type in each group.

    The table then decides which types it takes. A point's lines keep their order. Return the lines without a group.
    """
    keys = points.keys.indices.to_numpy().astype(np.intp)
    some_kind: np.ndarray = np.empty(len(points.keys.dictionary), np.uint8)
    some_kind[keys] = points.kinds
    if np.array_equal(some_kind.take(keys), points.kinds):
        return np.arange(0)
    fields = np.flatnonzero(is_good[points.field_lines])
    lines, keys, kinds = points.field_lines[fields], keys[fields], points.kinds[fields]
    columns = groups[lines] * len(points.keys.dictionary) + keys
    typed_columns = np.sort(pa.array(columns * len(FieldKind) + kinds).unique().to_numpy()) // len(FieldKind)
    mixed = typed_columns[1:][np.diff(typed_columns) == 0]
    if not len(mixed):
        return mixed
    is_mixed = np.isin(columns, mixed)
    wanted: dict[int, set[tuple[int, int]]] = {}
    for line, key, kind in zip(*(part[is_mixed].tolist() for part in (lines, keys, kinds)), strict=True):
        wanted.setdefault(line, set()).add((key, kind))
    types: dict[tuple[int, int], int] = {}
    latest: dict[tuple[int, int, int], int] = {}
    refused = []
    for line in np.flatnonzero(is_good & np.isin(groups, groups[lines[is_mixed]])).tolist():
        first, line_types = int(groups[line]), wanted.get(line, set())
        point = first, int(series_ids[line]), int(points.times[line])
        candidates = range(latest.get(point, first), first + INGEST_TYPE_VARIANTS_MAX)
        fitting = (at for at in candidates if all(types.get((at, key), kind) == kind for key, kind in line_types))
        group = next(fitting, None)
        if group is None or len(dict(line_types)) < len(line_types):
            refused.append(line)
        else:
            groups[line] = latest[point] = group
            types.update(((group, key), kind) for key, kind in line_types)
    return np.array(refused, np.int64)


def _gather_columns(
    points: Points, groups: np.ndarray, is_good: np.ndarray, escape: re.Pattern[str], allowance: Allowance
) -> Iterator[tuple[np.ndarray, dict[str, pa.Array]]]:
    """Yield the lines of each group, in the order of the groups, and their fields as columns by name."""
    good = np.flatnonzero(is_good)
    members = {int(groups[lines[0]]): lines for lines in _group_by(groups[good], good)}
    rows: np.ndarray = np.zeros(len(groups), np.int64)
    for lines in members.values():
        rows[lines] = np.arange(len(lines))
    fields = slice(None) if len(good) == len(groups) else np.flatnonzero(is_good[points.field_lines])
    lines, key_count = points.field_lines[fields], len(points.keys.dictionary)
    pairs, codes = _number_distinct((groups * key_count).take(lines) + points.keys.indices.to_numpy()[fields])
    owners, keys = np.divmod(pairs, key_count)
    bounds = np.cumsum([0, *(len(members[group]) for group in owners.tolist())])
    if bounds[-1] > limits.INGEST_CELLS_MAX:
        raise BodyTooLarge("The lines have too many different fields. Send smaller batches.")
    allowance.take(_CELL_BYTES * int(bounds[-1]))
    # These are the cells of all columns, one column after the other. The last value of a repeated field counts.
    cells: np.ndarray = np.full(bounds[-1], -1, np.int32)
    kinds: np.ndarray = np.empty(len(pairs), np.uint8)
    cells[bounds.take(codes) + rows.take(lines)], kinds[codes] = points.value_indexes[fields], points.kinds[fields]
    columns: dict[int, dict[str, pa.Array]] = {group: {} for group in members}
    for code, key in enumerate(points.keys.dictionary.take(keys).to_pylist()):
        kind, indexes = FieldKind(int(kinds[code])), cells[bounds[code] : bounds[code + 1]]
        values = points.values[kind].take(pa.array(indexes, mask=indexes < 0) if indexes.min() < 0 else indexes)
        name = column_name(escape.sub(r"\1", key.decode()))
        columns[int(owners[code])][name] = values.cast(UNSIGNED) if kind == FieldKind.UNSIGNED else values
    return ((members[group], columns[group]) for group in sorted(members))


def _group_by(keys: np.ndarray, items: np.ndarray) -> list[np.ndarray]:
    """Return the items of each key, in the order in which the keys first occur. Raises BodyTooLarge for too many."""
    codes: np.ndarray = _number_distinct(keys)[1].astype(np.uint16)  # NumPy sorts these in linear time.
    return np.split(items[np.argsort(codes, kind="stable")], np.cumsum(np.bincount(codes)))[:-1]


def _number_distinct(keys: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the distinct keys by first occurrence, and each key's index there. Raises BodyTooLarge for too many."""
    encoded = pa.array(keys).dictionary_encode()
    if len(encoded.dictionary) > INGEST_COLUMNS_MAX:
        raise BodyTooLarge(f"The lines have more than {INGEST_COLUMNS_MAX:,} different fields in all")
    return encoded.dictionary.to_numpy(), encoded.indices.to_numpy().astype(np.intp)


def column_name(key: str) -> str:
    """Return the name of the column for a field or a tag."""
    return key if key.isidentifier() and key not in _RESERVED else percent_encode(key, _NOT_IN_COLUMN_NAMES)


# --- tables that a user has declared ---------------------------------------------------------------------------------


def _adapt_to_table(given: Rows, table: TableDefinition) -> list[AdaptedRows]:
    """Fit the lines to the table, each as if it had been sent alone. Raises BodyTooLarge.

    A field takes its column away from the time or from a tag. That must not affect the lines without this field, so
    lines that differ in such names are fitted separately.
    """
    if _follows_template(table):
        return [(np.arange(len(given)), given)]
    rows = expand_rows(given)
    fields, tags = _find_shared_names(rows, table)
    if not fields and not tags:
        return [(np.arange(rows.num_rows), _place_time_and_tags(rows, table))]
    column = rows.column(_TAGS)
    of_series = [frozenset(tags.intersection(keys)) for keys in _decode_tags(column)]
    has_fields = np.zeros((rows.num_rows, len(fields)), bool)
    for index, name in enumerate(fields):
        has_fields[:, index] = rows.column(name).is_valid().to_numpy(zero_copy_only=False)
    usages = zip(map(bytes, has_fields), map(of_series.__getitem__, column.indices.to_pylist()), strict=True)
    parts: list[AdaptedRows] = []
    for indexes in _separate_usages(rows, usages):
        part = rows.drop_columns([name for name, has in zip(fields, has_fields[indexes[0]], strict=True) if not has])
        used, codes = np.unique(column.indices.to_numpy()[indexes], return_inverse=True)
        part_tags = json_column(column.dictionary.storage.take(used), codes.astype(np.int32))
        part = part.take(indexes).set_column(part.schema.get_field_index(_TAGS), _TAGS, part_tags)
        parts.append((indexes, _place_time_and_tags(part, table)))
    return parts


def _follows_template(table: TableDefinition) -> bool:
    """Return True if the table has columns for the time and the tags, and declares none that a tag could fill."""
    declared = {column.name for column in table.columns if not (column.is_inferred or column.generated_sql)}
    return declared.issubset(OWN_COLUMNS) and table.column(_TIME) is not None and table.column(_TAGS) is not None


def _find_shared_names(rows: pa.RecordBatch, table: TableDefinition) -> tuple[list[str], set[str]]:
    """Return the fields whose column the time or a tag could want, and the tags that could be left without a column."""
    declared = {column.name for column in table.columns if not (column.is_inferred or column.generated_sql)}
    fields, has_tags = set(rows.schema.names).difference(OWN_COLUMNS), table.column(_TAGS) is not None
    if has_tags and declared.isdisjoint(fields):
        return [], set()
    times = (
        set()
        if table.column(_TIME)
        else {column.name for column in table.columns if column.type.is_timestamp} & declared
    )
    names = {key: column_name(key) for key in set[str]().union(*_decode_tags(rows.column(_TAGS)))}
    if has_tags:
        return sorted(fields & declared & (times | set(names.values()))), set()
    tags = {key for key, name in names.items() if name in fields or name in times}
    return sorted(fields & (times | set(names.values()))), tags


def _separate_usages(rows: pa.RecordBatch, usages: Iterable[Hashable]) -> list[np.ndarray]:
    """Return the indexes of groups of rows with one usage each. A point's lines keep their order."""
    groups: list[list[int]] = []
    newest: dict[Hashable, int] = {}
    latest: dict[tuple[int, ...], int] = {}
    keys = (rows.column(_SERIES), rows.column(_TIME).view(pa.int64()), rows.column(_NANOS))
    points = zip(*(key.to_pylist() for key in keys), strict=True)
    for row, (usage, point) in enumerate(zip(usages, points, strict=True)):
        if newest.get(usage, -1) < latest.get(point, 0):
            if len(groups) == INGEST_NAME_VARIANTS_MAX:
                raise BodyTooLarge("The lines mix too many tags and fields of the same name. Send smaller batches.")
            newest[usage] = len(groups)
            groups.append([])
        latest[point] = newest[usage]
        groups[newest[usage]].append(row)
    return list(map(np.array, groups))


def _decode_tags(tags: pa.DictionaryArray) -> list[dict[str, str]]:
    """Return the tags of each series in the dictionary."""
    return list(map(orjson.loads, tags.dictionary.storage.to_pylist()))


def _place_time_and_tags(rows: pa.RecordBatch, table: TableDefinition) -> pa.RecordBatch | BadRequest:
    """Send the time to the table's timestamp column, and tags to the columns that have their names.

    A table without the column ``tags`` needs a column for every tag. Return an error if a field has its name too.
    """
    given, has_tags = set(rows.schema.names), table.column(_TAGS) is not None
    unfilled = [
        column for column in table.columns if not (column.is_inferred or column.generated_sql or column.name in given)
    ]
    if table.column(_TIME) is None and (others := [column.name for column in unfilled if column.type.is_timestamp]):
        rows = rows.rename_columns({_TIME: others[0]})
    declared = {column.name for column in unfilled}.difference(rows.schema.names)
    if has_tags and not declared:
        return rows
    tags = rows.column(_TAGS)
    series = _decode_tags(tags)
    names = {key: column_name(key) for key in dict.fromkeys(key for tag_set in series for key in tag_set)}
    wanted = {key: name for key, name in names.items() if name in declared or not has_tags}
    cells_max = LEDGER.share(INGEST_TAG_CELLS_MEMORY_FRACTION, limits.INGEST_CELLS_MAX)
    if len(wanted) > INGEST_COLUMNS_MAX or len(wanted) * rows.num_rows > cells_max:
        raise BodyTooLarge("The lines have too many different tags. Send smaller batches.")
    if taken := set(wanted.values()).intersection(rows.schema.names):
        return BadRequest(f'Table {table.name} has no column {_TAGS}, and "{min(taken)}" is not only a tag')
    encoded = [pa.array([tag_set.get(key) for tag_set in series], pa.string()).dictionary_encode() for key in wanted]
    columns = [values.take(tags.indices) for values in encoded]
    return pa.record_batch([*rows.columns, *columns], names=[*rows.schema.names, *wanted.values()])
