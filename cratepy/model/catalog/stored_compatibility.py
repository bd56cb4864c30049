"""Records in stored SQL whether it has CrateDB's or PostgreSQL's meaning.

A comment after the first token names the compatibility. It travels with the text through snapshots, subscriptions and
SHOW CREATE TABLE, and PostgreSQL ignores it::

    SELECT /* compatibility=postgres */ name FROM users WHERE name ~ 'son'
    (/* compatibility=postgres */ "name" ~ 'son')

Stored SQL without the comment has CrateDB's meaning. A session is shown the comment only if its own compatibility would
read the text differently.

A second comment, ``/* revised rules */``, marks SQL that relies on a rule which has changed since 0.3.0. Stored SQL
without it goes on computing what it did (``Context.follows_revised_rule``). ``/* revised rules 2 */`` also selects the
rules that have changed since 0.4.0, revision 3 those since 0.5.0, and revision 4 those since 0.6.0.

A third, ``/* unknown keys are null */``, marks a view that names a key which its object does not have yet. A fourth,
``/* compares trigrams */``, marks a view in which ``text % text`` is no remainder.

See docs/architecture/engine.md#compatibility.

A field in each definition would need new syntax in dumps, which PostgreSQL could not restore. Translating the text
cannot work, because most differences depend on the types of operands.
"""

from __future__ import annotations

import re
from itertools import accumulate
from typing import Final

from msgspec.structs import replace

from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition

_FIRST_TOKEN: Final = re.compile(r"(?>\(\s*+)++|\w++|")
_MARKED: Final = re.compile(rf"({_FIRST_TOKEN.pattern}) ?/\* compatibility=(cratedb|postgres) \*/ ?")
_UNKNOWN_KEYS: Final = "/* unknown keys are null */"
_TRIGRAMS: Final = "/* compares trigrams */"
_REVISION_COMMENTS: Final = {1: "/* revised rules */"} | {n: f"/* revised rules {n} */" for n in (2, 3, 4)}
LATEST_REVISION: Final = max(_REVISION_COMMENTS)
#: From this revision on, a default with PostgreSQL's meaning is computed in the time zone of the writing session.
ZONED_DEFAULTS_REVISION: Final = 3
#: Matches what means the same to both: names, integers, strings without digits, and comparisons.
_NEUTRAL: Final = re.compile(
    r"""(?>"[^"]*+"|'[^'\d]*+'(?:::text|::character varying)?|nextval\('[^']*+'(?:::regclass)?\)|[\s\d(),<>=!]"""
    r"|\b(?:and|or|not|is|null|in|between|like|true|false|now|current_timestamp|current_date|length)\b)*",
    re.IGNORECASE,
)
#: PostgreSQL prints this cast after every constant that meets a ``char(n)``. Before revision 4, it kept one character.
_CUTTING_CAST: Final = re.compile(r"(?<![^']'[^']')::bpchar\b(?!\()")


def needs_whole_bpchar(sql: str) -> bool:
    """Return True if SQL that PostgreSQL has printed has a cast that would cut a string before revision 4."""
    return _CUTTING_CAST.search(sql) is not None


def is_postgres_sql(sql: str, *, default: bool = False) -> bool:
    """Return True if the SQL is marked as having PostgreSQL's meaning, and ``default`` if it is not marked."""
    found = _MARKED.match(sql)
    return default if found is None else found[2] == "postgres"


def read_revision(sql: str) -> int:
    """Return the revision of the rules that the SQL is marked as following, or 0 if it is not marked."""
    return max((revision for revision, comment in _REVISION_COMMENTS.items() if comment in sql), default=0)


def mark_revised_expression(sql: str, revision: int) -> str:
    """Return an expression in parentheses with the comment that selects a revision of the rules, if it needs that."""
    if sql.startswith(tuple(_REVISION_COMMENTS.values())):
        sql = (
            f"({sql})"  # A restored expression needs its parentheses back, or the next restore would lose the comment.
        )
    return sql if read_revision(sql) >= revision else f"({_REVISION_COMMENTS[revision]} {sql})"


def mark_revised_query(sql: str, revision: int) -> str:
    """Return a query with the comment that selects a revision of the rules, if it needs that."""
    return sql if read_revision(sql) >= revision else _add_comment(sql, _REVISION_COMMENTS[revision])


def allows_unknown_keys(sql: str) -> bool:
    """Return True if a query is marked as reading the unknown keys of objects as NULL."""
    return _UNKNOWN_KEYS in sql


def mark_unknown_keys(sql: str) -> str:
    """Return a query with the comment that lets every session read its unknown keys as NULL."""
    return _add_comment(sql, _UNKNOWN_KEYS)


