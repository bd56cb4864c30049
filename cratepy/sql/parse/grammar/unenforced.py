"""Parses constraints and locks that independent shards cannot enforce, and records them in ``Cursor.unenforced``."""

from __future__ import annotations

from typing import Final

from cratepy.model.catalog.dump_hints import UNENFORCED_HINT
from cratepy.model.catalog.foreign_keys import ACTIONS
from cratepy.model.catalog.schema import NO_ACTION
from cratepy.model.plan.transactions import LockMode, WaitPolicy
from cratepy.sql.parse.statement_tree import ForeignKeyNode
from cratepy.sql.parse.tokens import Cursor
from cratepy.sql.parse.tree import LockClause

UNSUPPORTED_UNIQUE_INDEX: Final = "UNIQUE INDEX is not enforced: this form of the statement is not supported"
#: How the message about a lock ends. It applies only to sessions without transactions.
NO_LOCKS: Final = "is not enforced: there are no locks without SET transactions = on"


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
    found = [words for words in clauses if cursor.take_words(*words.split())]
    if "initially deferred" in found:
        return "DEFERRABLE INITIALLY DEFERRED"
    return "DEFERRABLE" if "deferrable" in found else ""


def parse_foreign_key(cursor: Cursor, name: str | None) -> ForeignKeyNode | None:
    """Parse ``[FOREIGN KEY (…)] REFERENCES table …``, or return None if it is not there.

    A key that says NOT ENFORCED itself promises nothing, so any session accepts it.
    """
    start, columns = cursor.start, []
    if cursor.take_words("foreign", "key"):
        columns = parse_column_list(cursor)
        cursor.expect("references")
    elif not cursor.take("references"):
        return None
    target = _parse_separated_words(cursor, ".")
    target_columns = parse_column_list(cursor) if cursor.key == "(" else []
    is_full_match = cursor.take("match") and cursor.any_word() == "full"
    actions = {"update": NO_ACTION, "delete": NO_ACTION}
    while cursor.peek() in actions and cursor.take("on"):
        event = cursor.advance()
        actions[event] = next((action for action in ACTIONS if cursor.take_words(*action.lower().split())), "")
        if not actions[event]:
            raise cursor.error("expecting {'CASCADE', 'RESTRICT', 'SET', 'NO'}")
    deferral = take_deferral(cursor)
    if not cursor.take_words("not", "enforced") and not cursor.snippet(start, cursor.index).endswith(UNENFORCED_HINT):
        cursor.unenforced.append(
            f"REFERENCES {'.'.join(target)} is not enforced: rows of two tables are never written atomically"
        )
    return ForeignKeyNode(
        name=name or "",
        columns=tuple(columns),
        target=tuple(target),
        target_columns=tuple(target_columns),
        is_full_match=is_full_match,
        on_update=actions["update"],
        on_delete=actions["delete"],
        deferral=take_deferral(cursor) or deferral,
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
