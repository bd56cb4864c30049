"""Implements the offline node tools that change a stopped node's data directory. The prompts are in the CLI.

The caller holds an open :class:`NodeDirectory`, so no other process uses it. Each change to the state is one durable
write, so a crash leaves either the old state or the new one. These tools are the last resort when a quorum is
permanently lost, and each docstring says what may be lost. They follow CrateDB's ``crate-node``, and rqlite's
``peers.json`` for the recovery file.
"""

from __future__ import annotations

import base64
import fnmatch
import hashlib
import json
import re
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from cratepy.cluster.discovery.addresses import parse_address
from cratepy.cluster.state.node_directory import NodeDirectory
from cratepy.cluster.state.state_log import StateLog
from cratepy.errors import CrateError
from cratepy.model.cluster.partitions import tables_with_shards
from cratepy.model.cluster.state import ClusterState, Coordination, NodeInfo
from cratepy.support.decoders import make_json_decoder

replace = msgspec.structs.replace
#: The only voter of a detached node. No node has this id, so the detached node can neither elect a master nor
#: bootstrap.
MUST_JOIN: Final = "{must-join-elected-master}"
RECOVERY_FILE: Final = "peers.json"
#: The name that the recovery file gets once it has been applied.
RECOVERY_FILE_USED: Final = "peers.info"
_RECOVERY_BYTES_MAX: Final = 1024 * 1024
_NODE_ID: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")
#: The length of a cluster uuid, and of the part that is derived from the recovery file.
_UUID_CHARS: Final = 22
_UUID_MEMBERS_CHARS: Final = 11


class ToolError(CrateError):
    """Raised when a node tool cannot do what was requested. Nothing has been changed."""

    code, sqlstate, label = 4000, "22023", "NodeToolException"


def unsafe_bootstrap(log: StateLog, node_id: str, *, new_uuid: str) -> None:
    """Make this node the only voter of a new cluster that keeps this node's tables.

    Changes that only the lost nodes had accepted are lost. Nodes of the old cluster must be detached before they can
    join.
    """
    state = _require_state(log)
    coordination = Coordination(
        term=log.term + 1,
        committed_config=(node_id,),
        accepted_config=(node_id,),
        cluster_uuid=new_uuid,
        is_cluster_uuid_committed=True,
    )
    log.save(log.term + 1, replace(state, version=state.version + 1, master_id=None, coordination=coordination))


def detach_cluster(log: StateLog) -> None:
    """Detach this node from its cluster, so that it joins the next cluster it finds and never forms one itself.

    It adopts the tables of the cluster that it joins. Its shards of other tables do not become part of that cluster.
    """
    state = _require_state(log)
    config = (MUST_JOIN,)
    coordination = Coordination(term=0, committed_config=config, accepted_config=config)
    log.save(log.term, replace(state, version=state.version + 1, master_id=None, coordination=coordination))


def matching_settings(log: StateLog, patterns: Sequence[str]) -> list[str]:
    """Return the names of the persistent cluster settings that match a pattern (``*`` is a wildcard).

    Raise ToolError if none does.
    """
    state = _require_state(log)
    names = sorted(
        {name for name in state.settings_persistent for pattern in patterns if fnmatch.fnmatchcase(name, pattern)}
    )
    if not names:
        there = ", ".join(sorted(state.settings_persistent)) or "none"
        raise ToolError(f"no persistent setting matches {', '.join(patterns)}; there are: {there}")
    return names


def remove_settings(log: StateLog, patterns: Sequence[str]) -> list[str]:
    """Durably remove the persistent cluster settings that match a pattern, and return their names.

    ``*`` is a wildcard. Raise ToolError if no setting matches.
    """
    names = matching_settings(log, patterns)
    state = log.state
    kept = {name: value for name, value in state.settings_persistent.items() if name not in names}
    coordination = replace(state.coordination, elections=())  # No master has published this version.
    log.save(log.term, replace(state, version=state.version + 1, settings_persistent=kept, coordination=coordination))
    return names


def shards_on_disk(path: Path) -> list[Path]:
    """Return the directories of the shard copies under a node's directory."""
    return sorted(found for found in (path / "indices").glob("*/*/*") if found.is_dir())


def remove_shards(path: Path) -> int:
    """Delete all shard copies on disk and return their number. Data that only this node had is lost."""
    shards = shards_on_disk(path)
    if (path / "indices").exists():
        shutil.rmtree(path / "indices")
    return len(shards)


def remove_state(path: Path) -> None:
    """Delete the cluster state and the node id, so that the node next starts as a new one."""
    shutil.rmtree(path / "_state")


def describe_state(directory: NodeDirectory, log: StateLog) -> dict[str, Any]:
    """Return a JSON-compatible summary of the node's identity and persisted cluster state, for an operator."""
    state, coordination = log.state, log.state.coordination
    return {
        "node_id": directory.node_id,
        "version": directory.version,
        "cluster_name": state.cluster_name,
        "cluster_uuid": coordination.cluster_uuid,
        "is_cluster_uuid_committed": coordination.is_cluster_uuid_committed,
        "current_term": log.term,
        "accepted_term": coordination.term,
        "accepted_version": state.version,
        "committed_voting_configuration": list(coordination.committed_config),
        "accepted_voting_configuration": list(coordination.accepted_config),
        "nodes": {node.id: f"{node.name} {node.host}:{node.transport_port}" for node in state.nodes.values()},
        "tables": {
            str(t.definition.name): _describe_table(state, uuid)
            for uuid, t in state.tables.items()
            if t.definition.is_relation
        },
        "settings": dict(state.settings_persistent),
        "shard_copies_on_disk": len(shards_on_disk(directory.path)),
    }


