"""Builds the page of functions from the registries and the descriptions and examples in ``functions.txt``."""

import re
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from pathlib import Path

from cratepy.functions.left_out import LEFT_OUT
from cratepy.functions.registry import _AGGREGATES, _TABLES, _WINDOWS, SCALARS
from cratepy.functions.signatures import TypeVariable
from tests.postgres.function_differences import LEFT_OUT_OVERLOADS as OVERLOADS
from tests.reference.markdown import GENERATED_NOTICE, format_names, format_paragraph, format_table

DECLARATIONS = {one.name: one for one in (*SCALARS, *_AGGREGATES.values(), *_WINDOWS.values(), *_TABLES.values())}
INTRODUCTION = (
    "This page describes every built-in function and operator. To run an example, put SELECT in front of it. Results "
    "are shown as JSON, the way HTTP returns them. Most scalar functions return NULL if an argument is NULL. You can "
    "also write [your own functions](../guides/user-functions.md).",
    "The last column lists the types of the arguments and of the result. Other types are converted where that is "
    "possible. A capital letter stands for any type, except that `C` is an enum, a composite type or a range, and `X` "
    "is one of the types listed after it. The argument before `…` can be repeated.",
)
LEFT_OUT_INTRODUCTION = (
    "cratepy has PostgreSQL 15's functions for strings, bytes, regular expressions, numbers, dates, arrays and JSON, "
    "except for those below. Calling one of these is an error with SQLSTATE 0A000 that gives the reason. Most "
    "functions for types that cratepy lacks, and for administering PostgreSQL, are just unknown. "
    "[Some results differ](compatibility.md#what-stays-different)."
)
#: Creates the objects that the examples use.
SETUP = (
    "CREATE TABLE t (x integer, s text) CLUSTERED INTO 1 SHARDS",
    "INSERT INTO t VALUES (1, 'a'), (2, 'b'), (6, 'b')",
    "CREATE TABLE notes (id serial PRIMARY KEY, body text INDEX USING FULLTEXT, embedding float_vector(2)) "
    "CLUSTERED INTO 1 SHARDS",
    "INSERT INTO notes VALUES (1, 'Disks are failing', [1, 0])",
    "OPTIMIZE TABLE notes",
    "REFRESH TABLE t, notes",
    "COMMENT ON TABLE notes IS 'Notes of the operators'",
    "COMMENT ON COLUMN notes.body IS 'The text'",
    "CREATE VIEW note_ids AS SELECT id FROM notes",
    "CREATE SEQUENCE numbers",
    "CREATE TYPE size AS ENUM ('small', 'medium', 'large')",
    "CREATE TYPE pair AS (a integer, b text)",
    "CREATE USER guest",
    "GRANT DQL ON TABLE notes TO guest",
    *(f"COPY t TO DIRECTORY '/srv/export' WITH (format = '{name}')" for name in ("csv", "json_object", "parquet")),
    "SET unenforced = notice",
)
_SHORT_TYPE_NAMES = {
    "timestamp with time zone": "timestamptz",
    "timestamp without time zone": "timestamp",
    "time with time zone": "timetz",
    "time without time zone": "time",
    "double precision": "double",
}


@dataclass
class Entry:
    """One row of the page. ``names`` are the functions that it describes, as the registries call them."""

    forms: list[str]
    names: list[str]
    description: str
    examples: list[str]


@dataclass
class Section:
    title: str
    paragraphs: list[str] = field(default_factory=list)
    entries: list[Entry] = field(default_factory=list)


def load_sections():
    sections = []
    for block in re.findall(r"^[^#\s].*(?:\n  .*)*", Path(__file__).with_suffix(".txt").read_text(), re.MULTILINE):
        if block.startswith("== "):
            sections.append(Section(block.removeprefix("== ")))
        elif block.startswith("> "):
            sections[-1].paragraphs.append(block.removeprefix("> "))
        else:
            words = " ".join(_find_marked_lines(block, "for")).split() or [""]
            sections[-1].entries += [_parse_entry(block.replace("%%", word)) for word in words]
    return sections


