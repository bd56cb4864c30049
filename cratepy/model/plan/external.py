"""Describes sources of rows outside the cluster: files and foreign databases."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, Literal
from urllib.parse import parse_qsl, unquote, urlsplit

import msgspec

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.plan.expressions import Expression
from cratepy.types.data_types import DataType, Field

#: The statement options that specify how to connect to an object storage bucket.
BUCKET_OPTIONS: Final = ("protocol", "endpoint", "region", "access_key", "secret_key", "key", "sas_token")
#: The values of a foreign server's ``sslmode``, which are libpq's.
SSL_MODES: Final = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")


class FileCall(msgspec.Struct, frozen=True, kw_only=True, rename={"inferred_types": "guessed_types"}):
    """A call of ``read_csv(…)`` or a similar table function, as written in the statement."""

    uris: tuple[str, ...]
    options: tuple[tuple[str, SettingValue], ...]
    #: Explicitly declared types, by SQL column name.
    types: tuple[Field, ...] = ()
    #: Types inferred from an earlier file, such as those of a table that an upload created. They never alter a value.
    inferred_types: tuple[Field, ...] = ()
    #: The number of rows from which the other types are inferred. None means all.
    sample_rows: int | None = None
    normalizes_names: bool = False


class FileColumn(msgspec.Struct, frozen=True, rename={"is_inferred": "is_guessed"}):
    """A column of a file-backed table, with its type and how to read it."""

    name: str
    #: The column's name in the file.
    source: str
    type: DataType
    #: True if the type was inferred. A value that conversion to the type would alter is then rejected.
    is_inferred: bool = False
    #: True if inference checked every value against the type, so the values need no second check.
    is_verified: bool = False
    #: True if a text column accepts only strings. Otherwise it accepts any value, as its JSON text.
    takes_strings_only: bool = False
    #: Per-column options that were inferred from the values because the statement does not set them.
    decimal_separator: str | None = None
    date_order: str | None = None
    #: The source of the values: the file contents, the partition folders, or the file names.
    origin: Literal["content", "folder", "name"] = "content"
    #: True if ``*`` omits the column.
    is_hidden: bool = False


class FileTable(msgspec.Struct, frozen=True, kw_only=True, tag_field="$", tag="files"):
    """The result of inspecting a set of files: all their columns, and the options for reading them."""

    uris: tuple[str, ...]
    options: dict[str, SettingValue]
    columns: tuple[FileColumn, ...]
    #: The strings that mean NULL in columns that are not text.
    missing_words: tuple[str, ...] = ()
    notices: tuple[str, ...] = ()
    #: The number of rows, if all were inspected.
    rows: int | None = None
    #: Columns whose type differs from that in some file, so that the files' statistics do not apply.
    converted: tuple[str, ...] = ()


class FilesWanted(UnsupportedFeature):
    """Raised by the compiler, which reads no files, when it needs the schema of the files in ``call``.

    The session inspects the files and compiles the statement again.
    """

    call: FileCall


class ForeignQuery(msgspec.Struct, frozen=True, kw_only=True, tag_field="$", tag="foreign"):
    """A query of a table in another database, run with the user mapping of ``user``.

    The planner fills in ``sql``, in which ``$1`` is the first of ``parameters``.
    """

    server: str
    user: str
    schema: str
    table: str
    sql: str = ""
    parameters: tuple[Expression, ...] = ()
    #: The columns that ``sql`` names, with their declared types.
    columns: tuple[Field, ...] = ()
    #: The names of the columns that ``sql`` computes with, and of those whose values it compares with each other.
    compared: tuple[str, ...] = ()
    keys: tuple[str, ...] = ()


def connection_options(options: Mapping[str, str]) -> dict[str, str]:
    """Return a foreign server's options, plus the host, port and so on that its ``url`` holds.

    Explicit options override the URL, and the port defaults to 5432. Raise SQLParseError for an invalid URL, port or
    sslmode, or a missing host.
    """
    try:
        parts = urlsplit(options.get("url", "postgresql:").removeprefix("jdbc:"))
        named = {
            "host": parts.hostname,
            "port": parts.port,
            "dbname": parts.path[1:],
            "user": parts.username,
            "password": parts.password,
        }
    except ValueError as error:
        raise SQLParseError("The url of a server is jdbc:postgresql://host:port/database") from error
    found = {
        "port": "5432",
        **{name: unquote(str(value)) for name, value in named.items() if value},
        **dict(parse_qsl(parts.query)),
        **options,
    }
    if (
        parts.scheme not in ("postgresql", "postgres", "crate")
        or "host" not in found
        or not re.fullmatch("[0-9]{1,5}", found["port"])
        or int(found["port"]) > 65_535
    ):
        raise SQLParseError(
            "A server needs a host and a port that speak PostgreSQL's protocol: jdbc:postgresql://host:port/database"
        )
    if found.get("sslmode", "prefer") not in SSL_MODES:
        raise SQLParseError(f"sslmode must be one of {', '.join(SSL_MODES)}")
    return found
