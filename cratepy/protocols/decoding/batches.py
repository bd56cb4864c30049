"""Defines what a decoder returns: batches of rows, each with its table and the template that creates the table."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import field, replace
from enum import StrEnum
from typing import Any, Final

import numpy as np
import pyarrow as pa
import xxhash

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import TableDefinition
from cratepy.protocols.decoding.decoded_rows import Rows
from cratepy.support.records import dataclass

#: The generated column by which a table with a time column is partitioned.
PARTITION_COLUMN: Final = "time_partition"
#: The generated column that routes the rows of a table whose series are grouped by target.
PLACEMENT_COLUMN: Final = "placement"
#: The column in which every decoder of an agent's protocol puts the time of a row.
TIME_COLUMN: Final = "time"
#: Stands for all strings in the examples of `FlatRows`. It is no time, address or UUID.
ANY_STRING: Final = "?"
#: A percent sign is encoded only where it would be mistaken for an encoded character.
AMBIGUOUS_PERCENT: Final = r"%(?=[0-9A-F]{2})"
_NOT_IN_TABLE_NAMES: Final = re.compile(rf'[\\/*?"<>| ,#.\x00]|{AMBIGUOUS_PERCENT}')

#: The indexes of some rows of a batch, and either those rows with the columns for their table or why they are refused.
AdaptedRows = tuple[np.ndarray, Rows | CrateError]


class OnDuplicate(StrEnum):
    """What happens to a row whose primary key exists."""

    FAIL = "fail"
    SKIP = "skip"
    #: The row's values replace the stored ones. A NULL is an absent value: it replaces nothing, and in a new row it
    #: gives the column's default.
    MERGE = "merge"


@dataclass(frozen=True, slots=True, kw_only=True)
class TableTemplate:
    """The layout of a table that is created for the first rows that are sent to it."""

    #: The column definitions of CREATE TABLE, as SQL text.
    columns: str
    #: The column whose time decides a row's partition and age. Without one, the table has neither.
    time_column: str | None = None
    #: The primary key, to which the partition column is added.
    key: tuple[str, ...] = ()
    #: The CLUSTERED BY column.
    routing: str | None = None
    #: The column of objects and its key that name the target of a series, if series can be grouped by target.
    target: tuple[str, str] | None = None
    #: The columns by which merged segments are sorted, if every node of the cluster can do that.
    sort_key: tuple[str, ...] = ()
    settings: Mapping[str, bool | int | str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class FlatRows:
    """What a decoder knows about rows that hold only scalars and objects. It saves examining each row."""

    #: At least the bytes of the strings and JSON texts of all rows, with a shared one counted for each of its rows.
    text_bytes: int
    #: At least the keys that occur in each column of objects. Their JSON texts are spelled as a table stores them.
    keys: Mapping[str, frozenset[str]]
    #: For each of those columns whose values may be other than strings: objects that stand for all of its objects. A
    #: column that takes them unchanged takes all, unless it limits the length of a string.
    examples: Mapping[str, Sequence[Mapping[str, Any]]] = field(default_factory=dict)
    #: At least the number of elements and members inside the values of all objects.
    nested_values: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class SentRecords:
    """What a sender has said about its log records, by which a retry is told from new records.

    Each sequence has an entry for each row that the decoder returns. A row's position must depend only on the body.
    """

    #: The :func:`digest_request` of the request.
    digest: bytes
    #: The sender's time in nanoseconds since 1970 (int64 or uint64), or 0 where the time comes from the node's clock.
    times_ns: np.ndarray
    #: The same for a second time, such as that at which a collector has read the record.
    observed_ns: np.ndarray | None = None
    #: The sender's own ids, if some records have one.
    ids: Sequence[str | None] | None = None
    #: If records with ids have got details from their lines, the rows without those, as every version reads them.
    identifying_rows: pa.RecordBatch | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordIds:
    """The ids that the rows at some ascending positions get in each attempt of a request."""

    positions: np.ndarray
    ids: pa.StringArray

    def at(self, positions: np.ndarray) -> pa.StringArray:
        """Return the ids of the rows at some of the positions."""
        return self.ids.take(self.positions.searchsorted(positions))


@dataclass(frozen=True, slots=True, kw_only=True)
class TableBatch:
    """Rows for one table. Their columns are matched by name, and converted like those of a Parquet file."""

    table: RelationName
    #: Returns the layout of the table. It runs on a worker thread, and only if the table is missing.
    build_template: Callable[[], TableTemplate]
    rows: Rows
    on_duplicate: OnDuplicate
    #: The number by which an error names each row, such as its line. By default the rows count from 1.
    positions: np.ndarray | None = None
    #: The columns that the decoder has added. They are left out if the user's own table lacks them.
    derived: frozenset[str] = frozenset()
    #: Rearranges the columns for a table that may not follow the template. It may run on a worker thread.
    adapt: Callable[[Rows, TableDefinition], list[AdaptedRows]] | None = None
    flat: FlatRows | None = None
    #: Whether senders repeat these rows, which have no NULLs, so that a merge usually finds them unchanged.
    is_repeated: bool = False
    #: The columns to which ``ingest.max_time_ahead`` applies, if the rows have them.
    time_columns: tuple[str, ...] = (TIME_COLUMN,)
    #: Set for log records, which have no key that would keep a retry from storing them again.
    sent: SentRecords | None = None
    #: The ids that the writer has made from ``sent``. A row whose id exists is skipped.
    ids: RecordIds | None = None
    #: See `TupleBatch`.
    point_columns: tuple[str, ...] = ()
    #: True if the rows have been tried as tuples in vain.
    needs_columns: bool = False


@dataclass(slots=True, kw_only=True)
class TupleBatch:
    """A few rows for one table as Python values, for which setting up Arrow arrays would be most of the work."""

    table: RelationName
    #: Equal for batches whose columns have equal names and types.
    shape: tuple[Any, ...]
    #: Returns the name and the Arrow type of each column. Objects have the type None, and are JSON texts.
    list_columns: Callable[[], Mapping[str, pa.DataType | None]]
    rows: Sequence[Sequence[Any]]
    #: Returns the rows at some ascending indexes as a batch. Its ``on_duplicate`` is not FAIL.
    to_batch: Callable[[Sequence[int]], TableBatch]
    #: If the rows of one point are merged: the first columns, which say what point a row belongs to.
    point_columns: tuple[str, ...] = ()
    #: True if some of those rows lack some of the other columns.
    has_gaps: bool = False
    #: See `TableBatch`.
    derived: frozenset[str] = frozenset()
    #: See `TableBatch`. Rows with ``sent`` need their positions.
    positions: Sequence[int] | None = None
    sent: SentRecords | None = None
    ids: list[str] | None = None


#: What a decoder returns for a table. It may return a `TupleBatch` only if it has no other batch for the table.
Batch = TableBatch | TupleBatch


@dataclass(frozen=True, slots=True, kw_only=True)
class RefusedRows:
    """The rows of one table that got errors of one class, with the error and the position of the last one."""

    table: RelationName | None
    count: int
    position: int
    error: CrateError


@dataclass(slots=True)
class Outcome:
    """The numbers of written and refused rows of a request, and the errors of the first refused ones by position."""

    written: int = 0
    #: Those of the written rows whose key existed, and that were therefore left out.
    skipped: int = 0
    refused: int = 0
    #: Those of the refused rows that repeat the key of an earlier row of the request.
    repeated: int = 0
    errors: list[tuple[int, CrateError]] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    #: The table of the rows, if this is the outcome of only one table.
    table: RelationName | None = None
    written_by_table: dict[RelationName, int] = field(default_factory=dict)
    #: Those of the written rows that are log records which an earlier request has stored.
    retried_by_table: dict[RelationName, int] = field(default_factory=dict)
    refusals: dict[tuple[RelationName | None, type[CrateError]], RefusedRows] = field(default_factory=dict)
    #: The positions of all refused rows, each group with an error that stands for its rows.
    refused_parts: list[tuple[Sequence[int] | np.ndarray, CrateError]] = field(default_factory=list)
    #: Returns the text of the row at a position, if the protocol has one.
    quote_row: Callable[[int], str] | None = None
    #: All rows of the request. It is complete once each of them is written or refused.
    total: int = 0
    is_complete: bool = False
    #: The table whose error has failed the request.
    failed_table: RelationName | None = None

    def refuse(
        self, positions: Sequence[int] | np.ndarray, error: CrateError, *, table: RelationName | None = None
    ) -> None:
        """Record that the rows at these ascending positions were refused for one reason."""
        if len(positions):
            last = int(positions[-1])
            self.refused_parts.append((positions, error))
            self._add_refusal(RefusedRows(table=table or self.table, count=len(positions), position=last, error=error))
            if len(self.errors) < limits.INGEST_ERRORS_MAX or positions[0] < self.errors[-1][0]:
                self._add_errors([(int(position), error) for position in positions[: limits.INGEST_ERRORS_MAX]])

    def include(self, other: Outcome) -> None:
        """Add the outcome of one table."""
        assert other.table is not None
        self.written_by_table[other.table] = self.written_by_table.get(other.table, 0) + other.written
        self.written += other.written
        self.skipped += other.skipped
        self.retried_by_table |= other.retried_by_table
        self.warnings += [warning for warning in other.warnings if warning not in self.warnings]
        self._add_errors(other.errors)
        self.refused_parts += other.refused_parts
        for refused in other.refusals.values():
            self._add_refusal(refused)

    def _add_refusal(self, refused: RefusedRows) -> None:
        self.refused += refused.count
        key = refused.table, type(refused.error)
        if (known := self.refusals.get(key)) is not None:
            last = refused if refused.position > known.position else known
            refused = replace(last, count=known.count + refused.count)
        self.refusals[key] = refused

    def _add_errors(self, errors: list[tuple[int, CrateError]]) -> None:
        self.errors = sorted(self.errors + errors, key=lambda entry: entry[0])[: limits.INGEST_ERRORS_MAX]

    def describe(self, noun: str) -> str:
        """Return a message about the refused rows. ``noun`` is the sender's word for a row, such as "line"."""
        shown = "; ".join(f"{noun} {position}: {shorten(error.message)}" for position, error in self.errors)
        return f"{self.refused} of {self.refused + self.written} {noun}s were refused, and the others written: {shown}"


