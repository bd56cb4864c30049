"""Provides pg_extension and pg_available_extensions, in which tools look before they use an extension."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.extensions import EXTENSIONS
from cratepy.model.catalog.oids import SUPERUSER_OID, schema_oid


def _pg_extension(_view: SystemView) -> Iterator[Row]:
    for name, extension in EXTENSIONS.items():
        yield {
            "oid": extension.oid,
            "extname": name,
            "extowner": SUPERUSER_OID,
            "extnamespace": schema_oid("pg_catalog"),
            "extrelocatable": False,
            "extversion": extension.version,
        }


def _pg_available_extensions(_view: SystemView) -> Iterator[Row]:
    for name, (_, version, comment) in EXTENSIONS.items():
        yield {"name": name, "default_version": version, "installed_version": version, "comment": comment}


PROVIDERS: Final[Mapping[str, Provider]] = {
    "pg_extension": _pg_extension,
    "pg_available_extensions": _pg_available_extensions,
}
