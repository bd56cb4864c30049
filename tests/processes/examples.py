"""Finds the examples in a page of the manual, and runs them against a node.

An example is a code block in ``sql``, ``sh`` or ``python``. If a ``text`` or ``json`` block follows it directly, that
block is its expected output: for SQL the result of the last statement, and otherwise what the program prints. A block
is left out if the line before it is a comment that starts with ``<!-- Not run`` and gives the reason.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psycopg

from harness.processes import Node

ROOT = Path(__file__).parents[2]
_EXAMPLE = re.compile(
    r"^(?P<skipped><!-- Not run.*\n)?```(?P<language>sql|sh|python)\n(?P<code>(?:(?!```).*\n)*)```\n"
    r"(?:\n```(?P<format>text|json)\n(?P<output>(?:(?!```).*\n)*)```\n)?",
    re.MULTILINE,
)
_INTERPRETERS = {"sh": ("bash", "-e", "-o", "pipefail", "-c"), "python": (sys.executable, "-c")}


@dataclass(frozen=True, kw_only=True)
class Example:
    language: str
    code: str
    output: str | None
    is_json: bool


def find_examples(text: str) -> list[Example]:
    """Return the examples of a page, in order."""
    return [
        Example(language=one["language"], code=one["code"], output=one["output"], is_json=one["format"] == "json")
        for one in _EXAMPLE.finditer(text)
        if not one["skipped"]
    ]


def check_page(text: str, node: Node, directory: Path, environment: Mapping[str, str] | None = None) -> None:
    """Run the examples of a page in order, with ``directory`` as the working directory, and compare their output."""
    examples = find_examples(text)
    assert examples
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        for example in examples:
            if example.language == "sql":
                output = run_sql(example.code, connection)
            else:
                output = run_program(example, node, directory, environment or {})
            if example.output is not None:
                parse = _parse_reply if example.is_json else str
                assert parse(output) == parse(example.output), f"{example.code}\nprinted:\n{output}"


def run_sql(code: str, connection: psycopg.Connection[Any]) -> str:
    """Run the statements one by one, and return the result of the last as a table."""
    for statement in filter(str.strip, code.split(";\n")):
        cursor = connection.execute(statement)
    if cursor.description is None:
        return ""
    rows = [[column.name for column in cursor.description], *text_rows(cursor)]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = [" | ".join(map(str.ljust, row, widths)).rstrip() for row in rows]
    lines.insert(1, "-+-".join("-" * width for width in widths))
    return "\n".join(lines) + "\n"


def text_rows(cursor: psycopg.Cursor[Any]) -> list[list[str]]:
    """Return the rows as the server spelled them, with ``NULL`` for a missing value."""
    result = cursor.pgresult
    rows = [[result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)]
    return [["NULL" if value is None else value.decode() for value in row] for row in rows]


def run_program(example: Example, node: Node, directory: Path, environment: Mapping[str, str]) -> str:
    """Run a shell or Python example with the node's ports in place of the default ones, and return what it prints."""
    code = example.code.replace("127.0.0.1:4200", f"{node.host}:{node.http_port}")
    code = code.replace("127.0.0.1:5432", f"{node.host}:{node.psql_port}")
    has_node = code != example.code or "cratepy.start(" in code
    assert has_node, f"An example has to name the node as 127.0.0.1:4200 or 127.0.0.1:5432:\n{code}"
    done = subprocess.run(
        [*_INTERPRETERS[example.language], code],
        cwd=directory,
        env={**os.environ, "no_proxy": node.host, **environment},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, f"{code}\n{done.stderr}"
    # curl succeeds even if the server answers with an error.
    assert example.output is not None or '"error"' not in done.stdout, f"{code}\n{done.stdout}"
    return done.stdout


def _parse_reply(text: str) -> dict[str, Any]:
    """Parse an HTTP reply, keeping only the type of its duration."""
    return {key: type(value) if key == "duration" else value for key, value in json.loads(text).items()}
