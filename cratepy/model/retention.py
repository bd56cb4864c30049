"""The table settings ``retention.*``: after what time rows go, and partitions become read-only."""

from __future__ import annotations

import re
from typing import Final

from cratepy.errors import SQLParseError
from cratepy.model.schema import ColumnDefinition, TableDefinition
from cratepy.records import dataclass

COLUMN: Final = "retention.column"
PERIOD: Final = "retention.period"
READ_ONLY_AFTER: Final = "retention.read_only_after"

_DAY_S: Final = 86_400
#: Months and years at their longest: nothing goes before its time.
_UNIT_S: Final = {
    "second": 1,
    "minute": 60,
    "hour": 3_600,
    "day": _DAY_S,
    "week": 7 * _DAY_S,
    "month": 31 * _DAY_S,
    "year": 366 * _DAY_S,
}
#: The unit is spelled out: neither ``30`` nor ``6m`` may delete what was to stay for days or months.
_AGE: Final = re.compile(rf"\s*([1-9][0-9]{{0,4}})\s*({'|'.join(_UNIT_S)})s?\s*", re.IGNORECASE | re.ASCII)


@dataclass(frozen=True, slots=True)
class RetentionPolicy:
    """Ages in milliseconds, by the time in ``column``; None: never."""

    column: ColumnDefinition
    period_ms: int | None
    read_only_after_ms: int | None


def retention_policy(table: TableDefinition) -> RetentionPolicy | None:
    """None if the table has none. Raises SQLParseError if its settings make no sense, or not with its columns."""
    period_ms, read_only_after_ms = _age_ms(table, PERIOD), _age_ms(table, READ_ONLY_AFTER)
    if (period_ms is None and read_only_after_ms is None) or not table.is_relation:
        return None
    name = table.settings.get(COLUMN)
    if name is None:
        raise SQLParseError(f'Retention needs "{COLUMN}": the timestamp column that tells the age of a row')
    column = table.column(str(name))
    if column is None or not column.type.is_timestamp:
        raise SQLParseError(f"""Table '{table.name}' needs a timestamp column '{name}': it is its "{COLUMN}\"""")
    if read_only_after_ms is not None and not table.partitioned_by:
        raise SQLParseError(f'"{READ_ONLY_AFTER}" is for tables that are partitioned by time')
    if table.subscription:
        raise SQLParseError(f"Table '{table.name}' is subscribed: its publisher decides how long rows are kept")
    return RetentionPolicy(column, period_ms, read_only_after_ms)


def _age_ms(table: TableDefinition, name: str) -> int | None:
    value = table.settings.get(name)
    if value is None:
        return None
    found = _AGE.fullmatch(str(value))
    if found is None:
        raise SQLParseError(
            f"Failed to parse value [{value}] for setting [{name}]: write it like '30 days', a number from 1 to 99999 and "
            f"one of {', '.join(f'{unit}s' for unit in _UNIT_S)}"
        )
    return int(found[1]) * _UNIT_S[found[2].lower()] * 1000
