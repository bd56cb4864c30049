"""Provides the information_schema tables for foreign servers, user mappings and foreign tables.

Passwords are never shown.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any, Final

from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.catalog_objects import CatalogObject, ForeignServer, ForeignTable, UserMapping
from cratepy.model.catalog.names import CATALOG_NAME
from cratepy.model.masking import mask_secrets


def _row(known: CatalogObject) -> Row:
    """Return the row for a foreign server, foreign table or user mapping, with the columns of all the tables that list
    it.
    """
    row = dict.fromkeys(
        ("foreign_server_catalog", "foreign_table_catalog", "foreign_data_wrapper_catalog"), CATALOG_NAME
    )
    if isinstance(known, ForeignServer):
        return row | {
            "foreign_server_name": known.name.name,
            "foreign_data_wrapper_name": known.wrapper,
            "authorization_identifier": known.owner,
        }
    assert isinstance(known, ForeignTable | UserMapping)
    return row | {
        "foreign_server_name": known.server,
        "authorization_identifier": known.name.name,
        "foreign_table_schema": known.name.schema,
        "foreign_table_name": known.name.name,
    }


def _object_rows(kind: type[Any], view: SystemView) -> Iterator[Row]:
    """Return one row for each foreign server, foreign table or user mapping, whichever class ``kind`` is."""
    return map(_row, view.state.objects_of_kind(kind))


def _option_rows(kind: type[Any], view: SystemView) -> Iterator[Row]:
    """Yield a row for each option of each catalog object of this class, hiding passwords."""
    for known in view.state.objects_of_kind(kind):
        for name, value in known.options.items():
            yield {
                **_row(known),
                "option_name": name,
                "option_value": None if name == "password" else mask_secrets(value),
            }


PROVIDERS: Final[Mapping[str, Provider]] = {
    name + ending: partial(rows, kind)
    for name, kind in (
        ("foreign_server", ForeignServer),
        ("foreign_table", ForeignTable),
        ("user_mapping", UserMapping),
    )
    for ending, rows in (("s", _object_rows), ("_options", _option_rows))
}
