"""Gives a call of ``text_tokens`` the custom analyzers that it may need, since a function cannot read the catalog.

``text_tokens(body, 'mine')`` gets two more arguments: the newest version of the analyzers, and the definition of
``mine`` as JSON. If the analyzer's name is not a constant, the call gets the definitions of all custom analyzers.
"""

from __future__ import annotations

import msgspec

from cratepy.functions.analysis.analyzers import DEFAULT_ANALYZER
from cratepy.functions.analysis.text_tokens import TEXT_TOKENS
from cratepy.model.catalog.full_text import NEWEST_ANALYZER_VERSION
from cratepy.model.plan.expressions import Expression, Literal
from cratepy.sql.analyze.context import Context
from cratepy.types.data_types import INTEGER, TEXT


def add_custom_analyzers(context: Context, function: str, arguments: tuple[Expression, ...]) -> tuple[Expression, ...]:
    """Complete the arguments of ``text_tokens``. Those of another table function stay as they are."""
    if function != TEXT_TOKENS:
        return arguments
    defaults = (Literal(DEFAULT_ANALYZER, TEXT), Literal(NEWEST_ANALYZER_VERSION, INTEGER))
    given_options = len(arguments) - 1
    completed = [*arguments, *defaults[given_options:]]
    text, name, version = completed
    custom = context.catalog.state.analyzers.values()
    wanted = [analyzer for analyzer in custom if not isinstance(name, Literal) or name.value == analyzer.name]
    return text, name, version, Literal(msgspec.json.encode(wanted).decode(), TEXT)
