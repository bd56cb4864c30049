"""Turns the rows of CrateDB's ``information_schema.routines`` into CREATE ANALYZER and CREATE FUNCTION."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.server.cli.commands.database_import.cratedb.literals import format_options
from cratepy.server.cli.commands.database_import.reporting import Consequence, Omission

#: The key of each kind of component in an analyzer's JSON, with its routine type and its clause.
_COMPONENTS: Final = (
    ("tokenizer", "TOKENIZER", "TOKENIZER {}"),
    ("filter", "TOKEN_FILTER", "TOKEN_FILTERS ({})"),
    ("char_filter", "CHAR_FILTER", "CHAR_FILTERS ({})"),
)


def format_analyzer(name: str, routines: Sequence[Mapping[str, Any]]) -> str | Omission:
    """Return the statement for a custom analyzer, or the reason why it is not known.

    CrateDB lists custom components in rows of their own, but gives ``{}`` as the definition of a token filter.
    """
    texts = {(row["routine_type"], row["routine_name"]): row["routine_definition"] for row in routines}
    settings = json.loads(texts["ANALYZER", name])
    # The settings are like {"type": "custom", "tokenizer": "standard", "filter": ["lowercase", "my_stop"]}.
    base = settings.pop("type", "custom")
    elements = []
    for key, kind, clause in _COMPONENTS:
        if names := settings.pop(key, None):
            parts = [names] if isinstance(names, str) else names
            # Only custom components have a row with options. Built-in ones need just their name.
            known = {part: json.loads(texts[kind, part]) for part in parts if (kind, part) in texts}
            if hidden := [part for part in parts if known.get(part) == {}]:
                return Omission(
                    Consequence.ANSWERS,
                    f"analyzer {name}: CrateDB does not show the options of {', '.join(hidden)}. Create the analyzer "
                    "in cratepy before its tables are copied",
                )
            components = [
                quoted_name(part) + (f" WITH ({format_options(known[part])})" if known.get(part) else "")
                for part in parts
            ]
            elements.append(clause.format(", ".join(components)))
    if settings:
        elements.append(format_options(settings))
    extends = "" if base == "custom" else f" EXTENDS {quoted_name(base)}"
    return f"CREATE ANALYZER {quoted_name(name)}{extends} WITH ({', '.join(elements)})"


def format_function(row: Mapping[str, Any]) -> str:
    """Return the statement for a function, whose ``specific_name`` is like ``area(integer, real_array)``."""
    arguments = row["specific_name"][len(row["routine_name"]) :]
    signature = f"{arguments} RETURNS {row['data_type']}".replace("_array", "[]")
    return (
        f"CREATE FUNCTION {quoted_name(row['routine_schema'], row['routine_name'])}{signature} "
        f"LANGUAGE {quote_literal(row['routine_body'])} AS {quote_literal(row['routine_definition'])}"
    )
