"""Where rows come from that the cluster does not keep: files, and other databases."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, Literal
from urllib.parse import parse_qsl, unquote, urlsplit

import msgspec

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.model.expressions import Expression
from cratepy.model.schema import SettingValue
from cratepy.model.types import DataType, Field

#: Options of statements that say how a bucket is reached.
BUCKET_OPTIONS: Final = ("protocol", "endpoint", "region", "access_key", "secret_key", "key", "sas_token")


class FileCall(msgspec.Struct, frozen=True, kw_only=True):
    """``read_csv(…)`` or one of its kin, as it was written."""

    uris: tuple[str, ...]
    options: tuple[tuple[str, SettingValue], ...]
    #: Types that are given, by the names that the columns have in SQL.
    types: tuple[Field, ...] = ()
    #: Types that an earlier file has shown, as those of a table that an upload made. They never change a value.
    guessed_types: tuple[Field, ...] = ()
    #: Rows by which the other types are inferred; None is all.
    sample_rows: int | None = None
    normalizes_names: bool = False


class FileColumn(msgspec.Struct, frozen=True):
    name: str
    #: Its name in the file.
    source: str
    type: DataType
    #: Whether its type was inferred, so that a value which the type would change is refused.
    is_guessed: bool = False
    #: Whether inference has seen every value fit the type, so that the values need no second check.
    is_verified: bool = False
    #: Whether its text takes strings only. Otherwise a text takes any value, as JSON spells it.
    takes_strings_only: bool = False
    #: These options of its own, if its values have shown them and the statement has not named them.
    decimal_separator: str | None = None
    date_order: str | None = None
    #: Where its values come from: the contents of the files, their partition folders, or their names.
    origin: Literal["content", "folder", "name"] = "content"
    #: Whether ``*`` leaves it out.
    is_hidden: bool = False


class FileTable(msgspec.Struct, frozen=True, kw_only=True, tag_field="$", tag="files"):
    """What a look at the files has shown: all their columns, and the options that read them."""

    uris: tuple[str, ...]
    options: dict[str, SettingValue]
    columns: tuple[FileColumn, ...]
    #: What stands for NULL in columns that are no texts.
    missing_words: tuple[str, ...] = ()
    notices: tuple[str, ...] = ()
    #: If all were looked at.
    rows: int | None = None
    #: Columns whose type is not that of all the files, so that their statistics do not hold.
    converted: tuple[str, ...] = ()


class FilesWanted(UnsupportedFeature):
    """The compiler reads no files. A session looks at these, and compiles the statement again."""

    call: FileCall


class ForeignQuery(msgspec.Struct, frozen=True, kw_only=True, tag_field="$", tag="foreign"):
    """A table of another database, read with the mapping of ``user``. The planner writes ``sql``; ``$1`` is the first of ``parameters``."""

    server: str
    user: str
    schema: str
    table: str
    sql: str = ""
    parameters: tuple[Expression, ...] = ()
    #: The columns that ``sql`` names, with their declared types.
    columns: tuple[Field, ...] = ()
    #: The names of those that it computes with, and of those whose values it compares with each other.
    compared: tuple[str, ...] = ()
    keys: tuple[str, ...] = ()


def connection_options(options: Mapping[str, str]) -> dict[str, str]:
    """The options of a server, with its ``url`` taken apart. Raises SQLParseError."""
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
    ):
        raise SQLParseError(
            "A server needs a host and a port that speak PostgreSQL's protocol: jdbc:postgresql://host:port/database"
        )
    return found
