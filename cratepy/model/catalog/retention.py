"""Parses the table settings ``retention.*``, which say when rows expire and partitions become read-only or cold."""

from __future__ import annotations

import re
from typing import Final

from cratepy.errors import SQLParseError
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.records import dataclass
from cratepy.types.data_types import DATE

COLUMN: Final = "retention.column"
PERIOD: Final = "retention.period"
READ_ONLY_AFTER: Final = "retention.read_only_after"
COLD_AFTER: Final = "retention.cold_after"
COLD_REPOSITORY: Final = "retention.cold_repository"

_DAY_S: Final = 86_400
#: Months and years have their maximum length, so that nothing is deleted early.
_UNIT_S: Final = {
    "second": 1,
    "minute": 60,
    "hour": 3_600,
    "day": _DAY_S,
    "week": 7 * _DAY_S,
    "month": 31 * _DAY_S,
    "year": 366 * _DAY_S,
}
#: The unit must be spelled out, so that ``30`` or ``6m`` cannot delete rows that were meant to stay for days or months.
_AGE: Final = re.compile(rf"\s*([1-9][0-9]{{0,4}})\s*({'|'.join(_UNIT_S)})s?\s*", re.IGNORECASE | re.ASCII)


@dataclass(frozen=True, slots=True)
class RetentionPolicy:
    """The ages, measured by the timestamp in ``column``, at which rows expire, become read-only and become cold.

    None means never.
    """

    column: ColumnDefinition
    period_ms: int | None
    read_only_after_ms: int | None
    cold_after_ms: int | None = None
    cold_repository: str = ""


def retention_policy(table: TableDefinition) -> RetentionPolicy | None:
    """Return the table's retention policy, or None if it has none.

    Raises SQLParseError if the settings are invalid or do not fit the table's columns.
    """
    period_ms, read_only_after_ms = parse_period_ms(table, PERIOD), parse_period_ms(table, READ_ONLY_AFTER)
    cold_after_ms = parse_period_ms(table, COLD_AFTER)
    if (period_ms is None and read_only_after_ms is None and cold_after_ms is None) or not table.is_relation:
        return None
    name = table.settings.get(COLUMN)
    if name is None:
        raise SQLParseError(f'Retention needs "{COLUMN}": the timestamp column that tells the age of a row')
    column = table.column(str(name))
    if column is None or not (column.type.is_timestamp or (column.type == DATE and table.rollup is not None)):
        raise SQLParseError(f"""Table '{table.name}' needs a timestamp column '{name}': it is its "{COLUMN}\"""")
    if read_only_after_ms is not None and not table.partitioned_by:
        raise SQLParseError(f'"{READ_ONLY_AFTER}" is for tables that are partitioned by time')
    if table.subscription:
        raise SQLParseError(f"Table '{table.name}' is subscribed: its publisher decides how long rows are kept")
    repository = str(table.settings.get(COLD_REPOSITORY) or "")
    if cold_after_ms is not None and (not table.partitioned_by or table.materialized is not None):
        raise SQLParseError(f'"{COLD_AFTER}" is for tables that are partitioned by time')
    if cold_after_ms is not None and not repository:
        raise SQLParseError(f'"{COLD_AFTER}" needs "{COLD_REPOSITORY}": the repository that old partitions move to')
    return RetentionPolicy(column, period_ms, read_only_after_ms, cold_after_ms, repository)


def parse_period_ms(table: TableDefinition, name: str) -> int | None:
    """Parse a table setting such as ``'30 days'`` into milliseconds. Return None if it is not set."""
    return parse_age_ms(name, table.settings.get(name))


def parse_age_ms(name: str, value: object) -> int | None:
    """Parse the value of the setting ``name``, an age or None, into milliseconds. Raises SQLParseError."""
    if value is None:
        return None
    found = _AGE.fullmatch(str(value))
    if found is None:
        raise SQLParseError(
            f"Failed to parse value [{value}] for setting [{name}]: write it like '30 days', "
            "a number from 1 to 99999 and "
            f"one of {', '.join(f'{unit}s' for unit in _UNIT_S)}"
        )
    return int(found[1]) * _UNIT_S[found[2].lower()] * 1000
