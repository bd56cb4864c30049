"""Analyzes ``read_csv``, ``read_json``, ``read_file`` and the like in FROM into scans of files."""

from __future__ import annotations

from typing import Any, Final

from cratepy.errors import SQLParseError
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.stored_sql import FILE_FUNCTIONS
from cratepy.model.plan.external import FileCall, FilesWanted, FileTable
from cratepy.model.plan.relations import ExternalScan, OutputColumn, ScanColumn, output_columns
from cratepy.model.settings.values import boolean_value
from cratepy.plan_analysis.older_forms import files_without_micros
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import resolve_type_name
from cratepy.sql.analyze.expression.option_values import evaluate_constant, require_scalars
from cratepy.sql.analyze.expression.session_zone import zone_argument
from cratepy.sql.analyze.expression.storable import check_storable
from cratepy.sql.parse import tree
from cratepy.sql.parse.grammar.type_names import parse_type
from cratepy.sql.parse.tokens import END, tokenize_statements
from cratepy.types.data_types import Field

#: Rows that a query samples to infer the types of a file, unless it specifies another number.
FILE_SAMPLE_ROWS: Final = 20_000


def calls_file_function(context: Context, node: tree.Function) -> bool:
    """Return True if a function in FROM reads files. ``read_lines`` yields to a user's function, which may be older."""
    name = node.name[-1]
    return name in FILE_FUNCTIONS and (name != "read_lines" or not context.catalog.functions(node.name))


def file_scan(context: Context, node: tree.Function) -> ExternalScan:
    """Return the scan for a call of a file function.

    Raise FilesWanted if the session has not inspected the files yet to find their columns.
    """
    call = _parse_file_call(context, node)
    context.require_in_definition(call)
    # A client needs no privilege to read what it has just uploaded.
    if not all(uri.startswith("upload://") for uri in call.uris):
        context.catalog.access.require("FILES")
    found = context.session.files.get(call)
    if found is None:
        wanted = FilesWanted(f"{node.name[-1]} cannot be used here")
        wanted.call = call
        raise wanted
    table = found if context.target.has_microseconds else files_without_micros(found)
    context.is_cacheable = False
    context.notices += table.notices
    columns = tuple(ScanColumn(context.next_id(), c.name, c.type, c.source) for c in table.columns)
    given = {field.name for field in call.types} | {
        column.name for column in found.columns if column.origin == "content" and not column.is_inferred
    }
    context.inferred_ids.update(column.id for column in columns if column.name not in given)
    return ExternalScan(table=RelationName("", node.name[-1]), columns=columns, origin=table)


def split_hidden_columns(scan: ExternalScan) -> tuple[tuple[OutputColumn, ...], tuple[OutputColumn, ...]]:
    """Return the columns of a file scan that ``*`` expands to, and the hidden ones that have to be named."""
    assert isinstance(scan.origin, FileTable)
    hidden = {column.name for column in scan.origin.columns if column.is_hidden}
    columns = output_columns(scan)
    return tuple(c for c in columns if c.name not in hidden), tuple(c for c in columns if c.name in hidden)


def _parse_file_call(context: Context, node: tree.Function) -> FileCall:
    """Evaluate and validate the URIs and named options of a call such as ``read_csv(…)``."""
    name = node.name[-1]
    is_written = node.arguments and not isinstance(node.arguments[0], tree.ParameterNode)
    given = evaluate_constant(context, node.arguments[0]) if is_written else None
    uris: list[Any] = given if isinstance(given, list) and given else [given]
    if not all(isinstance(uri, str) for uri in uris):
        raise SQLParseError(f"The first argument of {name} is a path or address, or an array of them, and no parameter")
    options: dict[str, Any] = {"format": FILE_FUNCTIONS[name]}
    if context.zone is not None:
        options["timezone"] = zone_argument(context).value
    for argument in node.arguments[1:]:
        match argument:
            case tree.Binary("=>" | "=", tree.Name((option,)), value):
                options[option] = evaluate_constant(context, value)
            case _:
                raise SQLParseError(f"Options of {name} have names, as in delimiter => ';'")
    types = _parse_column_types(context, options.pop("types", {}))
    inferred_types = _parse_column_types(context, options.pop("guessed_types", {}))
    sample = options.pop("sample_size", -1 if context.stores_rows else FILE_SAMPLE_ROWS)
    if type(sample) is not int or (sample < 1 and sample != -1):
        raise SQLParseError(f"sample_size is a number of rows, or -1 for all, not {sample}")
    require_scalars(options)
    return FileCall(
        uris=tuple(uris),
        normalizes_names=boolean_value(options.pop("normalize_names", False)),
        options=tuple((option, setting) for option, setting in options.items() if setting is not None),
        types=types,
        inferred_types=inferred_types,
        sample_rows=None if sample == -1 else sample,
    )


def _parse_column_types(context: Context, given: Any) -> tuple[Field, ...]:
    """Parse a ``types`` option, which maps column names to type names, into fields."""
    if not isinstance(given, dict) or not all(
        isinstance(text, str) and tokenize_statements(text) for text in given.values()
    ):
        raise SQLParseError("types is an object of columns and their types, as in types => {zip = 'text'}")
    fields = []
    for name, text in given.items():
        cursor = tokenize_statements(text)[0]
        fields.append(Field(name, resolve_type_name(context, parse_type(cursor))))
        if cursor.key != END:
            raise cursor.error()
        check_storable(fields[-1].type)
    return tuple(fields)
