"""Builds the page of system tables from their declarations and the descriptions in ``system_tables.txt``."""

import json
import re
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

from cratepy.model.catalog.system_tables import system_tables
from tests.reference.markdown import GENERATED_NOTICE, format_list, format_names, format_paragraph

INTRODUCTION = (
    "This page describes every table in `sys`, `information_schema` and `pg_catalog`. For example queries, see "
    "[Using the system tables](../operations/inspecting.md). The tables are read-only, and a user sees "
    "only the rows that their [privileges](../operations/security.md) allow. This query lists the columns of a "
    "table with their types:"
)
COLUMNS_QUERY = (
    "SELECT column_name, data_type FROM information_schema.columns\n"
    "WHERE table_schema = 'pg_catalog' AND table_name = 'pg_class' ORDER BY ordinal_position"
)
SYS_INTRODUCTION = "A column is `text` unless its type is given. These columns have the same meaning in many tables:"
#: The schemas that follow another database, for which the page says only what differs.
STANDARD_SCHEMAS = {
    "information_schema": "The columns that are not mentioned here mean what they do in the SQL standard.",
    "pg_catalog": "The columns that are not mentioned here mean what they do in PostgreSQL. Unless a table says "
    "otherwise, the owner of every object is the superuser `crate`.",
}
_SHORT_TYPE_NAMES = {"timestamp with time zone": "timestamptz", "double precision": "double"}


@dataclass
class TableDescription:
    """The description of one table, of its columns, and the values of its constant columns.

    The ``standard`` columns mean the same as in PostgreSQL or the SQL standard, and need no description.
    """

    summary: str
    columns: dict[str, str] = field(default_factory=dict)
    constants: dict[str, object] = field(default_factory=dict)
    standard: list[str] = field(default_factory=list)

    @property
    def is_always_empty(self):
        return not self.columns and not self.constants and not self.standard


def load_descriptions():
    """Return the description of each table by its qualified name, and the shared descriptions under ``*``."""
    text = re.sub(r"\n {4}", " ", Path(__file__).with_suffix(".txt").read_text())
    tables = {}
    for line in re.findall(r"^[^#\n].*", text, re.MULTILINE):
        head, _, body = line.partition(":")
        body = body.strip()
        if not head.startswith(" "):
            table = tables[head] = TableDescription(body)
        elif head == "  standard":
            table.standard += body.split()
        elif head.startswith("  = "):
            table.constants |= dict.fromkeys(body.split(), json.loads(head.removeprefix("  = ")))
        else:
            table.columns |= dict.fromkeys(head.strip().split(", "), body)
    return tables


def build_page():
    """Return the page. Raise KeyError for a table, or a column in ``sys``, that has no description."""
    descriptions = load_descriptions()
    shared = descriptions["*"].columns
    schemas = defaultdict(list)
    for name, columns in sorted(system_tables().items()):
        schemas[name.schema].append((name.name, descriptions[f"{name.schema}.{name.name}"], columns))

    parts = [
        f"{GENERATED_NOTICE}# System tables\n",
        format_paragraph(INTRODUCTION),
        f"```sql\n{COLUMNS_QUERY};\n```\n",
        "## sys\n",
        format_paragraph(SYS_INTRODUCTION),
        format_list(_describe_columns(shared)),
    ]
    for name, table, columns in schemas["sys"]:
        parts += [f"### sys.{name}\n", *_format_sys_table(table, columns, shared)]
    for schema, introduction in STANDARD_SCHEMAS.items():
        parts += [f"## {schema}\n", format_paragraph(introduction), *_format_standard_schema(schemas[schema])]
    return "\n".join(parts)


def _format_sys_table(table, columns, shared):
    common = [column for column, _ in columns if column in shared and column not in table.columns]
    groups = defaultdict(list)
    for column, kind in columns:
        if column not in common and column not in table.constants:
            type_name = _format_type(kind)
            groups[table.columns[column]].append(f"`{column}`" if type_name == "text" else f"`{column}` ({type_name})")
    items = [f"{', '.join(names)}: {text}" for text, names in groups.items()]
    if common:
        items.append(f"{format_names(common)}: [See above](#sys).")
    return format_paragraph(table.summary), format_list([*items, *_describe_constants(table)])


def _format_standard_schema(tables):
    """Return a list of the tables that have rows, with what differs in them, and then the empty tables."""
    items, empty = [], []
    for name, table, _ in tables:
        if table.is_always_empty:
            empty.append(f"`{name}` ({table.summary})" if table.summary else f"`{name}`")
            continue
        items.append(format_list([" ".join((f"`{name}`: {table.summary}", *_describe_constants(table)))]))
        items.append(format_list(_describe_columns(table.columns), depth=1))
    sentence = "These tables exist so that the queries of drivers and tools succeed, and are always empty"
    return "".join(items), format_paragraph(f"{sentence}: {', '.join(empty)}.")


def _describe_columns(texts):
    """Return an item for each description, with all columns that have it."""
    groups = defaultdict(list)
    for column, text in texts.items():
        groups[text].append(column)
    return [f"{format_names(names)}: {text}" for text, names in groups.items()]


def _describe_constants(table):
    """Return a sentence for each value that some columns always have."""
    groups = defaultdict(list)
    for column, value in table.constants.items():
        groups[_format_constant(value)].append(column)
    return [
        f"{format_names(names)} {'is' if len(names) == 1 else 'are'} always {value}." for value, names in groups.items()
    ]


def _format_constant(value):
    if value in ("", " ", []):
        return "a space" if value == " " else "empty"
    if isinstance(value, str):
        return f"`{value}`"
    return "NULL" if value is None else json.dumps(value)


def _format_type(kind):
    """Return the name of a type, with the keys of an object."""
    if kind.element is not None:
        element = _format_type(kind.element)
        return f"array of {element}" if kind.element.fields else f"{element}[]"
    if kind.fields:
        return f"object with {format_names(key.name for key in kind.fields)}"
    return _SHORT_TYPE_NAMES.get(kind.name, kind.name)
