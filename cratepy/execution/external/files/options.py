"""Validates the WITH options of COPY FROM and converts them to `CopyOptions`.

CrateDB's options keep their meaning (see the CrateDB docs, "COPY FROM"). ``encoding``, ``decimal_separator``,
``date_order`` and ``null_string`` are extensions for properties that cannot be detected from a file. ``date_order``
takes the values of PostgreSQL's DateStyle.
"""

from __future__ import annotations

import string
from collections.abc import Mapping
from dataclasses import field
from typing import Final

import pyarrow as pa

from cratepy.errors import SQLParseError
from cratepy.execution.external.files.encodings import codec_name
from cratepy.execution.external.files.log_patterns import KNOWN_PATTERNS, expand_pattern, list_groups
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.plan.external import BUCKET_OPTIONS
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.epoch_units import NANOS_PER_UNIT
from cratepy.types.time_zones import TimeZone, parse_zone_setting

#: ``COPY FROM``'s ``bulk_size``; CrateDB's default.
COPY_BULK_ROWS: Final = 10_000

_OPTIONS: Final = frozenset(
    {
        "bulk_size", "fail_fast", "wait_for_completion", "shared", "num_readers", "compression", "overwrite_duplicates",
        "empty_string_as_null", "delimiter", "format", "header", "skip", "encoding", "decimal_separator", "date_order",
        "null_string", "comment", "escape", "auto_detect", "ignore_errors", "filename", "hive_partitioning",
        "unquoted_empty_as_null", "validation", "timezone", "pattern", "multiline", "keep_unmatched", "time_field",
        "time_unit", "year", "digits_as_dates", "log_records", "message_field", "service", *BUCKET_OPTIONS,
    }
)  # fmt: skip
#: The options that show that a file is CSV, and those that only lines have.
CSV_OPTIONS: Final = frozenset(
    {"delimiter", "header", "comment", "escape", "auto_detect", "null_string", "unquoted_empty_as_null"}
)
_LINE_OPTIONS: Final = frozenset({"pattern", "multiline", "keep_unmatched"})
_FORMATS: Final = ("json", "csv", "parquet", "lines")
_NO_DELIMITERS: Final = frozenset('"\r\n')


#: Unicode reserves these noncharacters for internal use, and no delimiter is among their bytes.
NULL_MARKER: Final = "\ufdd7\ufde3\ufdd1\ufdee"


@dataclass(frozen=True, slots=True, kw_only=True)
class CopyOptions:
    """The validated options of COPY FROM or a file scan. None means that the value is detected from each file."""

    format: str | None = None
    is_gzip: bool | None = None
    delimiter: str | None = None
    has_header: bool = True
    skip_lines: int = 0
    #: The prefix of comment lines, and the escape character. An empty string means that the file has none.
    comment: str | None = None
    escape: str | None = None
    #: Whether to detect title lines, and to choose the delimiter from the rows rather than from the header alone.
    auto_detect: bool = False
    #: The columns of the table that COPY FROM fills, by which it tells a header from a title.
    table_columns: tuple[str, ...] = ()
    #: Whether rows with errors are skipped and reported.
    ignore_errors: bool = False
    #: The column that gets the name of each row's file.
    filename_column: str | None = None
    hive_partitioning: bool | None = None
    #: The names of the options that the statement sets explicitly.
    given: frozenset[str] = frozenset()
    #: Python's name of the codec.
    encoding: str | None = None
    #: ``.`` or ``,``
    decimal_separator: str | None = None
    #: ``ymd``, ``dmy`` or ``mdy``
    date_order: str | None = None
    #: Per-column values of those two options, inferred from the column's data where the statement does not set them.
    inferred_separators: Mapping[str, str] = field(default_factory=dict)
    inferred_orders: Mapping[str, str] = field(default_factory=dict)
    #: The time zone of the timestamps that have no offset, or None for UTC.
    zone: TimeZone | None = None
    #: Whether a string of digits is a date, as in PostgreSQL, and never a count of milliseconds.
    reads_digits_as_dates: bool = False
    #: The strings that mean NULL in CSV files.
    null_strings: tuple[str, ...] = ()
    #: Whether an empty cell is NULL unless it is quoted.
    unquoted_empty_as_null: bool = False
    #: Further strings that mean NULL, but only in non-text columns.
    missing_words: tuple[str, ...] = ()
    #: For lines: a regular expression with named groups, the name of a well-known log, or "" to keep them whole.
    pattern: str | None = None
    #: Whether the lines of stack traces are joined, or a regular expression for the lines that begin a record.
    multiline: bool | str = False
    #: Whether a line that does not match the pattern is a row. Otherwise it is an error.
    keeps_unmatched: bool = True
    #: Whether the rows are log records with the columns of ``otel.logs``. None leaves that to the file and the table.
    reads_log_records: bool | None = None
    #: For log records: the field that holds the message, and the service of those that name none.
    message_field: str | None = None
    service: str | None = None
    #: The column that holds the time, and the unit of its numbers: ``s``, ``ms``, ``us`` or ``ns``.
    time_field: str | None = None
    time_unit: str | None = None
    #: For times without a year: the year of the first line, or else the time of the statement, which they precede.
    year: int | None = None
    now_ms: int = 0
    bucket: Mapping[str, str] = field(default_factory=dict)
    #: Whether all nodes see the same files.
    is_shared: bool | None = None
    readers_max: int | None = None
    overwrite_duplicates: bool = False
    fail_fast: bool = False
    bulk_rows: int = COPY_BULK_ROWS

    @property
    def needs_message(self) -> bool:
        """Return True if a file of lines may have text that no group of its pattern takes."""
        return self.keeps_unmatched or bool(self.multiline)

    def separator_of(self, column: str) -> str | None:
        """Return the decimal separator for a column, given its name in the file, or None if it is unknown."""
        return self.inferred_separators.get(column, self.decimal_separator)


