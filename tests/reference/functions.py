"""Builds the page of functions from the registries and the descriptions and examples in ``functions.txt``."""

import re
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from pathlib import Path

from cratepy.functions.left_out import LEFT_OUT
from cratepy.functions.registry import _AGGREGATES, _TABLES, _WINDOWS, SCALARS
from cratepy.functions.signatures import TypeVariable
from tests.postgres.function_differences import LEFT_OUT_OVERLOADS as OVERLOADS
from tests.reference.markdown import GENERATED_NOTICE, format_list, format_names, format_paragraph

DECLARATIONS = {one.name: one for one in (*SCALARS, *_AGGREGATES.values(), *_WINDOWS.values(), *_TABLES.values())}
INTRODUCTION = (
    "This page describes every built-in function and operator. To run an example, put SELECT in front of it. Results "
    "are shown as JSON, the way HTTP returns them. Most scalar functions return NULL if an argument is NULL. You can "
    "also write [your own functions](../guides/user-functions.md).",
    "The type in parentheses is that of the result. It is left out for conditions, and where the result has the type "
    "of an argument. Other result types are listed with the types of their arguments, where `X` is one of the types "
    "that follow it. Arguments are converted where that is possible. The argument before `…` can be repeated.",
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
#: These results are stated even if a parameter has the same type, because users mostly pass another one.
_STATED_RESULTS = (["double"], ["numeric"], ["bigint"], ["integer"], ["text[]"])
_SHORT_TYPE_NAMES = {
    "timestamp with time zone": "timestamptz",
    "timestamp without time zone": "timestamp",
    "time with time zone": "timetz",
    "time without time zone": "time",
    "double precision": "double",
}


@dataclass
class Entry:
    """One item of the page. ``names`` are the functions that it describes, as the registries call them.

    The examples of a family differ only in a name. All of them are run, but ``unshown_examples`` are not printed.
    """

    forms: list[str]
    names: list[str]
    description: str
    examples: list[str]
    unshown_examples: list[str]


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
            sections[-1].entries.append(_parse_entry(block))
    return sections


def _find_marked_lines(block, mark):
    return re.findall(rf"^  {mark} (.*)", block, re.MULTILINE)


def _parse_entry(block):
    words = " ".join(_find_marked_lines(block, "for")).split() or [""]
    members = [block.replace("%%", word) for word in words]
    forms = [form for member in members for form in member.partition("\n")[0].split(" ; ")]
    return Entry(
        forms=list(dict.fromkeys(forms)),
        names=[name for member in members for name in _find_names(member)],
        description=" ".join(re.findall(r"^  (?!for |@ |= )(.*)", block, re.MULTILINE)),
        examples=_find_marked_lines(members[0], "="),
        unshown_examples=[example for member in members[1:] for example in _find_marked_lines(member, "=")],
    )


def _find_names(block):
    return " ".join(_find_marked_lines(block, "@")).split() or re.findall(r"^\w+", block)


def build_page(session):
    """Return the page. This creates the objects of SETUP, so it works only once on a node."""
    for statement in SETUP:
        session.run(statement)
    sections = load_sections()
    parts = [f"{GENERATED_NOTICE}# Functions and operators\n", *map(format_paragraph, INTRODUCTION)]
    for section in sections:
        parts += [
            f"## {section.title}\n",
            *map(format_paragraph, section.paragraphs),
            format_list(_format_entry(session, entry) for entry in section.entries),
        ]
    parts += [
        "## Functions of PostgreSQL that are left out\n",
        format_paragraph(LEFT_OUT_INTRODUCTION),
        format_list(f"{format_names(names.split())}: {reason}." for reason, names in LEFT_OUT.items()),
        format_paragraph("These overloads and operators are left out too. Using one is an error."),
        format_list(f"{format_names(names.split())}: {reason}" for reason, names in OVERLOADS.items()),
    ]
    return "\n".join(parts)


def _format_entry(session, entry):
    assert "%%" not in entry.description, f"{entry.forms} need one description for all of them"
    declarations = [DECLARATIONS[name] for name in entry.names if name in DECLARATIONS]
    usage = format_names(entry.forms)
    sentences = [entry.description, *filter(None, (_describe_aliases(entry, one) for one in declarations))]
    sentences.append(", ".join(map(session.format_example, entry.examples)) + ".")
    for example in entry.unshown_examples:
        session.format_example(example)

    signatures = [signature for one in declarations for signature in one.signatures]
    unusual = [signature for signature in signatures if not _has_obvious_result(signature)]
    results = _list_results(signatures)
    if any(len(_list_results(one.signatures)) > 1 for one in declarations):
        if unusual:
            sentences.append(f"Its types include {'; '.join(format_signatures(unusual))}.")
    elif unusual or results in _STATED_RESULTS:
        usage += f" ({', '.join(results)})"
    return f"{usage}: {' '.join(sentences)}"


def _describe_aliases(entry, declaration):
    """Return a sentence with the other names of a function that the entry does not show, or None if it has none."""
    aliases = [
        alias
        for alias in declaration.aliases
        if not re.match(r"_|op_|any_|extract_|subscript_", alias)
        and not any(f"{alias}(" in form for form in entry.forms)
    ]
    if not aliases:
        return None
    is_one_of_several = len(entry.forms) > 1 and any(form.startswith(f"{declaration.name}(") for form in entry.forms)
    subject = f"`{declaration.name}`" if is_one_of_several else "It"
    return f"{subject} can also be called as {format_names(aliases)}."


def _list_results(signatures):
    return list(dict.fromkeys(_format_type(signature.result) for signature in signatures))


def _has_obvious_result(signature):
    """Return True for a condition, and for a function that returns an argument's type, its elements or an array."""
    result = _format_type(signature.result)
    parameters = [_format_type(parameter) for parameter in signature.parameters]
    if isinstance(signature.result, TypeVariable):
        return True
    return result == "boolean" or result.removesuffix("[]") in (one.removesuffix("[]") for one in parameters)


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
