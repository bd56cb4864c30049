"""Changes the one clause of a CrateDB table that keeps cratepy from holding its rows. The values matter most.

CrateDB adds NOT NULL and CHECK without looking at the existing rows, and computes some expressions differently.

To *relax* a table is to give up one clause. For example, if a row fails with ``"name" must not be null``, the table is
created again without that NOT NULL, and the report lists the omission. If the error names no clause, the clauses are
left out and put back one by one in a trial table, until the error returns.

``table.replacements`` has the new text of each clause that has been changed so far. A clause of the kind ``KEYS`` is
the type of an object column with its declared keys.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Final

from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.names import quoted_name
from cratepy.server.cli.commands.client import RequestFailed
from cratepy.server.cli.commands.database_import.cratedb.catalog import Table
from cratepy.server.cli.commands.database_import.cratedb.definitions import Clause, Kind
from cratepy.server.cli.commands.database_import.cratedb.rows import RowsRefused, insert_rows
from cratepy.server.cli.commands.database_import.reporting import Consequence, Omission
from cratepy.server.cli.commands.database_import.target import RowsDiffer, Target

#: How cratepy's error for a row names the clause that refuses it, the most specific first.
_MESSAGES: Final = {
    Kind.GENERATED: "for generated column {} does not match",
    Kind.NOT_NULL: '"{}" must not be null',
    Kind.CHECK: "Failed CONSTRAINT {} CHECK",
    Kind.KEYS: "{}['",
}
_CONSEQUENCES: Final = {
    Kind.DEFAULT: Consequence.INSERTS,
    Kind.GENERATED: Consequence.INSERTS,
    Kind.SETTING: Consequence.HARMLESS,
}
_GENERATED: Final = " GENERATED ALWAYS AS "
_UNTYPED_OBJECT: Final = "OBJECT(IGNORED)"


def relax_table(table: Table, error: RequestFailed, target: Target) -> tuple[Table, list[Omission]] | None:
    """Return the table with the clause changed that has caused an error, or None if there is no such clause."""
    remaining = [clause for clause in table.definition.clauses if table.replacements.get(clause) != _leave_out(clause)]
    # Either cratepy refuses the definition itself, even without rows, or the rows are the cause.
    if _find_refusal(table, table.replacements, target):
        found = _find_refused_clause(table, remaining, target)
    else:
        found = (
            _find_violated_clause(remaining, error)
            or _find_failing_expression(table, remaining, error, target)
            or _find_uncastable_object(remaining, error)
        )
    if found is None:
        return None
    clause, reason = found
    # An expression may differ only in how it treats timestamps, so try to correct it before giving it up.
    is_original_expression = clause.kind == Kind.GENERATED and clause not in table.replacements
    if is_original_expression and (text := _use_milliseconds(table, clause)):
        replacements = {**table.replacements, clause: _GENERATED + text}
        if not _find_refusal(table, replacements, target):
            return replace(table, replacements=replacements), []
    relaxed = replace(table, replacements={**table.replacements, clause: _leave_out(clause)})
    if clause.kind == Kind.KEYS:
        reason = f"it becomes {_UNTYPED_OBJECT}, without the rules and indexes of its keys, because of: {reason}"
    return relaxed, [describe_omission(table, clause, reason)]


def describe_omission(table: Table, clause: Clause, reason: str) -> Omission:
    if clause.kind in (Kind.CHECK, Kind.SETTING):
        subject = f"{clause.kind} {clause.subject} on {table.name}"
    else:
        subject = f"{clause.kind} of {table.name}.{clause.subject}"
    return Omission(_CONSEQUENCES.get(clause.kind, Consequence.ANSWERS), f"{subject}: {reason}")


def _leave_out(clause: Clause) -> str:
    """Return the text that replaces a clause which is given up."""
    return _UNTYPED_OBJECT if clause.kind == Kind.KEYS else ""


def _find_refusal(table: Table, replacements: Mapping[Clause, str], target: Target) -> str | None:
    return target.test_definition(table.name, table.definition.format(replacements))


def _find_refused_clause(table: Table, remaining: list[Clause], target: Target) -> tuple[Clause, str] | None:
    """Leave all clauses out, put them back one by one, and return the first that cratepy refuses, with the reason."""
    absent = {
        clause: ""
        for clause in remaining
        if clause.kind != Kind.KEYS and clause.subject != "mapping.total_fields.limit"  # The columns need these.
    }
    if _find_refusal(table, {**table.replacements, **absent}, target):
        return None
    for clause in list(absent):
        del absent[clause]
        if reason := _find_refusal(table, {**table.replacements, **absent}, target):
            return clause, reason
    return None


def _find_violated_clause(remaining: list[Clause], error: RequestFailed) -> tuple[Clause, str] | None:
    for kind, message in _MESSAGES.items():
        for clause in remaining:
            if isinstance(error, RowsDiffer):
                # The rows were accepted, but have other values. Only an expression or the type of a key changes a
                # value. The column of a subject such as o['a'] is o.
                is_cause = kind in (Kind.GENERATED, Kind.KEYS) and clause.subject.partition("['")[0] in error.columns
            else:
                is_cause = bool(re.search(r"(?<!\w)" + re.escape(message.format(clause.subject)), str(error)))
            if clause.kind == kind and is_cause:
                return clause, str(error)
    return None


def _find_failing_expression(
    table: Table, remaining: list[Clause], error: RequestFailed, target: Target
) -> tuple[Clause, str] | None:
    """Return the generated column or check whose expression fails for the refused rows, which no message names.

    The rows are inserted into a table without any expression, which then gets them back one by one.
    """
    absent = {clause: "" for clause in remaining if clause.kind in (Kind.GENERATED, Kind.CHECK)}
    if not absent or not isinstance(error, RowsRefused):
        return None
    fill = partial(insert_rows, target.client, columns=table.definition.column_names, rows=error.rows)

    def insert() -> str | None:
        return target.test_definition(table.name, table.definition.format({**table.replacements, **absent}), fill=fill)

    # If the same error occurs without any expression, none of them is the cause.
    if (other_refusal := insert()) == str(error):
        return None
    for clause in list(absent):
        del absent[clause]
        if (reason := insert()) and reason != other_refusal:
            return clause, reason
    return None


def _find_uncastable_object(remaining: list[Clause], error: RequestFailed) -> tuple[Clause, str] | None:
    """A failed cast does not name its column. A column's value fits its own type, so the value belongs to a key."""
    objects = [clause for clause in remaining if clause.kind == Kind.KEYS]
    return (objects[0], str(error)) if len(objects) == 1 and "Cannot cast value" in str(error) else None


def _use_milliseconds(table: Table, clause: Clause) -> str | None:
    """Return a generated column's expression with numbers for its timestamps, or None if it has none.

    CrateDB casts a timestamp to the text of its milliseconds. The new form stays only if it gives every row's value.
    """
    expression = table.definition.text[clause.start : clause.end].removeprefix(_GENERATED)
    if expression.startswith(("date_trunc(", "date_bin(", "timezone(")):
        return f"CAST({expression} AS bigint)"
    with_numbers = expression
    for column in table.definition.columns:
        if column.type == "TIMESTAMP":
            name = subcolumn_path(quoted_name(column.path[0]), *column.path[1:])
            with_numbers = with_numbers.replace(name, f"CAST({name} AS bigint)")
    return None if with_numbers == expression else with_numbers