def shorten(text: str) -> str:
    """Cut a text that may quote a sender's data to the length that a reply shows."""
    return text if len(text) <= limits.INGEST_ERROR_CHARS_MAX else text[: limits.INGEST_ERROR_CHARS_MAX] + "…"


def json_column(texts: Sequence[bytes | str | None] | pa.Array, indices: Any = None) -> pa.Array:
    """Return a column of objects, or of arrays of objects, from their JSON texts.

    With ``indices``, a sequence or array of integers, row ``i`` has the text ``texts[indices[i]]``.
    """
    strings = texts if isinstance(texts, pa.Array) else pa.array(texts, pa.string())
    values = pa.ExtensionArray.from_storage(pa.json_(), strings)
    return values if indices is None else pa.DictionaryArray.from_arrays(pa.array(indices, pa.int32()), values)


def count_nested_values(text: bytes) -> int:
    """Return at least the number of values inside a JSON text."""
    return text.count(b",") + text.count(b"[") + text.count(b"{")


def digest_request(body: bytes, *context: str) -> bytes:
    """Return a hash of a decompressed body, and of each parameter or header that has an effect on its rows."""
    return xxhash.xxh3_128_digest(xxhash.xxh3_128_digest(body) + ascii(context).encode())


def table_name(schema: str, name: str) -> RelationName:
    """Return the table for a sender's names, with the characters percent-encoded that a table's name cannot hold."""
    if schema.isidentifier() and name.isidentifier():
        return RelationName(schema, name)
    return RelationName(*(percent_encode(part, _NOT_IN_TABLE_NAMES) for part in (schema, name)))


def percent_encode(name: str, characters: re.Pattern[str]) -> str:
    """Replace each ASCII character that the pattern matches by a percent sign and its code, as in a URL."""
    return characters.sub(lambda found: f"%{ord(found[0]):02X}", name)
