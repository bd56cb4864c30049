"""Refuses the features of PostgreSQL that are left out on purpose, by name and with what to use instead.

They are triggers, stored procedures, notifications, row-level security and declarative partitions.
"""

from __future__ import annotations

import re
from enum import StrEnum
from typing import Final

from cratepy.errors import UnsupportedFeature
from cratepy.sql.parse.tokens import END, Cursor


class Alternative(StrEnum):
    """What to use in place of each feature."""

    TRIGGERS = "there are no triggers. Use a default, a generated column or a CHECK, or write from the application"
    PROCEDURES = (
        "there are no stored procedures. Use DO, a function in JavaScript or Python, or statements of the application"
    )
    NOTIFICATIONS = "there are no notifications. Poll a table instead, for example with FOR UPDATE SKIP LOCKED"
    POLICIES = "there is no row-level security. Instead of the table, grant a view that filters by current_user"
    PARTITIONS = "there are no declarative partitions. Use PARTITIONED BY (column), which creates them as rows arrive"


NOTIFICATION_FUNCTIONS: Final = frozenset({"pg_notify", "pg_listening_channels", "pg_notification_queue_usage"})
_VERB: Final = r"^(create|alter|drop|comment on) (?:or replace )?"
#: The patterns match the words outside parentheses. Their groups name the statement.
#: ``CREATE TRIGGER t AFTER …`` is matched as ``create trigger t after …``, and is named CREATE TRIGGER. Each word ends
#: with a space, so a final dot demands one more word.
_STATEMENTS: Final = (
    (rf"{_VERB}(?:constraint )?((?:event )?trigger) .", Alternative.TRIGGERS),
    (r"^alter table .* ((?:enable|disable) (?:always |replica )?trigger) .", Alternative.TRIGGERS),
    (r"^(create) (?:or replace )?(function) .* (returns (?:event_)?trigger) ", Alternative.TRIGGERS),
    (rf"{_VERB}(procedure|routine) .", Alternative.PROCEDURES),
    (r"^(grant|revoke) .* (on (?:procedure|routine|all procedures|all routines)) .", Alternative.PROCEDURES),
    (r"^(call) (?:\S+ \. )*\S+ \( ", Alternative.PROCEDURES),
    (r"^(create) (?:or replace )?(function) .* (language plpgsql) ", Alternative.PROCEDURES),
    (r"^(listen|notify) ", Alternative.NOTIFICATIONS),
    (rf"{_VERB}(policy) .", Alternative.POLICIES),
    (r"^alter table .*? ((?:enable|disable|no force|force) row level security) ", Alternative.POLICIES),
    (r"^create (?:\w+ )*?table .* (partition (?:by|of)) .", Alternative.PARTITIONS),
    (r"^alter (?:table|index) .* ((?:attach|detach) partition) .", Alternative.PARTITIONS),
)
_FIRST_WORDS: Final = frozenset({"alter", "call", "comment", "create", "drop", "grant", "listen", "notify", "revoke"})
#: The words that the patterns see. It keeps their time low, and no real statement has more outside parentheses.
_WORDS_MAX: Final = 200


def refuse_feature(name: str, alternative: Alternative) -> UnsupportedFeature:
    """Return the error for a statement, clause or function of such a feature."""
    return UnsupportedFeature(f"{name} is not supported: {alternative}")


def name_excluded_feature(cursor: Cursor) -> UnsupportedFeature | None:
    """Return the error for a statement that belongs to such a feature, or None. The cursor may be anywhere in it."""
    # This looks at the first token of the statement.
    if cursor.peek(-cursor.index) not in _FIRST_WORDS:
        return None
    words = _list_outer_words(cursor)
    for pattern, alternative in _STATEMENTS:
        if (found := re.match(pattern, words)) is not None:
            return refuse_feature(" ".join(found.groups()).upper(), alternative)
    return None


def _list_outer_words(cursor: Cursor) -> str:
    """Return the keys of the tokens that are not within parentheses, each followed by a space."""
    position, depth = cursor.index, 0
    words: list[str] = []
    cursor.rewind(0)
    while cursor.key != END and len(words) < _WORDS_MAX:
        key = cursor.key
        text = cursor.advance()
        depth -= key == ")"
        if depth == 0:
            is_language = words[-1:] == ["language"] and text.lower() == "plpgsql"  # Its name may be quoted.
            words.append("plpgsql" if is_language else key)
        depth += key == "("
    cursor.rewind(position)
    return "".join(f"{word} " for word in words)
