"""Finds the columns and the optional clauses in the text of SHOW CREATE TABLE.

cratepy runs that text as it is. If it refuses a clause, or the rows violate one, the importer has to leave out exactly
that clause. cratepy's own parser cannot find it, because it may be what refuses the text.

For example, ``"n" INTEGER DEFAULT 0 NOT NULL`` gives one ``Column`` and two ``Clause`` ranges. Keywords and commas are
looked for in a *masked* copy of the text, which has the same length but hides what is in quotes or brackets.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from enum import StrEnum
from typing import Final, NamedTuple

from cratepy.model.catalog.full_text import subcolumn_path
from cratepy.model.catalog.names import quoted_name
from cratepy.support.records import dataclass

#: A quoted name. A doubled quote within it reads as two adjacent quoted pieces.
_NAME: Final = r'(?:"[^"]*")+'
#: An E'…' string with backslash escapes, an ordinary string, a quoted name, or a single bracket.
_TOKEN: Final = re.compile(rf"\b[eE](?:'(?:[^'\\]|\\.)*')+|(?:'[^']*')+|{_NAME}|[][(){{}}]", re.DOTALL)
#: The groups are a column's name, its innermost type, the first word of that, and the opening of an object's keys.
_COLUMN: Final = re.compile(rf"\s*({_NAME}) (?:ARRAY\()*((\w+)(?:\(\w+\))?)( AS \()?")
#: The start of a constraint's line. The second group is its name.
_CONSTRAINT: Final = re.compile(r"(?m)^(   CONSTRAINT )(.+?)( CHECK ?\(| PRIMARY KEY )")
#: The words that begin a clause of a column. IS NOT NULL belongs to an expression instead.
_KEYWORD: Final = re.compile(r" (DEFAULT|GENERATED ALWAYS AS|(?<!IS )NOT NULL|INDEX|STORAGE)\b")
#: CrateDB prints a constant point in a form that is not SQL's.
_POINT: Final = re.compile(r"'Pt\(x=([-\d.E]+),y=([-\d.E]+)\)'")
#: These settings could keep rows or shards out of the table, so it gets them when it is full.
_LATE_SETTINGS: Final = ("blocks.", "routing.allocation.", "write.wait_for_active_shards")


class Kind(StrEnum):
    """The kinds of clauses that a table can do without. The value names such a clause in the list of omissions."""

    DEFAULT = "default"
    GENERATED = "expression"
    NOT_NULL = "NOT NULL"
    CHECK = "check"
    INDEX_OPTIONS = "index options"
    SETTING = "setting"
    KEYS = "types of the keys"


class Clause(NamedTuple):
    """A range of a definition's text. ``subject`` is the path of a column, or the name of a check or setting."""

    start: int
    end: int
    kind: Kind
    subject: str


class Column(NamedTuple):
    """A column or a declared key. ``type`` is the first word of its innermost type, such as ``DOUBLE``."""

    path: tuple[str, ...]
    type: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Definition:
    """What follows the name in CREATE TABLE, without the late settings."""

    text: str
    columns: tuple[Column, ...]
    clauses: tuple[Clause, ...]
    #: The SQL of their values, by name.
    late_settings: Mapping[str, str]

    @property
    def column_names(self) -> list[str]:
        return [column.path[0] for column in self.columns if len(column.path) == 1]

    @property
    def primary_key(self) -> set[str]:
        """The SQL of the key's columns, which is empty without a key."""
        # Masking from after the first parenthesis leaves the list of columns visible.
        found = re.search(r"\bPRIMARY KEY \(", "(" + _mask(self.text[1:]))
        return {self.text[start:end].strip() for start, end in _split_list(self.text, found.end())} if found else set()

    def format(self, replacements: Mapping[Clause, str]) -> str:
        """Return the text with some clauses replaced. A clause takes those within it along."""
        pieces, position = [], 0
        for clause in sorted(replacements):
            if clause.start >= position:
                pieces += [self.text[position : clause.start], replacements[clause]]
                position = clause.end
        return "".join(pieces) + self.text[position:]


