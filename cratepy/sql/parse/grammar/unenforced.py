"""Parses constraints and locks that independent shards cannot enforce, and records them in ``Cursor.unenforced``."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from cratepy.model.catalog.dump_hints import ENFORCED_HINT, UNENFORCED_HINT
from cratepy.model.catalog.foreign_keys import ACTIONS
from cratepy.model.catalog.schema import NO_ACTION
from cratepy.model.plan.transactions import LockMode, WaitPolicy
from cratepy.sql.parse.statement_tree import ForeignKeyNode
from cratepy.sql.parse.tokens import Cursor
from cratepy.sql.parse.tree import LockClause

UNSUPPORTED_UNIQUE_INDEX: Final = "UNIQUE INDEX is not enforced: this form of the statement is not supported"
#: How the message about a lock ends. It applies only to sessions without transactions.
NO_LOCKS: Final = "is not enforced: there are no locks without SET transactions = on"
#: How the message about a foreign key ends. It too applies only to sessions without transactions.
NO_FOREIGN_KEYS: Final = "is not enforced: declare the foreign key after SET transactions = on to have it checked"
_KEY_ATTRIBUTES: Final = (
    "initially deferred", "initially immediate", "not deferrable", "deferrable", "not valid", "not enforced",
    "enforced",
)  # fmt: skip


def record_unenforced_lock(cursor: Cursor, what: str) -> None:
    """Add a message to ``cursor.unenforced`` that the locking clause or statement ``what`` is not enforced."""
    cursor.unenforced.append(f"{what} {NO_LOCKS}")


def parse_column_list(cursor: Cursor) -> list[str]:
    """Parse a comma-separated list of column names in parentheses."""
    cursor.expect("(")
    names = _parse_separated_words(cursor, ",")
    cursor.expect(")")
    return names


def _parse_separated_words(cursor: Cursor, between: str) -> list[str]:
    """Parse one or more words separated by the token ``between``."""
    names = [cursor.any_word()]
    while cursor.take(between):
        names.append(cursor.any_word())
    return names


def take_deferral(cursor: Cursor) -> str:
    """Parse optional DEFERRABLE, INITIALLY and NOT VALID clauses. Return the deferral as PostgreSQL prints it."""
    timings = ("initially deferred", "initially immediate")
    clauses = (*timings, "not deferrable", "deferrable", *timings, "not valid")
    return format_deferral([words for words in clauses if cursor.take_words(*words.split())])


def parse_key_attributes(cursor: Cursor) -> tuple[str, ...]:
    """Parse the clauses of a foreign key such as DEFERRABLE and NOT VALID, in any order, and return their words."""
    found: list[str] = []
    while words := next((words for words in _KEY_ATTRIBUTES if cursor.take_words(*words.split())), ""):
        found.append(words)
    return tuple(found)


def format_deferral(attributes: Collection[str]) -> str:
    """Return the deferral that some clauses of a constraint mean, as PostgreSQL prints it."""
    if "initially deferred" in attributes:
        return "DEFERRABLE INITIALLY DEFERRED"
    return "DEFERRABLE" if "deferrable" in attributes else ""


def parse_foreign_key(cursor: Cursor, name: str | None) -> ForeignKeyNode | None:
    """Parse ``[FOREIGN KEY (…)] REFERENCES table …``, or return None if it is not there.

    Any session accepts a key that says ENFORCED or NOT ENFORCED itself.
    """
    start, columns = cursor.start, []
    if cursor.take_words("foreign", "key"):
        columns = parse_column_list(cursor)
        cursor.expect("references")
    elif not cursor.take("references"):
        return None
    target = _parse_separated_words(cursor, ".")
    target_columns = parse_column_list(cursor) if cursor.key == "(" else []
    match_type = cursor.any_word() if cursor.take("match") else "simple"
    actions = {"update": NO_ACTION, "delete": NO_ACTION}
    reset_columns: list[str] = []
    while cursor.peek() in actions and cursor.take("on"):
        event = cursor.advance()
        actions[event] = next((action for action in ACTIONS if cursor.take_words(*action.lower().split())), "")
        if not actions[event]:
            raise cursor.error("expecting {'CASCADE', 'RESTRICT', 'SET', 'NO'}")
        if event == "delete" and actions[event].startswith("SET") and cursor.key == "(":
            reset_columns = parse_column_list(cursor)
    attributes = parse_key_attributes(cursor)
    text, is_enforced = cursor.snippet(start, cursor.index), None
    if "not enforced" in attributes or text.endswith(UNENFORCED_HINT):
        is_enforced = False
    elif "enforced" in attributes or text.endswith(ENFORCED_HINT):
        is_enforced = True
    else:
        cursor.unenforced.append(f"REFERENCES {'.'.join(target)} {NO_FOREIGN_KEYS}")
    return ForeignKeyNode(
        name=name or "",
        columns=tuple(columns),
        target=tuple(target),
        target_columns=tuple(target_columns),
        match_type=match_type,
        on_update=actions["update"],
        on_delete=actions["delete"],
        reset_columns=tuple(reset_columns),
        deferral=format_deferral(attributes),
        is_enforced=is_enforced,
        is_valid="not valid" not in attributes,
    )


def parse_row_lock(cursor: Cursor) -> LockClause | None:
    """Parse a row-locking clause such as ``FOR UPDATE``, if there is one. It is unenforced without transactions."""
    for mode in LockMode:
        if cursor.take_words("for", *mode.name.lower().split("_")):
            tables = _parse_separated_words(cursor, ",") if cursor.take("of") else ()
            policy: WaitPolicy = "wait"
            if cursor.take("nowait"):
                policy = "nowait"
            elif cursor.take_words("skip", "locked"):
                policy = "skip"
            clause = LockClause(mode, policy, tuple(tables))
            record_unenforced_lock(cursor, clause.name)
            return clause
    return None
