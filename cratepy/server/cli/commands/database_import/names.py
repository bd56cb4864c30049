"""Chooses, checks and quotes the names of the relations that an import copies."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from fnmatch import fnmatchcase

from cratepy.errors import CrateError
from cratepy.model.catalog.names import RelationName, check_relation_name, quoted_name
from cratepy.sql.analyze.ddl.table_definitions import check_new_column_name


def quote_relation(name: RelationName) -> str:
    return quoted_name(name.schema, name.name)


def is_excluded(name: RelationName, patterns: Iterable[str]) -> bool:
    """Return True if a pattern of ``--exclude`` matches the name, with or without its schema."""
    return any(fnmatchcase(str(name), pattern) or fnmatchcase(name.name, pattern) for pattern in patterns)


def find_invalid_name(table: RelationName, columns: Iterable[str]) -> str | None:
    """Return the reason if cratepy would refuse the name of the table or of one of its columns."""
    try:
        check_relation_name(table)
        for column in columns:
            check_new_column_name(column)
    except CrateError as error:
        return error.message
    return None


def make_digest(*parts: object) -> str:
    """Return a piece of a temporary name that every run of the same import derives again."""
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:12]