def parse_definition(statement: str) -> Definition:
    """Parse the result of SHOW CREATE TABLE. Raise ValueError if it has another form."""
    text = _POINT.sub(r"CAST([\1, \2] AS geo_point)", statement[_mask(statement).index("(") :])
    # CrateDB prints the name of a constraint without the quotes that it may need.
    text = _CONSTRAINT.sub(lambda found: found[1] + quoted_name(_unquote(found[2])) + found[3], text)
    settings = {}
    if found := re.search(r"\sWITH \(", _mask(text)):
        for start, end in _split_list(text, found.end()):
            name, _, value = text[start:end].strip().partition(" = ")
            settings[_unquote(name)] = value
        text = text[: found.start()]
    parts = list(_walk_columns(text, 1, ()))
    # Rebuild WITH without the late settings. The policy comes first, so each other setting can go with its comma.
    text += " WITH (column_policy = " + settings.pop("column_policy", "'strict'")
    for name, value in settings.items():
        if not name.startswith(_LATE_SETTINGS):
            start = len(text)
            text += f", {quoted_name(name)} = {value}"
            parts.append(Clause(start, len(text), Kind.SETTING, name))
    return Definition(
        text=text + ")",
        columns=tuple(part for part in parts if isinstance(part, Column)),
        clauses=tuple(part for part in parts if isinstance(part, Clause)),
        late_settings={name: value for name, value in settings.items() if name.startswith(_LATE_SETTINGS)},
    )


def _walk_columns(text: str, position: int, parent: tuple[str, ...]) -> Iterator[Column | Clause]:
    """Yield the columns and clauses of the list that begins at a position, including those of its objects."""
    for start, end in _split_list(text, position):
        item = text[start:end]
        if column := _COLUMN.match(item):
            path = (*parent, _unquote(column[1]))
            yield Column(path, column[3])
            parts = list(_find_clauses(item, subcolumn_path(*path)))
            # The column is an object that declares its keys: OBJECT AS (…).
            if column[4]:
                parts_of_keys = list(_walk_columns(item, column.end(), path))
                yield from (part for part in parts_of_keys if isinstance(part, Column))
                parts += [part for part in parts_of_keys if isinstance(part, Clause)]
            if column[3] == "OBJECT" and not parent:
                # The type ends after the parenthesis that closes the list of keys, if there is one.
                type_end = _split_list(item, column.end())[-1][1] + 1 if column[4] else column.end()
                parts.append(Clause(column.start(2), type_end, Kind.KEYS, path[0]))
            # The ranges are relative to the item so far.
            yield from (part._replace(start=start + part.start, end=start + part.end) for part in parts)
        elif check := re.match(rf"\s*CONSTRAINT ({_NAME}) CHECK", item):
            # The range includes the comma before the check.
            yield Clause(start - 1, end, Kind.CHECK, _unquote(check[1]))
        elif (index := re.match(rf"\s*INDEX ({_NAME})", item)) and (options := _mask(item).find(" WITH (")) >= 0:
            yield Clause(start + options, end, Kind.INDEX_OPTIONS, _unquote(index[1]))


def _find_clauses(declaration: str, path: str) -> Iterator[Clause]:
    """Yield the optional clauses that follow the type in the declaration of a column."""
    masked = _mask(declaration)
    kinds = {"DEFAULT": Kind.DEFAULT, "GENERATED ALWAYS AS": Kind.GENERATED, "NOT NULL": Kind.NOT_NULL}
    end = len(declaration.rstrip())
    # Going backwards, each clause ends where the previously seen one begins.
    for keyword in reversed(list(_KEYWORD.finditer(masked))):
        if keyword[1] in kinds:
            yield Clause(keyword.start(), end, kinds[keyword[1]], path)
        elif keyword[1] == "INDEX" and (options := masked.find(" WITH (", keyword.start(), end)) >= 0:
            yield Clause(options, end, Kind.INDEX_OPTIONS, path)
        end = keyword.start()


def _split_list(text: str, start: int) -> list[tuple[int, int]]:
    """Return the ranges of the items of a list whose opening parenthesis is just before ``start``."""
    masked = _mask(text[start:])
    return [(start + item.start(), start + item.end()) for item in re.finditer("[^,]+", masked[: masked.index(")")])]


def _mask(sql: str) -> str:
    """Replace quoted text and what is in brackets by underscores. ``f(a, b), 'c')`` becomes ``f(_____, ___)``."""
    pieces, position, depth = [], 0, 0
    for token in _TOKEN.finditer(sql):
        pieces.append("_" * (token.start() - position) if depth > 0 else sql[position : token.start()])
        pieces.append(token[0] if depth <= 0 and len(token[0]) == 1 else "_" * len(token[0]))
        if token[0] in "([{":
            depth += 1
        elif token[0] in ")]}":
            depth -= 1
        position = token.end()
    return "".join(pieces) + sql[position:]


def _unquote(name: str) -> str:
    return name[1:-1].replace('""', '"') if name.startswith('"') else name
