"""Names the syntax of PostgreSQL 15 that the grammar lacks, so that it is not reported as a syntax error.

The patterns are tried only after the grammar has failed, so they reserve no word. They match the keys of the tokens
(see :class:`Cursor`), each followed by a space. ``§`` precedes the token at which the grammar has stopped, and ``NAME``
stands for a possibly qualified name. In a message, ``{}`` is the text of the pattern's group.
"""

from __future__ import annotations

import re
from typing import Final

from cratepy.errors import UnsupportedFeature
from cratepy.sql.parse.excluded_features import name_excluded_feature
from cratepy.sql.parse.tokens import Cursor

#: The patterns see the first tokens of a statement, and this many on each side of the error.
_TOKENS_MAX: Final = 40
_NAME: Final = r'(?:[\w"]+ \. )*[\w"]+'
_OBJECTS: Final = (
    "access method|aggregate|cast|collation|conversion|database|default privileges|domain|extension"
    "|foreign data wrapper|group|language|large object|operator class|operator family|operator|owned"
    "|rule|statistics|system|tablespace|text search \\w+|transform|user mapping|foreign table"
)
_MODIFIERS: Final = "(?:(?:or replace|default|trusted|procedural) )*"
_ROLE_OPTIONS: Final = (
    "(?:no)?(?:superuser|createdb|createrole|inherit|replication|bypassrls)|in (?:role|group|database)|role|admin|sysid"
)
_TABLE_ACTIONS: Final = (
    r"(?:no )?inherit|not of|of|(?:enable|disable) (?:(?:always|replica) )?rule|depends on extension"
)
_CONSTRUCTS: Final = (
    # Statements
    (rf"^(create|alter|drop) §{_MODIFIERS}({_OBJECTS}) [^§]", "{} {}"),
    (r"^create §(?:local |global )?temp(?:orary)? sequence ", "CREATE TEMPORARY SEQUENCE"),
    (r"^§(load(?= ')|reassign owned|security label) ", "{}"),
    (r"^(commit|rollback) §prepared ' ", "{} PREPARED"),
    (r"^set (?:session |local )?(role|schema|xml) §[\w'\"]+ (?:\w+ )?$", "SET {}"),
    (r"^set .*§from current ", "SET FROM CURRENT"),
    (r"^copy .*(?:from|to) program §' ", "COPY with PROGRAM"),
    (r"^explain .*format §(xml|yaml) ", "EXPLAIN with FORMAT {}"),
    (r"^create (?:or replace )?aggregate .*§\( ", "CREATE AGGREGATE with a state function"),
    (r"^create .*function .*returns (?:(setof) §|(table) §\( )", "A function that RETURNS {}"),
    (r"^create .*function NAME \( (?:.*, )?(in|out|inout|variadic) [^§,]*§", "A parameter with the mode {}"),
    (r"^create .*function NAME \( .*§(?:default|=) ", "A parameter with a DEFAULT"),
    (
        r"^create .*function .*§(immutable|stable|volatile|strict|called on null input|returns null on null input|cost"
        r"|(?:not )?leakproof|security|parallel|rows|support|set|window|return|begin atomic) ",
        "{} in CREATE FUNCTION",
    ),
    (r"^drop (?:function|aggregate) (?:if exists )?NAME §$", "DROP FUNCTION without the types of its parameters"),
    (r"^drop (\w+) .*§, [\w\"]", "DROP {} with several names"),
    (r"^drop (\w+) .*§(cascade|restrict) $", "DROP {} with {}"),
    (
        r"^create schema (?:.*§authorization |(?:if not exists )?authorization §)[\w\"]",
        "CREATE SCHEMA with AUTHORIZATION",
    ),
    (r"^create schema .*§(?:create|grant) ", "CREATE SCHEMA with further statements"),
    (rf"^(?:create|alter) (?:role|user) .*§({_ROLE_OPTIONS}) ", "The option {} of a role"),
    (
        r"^(?:create|alter) publication .*§(tables in schema|where|\() ",
        "A publication of a schema, or of some rows or columns,",
    ),
    (r"^alter subscription .*§(\w+ publication|connection|skip) ", "ALTER SUBSCRIPTION with {}"),
    (
        r"^alter (\w+) .*(§rename to|§owner to|§set schema|set §schema|(?:rename|alter) §constraint) [\w\"]",
        "{1} in ALTER {0}",
    ),
    (rf"^alter table .*§({_TABLE_ACTIONS}) ", "ALTER TABLE with {}"),
    (
        r"^alter table .*(set §without oids|set §access method|drop §expression|§restart|set §generated) ",
        "ALTER TABLE with {}",
    ),
    (r"^(?:grant|revoke) .*§with (\w+) option ", "WITH {} OPTION"),
    (
        r"^(?:grant|revoke) (?:\w+ , )*§?(update|delete|truncate|references|trigger|create"
        r"|(?:grant|admin) §?option) .*(?:to|from) ",
        "The privilege {} (the privileges are DQL, DML, DDL, INSERT and AL)",
    ),
    (
        r"^(?:grant|revoke) .* on §"
        r"(database|function|procedure|routine|sequence|type|domain|language|tablespace|foreign|all) ",
        "A privilege ON {}",
    ),
    (r"^(?:grant|revoke) (?:\w+ , )*(?:select|insert) §\( ", "A privilege on single columns"),
    (r"^revoke .* from .*§(cascade|restrict) ", "REVOKE … {}"),
    # Tables and views
    (r"^create .*table NAME \( §\) ", "A table without columns"),
    (
        r"^create .*(?:table|view) .*§(inherits|tablespace|without oids|of(?= NAME)|using(?= NAME)|compression) ",
        "{} in a table's definition",
    ),
    (r"^create .*table .*(?:, §like NAME |\( like NAME [^,]*§, )", "LIKE beside other columns"),
    (r"^create .*table .*(?:including|excluding) (statistics|compression) §", "LIKE with {}"),
    (r"^create .*(table|view) NAME (?:\( [^§]* \) )?§with \( .* as ", "CREATE {} … WITH (…) AS"),
    (r"^create .*table .* as §execute ", "CREATE TABLE AS EXECUTE"),
    (r"^create .*view .*§with (?:local |cascaded )?check option ", "WITH CHECK OPTION"),
    (r"^(?:create|alter) .*(?:§exclude (?:using|\() |exclude using §|exclude §?\( .*with )", "An EXCLUDE constraint"),
    (
        r"^(?:create|alter) .*(?:key|check) (?:\( .* \) )?§"
        r"(include|with(?= \()|(?:not )?deferrable|initially|no inherit) ",
        "{} in a constraint",
    ),
    (r"^(?:create|alter) .*on update (set \w+) §\( ", "ON UPDATE {} with columns"),
    (
        r"interval §(?:year|month|day|hour|minute|second) |second §\( 0 \) |interval \( 0 \) §' ",
        "An interval with these fields or this precision",
    ),
    (r"(?:numeric|decimal) \( 0 , §- 0 ", "A negative scale"),
    (r"(bit §varying) ", "The type {}"),
    # Changes of rows
    (r"§(overriding \w+ value) ", "{} in this place"),
    (r"on conflict \( .* \) §where ", "ON CONFLICT with the predicate of an index"),
    (r"where current §of [\w\"]", "WHERE CURRENT OF"),
    (r"^(?:merge|with) .*insert §default values ", "DEFAULT VALUES in MERGE"),
    # Queries
    (r"(?:from|join|update|truncate|table) NAME §\* ", "A * after the name of a table"),
    (r"using \( [^()§]* \) §as [\w\"]", "An alias of JOIN … USING"),
    (r"(?:from|join|,) \( (?!select).* join .*\) §(?:as )?[\w\"]+ ", "An alias of a join in parentheses"),
    (r"rows §from \( ", "ROWS FROM"),
    (r"group by all §[\w\"(]", "GROUP BY ALL before a list"),
    (r"\) §(search(?= (?:depth|breadth) first)|cycle(?= [\w\"]+ (?:,|set))) ", "{} in a recursive query"),
    # Expressions
    (r"[(,] variadic §[\w\"'$(]", "VARIADIC"),
    (r"is (?:not )?§document ", "IS DOCUMENT"),
    (r"collation §for \( ", "COLLATION FOR"),
    (r"\bu §& [\"'] ", "A name or string with Unicode escapes in this place"),
    (r"\b(treat|xml(?:element|attributes|forest|parse|pi|root|serialize|exists|table)) \( [^§]*§[^§]", "{}"),
    (r"§operator \( |operator \( [\w\"]+ \. §", "This use of OPERATOR"),
    (r"(?:is (?:not )?(?:null|true|false)|in \( .* \)) §:: ", "A cast of a predicate without parentheses"),
    (r"(?:select|[(,=<>]) (?:[\w\"]+ \. )*(?:[a-z_]\w+|\") §' (?!')", "This name before a string, in place of a cast,"),
)
#: PostgreSQL's operators for text search, geometry, networks and patterns.
_OPERATOR: Final = re.compile(r"@@@|@-@|<<[=|]|>>=|\|>>|\|&>|&<\||~[<>]=?~|##|\?[-#]\|?|~=|[<>]\^")
_OPERATOR_CHARS_MAX: Final = 4


def name_unsupported_syntax(cursor: Cursor) -> UnsupportedFeature | None:
    """Return an error that names the construct at which the grammar has stopped, or None for a real syntax error."""
    if (excluded := name_excluded_feature(cursor)) is not None:
        return excluded
    start = cursor.start
    for found in _OPERATOR.finditer(cursor.source, max(start - _OPERATOR_CHARS_MAX, 0), start + _OPERATOR_CHARS_MAX):
        if found.start() <= start < found.end() and cursor.peek():
            return UnsupportedFeature(f"The operator {found[0]} is not supported")
    index = cursor.index
    before = sorted({*range(min(index, _TOKENS_MAX)), *range(max(index - _TOKENS_MAX, 0), index)})
    text = "".join(f"{cursor.peek(position - index)} " for position in before) + "§"
    text += "".join(f"{key} " for key in map(cursor.peek, range(_TOKENS_MAX)) if key)
    for pattern, message in _CONSTRUCTS:
        found_words = re.search(pattern.replace("NAME", _NAME), text)
        if found_words is not None and "§" in found_words[0]:
            words = (group.replace("§", "").upper() for group in found_words.groups() if group)
            return UnsupportedFeature(f"{message.format(*words)} is not supported")
    return None
