"""Writes the JSON values of CrateDB's catalogs as SQL."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import msgspec

from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.sql_text import quote_literal


def format_options(options: Mapping[str, Any]) -> str:
    """Return JSON values as SQL such as ``"min_gram" = '2', "token_chars" = ['letter']``."""
    return ", ".join(f"{quoted_name(name)} = {format_value(value)}" for name, value in options.items())


def format_value(value: Any) -> str:
    """Return the SQL literal for a JSON value."""
    if isinstance(value, list):
        return f"[{', '.join(map(format_value, value))}]"
    if isinstance(value, dict):
        return f"{{{format_options(value)}}}"
    return quote_literal(value) if isinstance(value, str) else msgspec.json.encode(value).decode()
