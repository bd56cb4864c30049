"""Analyzes COPY … FROM STDIN and COPY … TO STDOUT.

The plan holds the row format and the SQL text of a parameterized INSERT or of a query. That text is compiled when the
plan runs, so privileges, defaults and types work as for any other statement.

For example, ``COPY t (a, b) FROM STDIN`` becomes ``INSERT INTO "doc"."t" ("a", "b") VALUES ($1, $2)``.
"""

from __future__ import annotations

from functools import reduce
from typing import Any, Final

from cratepy.errors import SQLParseError
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.plan.copy_format import CopyFormat
from cratepy.model.plan.plans import CopyStreamPlan
from cratepy.model.settings.client_encodings import find_copy_encoding
from cratepy.model.settings.session_settings import CLIENT_ENCODING
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.dml.targets import target_names
from cratepy.sql.analyze.expression.partition_clause import partition_uuid, partition_values
from cratepy.sql.parse import statement_tree, tree
from cratepy.support.decoders import make_converter

_ALL: Final = ("*",)


def analyze_copy_stream(context: Context, node: statement_tree.CopyStreamNode) -> CopyStreamPlan:
    """Return the plan for COPY FROM STDIN or TO STDOUT.

    Raise SQLParseError for invalid options, and RelationUnknown or ColumnUnknown for unknown names.
    """
    copy_format = _parse_format_options(node, str(context.session.settings.get(CLIENT_ENCODING, "UTF8")))
    if node.query is not None:
        return CopyStreamPlan(statement=node.query, is_from_client=False, format=copy_format)
    if not node.is_from_client:
        columns = "*" if node.columns is None else ", ".join(map(quoted_name, node.columns))
        text = f"SELECT {columns} FROM {quoted_name(*node.name)}"
        if node.partition:
            text += f" WHERE {_format_partition_condition(context, node)}"
        return CopyStreamPlan(statement=text, is_from_client=False, format=copy_format)
    table = context.catalog.table(node.name, "INSERT")
    if node.columns is None:
        names = tuple(column.name for column in table.columns if column.generated_sql is None)
    else:
        names = target_names(table, tuple(tree.Name((name,)) for name in node.columns))
    constants = _partition_constants(context, table, node, names) if node.partition else {}
    for listed in (copy_format.force_not_null, copy_format.force_null):
        unknown = [name for name in listed if name not in names and listed != _ALL]
        if unknown:
            raise SQLParseError(f'FORCE column "{unknown[0]}" is not referenced by COPY')
    overriding = " OVERRIDING SYSTEM VALUE" if any(column.identity for column in table.columns) else ""
    written = ", ".join(map(quoted_name, (*names, *constants)))
    parameters = ", ".join((*(f"${number}" for number in range(1, len(names) + 1)), *constants.values()))
    return CopyStreamPlan(
        statement=(
            f"INSERT INTO {quoted_name(table.name.schema, table.name.name)} ({written}){overriding} "
            f"VALUES ({parameters})"
        ),
        is_from_client=True,
        format=copy_format,
        columns=names,
        table=table.name.name,
    )


def _partition_constants(
    context: Context, table: TableDefinition, node: statement_tree.CopyStreamNode, names: tuple[str, ...]
) -> dict[str, str]:
    """Return the SQL of the PARTITION clause's value for each partition column that the rows of a COPY do not have."""
    available = {*names, *(column.name for column in table.columns if column.generated_sql is not None)}
    if all(split_path(name)[0] in available for name in table.partitioned_by):
        return {}
    values: dict[str, Any] = {}
    for name, value in zip(table.partitioned_by, partition_values(context, table, node.partition), strict=True):
        base, keys = split_path(name)
        if base not in available:
            *outer, last = base, *keys
            holder = reduce(lambda found, key: found.setdefault(key, {}), outer, values)
            holder[last] = "NULL" if value is None else quote_literal(value)
    return {name: _format_constant(value) for name, value in values.items()}


def _format_constant(value: str | dict[str, Any]) -> str:
    """Return the SQL of a constant, or of an object whose keys hold constants."""
    if isinstance(value, str):
        return value
    return "{" + ", ".join(f"{quoted_name(key)} = {_format_constant(item)}" for key, item in value.items()) + "}"