def _describe_table(state: ClusterState, uuid: str) -> dict[str, Any]:
    """Return the table's uuid and number of shards. For a partitioned table, count its partitions and their shards."""
    entries = list(tables_with_shards(state, uuid))
    shown = {"uuid": uuid, "shards": sum(len(state.tables[entry].routing) for entry in entries)}
    return {**shown, "partitions": len(entries)} if state.tables[uuid].definition.partitioned_by else shown


def _require_state(log: StateLog) -> ClusterState:
    """Return the log's cluster state. Raise ToolError if the node has never been in a cluster."""
    if not log.state.version:
        raise ToolError("this node has never been in a cluster: there is no cluster state here to change")
    return log.state


# --- the recovery file -----------------------------------------------------------------------------------------------


class RecoveryPeer(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An entry of ``peers.json``."""

    id: str
    #: The node's transport ``host:port``, which is tried first. If it is empty, the last known address is used.
    address: str = ""
    non_voter: bool = False


def recover_from_file(directory: NodeDirectory, log: StateLog) -> tuple[str, ...] | None:
    """Replace the members, their addresses and the voters with those in ``peers.json``, and return the voters.

    Return None if the node's directory has no such file. The file is renamed afterwards, so that it is applied once.

    The operator puts the file on every surviving node while all are stopped. Changes that only the lost nodes had
    accepted are lost. The cluster gets a new uuid, the same on all these nodes, so lost nodes that come back belong to
    another cluster and must be reset before they can join. Raise ToolError if the file is invalid; nothing is changed
    then, and the node should not start.
    """
    path = directory.path / RECOVERY_FILE
    files = directory.files
    if not files.exists(path):
        return None
    if files.size(path) > _RECOVERY_BYTES_MAX:
        raise ToolError(f"{path} is larger than {_RECOVERY_BYTES_MAX} bytes")
    try:
        peers = make_json_decoder(list[RecoveryPeer]).decode(files.read(path))
    except msgspec.MsgspecError as error:
        raise ToolError(
            f'{path} is not a list like [{{"id": "…", "address": "host:4300", "non_voter": false}}]: {error}'
        ) from error
    for peer in peers:
        if not _NODE_ID.fullmatch(peer.id):
            raise ToolError(f"{path}: {peer.id!r} is no node id")
        if peer.address:
            try:
                parse_address(peer.address)
            except ValueError as error:
                raise ToolError(f"{path}: {peer.address!r} is no address like host:4300") from error
    ids = [peer.id for peer in peers]
    doubled = sorted({node_id for node_id in ids if ids.count(node_id) > 1})
    if doubled:
        raise ToolError(f"{path} names node {doubled[0]} more than once")
    addresses = [peer.address for peer in peers if peer.address]
    doubled = sorted({address for address in addresses if addresses.count(address) > 1})
    if doubled:
        raise ToolError(f"{path} names address {doubled[0]} more than once")
    voters = tuple(sorted(peer.id for peer in peers if not peer.non_voter))
    if not voters:
        raise ToolError(f"{path} names no voter")
    if directory.node_id not in ids:
        raise ToolError(f"{path} does not name this node, {directory.node_id}")
    state = _require_state(log)
    coordination = replace(
        state.coordination,
        committed_config=voters,
        accepted_config=voters,
        cluster_uuid=_derive_recovered_uuid(state.coordination, voters, ids),
        is_cluster_uuid_committed=True,
    )
    recovered = replace(state, coordination=coordination, nodes=_build_recovered_nodes(state, peers), master_id=None)
    if recovered != state:
        log.save(log.term, recovered)
    files.rename(path, directory.path / RECOVERY_FILE_USED)
    files.sync_directory(directory.path)
    return voters


def _derive_recovered_uuid(before: Coordination, voters: tuple[str, ...], ids: Sequence[str]) -> str:
    """Derive the recovered cluster's uuid from the old uuid and the file's nodes, so that all nodes with the file
    agree.

    The uuid is unchanged if the file was already applied and a crash left it in place.
    """
    members = _digest("\n".join([*voters, "", *sorted(ids)]))[:_UUID_MEMBERS_CHARS]
    if before.cluster_uuid.endswith(members) and before.committed_config == before.accepted_config == voters:
        return before.cluster_uuid
    return _digest(before.cluster_uuid)[: _UUID_CHARS - _UUID_MEMBERS_CHARS] + members


def _digest(text: str) -> str:
    """Return the SHA-256 hash of the text in URL-safe base64."""
    return base64.urlsafe_b64encode(hashlib.sha256(text.encode()).digest()).decode()


def _build_recovered_nodes(state: ClusterState, peers: Sequence[RecoveryPeer]) -> dict[str, NodeInfo]:
    """Return the nodes listed in the recovery file, at the addresses it gives. Discovery probes them for a master."""
    nodes = {}
    for peer in peers:
        node = state.nodes.get(peer.id)
        if peer.address:
            host, port = parse_address(peer.address)
            if node is None:
                node = NodeInfo(
                    id=peer.id, name=peer.id, ephemeral_id="", host=host, transport_port=port, http_port=0, psql_port=0
                )
            node = replace(node, host=host, transport_port=port)
        if node is not None:
            nodes[peer.id] = node
    return nodes


def as_json(value: dict[str, Any]) -> str:
    return json.dumps(value, indent=2, ensure_ascii=False)
