"""Compares the definition of a table that exists already with CrateDB's. Equal rows do not show a missing rule.

An `Omission` is a line of the final report. A `Clause` is an optional piece of a definition, such as a default. CrateDB
gives the type UNDEFINED to a column that has only held NULL or [], so that type is not compared.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from cratepy.server.cli.commands.database_import.cratedb.catalog import Table
from cratepy.server.cli.commands.database_import.cratedb.definitions import Clause, Definition, Kind
from cratepy.server.cli.commands.database_import.cratedb.relaxing import describe_omission
from cratepy.server.cli.commands.database_import.reporting import Consequence, Omission
from cratepy.server.cli.commands.database_import.target import RowsDiffer

_COMPARED_KINDS: Final = (Kind.DEFAULT, Kind.GENERATED, Kind.NOT_NULL, Kind.CHECK, Kind.INDEX_OPTIONS)


def list_differences(table: Table, existing: Definition) -> Iterator[Omission]:
    """Yield what the existing definition lacks, apart from settings. Raise RowsDiffer if it has other columns."""
    wanted = table.definition
    if different := {*wanted.column_names} ^ {*existing.column_names}:
        raise RowsDiffer(f"only one of the tables has the column {min(different)}")
    if wanted.primary_key != existing.primary_key:
        yield Omission(Consequence.INSERTS, f"primary key of {table.name}: the existing table has another, or none")
    for path, type_name in {*wanted.columns} - {*existing.columns}:
        if type_name != "UNDEFINED":
            subject = "type" if len(path) == 1 else Kind.KEYS
            yield Omission(Consequence.ANSWERS, f"{subject} of {table.name}.{path[0]}: the existing table differs")
    present = {_identify(clause, existing) for clause in existing.clauses}
    for clause in wanted.clauses:
        if clause.kind in _COMPARED_KINDS and _identify(clause, wanted) not in present:
            yield describe_omission(table, clause, "the existing table lacks it")


def _identify(clause: Clause, definition: Definition) -> tuple[str, ...]:
    """Return a clause's kind, subject and analyzers. The two databases print its expression differently."""
    analyzers = re.findall("analyzer = '(.*)'", definition.text[clause.start : clause.end])
    return clause.kind, clause.subject, *analyzers