def parse_copy_options(options: Mapping[str, SettingValue], format: str | None) -> CopyOptions:
    """Validate a statement's options and return them as `CopyOptions`.

    Raises SQLParseError for unknown names and bad values.
    """
    for name in options:
        if name not in _OPTIONS:
            raise SQLParseError(f"Setting '{name}' is not supported")
    _boolean_option(options, "validation", default=True)  # Rows are always validated.
    compression = options.get("compression")
    if compression not in (None, "gzip", "zstd"):
        raise SQLParseError(f"Invalid value for argument 'compression': {compression}")
    named = options.get("format", format)
    if named is not None and str(named).lower() not in _FORMATS:
        raise SQLParseError(f"Unsupported input format {named}; supported are {', '.join(_FORMATS)}")
    if line_options := _LINE_OPTIONS.intersection(options):
        if named is not None and str(named).lower() != "lines":
            raise SQLParseError(f"The option {min(line_options)} needs format = 'lines'")
        named = "lines"
    year = _non_negative_option(options, "year", 0) if "year" in options else None
    if year is not None and not 1000 <= year < 9999:
        raise SQLParseError(f"Invalid value for argument 'year': {year}; it is a year with four digits")
    encoding = options.get("encoding")
    ignore_errors = _boolean_option(options, "ignore_errors", default=False)
    fail_fast = _boolean_option(options, "fail_fast", default="ignore_errors" in options and not ignore_errors)
    if ignore_errors and fail_fast:
        raise SQLParseError("The options ignore_errors and fail_fast contradict each other")
    return CopyOptions(
        format=None if named is None else str(named).lower(),
        is_gzip=True if compression == "gzip" else None,
        delimiter=_parse_delimiter(options.get("delimiter")),
        has_header=_boolean_option(options, "header", default=True),
        skip_lines=_non_negative_option(options, "skip", 0),
        comment=_parse_comment(options.get("comment")),
        escape=_parse_escape(options),
        auto_detect=_boolean_option(options, "auto_detect", default=False),
        ignore_errors=ignore_errors,
        filename_column=_filename_column(options),
        hive_partitioning=_boolean_option(options, "hive_partitioning", default=False)
        if "hive_partitioning" in options
        else None,
        given=frozenset(options),
        encoding=None if encoding is None else codec_name(str(encoding)),
        decimal_separator=_choice_option(options, "decimal_separator", ".", ","),
        zone=None if options.get("timezone") is None else parse_zone_setting(str(options["timezone"])),
        date_order=_choice_option(options, "date_order", "ymd", "dmy", "mdy"),
        reads_digits_as_dates=_boolean_option(options, "digits_as_dates", default=False),
        null_strings=_null_strings(options),
        unquoted_empty_as_null=_boolean_option(options, "unquoted_empty_as_null", default=False),
        pattern=_parse_pattern(options.get("pattern")),
        multiline=_parse_multiline(options),
        keeps_unmatched=_boolean_option(options, "keep_unmatched", default=True),
        time_field=None if options.get("time_field") is None else str(options["time_field"]),
        time_unit=_choice_option(options, "time_unit", *NANOS_PER_UNIT),
        year=year,
        reads_log_records=_parse_log_records(options),
        message_field=str(options.get("message_field") or "") or None,
        service=str(options.get("service") or "") or None,
        bucket={name: str(options[name]) for name in BUCKET_OPTIONS if name in options},
        is_shared=_boolean_option(options, "shared", default=False) if "shared" in options else None,
        readers_max=_non_negative_option(options, "num_readers", 0) or None,
        overwrite_duplicates=_boolean_option(options, "overwrite_duplicates", default=False),
        fail_fast=fail_fast,
        bulk_rows=max(1, _non_negative_option(options, "bulk_size", COPY_BULK_ROWS)),
    )


