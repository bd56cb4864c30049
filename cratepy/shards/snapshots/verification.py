"""Verifies that all nodes can use a repository before it is added to the cluster state.

The handler node writes a test object, and all nodes read it as a restore would. A directory that is not shared between
the nodes, or a server that sends the wrong part of an object, is thus detected now and not after a disaster.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec
import trio

from cratepy import limits
from cratepy.errors import (
    CrateError,
    PeerUnavailable,
    RepositoryFailed,
    RepositoryUnverified,
    RequestTimeout,
    StoreUnavailable,
)
from cratepy.model.cluster.repositories import Repository
from cratepy.runtime.clock import Clock
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.storage.repository.claims import CLAIMS
from cratepy.storage.repository.object_store import ObjectMissing, ObjectStore

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

#: How long nodes may take to say whether they can use a new repository.
REPOSITORY_VERIFY_S: Final = 60.0

VERIFY_ACTION = "repository/verify"
_PROOF = b"proof"


class VerifyRepository(msgspec.Struct, frozen=True):
    """A request to check access to a repository.

    ``proof`` names the test object to find, and is empty for a read-only repository.
    """

    repository: Repository
    proof: str


class RepositoryVerifier:
    """Verifies repositories, and handles the verification requests of other nodes."""

    def __init__(self, *, cluster: ClusterService, repositories: Repositories, clock: Clock) -> None:
        self._cluster = cluster
        self._repositories = repositories
        self._clock = clock

    def register(self) -> None:
        """Register the transport handler for repository verification requests."""
        self._cluster.transport.register(VERIFY_ACTION, VerifyRepository, self._on_verify)

    async def verify(self, repository: Repository) -> None:
        """Raise RepositoryFailed if this node cannot use the repository, or RepositoryUnverified if
        other nodes cannot.
        """
        proof = "" if repository.is_read_only else f"{CLAIMS}/proof-{self._clock.new_id()}"
        request = VerifyRepository(repository, proof)
        if proof:
            await self._repositories.run_in_thread(self._write_test_object, repository, proof)
        try:
            await self._repositories.run_in_thread(self._check_access, request)
            await self._verify_on_other_nodes(request)
        finally:
            if proof:
                with trio.CancelScope(shield=True):
                    await self._repositories.run_in_thread(self._delete_test_object, repository, proof)

    async def verify_shared(self, repository: Repository, name: str) -> None:
        """Raise RepositoryUnverified unless the other nodes can read a small object that this node has written."""
        await self._verify_on_other_nodes(VerifyRepository(repository, name))

    def _write_test_object(self, repository: Repository, proof: str) -> None:
        """Write a test object under the key ``proof``."""
        self._repositories.open(repository).store.put(proof, [_PROOF], len(_PROOF))

    def _delete_test_object(self, repository: Repository, proof: str) -> None:
        """Delete the test object named ``proof`` from the repository."""
        self._repositories.open(repository).store.delete([proof])

    async def _verify_on_other_nodes(self, request: VerifyRepository) -> None:
        """Ask the other data and master-eligible nodes to check access. Raise RepositoryUnverified if any fails."""
        problems: dict[str, str] = {}

        async def ask(node_id: str, name: str) -> None:
            try:
                await self._cluster.transport.request(node_id, VERIFY_ACTION, request, timeout_s=REPOSITORY_VERIFY_S)
            except CrateError as error:
                problems[name] = error.message
            except PeerUnavailable, RequestTimeout:
                problems[name] = "it does not answer"

        async with trio.open_nursery() as nursery:
            for node_id, node in self._cluster.state.nodes.items():
                if node_id != self._cluster.node_id and (node.is_data or node.is_master_eligible):
                    nursery.start_soon(ask, node_id, node.name)
        if problems:
            details = "; ".join(f"[{name}]: {problem}" for name, problem in sorted(problems.items()))
            raise RepositoryUnverified(f"[{request.repository.name}] is not accessible on other nodes: {details}")

    async def _on_verify(self, _source: str, request: VerifyRepository) -> None:
        """Check this node's access to the repository at another node's request."""
        await self._repositories.run_in_thread(self._check_access, request)

    def _check_access(self, request: VerifyRepository) -> None:
        """Raise a CrateError unless this node can read the test object, or a head if the repository is read-only."""
        library = self._repositories.open(request.repository)
        for name in [request.proof] if request.proof else library.head_keys()[:1]:
            try:
                _check_range_read(request.repository, library.store, name)
            except ObjectMissing:
                if request.proof:
                    raise RepositoryUnverified(
                        "it does not see what was just written there: the location has to be the same place on "
                        "all nodes"
                    ) from None


def _check_range_read(repository: Repository, store: ObjectStore, name: str) -> None:
    """Raise RepositoryFailed unless the store returns the right bytes for a part of an object."""
    whole = store.get(name, bytes_max=limits.SNAPSHOT_HEAD_BYTES_MAX)
    problem = f"[{repository.name}] cannot be restored from, because it does not answer a read of a part of a file"
    try:
        part = b"".join(store.pieces(name, len(whole), start=1))
    except StoreUnavailable:
        raise
    except RepositoryFailed as error:
        raise RepositoryFailed(f"{problem}: {error.message}") from error
    if part != whole[1:]:
        raise RepositoryFailed(f"{problem} with the right bytes")