def _find_marked_lines(block, mark):
    return re.findall(rf"^  {mark} (.*)", block, re.MULTILINE)


def _parse_entry(block):
    usage = block.partition("\n")[0]
    return Entry(
        forms=usage.split(" ; "),
        names=" ".join(_find_marked_lines(block, "@")).split() or re.findall(r"^\w+", usage),
        description=" ".join(re.findall(r"^  (?!for |@ |= )(.*)", block, re.MULTILINE)),
        examples=_find_marked_lines(block, "="),
    )


def build_page(session):
    """Return the page. This creates the objects of SETUP, so it works only once on a node."""
    for statement in SETUP:
        session.run(statement)
    sections = load_sections()
    parts = [f"{GENERATED_NOTICE}# Functions and operators\n", *map(format_paragraph, INTRODUCTION)]
    for section in sections:
        rows = [_format_row(session, entry) for entry in section.entries]
        parts += [
            f"## {section.title}\n",
            *map(format_paragraph, section.paragraphs),
            format_table(("Usage", "Description", "Example", "Types"), rows),
        ]
    rows = [(_format_list(names), f"{reason}.") for reason, names in LEFT_OUT.items()]
    parts += [
        "## Functions of PostgreSQL that are left out\n",
        format_paragraph(LEFT_OUT_INTRODUCTION),
        format_table(("Functions", "Reason"), rows),
        format_paragraph("These overloads and operators are left out too. Using one is an error."),
        format_table(("Overloads", "Reason"), [(_format_list(names), why) for why, names in OVERLOADS.items()]),
    ]
    return "\n".join(parts)


def _format_list(names):
    return ", ".join(f"`{one}`" for one in names.split())


def _format_row(session, entry):
    declarations = [DECLARATIONS[name] for name in entry.names if name in DECLARATIONS]
    aliases = [
        alias
        for declaration in declarations
        for alias in declaration.aliases
        if not re.match(r"_|op_|any_|extract_|subscript_", alias)
        and not any(f"{alias}(" in form for form in entry.forms)
    ]
    return (
        "<br>".join(f"`{form}`" for form in entry.forms),
        entry.description + (f" It can also be called as {format_names(aliases)}." if aliases else ""),
        "<br>".join(map(session.format_example, entry.examples)),
        "<br>".join(format_signatures([signature for one in declarations for signature in one.signatures])),
    )


def format_signatures(signatures):
    """Return a line for each signature. Three or more that differ in only one type share a line."""
    lines = dict.fromkeys(map(_format_signature, signatures))
    patterns = {line: _find_patterns(line) for line in lines}
    popularity = Counter(pattern for found in patterns.values() for pattern in found)
    groups = defaultdict(dict)
    for line, found in patterns.items():
        pattern = max(found, key=popularity.get, default=line)
        groups[pattern][line] = found.get(pattern)
    merged = []
    for pattern, members in groups.items():
        merged += [f"{pattern} for X = {', '.join(members.values())}"] if len(members) > 2 else members
    return merged


def _format_signature(signature):
    parameters = [*map(_format_type, signature.parameters), *["…"] * bool(signature.variadic)]
    return f"({', '.join(parameters)}) → {_format_type(signature.result)}"


def _find_patterns(line):
    """Return the ways to write X for one type of a signature, each with that type.

    X replaces all occurrences of the type, or only the first one or two.
    """
    names = re.findall(r"[a-z]\w*", line.partition("→")[0])
    return {re.sub(rf"\b{name}\b", "X", line, count=count): name for name in names for count in (0, 1, 2)}


def _format_type(declared):
    if isinstance(declared, TypeVariable):
        return declared.letter + "[]" * declared.depth
    if declared.element is not None:
        return f"{_format_type(declared.element)}[]"
    name = declared.name if declared.named else str(declared.kind)
    return _SHORT_TYPE_NAMES.get(name, name)
