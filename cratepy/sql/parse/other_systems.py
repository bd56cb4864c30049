"""Explains what to write here in place of the commands of TimescaleDB and the clauses of QuestDB.

The hints only replace the messages of statements that fail anyway, so they reserve no word and no function name.
"""

from __future__ import annotations

from typing import Final

from cratepy.errors import ParsingError
from cratepy.sql.parse.tokens import Cursor, syntax_error

_PARTITIONS: Final = (
    "Any table can hold a time series. To divide it by time, declare that when you create it: "
    "CREATE TABLE readings (ts TIMESTAMPTZ, value DOUBLE PRECISION, month AS date_trunc('month', ts)) "
    "PARTITIONED BY (month)"
)
_RETENTION: Final = (
    """Retention is a setting: ALTER TABLE readings SET ("retention.column" = 'ts', "retention.period" = '30 days')"""
)
_COMPRESSION: Final = "Every table is stored in compressed columns, so leave this statement out"
#: What to write in place of each function or procedure of TimescaleDB.
FUNCTION_HINTS: Final = {
    "create_hypertable": _PARTITIONS,
    "create_distributed_hypertable": _PARTITIONS,
    "add_retention_policy": _RETENTION,
    "drop_chunks": _RETENTION,
    "add_compression_policy": _COMPRESSION,
    "add_continuous_aggregate_policy": (
        """The schedule of a view is a setting: ALTER MATERIALIZED VIEW hourly SET ("refresh.every" = '5 minutes')"""
    ),
    "refresh_continuous_aggregate": "Write REFRESH MATERIALIZED VIEW hourly, which computes only the changed buckets",
}
_SAMPLE_BY: Final = (
    "SAMPLE BY is not supported. Group by a time bucket: SELECT time_bucket('1 hour', ts), avg(value) FROM readings "
    "GROUP BY 1 ORDER BY 1. In place of FILL, use time_bucket_gapfill with locf or interpolate"
)
_LATEST_ON: Final = (
    "LATEST ON is not supported. Select the newest row of each series with DISTINCT ON: "
    "SELECT DISTINCT ON (device) * FROM readings ORDER BY device, ts DESC"
)
#: The hints by two consecutive words.
_SYNTAX_HINTS: Final = {
    ("sample", "by"): _SAMPLE_BY,
    ("latest", "on"): _LATEST_ON,
    ("latest", "by"): _LATEST_ON,
    **{("call", name): f"There is no procedure {name}. {hint}" for name, hint in FUNCTION_HINTS.items()},
}
_CONTINUOUS: Final = (
    "Leave out timescaledb.continuous. A materialized view that groups a table by time_bucket is maintained "
    "incrementally without it"
)
#: What to write in place of the settings of TimescaleDB, by the beginnings of their names after the prefix.
_SETTING_HINTS: Final = {
    ("continuous",): _CONTINUOUS,
    ("hypertable", "partition_column", "chunk_"): _PARTITIONS,
    ("compress", "enable_columnstore", "columnstore", "segmentby", "orderby"): (
        "Every table is stored in compressed columns, so leave this setting out"
    ),
    ("materialized_only",): "Leave this setting out. To read only stored rows, SET materialized_view_reads = stored",
}


def find_setting_hint(name: str) -> str | None:
    """Return what to write in place of a table setting of TimescaleDB, or None for any other name."""
    prefix, _, rest = name.partition(".")
    hints = (hint for starts, hint in _SETTING_HINTS.items() if rest.startswith(starts))
    return next(hints, None) if prefix in ("timescaledb", "tsdb") else None


def explain_syntax_error(cursor: Cursor) -> ParsingError | None:
    """Return an error with a hint if the grammar has stopped at another system's syntax, and otherwise None."""
    before = [cursor.peek(-back) if back <= cursor.index else "" for back in (3, 2, 1)]
    # The first of two words has been taken for an alias if it follows the name of a table.
    hint = _SYNTAX_HINTS.get((cursor.key, cursor.peek())) or _SYNTAX_HINTS.get((before[-1], cursor.key))
    hint = hint or find_setting_hint("".join(before))
    return None if hint is None else syntax_error(cursor.source, cursor.start, hint)
