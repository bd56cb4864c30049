"""Finds and connects to the other nodes, starting from seed addresses, and computes the first voting configuration.

A node without a master probes its seed hosts, the nodes of its last cluster state and the nodes it has learned of. Each
replies with its identity and its peers, and connects back, so any member can serve as a seed. The node's own address,
dead addresses and those of other clusters are harmless: they do not reply, or they refuse the handshake, which is
logged once per reason.

All nodes put the addresses in the same order, and probe only the first few that answer, the *contacts*. A contact is
thus connected to every node and can win an election, and the number of connections grows with the number of nodes and
not with its square. The longer there is no master, the more contacts a node takes. Followers stay connected to theirs,
so that the election after the loss of a master needs no handshake.

Bootstrapping happens once in the life of a cluster. The nodes named in ``cluster.initial_master_nodes`` become the
first voting configuration as soon as they have found each other. After a while a majority of them is enough, and the
missing ones are represented by placeholders that cannot vote (CrateDB: ``ClusterBootstrapService``).
"""

from __future__ import annotations

import logging
import os
import socket
import zlib
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

import msgspec
import trio

from cratepy import limits
from cratepy.cluster.discovery.addresses import parse_address
from cratepy.cluster.discovery.seed_names import SeedNames
from cratepy.cluster.discovery.seeds import Seeds
from cratepy.cluster.transport.coordination_actions import PEERS_ACTION
from cratepy.cluster.transport.handshakes import REACHED_ITSELF, HandshakeRefused
from cratepy.cluster.transport.network import Address
from cratepy.cluster.transport.transport import Transport
from cratepy.errors import CrateError, PeerUnavailable, RequestTimeout
from cratepy.model.cluster.state import NodeInfo

logger = logging.getLogger(__name__)

#: How often a node that cannot find a master logs which peers it has and has not reached.
NO_MASTER_TOLD_S: Final = 10.0
#: The addresses listed in that log line.
NO_MASTER_TOLD_MAX: Final = 10
#: The nodes that every node stays connected to, and how long a node without a master waits before it doubles them.
DISCOVERY_CONTACTS: Final = 5
DISCOVERY_WIDEN_S: Final = 3.0

#: The first interval between two probes of an address. It backs off to ``discovery.find_peers_interval``.
_FIRST_PROBE_INTERVAL_S: Final = 0.05
#: How many times a node that already has a master probes a seed that does not reply.
_PROBES_WITH_MASTER: Final = 5
#: How long a majority of the initial master nodes waits for the rest.
BOOTSTRAP_GRACE_S: Final = 1.0
PLACEHOLDER: Final = "{bootstrap-placeholder}-"


class PeersRequest(msgspec.Struct, frozen=True):
    """A discovery probe. It identifies the sender, so that the receiver can connect back, and the sender's cluster, if
    it has one.
    """

    node: NodeInfo
    cluster_uuid: str = ""


class PeersReply(msgspec.Struct, frozen=True):
    """The reply to a discovery probe: the replying node and all nodes that it is connected to."""

    nodes: tuple[NodeInfo, ...]
    master_id: str | None
    cluster_uuid: str = ""


def matches_node(entry: str, node: NodeInfo) -> bool:
    """Return True if an entry of ``cluster.initial_master_nodes`` refers to the node, by name or by
    transport address.
    """
    if entry == node.name:
        return True
    try:
        host, port = parse_address(entry)
    except ValueError:
        return False
    return host == node.host and (port == node.transport_port or entry == node.host)


def bootstrap_config(
    initial: Sequence[str], *, me: NodeInfo, known: Iterable[NodeInfo], wait_for_all: bool
) -> tuple[str, ...] | None:
    """Return the first voting configuration, or None if this node must wait or is not among ``initial``.

    With ``wait_for_all``, every node named in ``initial`` must be known. Otherwise a majority is enough, and each
    missing node gets a placeholder id.
    """
    nodes = [me, *(node for node in known if node.id != me.id and node.is_master_eligible)]
    found: dict[str, str] = {}
    for entry in dict.fromkeys(initial):
        for node in nodes:
            if matches_node(entry, node) and node.id not in found.values():
                found[entry] = node.id
                break
    entries = list(dict.fromkeys(initial))
    if me.id not in found.values() or 2 * len(found) <= len(entries):
        return None
    if wait_for_all and len(found) < len(entries):
        return None
    return tuple(sorted(found.get(entry, f"{PLACEHOLDER}{entry}") for entry in entries))