def _format_partition_condition(context: Context, node: statement_tree.CopyStreamNode) -> str:
    """Return the SQL condition that selects the rows of the named partition. Raise PartitionUnknown if it is absent."""
    table = context.catalog.table(node.name, "COPY TO")
    partition_uuid(context, table, node.partition)
    conditions = []
    for name, value in zip(table.partitioned_by, partition_values(context, table, node.partition), strict=True):
        base, keys = split_path(name)
        column = quoted_name(base) + "".join(f"[{quote_literal(key)}]" for key in keys)
        conditions.append(f"{column} IS NULL" if value is None else f"{column} = {quote_literal(value)}")
    return " AND ".join(conditions)


def _parse_format_options(node: statement_tree.CopyStreamNode, client_encoding: str) -> CopyFormat:
    given = dict(node.options)
    if len(given) < len(node.options):
        raise SQLParseError("conflicting or redundant options")
    name = _require_string(given.pop("format", "text"), "format").lower()
    if name not in ("text", "csv", "binary"):
        raise SQLParseError(f'COPY format "{name}" not recognized')
    found: dict[str, object] = {"name": name, "encoding": _resolve_encoding(client_encoding)}
    if name == "csv":
        found |= {"delimiter": ",", "null": ""}
    quote = '"'
    for option, value in given.items():
        if name == "binary" and option not in ("on_error", "freeze", "encoding", "log_verbosity"):
            raise SQLParseError(f"cannot specify {option.upper()} in BINARY mode")
        match option:
            case "header":
                found["has_header"] = value is not False and str(value).lower() not in ("0", "false", "off")
                found["checks_header"] = str(value).lower() == "match"
            case "delimiter" | "quote" | "escape":
                if option != "delimiter" and name != "csv":
                    raise SQLParseError(f"COPY {option.upper()} requires CSV mode")
                found[option] = _require_single_byte(value, option)
                quote = str(found.get("quote", quote))
            case "null":
                found[option] = _require_string(value, option)
            case "encoding":
                encoding = _resolve_encoding(_require_string(value, option))
                if name != "binary":  # As in PostgreSQL, binary values are always in the client's encoding.
                    found[option] = encoding
            case "force_quote" | "force_not_null" | "force_null":
                if name != "csv" or not isinstance(value, tuple) or node.is_from_client is (option == "force_quote"):
                    raise SQLParseError(f"COPY {option.upper()} cannot be used here")
                found[option] = value
            case "on_error":
                if value not in ("stop", "ignore") or not node.is_from_client:
                    raise SQLParseError(f'COPY ON_ERROR "{value}" not recognized')
                found["skips_errors"] = value == "ignore"
            case "freeze" | "log_verbosity":
                pass  # Rows are never frozen, and rejected rows are counted in a notice.
            case _:
                raise SQLParseError(f'option "{option}" not recognized')
    found.setdefault("escape", quote)
    copy_format: CopyFormat = make_converter(CopyFormat)(found)
    if name != "binary":
        _check_characters(copy_format)
    return copy_format


def _check_characters(copy_format: CopyFormat) -> None:
    """Raise SQLParseError if the delimiter, quote or NULL string is invalid or conflicts with another."""
    delimiter = copy_format.delimiter
    if delimiter in "\r\n" or (copy_format.name == "text" and delimiter in "\\.abcdefghijklmnopqrstuvwxyz0123456789"):
        raise SQLParseError(f'COPY delimiter cannot be "{delimiter}"')
    if "\r" in copy_format.null or "\n" in copy_format.null:
        raise SQLParseError("COPY null representation cannot use newline or carriage return")
    if delimiter in copy_format.null:
        raise SQLParseError("COPY delimiter character must not appear in the NULL specification")
    if copy_format.name == "csv" and copy_format.quote in (delimiter, *copy_format.null):
        raise SQLParseError("COPY quote must differ from delimiter and NULL specification")


def _require_string(value: statement_tree.CopyOption, option: str) -> str:
    if not isinstance(value, str):
        raise SQLParseError(f"{option} requires a parameter")
    return value


def _require_single_byte(value: statement_tree.CopyOption, option: str) -> str:
    text = _require_string(value, option)
    if len(text.encode()) != 1:
        raise SQLParseError(f"COPY {option} must be a single one-byte character")
    return text


def _resolve_encoding(name: str) -> str:
    """Return Python's codec name for a COPY encoding. Raise if it is unknown or a wide encoding."""
    try:
        found = find_copy_encoding(name)
    except LookupError:
        raise SQLParseError(f'argument to option "encoding" must be a valid encoding name, got "{name}"') from None
    return "utf-8" if found is None else found.codec
