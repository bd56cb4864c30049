"""Prints the statement that creates a group of rules, and wraps it for pg_dump."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any, Final

import msgspec

from cratepy.model.catalog.catalog_objects import RuleGroup, UserFunction
from cratepy.model.catalog.dump_hints import format_hint
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.rules import GroupOptions, Rule
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.stored_compatibility import is_postgres_sql, mark_query, unmark_query
from cratepy.model.catalog.stored_sql import print_stored_sql
from cratepy.types.data_types import BOOLEAN

CARRIER_PREFIX: Final = "cratepy_rules_"


def print_group(group: RuleGroup, show_query: Callable[[str], str]) -> str:
    """Return the CREATE statement of a group. ``show_query`` prints the stored SQL of a rule."""
    rules = (
        f"  {'ALERT' if rule.kind == 'alerting' else 'RECORD'} {quoted_name(rule.name)}{_print_options(rule)} AS "
        + (f"PROMQL {quote_literal(rule.query)}" if rule.language == "promql" else f"({show_query(rule.query)})")
        for rule in group.rules
    )
    return f"CREATE OR REPLACE RULE GROUP {group.sql_name}{_print_options(group.options)} AS\n" + ",\n".join(rules)


def name_carrier(group: RuleGroup) -> RelationName:
    """Return the name of the function that carries a group in a dump. PostgreSQL would cut a long one."""
    return RelationName(group.name.schema, CARRIER_PREFIX + hashlib.sha256(group.name.name.encode()).hexdigest()[:16])


def make_carrier(group: RuleGroup) -> UserFunction:
    """Return a function that does nothing in PostgreSQL, and whose hints make cratepy create the group instead."""

    def show_query(sql: str) -> str:
        return mark_query(print_stored_sql(unmark_query(sql)), is_postgres=is_postgres_sql(sql))

    source = f"SELECT true{format_hint('owner', group.owner)}{format_hint('rules', print_group(group, show_query))}"
    return UserFunction(name=name_carrier(group), parameters=(), result=BOOLEAN, language="sql", source=source)


def _print_options(options: Rule | GroupOptions) -> str:
    """Return the WITH clause for the options that differ from their defaults, if there are any."""
    printed = [
        f"{quoted_name(name.removesuffix('_ms'))} = {(_print_duration if name.endswith('_ms') else _print)(value)}"
        for name, value in msgspec.to_builtins(options).items()
        if name not in ("name", "kind", "language", "query")
    ]
    return f" WITH ({', '.join(printed)})" if printed else ""


def _print_duration(duration_ms: int) -> str:
    units = (("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1))
    return next(f"'{duration_ms // size}{unit}'" for unit, size in units if duration_ms % size == 0)


def _print(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{quoted_name(key)} = {quote_literal(text)}" for key, text in value.items()) + "}"
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(quote_literal, value))}]"
    return quote_literal(value) if isinstance(value, str) else str(value).lower()
