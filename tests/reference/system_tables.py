"""Builds the page of system tables from their declarations and the descriptions in ``system_tables.txt``."""

import json
import re
from dataclasses import dataclass, field
from pathlib import Path

from cratepy.model.catalog.system_tables import system_tables
from tests.reference.markdown import GENERATED_NOTICE, format_names, format_paragraph, format_table

INTRODUCTION = (
    "This page describes every table in `sys`, `information_schema` and `pg_catalog`. For example queries, see "
    "[Using the system tables](../operations/inspecting.md). The tables are read-only, and a user sees "
    "only the rows that their [privileges](../operations/security.md) allow. Some columns exist only because clients "
    "of CrateDB or PostgreSQL query them; those are marked as always NULL or always the same value."
)


@dataclass
class TableDescription:
    """The description of one table, of its columns, and the values of its constant columns."""

    summary: str
    columns: dict[str, str] = field(default_factory=dict)
    constants: dict[str, object] = field(default_factory=dict)

    @property
    def is_always_empty(self):
        return not self.columns and not self.constants


def load_descriptions():
    """Return the description of each table by its qualified name, and the shared descriptions under ``*``."""
    text = re.sub(r"\n {4}", " ", Path(__file__).with_suffix(".txt").read_text())
    tables = {}
    for line in re.findall(r"^[^#\n].*", text, re.MULTILINE):
        head, body = line.split(": ", 1)
        if not head.startswith(" "):
            table = tables[head] = TableDescription(body)
        elif head.startswith("  = "):
            table.constants |= dict.fromkeys(body.split(), json.loads(head.removeprefix("  = ")))
        else:
            table.columns |= dict.fromkeys(head.strip().split(", "), body)
    return tables


def build_page():
    """Return the page. Raise KeyError for a table or column that has no description."""
    descriptions = load_descriptions()
    parts = [f"{GENERATED_NOTICE}# System tables\n", format_paragraph(INTRODUCTION)]
    for schema in ("sys", "information_schema", "pg_catalog"):
        parts.append(f"## {schema}\n")
        empty = []
        for name, columns in sorted(system_tables().items()):
            if name.schema != schema:
                continue
            table = descriptions[f"{schema}.{name.name}"]
            if table.is_always_empty:
                empty.append((f"`{name.name}`", table.summary, format_names(column for column, _ in columns)))
                continue
            texts = descriptions["*"].columns | table.columns
            texts |= {column: _describe_constant(value) for column, value in table.constants.items()}
            rows = [(f"`{column}`", _format_type(kind), texts[column]) for column, kind in columns]
            parts += [
                f"### {schema}.{name.name}\n",
                format_paragraph(table.summary),
                format_table(("Column", "Type", "Description"), rows),
            ]
        if empty:
            parts += [
                f"### Empty tables of {schema}\n",
                "These tables never have rows. They exist so that the queries of drivers and tools succeed.\n",
                format_table(("Table", "What it lists in other databases", "Columns"), empty),
            ]
    return "\n".join(parts)


def _describe_constant(value):
    if value in ("", " ", []):
        return "Always a space." if value == " " else "Always empty."
    if isinstance(value, str):
        return f"Always `{value}`."
    return f"Always {'NULL' if value is None else json.dumps(value)}."


def _format_type(kind):
    """Return the name of a type, with the keys of an object."""
    if kind.element is not None:
        return f"array of {_format_type(kind.element)}"
    return f"{kind.name} ({format_names(key.name for key in kind.fields)})" if kind.fields else kind.name
