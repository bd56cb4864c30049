"""Parses the statements for groups of rules, for single alerts and for receivers."""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.model.catalog.dump_hints import read_hints
from cratepy.sql.parse import tree
from cratepy.sql.parse.grammar.queries import parse_query
from cratepy.sql.parse.grammar.table_elements import open_hint, parse_setting_name, parse_settings
from cratepy.sql.parse.statement_tree import FunctionNode, RuleNode, RuleStatement
from cratepy.sql.parse.tokens import Cursor


def parse_rule_statement(cursor: Cursor, action: str, *, or_replace: bool = False) -> RuleStatement | None:
    """Parse what follows CREATE, ALTER or DROP. Return None if the statement is about something else."""
    if cursor.take_words("rule", "group"):
        kind = "rule group"
    elif cursor.key in ("alert", "receiver"):
        kind = cursor.key
        cursor.advance()
    else:
        return None
    if action == "create":
        is_optional = not or_replace and cursor.take_words("if", "not", "exists")
    else:
        is_optional = action == "drop" and cursor.take_words("if", "exists")
    first = cursor.name()
    name = (first, cursor.name()) if cursor.take(".") else (first,)
    node = RuleStatement(action=action, kind=kind, name=name, is_optional=is_optional, or_replace=or_replace)
    if action == "drop":
        return node
    if action == "alter" and kind == "receiver":
        cursor.expect("test")
        return node
    if action == "alter":
        return _parse_change(cursor, node)
    if kind == "receiver":
        cursor.expect("type")
        return replace(node, receiver_type=cursor.name(), options=_parse_options(cursor))
    options = _parse_options(cursor)
    cursor.expect("as")
    if kind == "rule group":
        return replace(node, options=options, rules=cursor.parse_list(_parse_rule))
    query, text = _parse_rule_query(cursor, is_enclosed=False)
    return replace(node, options=options, rules=(RuleNode(name=name[-1], query=query, text=text),))


def parse_dumped_group(function: FunctionNode) -> RuleStatement | None:
    """Return the group for which a function of a dump stands, or None if it is an ordinary function."""
    hints = read_hints(function.source) if function.language == "sql" else {}
    if "rules" not in hints:
        return None
    with open_hint(hints["rules"]) as hint:
        hint.take_words("create", "or", "replace")
        node = parse_rule_statement(hint, "create", or_replace=True)
    return node and replace(node, dumped_owner=hints.get("owner", ""))


def _parse_change(cursor: Cursor, node: RuleStatement) -> RuleStatement:
    """Parse ``PAUSE``, ``RESUME``, ``SET (…)`` or ``RESET (option, …)``."""
    if cursor.take("pause"):
        return replace(node, options=(("enabled", tree.StringLiteral("false")),))
    if cursor.take("resume"):
        return replace(node, resets=("enabled",))
    if cursor.take("set"):
        return replace(node, options=parse_settings(cursor))
    if not cursor.take("reset"):
        raise cursor.error("expecting {'PAUSE', 'RESET', 'RESUME', 'SET'}")
    return replace(node, resets=cursor.parse_parenthesized(lambda: parse_setting_name(cursor)))


def _parse_rule(cursor: Cursor) -> RuleNode:
    """Parse ``ALERT | RECORD name [WITH (…)] AS PROMQL 'text' | (query)``."""
    is_recording = cursor.take("record")
    if not is_recording and not cursor.take("alert"):
        raise cursor.error("expecting {'ALERT', 'RECORD'}")
    name, options = cursor.name(), _parse_options(cursor)
    cursor.expect("as")
    query, text = _parse_rule_query(cursor, is_enclosed=True)
    return RuleNode(name=name, is_recording=is_recording, options=options, query=query, text=text)


def _parse_options(cursor: Cursor) -> tuple[tuple[str, tree.Node], ...]:
    return parse_settings(cursor) if cursor.take("with") else ()


def _parse_rule_query(cursor: Cursor, *, is_enclosed: bool) -> tuple[tree.Query | None, str]:
    """Return the tree of a query, which is None for PromQL, and its text."""
    if cursor.take("promql"):
        return None, cursor.string()
    if is_enclosed:
        cursor.expect("(")
    start = cursor.start
    query = parse_query(cursor)
    text = cursor.snippet(start, cursor.index)
    if is_enclosed:
        cursor.expect(")")
    return query, text
