"""Lists the parts of a copied table that may behave differently in later writes, although all its rows are equal.

Each is an `Omission`, which is a line of the final report. A *clause* is an optional piece of a definition, such as a
default, and ``table.replacements`` has the new text of those that the import has changed.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.server.cli.commands.database_import.cratedb.catalog import Table
from cratepy.server.cli.commands.database_import.cratedb.definitions import Kind
from cratepy.server.cli.commands.database_import.cratedb.relaxing import describe_omission
from cratepy.server.cli.commands.database_import.reporting import Consequence, Omission
from cratepy.server.cli.commands.database_import.target import Target

_TEXT_TYPES: Final = ("TEXT", "VARCHAR", "CHARACTER")
_CLOCK: Final = re.compile(r"\b(?:now\(|curdate\(|current_timestamp|current_date)", re.IGNORECASE)
_STRING: Final = re.compile("'[^']*'")


def list_untyped_columns(table: Table, copy: RelationName, target: Target) -> Iterator[Omission]:
    """Yield the columns and keys that wait for their type in CrateDB, but are text or missing in the copy."""
    untyped = [subcolumn_path(*column.path) for column in table.definition.columns if column.type == "UNDEFINED"]
    if not untyped:
        return
    types = dict(
        target.run(
            "SELECT column_name, data_type FROM information_schema.columns "
            f"WHERE table_schema = {quote_literal(copy.schema)} AND table_name = {quote_literal(copy.name)}"
        )
    )
    for path in untyped:
        subject = f"type of {table.name}.{path}: it has only held NULL or [] in CrateDB"
        if path not in types:
            yield Omission(Consequence.ANSWERS, f"{subject}, and is unknown here until a row has it")
        elif types[path].startswith("text"):
            yield Omission(Consequence.INSERTS, f"{subject}, and is text here, so numbers become strings")


def list_unchecked_expressions(table: Table, *, has_rows: bool) -> Iterator[Omission]:
    """Yield the expressions whose results no row has confirmed.

    Rows confirm generated columns and checks. They never confirm a default, because each was inserted with its value.
    """
    definition = table.definition
    texts = {subcolumn_path(*column.path) for column in definition.columns if column.type in _TEXT_TYPES}
    for clause in definition.clauses:
        # Strings are emptied, so that their words are not taken for calls. A clause that was left out has no text.
        sql = _STRING.sub("''", table.replacements.get(clause, definition.text[clause.start : clause.end]))
        if clause.kind in (Kind.GENERATED, Kind.CHECK) and sql and not has_rows:
            reason = "the table has no row that shows its result"
        elif clause.kind in (Kind.DEFAULT, Kind.GENERATED) and clause.subject in texts and _CLOCK.search(sql):
            reason = "if it turns the time into text, that has a date here, but milliseconds in CrateDB"
        else:
            continue
        yield describe_omission(table, clause, reason)._replace(consequence=Consequence.UNCHECKED)
