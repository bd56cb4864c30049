"""Publications and subscriptions as the cluster state keeps them, and the connection strings of subscriptions."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final
from urllib.parse import unquote, urlsplit

import msgspec

from cratepy.errors import SubscriptionRefused
from cratepy.model.masking import masked
from cratepy.model.names import BLOB_SCHEMA
from cratepy.model.roles import Access, Permission, Role
from cratepy.model.schema import TableDefinition

#: What the owner of a publication needs on each of its tables.
OWNER_PERMISSIONS: Final[tuple[Permission, ...]] = ("DQL", "DML", "DDL")
_SCHEME: Final = "crate://"
_PORT: Final = 5432
#: The parameters of a connection string, with their values if these are few.
_PARAMETERS: Final[Mapping[str, tuple[str, ...]]] = {
    "user": (),
    "password": (),
    "seeds": (),
    "mode": ("sniff", "pg_tunnel"),
    "sslmode": ("disable", "prefer", "require", "verify-ca", "verify-full"),
}


class Publication(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """Tables that other clusters may subscribe to."""

    name: str
    owner: str
    #: Their oids; None: all tables, those to come, too.
    tables: tuple[int, ...] | None

    def names(self, table: TableDefinition) -> bool:
        return is_publishable(table) and (self.tables is None or table.oid in self.tables)

    def offers(self, table: TableDefinition, roles: Mapping[str, Role]) -> bool:
        """Whether it names the table, and its owner may publish that."""
        owner = Access(roles, self.owner)
        return self.names(table) and all(
            owner.may(one, table.name.schema, table.name.name) for one in OWNER_PERMISSIONS
        )


class PublisherAddress(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """How the other cluster is reached: ports of PostgreSQL's protocol, of which the first that answers is used."""

    hosts: tuple[tuple[str, int], ...]
    user: str
    password: str
    sslmode: str

    def __repr__(self) -> str:
        """Without user and password."""
        return _SCHEME + ",".join(f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host, port in self.hosts)


class Subscription(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """Publications of another cluster whose tables are mirrored here."""

    #: Another one when a subscription of this name is made again.
    id: str
    name: str
    owner: str
    address: PublisherAddress
    publications: tuple[str, ...]
    is_enabled: bool = True
    #: The uuid of the cluster that was found there first; no other one is followed.
    cluster_uuid: str = ""
    #: Of the last list of tables that changed something here. A node that lags behind may give an older one.
    version: int = 0
    #: Why tables, partitions and columns are not followed at present.
    problem: str = ""


class PublishedTables(msgspec.Struct, frozen=True, kw_only=True):
    """What a publisher tells a subscriber of its publications."""

    cluster_uuid: str
    #: Of the publisher's cluster state.
    version: int
    #: Tables before their partitions.
    tables: tuple[TableDefinition, ...]
    #: Uuids of published tables that are not told of for lack of privileges.
    withheld: tuple[str, ...] = ()
    #: Names of publications that were asked for and do not exist.
    unknown: tuple[str, ...] = ()


def is_publishable(table: TableDefinition) -> bool:
    """Return False for what no subscriber can mirror: BLOB tables, temporary tables and the targets of resizes."""
    return table.is_lasting and table.name.schema != BLOB_SCHEMA


def publisher_address(text: str) -> PublisherAddress:
    """Of ``crate://host[:port][,…]?user=…&password=…``. Raises SubscriptionRefused, whose words have no secret."""
    if not text.startswith(_SCHEME):
        shown = masked(text.partition("?")[0].partition("=")[0])
        raise SubscriptionRefused(f'The connection string must start with "{_SCHEME}" but was: "{shown}"')
    places, _, query = text.removeprefix(_SCHEME).partition("?")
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
        hosts=tuple(map(_host_and_port, (*places.removesuffix("/").split(","), *seeds))),
        user=given["user"],
        password=given.get("password", ""),
        sslmode=given.get("sslmode", "prefer"),
    )


def _host_and_port(text: str) -> tuple[str, int]:
    refusal = SubscriptionRefused("A host of the connection string is not of the form host or host:port")
    try:
        parts = urlsplit(f"//{text}")
        host, port = parts.hostname, parts.port
    except ValueError:
        raise refusal from None
    if not host or parts.path or "@" in text:
        raise refusal
    return host, port or _PORT
