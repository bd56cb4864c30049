"""Builds the Markdown of each reference page."""

import json
import re
from pathlib import Path

from cratepy.functions.registry import _AGGREGATES, _TABLES, _WINDOWS, SCALARS
from cratepy.server.cli.commands.settings_list import all_settings, format_setting
from cratepy.types.registry import TYPE_NAMES
from tests.reference import system_tables
from tests.reference.markdown import GENERATED_NOTICE, format_table

DIRECTORY = Path(__file__).parents[2] / "docs/reference"
ROWS = "FROM (VALUES (1, 'a'), (2, 'b'), (6, 'b')) t (x, s)"
SCOPES = {
    "node": (
        "`cratepy start -C name=value`, or in the file of `--config`. [Running a cluster](../operations/clusters.md) "
        "explains most."
    ),
    "cluster": '`SET GLOBAL PERSISTENT "name" = value`; `sys.cluster` shows them.',
    "table": '`CREATE TABLE … WITH ("name" = value)`, `ALTER TABLE … SET (…)`.',
    "session": '`SET "name" = value`, or for a user `ALTER USER … SET (…)`.',
}
#: An example value and a remark for each type.
TYPES = {
    "boolean": ("true", ""),
    "byte": ("127", "8 bits"),
    "smallint": ("32767", "16 bits"),
    "integer": ("42", "32 bits; an overflow is an error"),
    "bigint": ("42", "64 bits"),
    "real": ("1.5", "IEEE 754, 32 bits"),
    "double precision": ("1.5", "IEEE 754, 64 bits"),
    "numeric(9, 2)": ("'1.255'", "exact; a column needs a precision"),
    "text": ("'héllo'", "UTF-8, ordered by code point"),
    "character(3)": ("'a'", "padded with blanks"),
    "timestamp with time zone": ("'2026-01-02 03:00+01'", "milliseconds since 1970 in UTC"),
    "timestamp without time zone": ("'2026-01-02 03:00'", "milliseconds"),
    "date": ("'2026-01-02'", ""),
    "time": ("'12:30'", ""),
    "timetz": ("'12:30+01'", "not for columns"),
    "interval": ("'1 day 2 hours'", "not for columns"),
    "ip": ("'10.0.0.1'", "version 4 or 6"),
    "uuid": ("'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'", ""),
    "bytea": ("'ab'", ""),
    "bit(4)": ("B'0110'", ""),
    "object": ("{a = 1}", "DYNAMIC, STRICT or IGNORED; `o['a']` is read like a column"),
    "jsonb": ("'[1]'", "read row by row"),
    "integer[]": ("[1, 2]", "of any type; the first index is 1"),
    "geo_point": ("[9.7, 47.4]", "longitude, latitude"),
    "geo_shape": ("'POINT (9 47)'", "WKT or GeoJSON"),
    "float_vector(2)": ("[0.5, 1]", "[Vectors](../vectors.md)"),
    "int4range": ("'[1,4]'", "[Ranges, enums and composite types](../clients.md#enums-composite-types-and-ranges)"),
}


def pages(node):
    return {
        "functions.md": functions(node),
        "types.md": types(node),
        "settings.md": settings(),
        "system-tables.md": system_tables.build_page(),
    }


def example(node, expression, source=""):
    values = ", ".join(
        json.dumps(value, ensure_ascii=False) for (value,) in node.sql(f"SELECT {expression} {source}")["rows"]
    )
    # The last digits depend on the machine's library.
    return "`{}` → `{}`".format(expression, re.sub(r"(\.\d{4})\d{6,}", r"\1…", values))


def functions(node):
    examples = {line.split("(")[0]: line for line in Path(__file__).with_name("examples.txt").read_text().splitlines()}
    text = (
        f"{GENERATED_NOTICE}# Functions\n\nResults are shown as HTTP gives them. "
        "Examples of aggregates and window functions read "
        f"`{ROWS}`.\n"
    )
    groups = {
        "Aggregates": _AGGREGATES.values(),
        "Window functions": _WINDOWS.values(),
        "Table functions": _TABLES.values(),
        "Scalar functions": SCALARS,
    }
    others = []
    for title, declarations in groups.items():
        rows = []
        for name, one in sorted(
            {one.name: one for one in declarations if not one.name.startswith(("_", "op_"))}.items()
        ):
            if name.startswith("extract_"):
                name = f"extract({name.removeprefix('extract_')} FROM …)"
            names = ", ".join(
                f"`{each}`"
                for each in (name, *getattr(one, "aliases", ()))
                if not each.startswith(("extract_", "op_", "_"))
            )
            shown = example(node, examples[name], ROWS * title.startswith(("Agg", "Win"))) if name in examples else ""
            if one.doc or shown:
                rows.append(
                    (
                        names,
                        "<br>".join(dict.fromkeys(map(str, one.signatures))),
                        "<br>".join(filter(None, (one.doc, shown))),
                    )
                )
            else:
                others.append(names)
        text += f"\n## {title}\n\n" + format_table(("name", "arguments", "gives"), rows)
    return (
        f"{text}\n## Others\n\nMost of these tell of the session or the catalog, for PostgreSQL's tools: "
        f"{', '.join(others)}.\n"
    )


def types(node):
    rows = []
    for written, (value, remark) in TYPES.items():
        name = written.split("(")[0]
        aliases = [other for other, kind in TYPE_NAMES.items() if other != name and kind == TYPE_NAMES.get(name)]
        rows.append((f"`{written}`", ", ".join(aliases), example(node, f"CAST({value} AS {written})"), remark))
    return f"{GENERATED_NOTICE}# Types\n\n" + format_table(
        ("type", "also called", "example, as HTTP gives it", "remarks"), rows
    )


def settings():
    text = (
        f"{GENERATED_NOTICE}# Settings\n\n`cratepy config` prints the same, "
        "and also those of CrateDB that are accepted without "
        "effect.\n"
    )
    for scope, how in SCOPES.items():
        rows = [
            (f"`{one.name}`", *format_setting(one)[2:])
            for one in all_settings()
            if one.scope == scope and one.has_effect
        ]
        text += f"\n## Of a {scope}\n\n{how}\n\n" + format_table(
            ("name", "type", "default", "unit", "description"), rows
        )
    return text
