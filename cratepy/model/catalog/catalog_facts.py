"""Defines the extract of the cluster state that is sent with a statement whose functions look up relations or roles."""

from __future__ import annotations

import msgspec

from cratepy.model.catalog.catalog_objects import ForeignTable, UserFunction
from cratepy.model.catalog.roles import Role
from cratepy.model.catalog.schema import TableDefinition, ViewDefinition
from cratepy.model.catalog.sequences import SequenceDefinition
from cratepy.types.data_types import NamedType


class CatalogFacts(msgspec.Struct, frozen=True):
    """The catalog objects of a cluster state, for functions that turn oids into names and definitions."""

    tables: tuple[TableDefinition, ...] = ()
    views: tuple[ViewDefinition, ...] = ()
    #: Users and roles by name, except the superuser.
    roles: dict[str, Role] = {}
    sequences: tuple[SequenceDefinition, ...] = ()
    types: tuple[NamedType, ...] = ()
    objects: tuple[ForeignTable | UserFunction, ...] = ()
    #: The highest reserved number of each sequence that has been used, by its key.
    last_values: dict[str, int] = {}
    databases: tuple[str, ...] = ()
