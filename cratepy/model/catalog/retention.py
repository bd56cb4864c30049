"""Parses the table settings ``retention.*``, which say when rows expire and partitions become read-only or cold."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from cratepy.errors import SQLParseError
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.support.records import dataclass
from cratepy.types.data_types import DATE

COLUMN: Final = "retention.column"
PERIOD: Final = "retention.period"
READ_ONLY_AFTER: Final = "retention.read_only_after"
COLD_AFTER: Final = "retention.cold_after"
COLD_REPOSITORY: Final = "retention.cold_repository"
MAX_SIZE: Final = "retention.max_size"
MAX_LOCAL_SIZE: Final = "retention.max_local_size"
#: A table has a policy if it has one of these settings.
RULES: Final = (PERIOD, READ_ONLY_AFTER, COLD_AFTER, MAX_SIZE, MAX_LOCAL_SIZE)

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
_UNIT_BYTES: Final = {"b": 1, "kb": 1 << 10, "mb": 1 << 20, "gb": 1 << 30, "tb": 1 << 40}
#: A size needs its unit too: ``50`` would keep 50 bytes where gigabytes were meant.
_SIZE: Final = re.compile(
    rf"\s*([0-9]{{1,18}}(?:\.[0-9]{{1,6}})?)\s*({'|'.join(_UNIT_BYTES)})\s*", re.IGNORECASE | re.ASCII
)


@dataclass(frozen=True, slots=True)
class RetentionPolicy:
    """The ages, measured by the timestamp in ``column``, at which rows expire, become read-only and become cold.

    The oldest partitions also expire or become cold while the table is above a size. None means never.
    """

    column: ColumnDefinition
    period_ms: int | None
    read_only_after_ms: int | None
    cold_after_ms: int | None = None
    cold_repository: str = ""
    max_bytes: int | None = None
    max_local_bytes: int | None = None

    @property
    def limits_size(self) -> bool:
        """True if the policy depends on the sizes of the partitions."""
        return self.max_bytes is not None or self.max_local_bytes is not None


def retention_policy(table: TableDefinition) -> RetentionPolicy | None:
    """Return the table's retention policy, or None if it has none.

    Raises SQLParseError if the settings are invalid or do not fit the table's columns.
    """
    period_ms, read_only_after_ms = parse_period_ms(table, PERIOD), parse_period_ms(table, READ_ONLY_AFTER)
    cold_after_ms = parse_period_ms(table, COLD_AFTER)
    max_bytes = parse_size_limit(MAX_SIZE, table.settings.get(MAX_SIZE))
    max_local_bytes = parse_size_limit(MAX_LOCAL_SIZE, table.settings.get(MAX_LOCAL_SIZE))
    if not has_policy(table.settings) or not table.is_relation:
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
    for rule, value in ((MAX_SIZE, max_bytes), (MAX_LOCAL_SIZE, max_local_bytes)):
        if value is not None and table.materialized is not None:
            raise SQLParseError(f'"{rule}" is for tables, and not for materialized views')
        if value is not None and not _may_be_partitioned_by(table, column):
            raise SQLParseError(
                f'"{rule}" is for tables that are partitioned by their "{COLUMN}", or by a column generated from it'
            )
    for rule, value in ((COLD_AFTER, cold_after_ms), (MAX_LOCAL_SIZE, max_local_bytes)):
        if value is not None and not repository:
            raise SQLParseError(f'"{rule}" needs "{COLD_REPOSITORY}": the repository that old partitions move to')
    return RetentionPolicy(column, period_ms, read_only_after_ms, cold_after_ms, repository, max_bytes, max_local_bytes)


def _may_be_partitioned_by(table: TableDefinition, time: ColumnDefinition) -> bool:
    """Return False if no partition column can follow from the time. Only the compiler can tell whether one does."""
    return any(
        column.name in table.partitioned_by and (column.name == time.name or column.generated_sql is not None)
        for column in table.columns
    )


def has_policy(settings: Mapping[str, object]) -> bool:
    """Return True if a table with these settings has a retention policy, whether or not that is valid."""
    return any(settings.get(name) is not None for name in RULES)


def removes_rows(settings: Mapping[str, object]) -> bool:
    """Return True if retention removes rows from a table with these settings."""
    return settings.get(PERIOD) is not None or settings.get(MAX_SIZE) is not None


def parse_size_limit(name: str, value: object) -> int | None:
    """Parse the value of the setting ``name``, a size such as ``'50gb'`` or None, into bytes. Raises SQLParseError."""
    if value is None:
        return None
    found = _SIZE.fullmatch(str(value))
    size_bytes = 0 if found is None else int(float(found[1]) * _UNIT_BYTES[found[2].lower()])
    if not 0 < size_bytes < 2**63:
        raise SQLParseError(
            f"Failed to parse value [{value}] for setting [{name}]: write it like '50gb', "
            f"a number above 0 and one of {', '.join(_UNIT_BYTES)}"
        )
    return size_bytes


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
