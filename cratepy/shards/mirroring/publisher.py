"""Serves the requests of logical replication subscribers.

A subscriber is an ordinary client, with a user and that user's privileges. It sends a single statement, ``READ
PUBLICATION $1``. The parameter is a ``ListTables`` or ``ReadChanges`` request as JSON. The result is one row that holds
``PublishedTables`` or ``ShardChanges`` as base64-encoded msgpack.

The publisher keeps no state per subscriber, so a subscriber that has gone away costs nothing.
"""

from __future__ import annotations

import base64
from typing import TYPE_CHECKING, Final

import msgspec

from cratepy.errors import BadRequest, RelationUnknown
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.shard_growth import AUTO_SHARDS
from cratepy.model.catalog.table_blocks import check_blocks
from cratepy.model.cluster.partitions import full_definition, partitions_of
from cratepy.model.cluster.publications import PublishedTables
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.mirroring.change_requests import ChangeRequests, ReadChanges, ShardChanges
from cratepy.support.decoders import make_json_decoder

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService


class ListTables(msgspec.Struct, frozen=True, tag_field="$", tag="tables", kw_only=True):
    """A subscriber's request for the tables of the given publications."""

    publications: tuple[str, ...]
    #: The version of the table list that the subscriber has. The reply is nil if that version is still current.
    known_version: int = -1
    #: Subscribers of 0.4.0 would copy that setting, and then refuse their own dumps.
    knows_auto_shards: bool = False


_decode_request: Final = make_json_decoder(ListTables | ReadChanges).decode


class Publisher:
    """Executes ``READ PUBLICATION`` statements."""

    def __init__(self, *, cluster: ClusterService, changes: ChangeRequests) -> None:
        self._cluster = cluster
        self._changes = changes

    async def handle_request(self, text: str, user: str) -> str:
        """Execute a subscriber's JSON request as ``user`` and return the encoded reply. Raises CrateError."""
        try:
            request = _decode_request(text)
        except msgspec.MsgspecError as error:
            raise BadRequest(
                f"READ PUBLICATION is used by subscribers, and its argument is not a valid subscriber request: {error}"
            ) from error
        await self._cluster.require_master()
        state = self._cluster.state
        if isinstance(request, ListTables):
            return await run_in_thread(lambda: _encode_reply(_list_published_tables(state, request, user)))
        _check_readable(state, request, user)
        return await run_in_thread(_encode_reply, await self._changes.read(request))


def _encode_reply(answer: PublishedTables | ShardChanges | None) -> str:
    """Encode a reply as MessagePack in base64."""
    return base64.b64encode(msgspec.msgpack.encode(answer)).decode()


def _list_published_tables(state: ClusterState, request: ListTables, user: str) -> PublishedTables | None:
    """Return the published tables that ``user`` may read, or None if the subscriber's list is current."""
    if request.known_version == state.version:
        return None
    publications = [publication for name, publication in state.publications.items() if name in request.publications]
    access = Access(state.roles, user)
    tables: list[TableDefinition] = []
    withheld: list[str] = []
    for entry in state.tables.values():
        table = entry.definition
        if not any(publication.includes(table) for publication in publications):
            continue
        is_offered = any(publication.offers(table, state.roles) for publication in publications)
        if is_offered and access.may("DQL", table.name.schema, table.name.name):
            partitions = partitions_of(state, table.uuid).by_oid.values()
            tables += [table, *(state.tables[uuid].definition for uuid in partitions)]
        else:
            withheld += (*table.uuids, *table.rewritten_from)
    if not request.knows_auto_shards:
        tables = list(map(_omit_auto_shards, tables))
    return PublishedTables(
        cluster_uuid=state.coordination.cluster_uuid,
        version=state.version,
        tables=tuple(tables),
        withheld=tuple(withheld),
        unknown=tuple(name for name in request.publications if name not in state.publications),
    )


def _omit_auto_shards(table: TableDefinition) -> TableDefinition:
    settings = {name: value for name, value in table.settings.items() if name != AUTO_SHARDS}
    return msgspec.structs.replace(table, settings=settings)


def _check_readable(state: ClusterState, request: ReadChanges, user: str) -> None:
    """Raise a CrateError unless the requested shard exists, is published and may be read by ``user``."""
    refusal = RelationUnknown(f"The table is not published, or user '{user}' has no DQL privilege on it")
    entry = state.tables.get(request.table_uuid)
    if entry is None:
        raise refusal
    partition = entry.definition.partition
    table = entry.definition if partition is None else state.tables[partition.table_uuid].definition
    is_offered = any(publication.offers(table, state.roles) for publication in state.publications.values())
    if not is_offered or not Access(state.roles, user).may("DQL", table.name.schema, table.name.name):
        raise refusal
    check_blocks(full_definition(state, entry), "READ")
    if not 0 <= request.shard < len(entry.routing) or not 0 < request.wanted.modulus < 2**31:
        raise BadRequest(f"Table '{table.name}' has no such shard")
