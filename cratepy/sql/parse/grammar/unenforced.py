"""Parses constraints and locks that independent shards cannot enforce, and records them in ``Cursor.unenforced``."""

from __future__ import annotations

from cratepy.sql.parse.tokens import Cursor


def record_unenforced_lock(cursor: Cursor, what: str) -> None:
    """Add a message to ``cursor.unenforced`` that the locking clause or statement ``what`` is not enforced."""
    cursor.unenforced.append(f"{what} is not enforced: there are no locks; compare _seq_no and _primary_term instead")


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


def take_reference(cursor: Cursor) -> bool:
    """Skip ``[FOREIGN KEY (…)] REFERENCES table …`` and record it as unenforced. Return False if it is not there."""
    if cursor.take_words("foreign", "key"):
        parse_column_list(cursor)
        cursor.expect("references")
    elif not cursor.take("references"):
        return False
    table = ".".join(_parse_separated_words(cursor, "."))
    if cursor.key == "(":
        parse_column_list(cursor)
    if cursor.take("match"):
        cursor.any_word()
    while cursor.take_words("on", "delete") or cursor.take_words("on", "update"):
        if cursor.any_word() in ("no", "set"):
            cursor.any_word()
    take_deferral(cursor)
    cursor.unenforced.append(f"REFERENCES {table} is not enforced: rows of two tables are never written atomically")
    return True


def take_row_lock(cursor: Cursor) -> bool:
    """Skip a row-locking clause such as ``FOR UPDATE`` and record it as unenforced. Return False if there is none."""
    for strength in ("update", "no key update", "share", "key share"):
        if cursor.take_words("for", *strength.split()):
            if cursor.take("of"):
                _parse_separated_words(cursor, ",")
            _ = cursor.take("nowait") or cursor.take_words("skip", "locked")
            record_unenforced_lock(cursor, f"FOR {strength.upper()}")
            return True
    return False
