"""Builds the error for an unknown column, which suggests a name that differs only in case."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from cratepy.errors import ColumnUnknown
from cratepy.model.catalog.names import quoted_name


def unknown_column(
    name: str, visible: Iterable[str], *, shown: str | None = None, spell: Callable[[str], str] = quoted_name
) -> ColumnUnknown:
    """Return a ColumnUnknown error that suggests the ``visible`` names which differ from ``name`` only in case.

    The message calls the column ``shown``, and ``spell`` formats a suggestion as SQL. ``visible`` must hold only names
    that the user can see, from relations that the statement has resolved.
    """
    folded = name.casefold()
    similar = dict.fromkeys(spell(known) for known in visible if known != name and known.casefold() == folded)
    suggestion = f". Did you mean {' or '.join(similar)}?" if similar else ""
    return ColumnUnknown(f"Column {shown or name} unknown{suggestion}")