def compares_trigrams(sql: str) -> bool:
    """Return True if a query is marked as meaning similarity by ``text % text``."""
    return _TRIGRAMS in sql


def mark_trigrams(sql: str) -> str:
    """Return a query with the comment that lets ``text % text`` mean similarity to every session."""
    return _add_comment(sql, _TRIGRAMS)


def _add_comment(sql: str, comment: str) -> str:
    first = _MARKED.match(sql) or _FIRST_TOKEN.match(sql)
    assert first is not None
    return sql if comment in sql else f"{first[0].rstrip(' ')} {comment} {sql[first.end() :].lstrip(' ')}"


def find_mark_end(sql: str) -> int:
    """Return the offset after the comment that names the compatibility, or 0 if the SQL has none."""
    found = _MARKED.match(sql)
    return 0 if found is None else found.end()


def is_neutral(sql: str) -> bool:
    """Return True if a default or a check, with its column names quoted, surely means the same to both."""
    return _NEUTRAL.fullmatch(sql) is not None


def _comment(*, is_postgres: bool) -> str:
    return f"/* compatibility={'postgres' if is_postgres else 'cratedb'} */"


def mark_expression(sql: str, *, is_postgres: bool) -> str:
    """Return an expression in parentheses that also hold the comment, so that parsers keep it in their text."""
    return f"({_comment(is_postgres=is_postgres)} {sql})"


def mark_query(sql: str, *, is_postgres: bool) -> str:
    """Return a query with the comment after its first token."""
    first = _FIRST_TOKEN.match(sql)
    assert first is not None
    return f"{first[0]} {_comment(is_postgres=is_postgres)} {sql[first.end() :].lstrip(' ')}"


def unmark_query(sql: str) -> str:
    """Return a query without the comment."""
    found = _MARKED.match(sql)
    return sql if found is None else f"{found[1]} {sql[found.end() :]}"


def unmark_expression(sql: str) -> str:
    """Return an expression without the comment. Its parentheses remain."""
    found = _MARKED.match(sql)
    return sql if found is None else found[1] + " " * found[1].isalnum() + sql[found.end() :]


def without_mark(sql: str) -> str:
    """Return a stored expression without the comment and the parentheses that hold it."""
    return unmark_expression(sql)[1:-1] if is_postgres_sql(sql) else sql


def show_table(table: TableDefinition, *, is_postgres: bool) -> TableDefinition:
    """Return a table with its SQL as a session with this compatibility would have to write it."""
    if not is_postgres:
        return table

    def show(sql: str, *, may_be_neutral: bool = True) -> str:
        is_same = is_postgres_sql(sql) or (may_be_neutral and is_neutral(sql))
        return without_mark(sql) if is_same else mark_expression(sql, is_postgres=False)

    def show_column(column: ColumnDefinition) -> ColumnDefinition:
        default, generated = column.default_sql, column.generated_sql
        return replace(
            column,
            default_sql=default and show(default),
            generated_sql=generated and show(generated, may_be_neutral=False),
        )

    view = table.materialized
    return replace(
        table,
        columns=tuple(map(show_column, table.columns)),
        checks=tuple(replace(check, sql=show(check.sql)) for check in table.checks),
        part_defaults=tuple(
            replace(part, sql=show(part.sql, may_be_neutral=not part.is_generated)) for part in table.part_defaults
        ),
        materialized=view and replace(view, query=(show_query(view.sql, is_postgres=True),)),
    )


def without_default_marks(table: TableDefinition, *, of_all_revisions: bool = False) -> TableDefinition:
    """Remove the revision's comment from the defaults that :func:`show_table` shows with PostgreSQL's meaning.

    Migration tools compare a default with the ``now()`` of their model. Running that again restores the comment.
    """

    def show(column: ColumnDefinition) -> ColumnDefinition:
        sql = column.default_sql or ""
        revision = read_revision(sql) if of_all_revisions else 0
        opening = f"({_REVISION_COMMENTS[revision or ZONED_DEFAULTS_REVISION]} "
        inner = sql[len(opening) : -1]
        depths = accumulate((character == "(") - (character == ")") for character in inner)
        is_enclosed = sql.startswith(opening) and min(depths, default=0) >= 0
        return replace(column, default_sql=inner) if is_enclosed else column

    return replace(table, columns=tuple(map(show, table.columns)))


def show_query(sql: str, *, is_postgres: bool) -> str:
    """Return a stored query as a session with this compatibility would have to write it."""
    if not is_postgres:
        return sql
    return unmark_query(sql) if is_postgres_sql(sql) else mark_query(sql, is_postgres=False)
