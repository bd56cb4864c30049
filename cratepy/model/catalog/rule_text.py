"""Prints the statement that creates a group of rules."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from cratepy.model.catalog.catalog_objects import RuleGroup
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.rules import GroupOptions, Rule
from cratepy.model.catalog.sql_text import quote_literal


def print_group(group: RuleGroup, show_query: Callable[[str], str]) -> str:
    """Return the CREATE statement of a group. ``show_query`` prints the stored SQL of a rule."""
    rules = (
        f"  {'ALERT' if rule.kind == 'alerting' else 'RECORD'} {quoted_name(rule.name)}{_print_options(rule)} AS "
        + (f"PROMQL {quote_literal(rule.query)}" if rule.language == "promql" else f"({show_query(rule.query)})")
        for rule in group.rules
    )
    return f"CREATE OR REPLACE RULE GROUP {group.sql_name}{_print_options(group.options)} AS\n" + ",\n".join(rules)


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
