"""Defines publications and subscriptions in the cluster state, and parses the connection strings of subscriptions."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from urllib.parse import unquote, urlsplit

import msgspec

from cratepy.errors import SubscriptionRefused
from cratepy.model.catalog.names import BLOB_SCHEMA
from cratepy.model.catalog.roles import Access, Permission, Role
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.masking import mask_secrets

#: The permissions that the owner of a publication needs on each of its tables.
OWNER_PERMISSIONS: Final[tuple[Permission, ...]] = ("DQL", "DML", "DDL")
_SCHEME: Final = "crate://"
_PORT: Final = 5432
#: The parameters of a connection string, each with its allowed values if they are restricted.
_PARAMETERS: Final[Mapping[str, tuple[str, ...]]] = {
    "user": (),
    "password": (),
    "seeds": (),
    "mode": ("sniff", "pg_tunnel"),
    "sslmode": ("disable", "prefer", "require", "verify-ca", "verify-full"),
}


class Publication(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A set of tables that other clusters may subscribe to."""

    name: str
    owner: str
    #: The oids of the tables. None means all tables, including future ones.
    tables: tuple[int, ...] | None

    def includes(self, table: TableDefinition) -> bool:
        """Return True if the table is publishable and belongs to this publication."""
        return is_publishable(table) and (self.tables is None or table.oid in self.tables)

    def offers(self, table: TableDefinition, roles: Mapping[str, Role]) -> bool:
        """Return True if the publication includes the table and its owner has the privileges to publish it."""
        owner = Access(roles, self.owner)
        return self.includes(table) and all(
            owner.may(permission, table.name.schema, table.name.name) for permission in OWNER_PERMISSIONS
        )


class PublisherAddress(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """The connection details of a publishing cluster.

    ``hosts`` are PostgreSQL ports; the first that answers is used.
    """

    hosts: tuple[tuple[str, int], ...]
    user: str
    password: str
    sslmode: str

    def __repr__(self) -> str:
        """Return the address without the user and the password."""
        return _SCHEME + ",".join(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in self.hosts)


class Subscription(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A subscription to publications of another cluster, whose tables are mirrored in this one."""

    #: Distinguishes this subscription from an earlier one with the same name.
    id: str
    name: str
    owner: str
    address: PublisherAddress
    publications: tuple[str, ...]
    is_enabled: bool = True
    #: The uuid of the cluster first found at the address. The subscription follows no other cluster.
    cluster_uuid: str = ""
    #: The version of the last table list that caused a change here. A lagging publisher node may return an older one.
    version: int = 0
    #: The reason why changes to tables, partitions and columns are currently not being followed.
    problem: str = ""
    #: Since when it is disabled, if that is known.
    disabled_ms: int | None = None


class PublishedTables(msgspec.Struct, frozen=True, kw_only=True):
    """A publisher's reply that lists the tables of its publications."""

    cluster_uuid: str
    #: The version of the publisher's cluster state.
    version: int
    #: Each table precedes its partitions.
    tables: tuple[TableDefinition, ...]
    #: The uuids of published tables that are omitted for lack of privileges.
    withheld: tuple[str, ...] = ()
    #: Names of publications that were asked for and do not exist.
    unknown: tuple[str, ...] = ()


def is_publishable(table: TableDefinition) -> bool:
    """Return True if a subscriber can replicate the table.

    BLOB tables, temporary tables, materialized views, resize targets and individual partitions are excluded.
    """
    return table.is_permanent and table.name.schema != BLOB_SCHEMA and table.materialized is None


def parse_publisher_address(text: str) -> PublisherAddress:
    """Parse a connection string of the form ``crate://host[:port][,…]?user=…&password=…``.

    Raises SubscriptionRefused, whose message contains no secret.
    """
    if not text.startswith(_SCHEME):
        shown = mask_secrets(text.partition("?")[0].partition("=")[0])
        raise SubscriptionRefused(f'The connection string must start with "{_SCHEME}" but was: "{shown}"')
    hosts, _, query = text.removeprefix(_SCHEME).partition("?")
    given = {}
    for pair in filter(None, query.split("&")):
        name, _, value = pair.partition("=")
        words = _PARAMETERS.get(name)
        if words is None:
            raise SubscriptionRefused(
                f"The connection string has another parameter than {', '.join(_PARAMETERS)}; write & in a value as %26"
            )
        if words and value.lower() not in words:
            raise SubscriptionRefused(f"Parameter '{name}' of the connection string must be one of {', '.join(words)}")
        given[name] = value.lower() if words else unquote(value)
    if not given.get("user"):
        raise SubscriptionRefused("Setting 'user' must be provided on CREATE SUBSCRIPTION")
    seeds = filter(None, given.get("seeds", "").split(","))
    return PublisherAddress(
        hosts=tuple(map(_parse_host_and_port, (*hosts.removesuffix("/").split(","), *seeds))),
        user=given["user"],
        password=given.get("password", ""),
        sslmode=given.get("sslmode", "prefer"),
    )


def _parse_host_and_port(text: str) -> tuple[str, int]:
    """Parse ``host`` or ``host:port``, using the default port if absent. Raise SubscriptionRefused if malformed."""
    refusal = SubscriptionRefused("A host of the connection string is not of the form host or host:port")
    try:
        parts = urlsplit(f"//{text}")
        host, port = parts.hostname, parts.port
    except ValueError:
        raise refusal from None
    if not host or parts.path or "@" in text:
        raise refusal
    return host, port or _PORT