class Discovery:
    """Searches for other nodes while there is no master, and stays idle while there is one."""

    def __init__(
        self,
        *,
        transport: Transport,
        seeds: Seeds,
        me: NodeInfo,
        master_id: Callable[[], str | None],
        cluster_uuid: Callable[[], str],
        voters: Callable[[], Collection[str]] = tuple,
        initial_master_nodes: Collection[str] = (),
        find_interval_s: float = 1.0,
        request_timeout_s: float = 3.0,
    ) -> None:
        self._transport = transport
        self._seeds = seeds
        self._seed_names = SeedNames(transport.resolve)
        self._me = me
        self._master_id = master_id
        self._cluster_uuid = cluster_uuid
        self._voters = voters
        self._initial_master_nodes = frozenset(initial_master_nodes)
        self._find_interval_s = find_interval_s
        self._request_timeout_s = request_timeout_s
        self._searching = trio.Event()
        self._probed: set[Address] = set()
        #: The addresses to probe: the contacts, and the addresses before them in the order that do not answer.
        self._wanted: set[Address] = set()
        self._contacts_max = DISCOVERY_CONTACTS
        #: The latest addresses from the seed providers.
        self._seed_addresses: set[Address] = set()
        self._refusals: dict[Address, str] = {}
        #: The reason why each address failed its last probe.
        self._failures: dict[Address, str] = {}
        self._nursery: trio.Nursery | None = None
        #: The discovered nodes, by id.
        self.known: dict[str, NodeInfo] = {}
        #: The uuid of the cluster that a probed node belongs to; empty until one is found.
        self.found_cluster = ""
        #: The ids of the known nodes whose last probe or reply named no cluster.
        self.new_node_ids: set[str] = set()
        transport.register(PEERS_ACTION, PeersRequest, self._on_peers_request)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Probe the seeds and known nodes whenever there is no master, until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._log_while_no_master)
            nursery.start_soon(self._widen_while_no_master)
            task_status.started()
            while True:
                # Nodes that were members when this node stopped or lost its master are as good as seeds.
                self._choose_contacts()
                seeds = await self._seeds.addresses()
                self._use_seeds(seeds)  # A slow lookup of one name must not delay the probes of the others.
                await self._seed_names.refresh(seeds)
                self._use_seeds(seeds)
                await trio.sleep(self._find_interval_s)
                await self._searching.wait()

    def _use_seeds(self, seeds: Collection[Address]) -> None:
        self._seed_addresses = self._seed_names.expand(seeds)
        self._choose_contacts()

    async def _widen_while_no_master(self) -> None:
        """Double the number of contacts at intervals for as long as no master is known."""
        while True:
            searching = self._searching
            await searching.wait()
            await trio.sleep(DISCOVERY_WIDEN_S)
            if searching is self._searching:
                self._contacts_max = min(2 * self._contacts_max, limits.DISCOVERY_PEERS_MAX)
                self._choose_contacts()

    async def _log_while_no_master(self) -> None:
        """Periodically log what discovery has found for as long as no master is known."""
        while True:
            await self._searching.wait()
            await trio.sleep(NO_MASTER_TOLD_S)
            if self._searching.is_set() and self._master_id() is None:
                logger.warning("no master is known yet: %s", self._describe_progress())

    def _describe_missing_voters(self) -> str:
        """Describe the voters that are missing for an election quorum.

        Return an empty string if none are needed or known.
        """
        voters = sorted(self._voters())
        there = [voter for voter in voters if voter == self._me.id or self._transport.is_reachable(voter)]
        needed = len(voters) // 2 + 1
        if not voters or len(there) >= needed:
            return ""
        names = sorted(
            self.known[voter].name if voter in self.known else voter for voter in voters if voter not in there
        )
        return (
            f"a master needs {needed} of the {len(voters)} voters of the last cluster state, {len(there)} are here; "
            f"away: {', '.join(names)}"
        )

    def _describe_progress(self) -> str:
        """Describe the connected nodes, the failed addresses and the missing voters, for the log."""
        there = sorted(node.name for node in self.known.values() if self._transport.is_connected(node.id))
        failed = [f"{host}:{port} ({reason})" for (host, port), reason in sorted(self._failures.items())]
        if len(failed) > NO_MASTER_TOLD_MAX:
            failed[NO_MASTER_TOLD_MAX:] = [f"{len(failed) - NO_MASTER_TOLD_MAX} more"]
        parts = [
            f"connected to {', '.join(there)}" if there else "connected to no other node",
            f"no answer from {', '.join(failed)}" if failed else "",
            "" if self._probed else "no seed addresses are known",
            self._describe_missing_voters(),
        ]
        return "; ".join(part for part in parts if part)

    def set_searching(self, is_searching: bool) -> None:
        """Start or stop probing for other nodes."""
        if is_searching:
            self._searching.set()
        elif self._searching.is_set():
            self._searching = trio.Event()
            self._contacts_max = DISCOVERY_CONTACTS

    def add_node(self, node: NodeInfo) -> None:
        """Remember a discovered node, and probe it for further peers if it is a contact."""
        self.add_nodes((node,))

    def add_nodes(self, nodes: Iterable[NodeInfo]) -> None:
        """Remember discovered nodes, and probe those that are contacts for further peers."""
        has_changed = False
        for node in nodes:
            known = self.known.get(node.id)
            if node.id != self._me.id and (known is not None or len(self.known) < limits.DISCOVERY_PEERS_MAX):
                self._transport.add_peer(node.id, _address_of(node), protocol_level=node.protocol_level)
                self.known[node.id] = node
                has_changed |= known != node
        if has_changed:
            self._choose_contacts()

    def update_members(self, members: Iterable[NodeInfo], removed: Iterable[NodeInfo] = ()) -> None:
        """Reduce the peers to the members of a newly applied state and the other nodes that are or are being connected.

        Connections to the nodes that the state has ``removed`` are closed even if they look healthy. Otherwise requests
        to a silent node would wait for a long time.
        """
        transport = self._transport
        silent = {node.id for node in removed if transport.peer_ephemeral_id(node.id) in (None, node.ephemeral_id)}
        nodes = {node.id: node for node in members if node.id != self._me.id}
        for node in self.known.values():
            if (transport.is_connected(node.id) or transport.is_connecting(node.id)) and node.id not in silent:
                nodes.setdefault(node.id, node)
        self.known = nodes
        self.new_node_ids.intersection_update(nodes)
        self._transport.retain_peers(nodes)
        for node in nodes.values():
            self._transport.add_peer(node.id, _address_of(node), protocol_level=node.protocol_level)
        contacts = self._sort_addresses(set())[:DISCOVERY_CONTACTS]
        for node in nodes.values():
            if _address_of(node) in contacts:
                self._transport.keep_connected(node.id)

    def _on_peers_request(self, source: str, request: PeersRequest) -> PeersReply:
        """Add the sender unless it belongs to another cluster, and reply with the connected nodes and the master."""
        mine = self._cluster_uuid()
        if request.node.id == source and not (mine and request.cluster_uuid and mine != request.cluster_uuid):
            self.add_node(request.node)
            self._record_cluster(source, request.cluster_uuid)
        nodes = [node for node in self.known.values() if self._transport.is_connected(node.id)]
        return PeersReply((self._me, *nodes), self._master_id(), self._cluster_uuid())

    def _sort_addresses(self, seeds: set[Address]) -> list[Address]:
        """Return the seeds and the addresses of this and all known nodes, in the order that all nodes agree on.

        Voters come first, and nodes that cannot be master last. A hash decides otherwise, because neighbouring
        addresses tend to fail together.
        """
        voters = set(self._voters())
        ranks = dict.fromkeys(seeds, 1)
        for node in (self._me, *self.known.values()):
            names = (node.name, node.host, f"{node.host}:{node.transport_port}")
            is_voter = node.id in voters if voters else not self._initial_master_nodes.isdisjoint(names)
            ranks[_address_of(node)] = 0 if is_voter else 1 if node.is_master_eligible else 2
        return sorted(ranks, key=lambda address: (ranks[address], zlib.crc32(repr(address).encode()), address))

    def _choose_contacts(self) -> None:
        """Decide which addresses to probe, and start a task for each that has none, once discovery is running."""
        if self._nursery is None:
            return
        self._wanted, contacts = set(), 0
        for address in self._sort_addresses(self._seed_addresses)[: limits.DISCOVERY_PEERS_MAX]:
            if contacts == self._contacts_max:
                break
            contacts += address not in self._failures
            if address != _address_of(self._me):
                self._wanted.add(address)
                if address not in self._probed:
                    self._probed.add(address)
                    self._nursery.start_soon(self._probe_repeatedly, address)

    async def _probe_repeatedly(self, address: Address) -> None:
        """Probe the address with back-off for as long as it is wanted. Pause while there is a master."""
        wait_s = _FIRST_PROBE_INTERVAL_S
        # A node that formed its own cluster also probes until it gets a reply: it may have been meant to join another.
        asks_in_any_case = _PROBES_WITH_MASTER
        while address in self._wanted:
            had_failed = address in self._failures
            is_heard = await self._probe(address)
            if had_failed != (address in self._failures):
                self._choose_contacts()
            asks_in_any_case = 0 if is_heard else asks_in_any_case - 1
            await trio.sleep(wait_s)
            wait_s = min(wait_s * 2, self._find_interval_s)
            if not self._searching.is_set() and asks_in_any_case <= 0:
                await self._searching.wait()
                wait_s = _FIRST_PROBE_INTERVAL_S
        self._probed.discard(address)
        self._failures.pop(address, None)

    async def _probe(self, address: Address) -> bool:
        """Send one discovery probe to the address and record the nodes in the reply.

        Return True if it replied, even with a refusal.
        """
        try:
            node_id = await self._transport.connect(address)
            reply = await self._transport.request(
                node_id,
                PEERS_ACTION,
                PeersRequest(self._me, self._cluster_uuid()),
                reply_type=PeersReply,
                timeout_s=self._request_timeout_s,
            )
        except HandshakeRefused as refused:
            self._failures[address] = str(refused)
            if not str(refused).endswith(REACHED_ITSELF):  # All nodes usually have the same seeds.
                self._warn_once(address, str(refused))
            return True
        except socket.gaierror as error:
            self._failures[address] = f"cannot resolve the host name: {error.strerror}"
            self._warn_once(address, self._failures[address])
            return False
        except (OSError, PeerUnavailable, RequestTimeout) as error:
            self._failures[address] = _describe_error(error)
            return False  # Not up yet; it is probed again soon.
        except CrateError as error:
            logger.warning("seed %s:%d: %s", *address, error)
            return True
        self._failures.pop(address, None)
        mine = self._cluster_uuid()
        if mine and reply.cluster_uuid and mine != reply.cluster_uuid:
            self._warn_once(
                address,
                f"it is a node of cluster {reply.cluster_uuid}, but this node belongs to cluster {mine} and "
                "never joins another; to move it, stop it and run `cratepy node detach-cluster`, "
                "or give it an empty data directory",
            )
        else:
            self.add_nodes(reply.nodes)
        self._record_cluster(node_id, reply.cluster_uuid)
        return True

    def _record_cluster(self, node_id: str, cluster_uuid: str) -> None:
        """Record the cluster that a node has named as its own in a probe or a reply. It is empty for a new node."""
        if cluster_uuid:
            self.found_cluster = cluster_uuid
            self.new_node_ids.discard(node_id)
        elif node_id in self.known:
            self.new_node_ids.add(node_id)

    def _warn_once(self, address: Address, reason: str) -> None:
        """Log a warning about an address, unless the previous warning about it had the same reason."""
        if self._refusals.get(address) != reason:
            self._refusals[address] = reason
            logger.warning("seed %s:%d: %s", *address, reason)


def _address_of(node: NodeInfo) -> Address:
    return node.host, node.transport_port


def _describe_error(error: Exception) -> str:
    """Return the operating system's message for a connection error, which trio wraps after trying all addresses of a
    host.
    """
    cause = error.__cause__
    if isinstance(cause, BaseExceptionGroup) and cause.exceptions:
        cause = cause.exceptions[0]
    said = cause if isinstance(cause, OSError) else error
    return os.strerror(said.errno) if isinstance(said, OSError) and said.errno else str(said) or type(said).__name__