def _parse_delimiter(value: SettingValue) -> str | None:
    """Validate and return the ``delimiter`` option, which must be one ASCII character. None means not set.

    A tab may be written as a backslash followed by ``t``, because SQL strings have no escapes.
    """
    if value is None:
        return None
    delimiter = "\t" if value == "\\t" else str(value)
    if len(delimiter) != 1 or not delimiter.isascii() or delimiter in _NO_DELIMITERS:
        raise SQLParseError(f"Invalid value for argument 'delimiter': '{value}' is not one character of ASCII")
    return delimiter


def _parse_comment(value: SettingValue) -> str | None:
    """Validate and return the ``comment`` option, the prefix of comment lines. None means not set."""
    if value is not None and (not isinstance(value, str) or not value.isprintable() or value.startswith('"')):
        raise SQLParseError(
            f"Invalid value for argument 'comment': {value}; it is what a comment begins with, like '#'"
        )
    return value


def _parse_escape(options: Mapping[str, SettingValue]) -> str | None:
    """Validate and return the ``escape`` option, the CSV escape character. None means not set."""
    value = options.get("escape")
    if value is None:
        return None
    is_sign = isinstance(value, str) and len(value) <= 1 and value in string.punctuation
    if not is_sign or value in set(str(options.get("delimiter") or ",;|")):
        raise SQLParseError(
            f"Invalid value for argument 'escape': '{value}' is not one punctuation mark other than the delimiter"
        )
    return str(value)


def _parse_pattern(value: SettingValue) -> str | None:
    """Validate and return the ``pattern`` option. None means not set."""
    if value is None:
        return None
    if (pattern := str(value)) and pattern not in KNOWN_PATTERNS:
        _check_expression("pattern", expand_pattern(pattern)[0])
        groups = list_groups(pattern)
        if not groups or len(set(groups)) < len(groups):
            raise SQLParseError(
                f"Invalid value for argument 'pattern': {pattern}; it is {', '.join(map(repr, KNOWN_PATTERNS))}, or a "
                "regular expression with groups of different names, like '(?P<level>\\w+): (?P<message>.*)'"
            )
    return pattern


def _parse_multiline(options: Mapping[str, SettingValue]) -> bool | str:
    """Validate and return the ``multiline`` option, which is a boolean or a regular expression."""
    value = options.get("multiline")
    if isinstance(value, str) and value and value.lower() not in ("true", "t", "false", "f"):
        _check_expression("multiline", value)
        return value
    return _boolean_option(options, "multiline", default=False)


def _parse_log_records(options: Mapping[str, SettingValue]) -> bool | None:
    """Return the ``log_records`` option, which the options that only log records have imply. None means not set."""
    implying = {"message_field", "service"}.intersection(options)
    if not _boolean_option(options, "log_records", default=True):
        if implying:
            raise SQLParseError(f"The option {min(implying)} needs log_records = true")
        return False
    return True if implying or "log_records" in options else None


def _check_expression(name: str, expression: str) -> None:
    """Raise SQLParseError unless the value of an option is a regular expression of RE2."""
    try:
        pc.match_substring_regex(pa.array([""]), expression)
    except (pa.ArrowInvalid, UnicodeError) as error:
        raise SQLParseError(f"Invalid value for argument '{name}': {error}") from error


def _filename_column(options: Mapping[str, SettingValue]) -> str | None:
    """Return the name of the column for ``filename = true`` or ``filename = 'name'``, or None if it is off."""
    value = options.get("filename")
    if isinstance(value, str) and value and value.lower() not in ("true", "t", "false", "f"):
        return value
    return "filename" if _boolean_option(options, "filename", default=False) else None


def _null_strings(options: Mapping[str, SettingValue]) -> tuple[str, ...]:
    """Return the cell values that the options say to read as NULL."""
    named = options.get("null_string")
    empty = ("",) if _boolean_option(options, "empty_string_as_null", default=False) else ()
    if _boolean_option(options, "unquoted_empty_as_null", default=False):
        empty = (NULL_MARKER,)
    return empty if named is None else (*empty, str(named))


def _boolean_option(options: Mapping[str, SettingValue], name: str, *, default: bool) -> bool:
    value = options.get(name, default)
    if isinstance(value, str) and value.lower() in ("true", "t", "false", "f"):
        return value.lower() in ("true", "t")
    if not isinstance(value, bool):
        raise SQLParseError(f"Invalid value for argument '{name}': {value}")
    return value


def _non_negative_option(options: Mapping[str, SettingValue], name: str, default: int) -> int:
    value = options.get(name, default)
    try:
        number = int(str(value))
    except ValueError:
        number = -1
    if number < 0:
        raise SQLParseError(f"Invalid value for argument '{name}': {value}")
    return number


def _choice_option(options: Mapping[str, SettingValue], name: str, *values: str) -> str | None:
    """Return the lowercased value of an option, or None if it is not set.

    Raises SQLParseError unless it is one of ``values``.
    """
    value = options.get(name)
    if value is not None and str(value).lower() not in values:
        known = ", ".join(f"'{known}'" for known in values)
        raise SQLParseError(f"Invalid value for argument '{name}': {value}; it is one of {known}")
    return None if value is None else str(value).lower()
