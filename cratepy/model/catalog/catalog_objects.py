"""Defines user-defined types and functions, foreign servers, user mappings, foreign tables, rules and receivers.

The cluster state keeps all of these in one mapping, by ``key``.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from urllib.parse import urlsplit

import msgspec
from msgspec.structs import replace

from cratepy.model.catalog.names import DEFAULT_SCHEMA, RelationName, quoted_name
from cratepy.model.catalog.rules import METRICS_SCHEMA, GroupOptions, Rule
from cratepy.types.data_types import DataType, Field, array_of, innermost


class _NamedObject(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, tag_field="$"):
    """The base class of named catalog objects other than tables, views and sequences."""

    name: RelationName

    @property
    def sql_name(self) -> str:
        """The quoted, qualified name, as it appears in stored defaults, checks and generated columns."""
        return quoted_name(*filter(None, (self.name.schema, self.name.name)))

    @property
    def key(self) -> str:
        """The object's kind and name. It is the key in the cluster state and also appears in error messages."""
        return f"{self.__struct_config__.tag} {self.sql_name}"

    @property
    def types(self) -> tuple[DataType, ...]:
        """The data types that the object's definition refers to."""
        return ()


class UserType(_NamedObject, frozen=True, kw_only=True, tag="type"):
    """An enum or composite type. Every column of this type holds a copy of its definition."""

    type: DataType

    @property
    def types(self) -> tuple[DataType, ...]:
        """Return the data types that this object refers to: just the type that it defines."""
        return (self.type,)


class UserFunction(_NamedObject, frozen=True, kw_only=True, tag="function"):
    """A user-defined function or aggregate.

    ``source`` defines a function of the same name in ``javascript`` or ``python``. An aggregate is called with all
    values of a group.
    """

    parameters: tuple[DataType, ...]
    result: DataType
    language: str
    source: str
    is_aggregate: bool = False

    @property
    def specific_name(self) -> str:
        """The name with the parameter types, which identifies one overload."""
        return f"{self.name.name}({', '.join(kind.name for kind in self.parameters)})"

    @property
    def key(self) -> str:
        """Return the function's key among the catalog objects, which distinguishes its overloads."""
        return f"function {self.sql_name}{self.specific_name.removeprefix(self.name.name)}"

    @property
    def types(self) -> tuple[DataType, ...]:
        """Return the parameter types and the result type."""
        return (*self.parameters, self.result)


class ForeignServer(_NamedObject, frozen=True, kw_only=True, tag="server"):
    """Another database that foreign tables read from. Its name has no schema."""

    wrapper: str
    owner: str
    options: dict[str, str]


class UserMapping(_NamedObject, frozen=True, kw_only=True, tag="user mapping"):
    """The credentials with which the user of this name, or ``public``, logs in to a foreign server."""

    server: str
    options: dict[str, str] = {}

    @property
    def key(self) -> str:
        """Return the mapping's key among the catalog objects, made of the server and user names."""
        return f"user mapping {quoted_name(self.server, self.name.name)}"


class ForeignTable(_NamedObject, frozen=True, kw_only=True, tag="foreign table"):
    """A table whose rows are read from a foreign server."""

    server: str
    columns: tuple[Field, ...]
    options: dict[str, str]

    @property
    def oid(self) -> int:
        """Return an oid derived from a hash of the table's catalog key."""
        return 0x6000_0000 | (zlib.crc32(self.key.encode()) & 0x1FFF_FFFF)

    @property
    def types(self) -> tuple[DataType, ...]:
        """Return the types of the columns."""
        return tuple(column.type for column in self.columns)


class RuleGroup(_NamedObject, frozen=True, kw_only=True, tag="rule group"):
    """Rules that are evaluated together and in order, with their owner's privileges. Their state belongs to ``id``."""

    owner: str
    id: str = ""
    options: GroupOptions = GroupOptions()
    rules: tuple[Rule, ...] = ()
    #: True until a user resumes the group or confirms the pause. A check fails meanwhile.
    is_paused_by_restore: bool = False

    @property
    def sources(self) -> tuple[str, ...]:
        """The schemas that PromQL reads, or none for those of a query that names no schema."""
        schema = self.name.schema
        return self.options.sources or (() if schema in (DEFAULT_SCHEMA, METRICS_SCHEMA) else (schema,))

    @property
    def series_schema(self) -> str:
        """The schema whose table of samples gets the recorded series."""
        schema = self.name.schema
        return self.options.series_schema or (METRICS_SCHEMA if schema == DEFAULT_SCHEMA else schema)

    def differs_only_by_pause(self, other: object) -> bool:
        return isinstance(other, RuleGroup) and self._pause() == other._pause()

    def pause_for_restore(self) -> RuleGroup:
        """Return the group paused and marked as such, unless it is paused already."""
        return self._pause() if self.options.enabled else self

    def _pause(self) -> RuleGroup:
        return replace(self, options=replace(self.options, enabled=False), is_paused_by_restore=True)


class Receiver(_NamedObject, frozen=True, kw_only=True, tag="receiver"):
    """An Alertmanager or a webhook that gets the alerts of its schema. It connects with its owner's authority."""

    owner: str
    type: str = ""
    url: str = ""
    token: str = ""
    username: str = ""
    password: str = ""
    headers: dict[str, str] = {}
    #: These three are in the format PEM.
    ca_certificate: str = ""
    client_certificate: str = ""
    client_key: str = ""
    #: The labels that all its alerts get, and that no rule can override.
    labels: dict[str, str] = {}

    @property
    def has_newer_options(self) -> bool:
        """True if it has options that the first release with receivers would ignore."""
        return bool(self.headers or self.ca_certificate or self.client_certificate or self.labels)

    @property
    def origin(self) -> str:
        """The address without its login and path, which for many webhooks is the secret."""
        parts = urlsplit(self.url)
        return f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"


CatalogObject = UserType | UserFunction | ForeignServer | UserMapping | ForeignTable | RuleGroup | Receiver


def user_type(data_type: DataType) -> UserType:
    """Wrap a user-defined data type in a new catalog object. Nothing is looked up or stored."""
    assert data_type.named is not None
    return UserType(name=RelationName(data_type.named.schema, data_type.named.name), type=data_type)


def user_types_in(data_type: DataType) -> Iterator[DataType]:
    """Yield the user-defined types among a type, its array elements and its attributes, recursively."""
    inner = innermost(data_type)
    if inner.named is not None and inner.named.schema != "pg_catalog":
        yield inner
        for field in inner.attributes:
            yield from user_types_in(field.type)


def argument_types(function: UserFunction) -> tuple[DataType, ...]:
    """Return the types that the function is called with. An aggregate receives an array for each parameter."""
    return tuple(map(array_of, function.parameters)) if function.is_aggregate else function.parameters
