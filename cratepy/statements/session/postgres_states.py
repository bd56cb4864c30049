"""Gives an error the SQLSTATE that PostgreSQL has for it, where that differs from the one of its class.

Drivers and migration tools branch on these codes. A table in a missing schema is 3F000 in CrateDB, for example, but a
program for PostgreSQL expects 42P01. Clients and the handlers of DO get them with ``profile = 'postgres'``.

An error's ``fault`` names its cause more exactly than its class does. Errors without one are recognized by their text.
"""

from __future__ import annotations

import re
from typing import Final

from cratepy.errors import BadRequest, CrateError, Fault, SQLParseError

_STATE_OF_FAULT: Final[dict[Fault | None, str]] = {
    Fault.DUPLICATE_ALIAS: "42712",
    Fault.DUPLICATE_COLUMN: "42701",
    Fault.DUPLICATE_CONSTRAINT: "42710",
    Fault.DUPLICATE_RELATION: "42P07",
    Fault.FULL_DISK: "53100",
    Fault.INVALID_DEFINITION: "42P16",
    Fault.INVALID_SETTING: "22023",
    Fault.MISSING_OUTPUT: "42P10",
    Fault.NEGATIVE_LIMIT: "2201W",
    Fault.NEGATIVE_OFFSET: "2201X",
    Fault.NO_ASSIGNMENT: "42804",
    Fault.NO_CAST: "42846",
    Fault.NO_CONDITION: "42804",
    Fault.NO_IDENTITY: "55000",
    Fault.UNKNOWN_CONSTRAINT: "42704",
    Fault.UNKNOWN_RELATION: "42P01",
    Fault.UNKNOWN_TYPE: "42704",
    Fault.VOLATILE_INDEX: "42P17",
    Fault.WRONG_COLUMN_COUNT: "42601",
}
#: The errors of single values may come from other nodes, which send only their class and their message.
#: This finds the value and the type in "Cannot cast value `abc` to type `integer`", without quotes or ``::type``.
_FAILED_CAST: Final = re.compile(
    r"Cannot cast (?:value |expression )?`'?(?P<value>[^`']*?)'?(?:::\w+)?`.* `(?P<type>[^`]+)`"
)
#: A message can quote a value of any length, so only this much of its start or its end is searched.
_SEARCHED_CHARS_MAX: Final = 1_000
#: The end of the message of a failed cast to ``tsvector`` or ``tsquery``, which is a syntax error in PostgreSQL.
_NO_SEARCH_TEXT: Final = re.compile(r" `ts(?:vector|query)(?:_array)?`$")
#: The start of the message for a parameter in binary format, which has no syntax.
_NO_BINARY_VALUE: Final = "Cannot cast value `…`"
_TOO_LONG: Final = re.compile(r"' is too long for the (?P<kind>\w+) type of length: (?P<length>\d+)$")
_NUMBER: Final = re.compile(r"\s*[-+]?\d+\s*")
_DATE: Final = re.compile(r"\s*\d{4}-\d\d?-\d\d?([ T][\d:.]+)?\s*")
#: The SQLSTATEs of the errors that only the start of their message identifies.
_STATE_OF_WORDING: Final = {
    "Invalid regular expression ": "2201B",
    "cannot take square root ": "2201F",
    "Given value ": "428C9",
    "invalid LIMIT: ": "2201W",
    "invalid OFFSET: ": "2201X",
}


def as_postgres_error(error: CrateError) -> CrateError:
    """Return a copy of an error with PostgreSQL's SQLSTATE, and with its wording for a string that is too long."""
    copied = error.copy()
    copied.sqlstate = find_postgres_state(error)
    if copied.sqlstate == "22001" and (found := _TOO_LONG.search(error.message[-_SEARCHED_CHARS_MAX:])):
        type_name = "character" if found["kind"] == "character" else "character varying"
        copied.message = f"value too long for type {type_name}({found['length']})"
        copied.detail = error.message
    return copied


def find_postgres_state(error: CrateError) -> str:
    """Return PostgreSQL's SQLSTATE for an error."""
    if (state := _STATE_OF_FAULT.get(error.fault)) is not None:
        return state
    if error.sqlstate == "22P02" or error.fault is Fault.INVALID_VALUE:
        if _TOO_LONG.search(error.message[-_SEARCHED_CHARS_MAX:]):
            return "22001"
        if _NO_SEARCH_TEXT.search(error.message[-_SEARCHED_CHARS_MAX:]):
            return "22P03" if error.message.startswith(_NO_BINARY_VALUE) else "42601"
        cast = _FAILED_CAST.search(error.message[:_SEARCHED_CHARS_MAX])
        return "22P02" if cast is None else _find_cast_state(cast["value"], cast["type"])
    if type(error) in (SQLParseError, BadRequest):
        states = (state for start, state in _STATE_OF_WORDING.items() if error.message.startswith(start))
        return next(states, error.sqlstate)
    return error.sqlstate


def find_handler_state(error: CrateError, *, has_postgres_profile: bool) -> str:
    """Return the SQLSTATE that the handlers of DO see. Without the profile, it is the same as in release 0.6.0."""
    if has_postgres_profile or error.fault in (Fault.DUPLICATE_COLUMN, Fault.DUPLICATE_CONSTRAINT):
        return find_postgres_state(error)
    return error.sqlstate


def _find_cast_state(value: str, type_name: str) -> str:
    """Tell a value that is out of a type's range from one that is malformed."""
    if type_name.startswith(("date", "time", "interval")):
        # 22008 is a date with a field out of range, and 22007 a malformed one. 22003 and 22P02 are the same for
        # numbers.
        return "22008" if _DATE.fullmatch(value) else "22007"
    if type_name.startswith(("smallint", "integer", "bigint", "numeric")):
        digits = value.replace(".", "", 1) if type_name.startswith("numeric") else value
        return "22003" if _NUMBER.fullmatch(digits) else "22P02"
    return "42704" if type_name == "regtype" else "22P02"
