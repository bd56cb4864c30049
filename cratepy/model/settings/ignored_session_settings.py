"""Warns of the session settings of PostgreSQL that would restrict a session or change its answers, but are not obeyed.

The list comes from the rows of PostgreSQL's ``pg_settings`` that a session can set. The others of those only tune its
planner, memory or log, or concern features that are refused here, such as triggers, XML and row security.
"""

from __future__ import annotations

import re
from typing import Final

from cratepy.errors import BadRequest
from cratepy.model.settings.session_settings import (
    DEFAULT_ISOLATION,
    IDLE_BLOCK_TIMEOUT,
    ISOLATION,
    ISOLATION_LEVELS,
    LOCK_TIMEOUT,
    TRIGRAM_THRESHOLDS,
)
from cratepy.model.settings.session_values import read_threshold, read_timeout_s
from cratepy.types.text_configurations import CONFIGURATIONS

_OFF: Final = "off|false|f|no|n|0"
_ON: Final = "on|true|t|yes|y|1"
_NO_TIMEOUT: Final = r"0+ *[a-z]*"
_PLAIN_LOCALE: Final = r"(c|posix|en_us)(\..*)?|"
_CONFIGURATION: Final = rf"(pg_catalog\.)?({'|'.join(CONFIGURATIONS)})"
_NO_ISOLATION: Final = "read uncommitted", "other sessions see each write immediately"
_INVALID_MODE: Final = f"{_ON}|{_OFF}", "it is neither on nor off, and the session may write"

#: For each setting, a pattern of the values that describe what happens anyway, and what happens.
IGNORED_SETTINGS: Final[dict[str, tuple[str, str]]] = {
    "array_nulls": (_ON, "NULL in the text of an array is always a null element"),
    "backslash_quote": (f"{_ON}|safe_encoding", "a backslash can always escape a quote in E'…'"),
    "bytea_output": ("hex", "values are written in the style hex"),
    "default_text_search_config": (_CONFIGURATION, "there is no such configuration, so calls that need it fail"),
    "default_transaction_isolation": _NO_ISOLATION,
    "default_transaction_read_only": _INVALID_MODE,
    "exit_on_error": (_OFF, "an error does not end the session"),
    "extra_float_digits": ("[123]", "floats are written with all their digits"),
    "gin_fuzzy_search_limit": ("0", "a search returns all of its rows"),
    "idle_in_transaction_session_timeout": (_NO_TIMEOUT, "it needs a duration, and transactions = on"),
    "idle_session_timeout": (_NO_TIMEOUT, "an idle session is not ended"),
    "lc_messages": (_PLAIN_LOCALE, "messages are in English"),
    "lc_monetary": (_PLAIN_LOCALE, "amounts are formatted as in the locale C"),
    "lc_numeric": (_PLAIN_LOCALE, "numbers are formatted as in the locale C"),
    "lc_time": (_PLAIN_LOCALE, "days and months have their English names"),
    "lock_timeout": (_NO_TIMEOUT, "it is not a duration"),
    "password_encryption": ("scram-sha-256", "passwords are stored for SCRAM-SHA-256"),
    "quote_all_identifiers": (_OFF, "names are quoted only where they need it"),
    "restrict_nonsystem_relation_kind": ("", "views and foreign tables can still be read"),
    "seed": ("", "random() cannot be made to repeat its values"),
    "temp_file_limit": ("-1", "the temporary files of a session have no limit of their own"),
    "timezone_abbreviations": ("default", "the abbreviations of time zones keep their meaning"),
    "transaction_isolation": _NO_ISOLATION,
    "transaction_read_only": _INVALID_MODE,
    "transaction_timeout": (_NO_TIMEOUT, "only single statements are limited, by statement_timeout"),
    "transform_null_equals": (_OFF, "x = NULL is always NULL, so write x IS NULL"),
}


def explain_ignored_value(name: str, text: str, *, has_transactions: bool = False) -> str | None:
    """Return the warning for setting this value, or None if the session behaves as the value says."""
    if name in TRIGRAM_THRESHOLDS:
        return _explain_threshold(name, text)
    if name not in IGNORED_SETTINGS:
        return None
    if (name == LOCK_TIMEOUT or (name == IDLE_BLOCK_TIMEOUT and has_transactions)) and read_timeout_s(text):
        return None
    harmless, behaviour = IGNORED_SETTINGS[name]
    if has_transactions and name in (ISOLATION, DEFAULT_ISOLATION):
        harmless, behaviour = "|".join(ISOLATION_LEVELS), "it is not an isolation level"
    return None if re.fullmatch(harmless, text.lower()) else f"{name} {text} has no effect: {behaviour}"


def _explain_threshold(name: str, text: str) -> str | None:
    try:
        read_threshold(name, text)
    except BadRequest:
        return f"{name} {text} has no effect: it is not between 0 and 1, so calls that need it fail"
    return None
