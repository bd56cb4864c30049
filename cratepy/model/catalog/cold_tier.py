"""Defines what a partition records while its rows are in a repository, or on their way there or back.

::

    local ─► uploading ─► cold ─► downloading ─► replicating ─► local
                                        ▲───────────────┘ a shard is lost before it has replicas

The partition refuses writes in all four phases. For the protocol, see
docs/architecture/lifecycle.md#cold-partitions.
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec

ColdPhase = Literal["uploading", "cold", "downloading", "replicating"]

CACHE_SIZE: Final = "cluster.cold.cache_size"
COPY_CHECK_INTERVAL: Final = "cluster.cold.copy_check_interval"
SCRUB_INTERVAL: Final = "cluster.cold.scrub_interval"
INGEST_COLD_REPOSITORY: Final = "ingest.cold_repository"


class ColdTier(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """The files of a partition in a repository, and the progress of its move."""

    repository: str
    #: Names the folder of the files. Every move to a repository has a new one.
    id: str
    #: The name under which this partition uses them. It is ``id`` unless the partition was restored or copied.
    holder: str
    phase: ColdPhase
    #: The encoded manifest of each shard, or nothing while it is not uploaded. Once set, it never changes.
    manifests: tuple[bytes, ...]
    #: The size of the uploaded files.
    size_bytes: int = 0
    #: While downloading, the allocation id of the copy that has each shard's files on its disk.
    downloaded: tuple[str, ...] = ()
    #: When the latest move began, and why it does not get on.
    since_ms: int = 0
    problem: str = ""
    #: The names of the files that are known to be damaged or missing in the repository, up to a limit.
    damaged: tuple[str, ...] = ()
    #: When a scrub has last read all files, or 0.
    scrubbed_ms: int = 0

    @property
    def is_remote(self) -> bool:
        """True if each shard has a single copy, which any node can make from the manifest."""
        return self.phase in ("cold", "downloading")


class ColdRelease(msgspec.Struct, frozen=True, gc=False):
    """Cold files that a partition no longer uses, which the master still has to tell their repository."""

    #: The name of the repository, or the key of a :class:`FormerRepository`.
    repository: str
    id: str
    #: The encoded manifests of the uploaded shards, if this partition has uploaded them.
    manifests: tuple[bytes, ...] = ()
    #: True once an attempt to delete the files has failed.
    is_stalled: bool = False


class FormerRepository(msgspec.Struct, frozen=True, gc=False):
    """A repository that was dropped, made read-only or given another location before its deletions were done."""

    name: str
    identity: str
    #: Tells it from a mirror, which has the same identity (:attr:`Repository.place`). Empty means any place.
    place: str = ""


class ColdOwner(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A cluster's identity among the users of a repository's cold files (:mod:`cratepy.shards.cold.copy_checks`)."""

    #: Names the object that has the stamps. A cluster that finds a copy of itself takes a new one.
    id: str
    #: The number of the last stamp of each recent master, oldest first.
    stamps: dict[str, int] = {}
    #: True from a change of the id until the repository knows the new holders.
    has_new_holders: bool = False
    #: The latest term whose master has found that no copy of the cluster uses this id.
    confirmed_term: int = 0
    #: Where the nodes' data directories were at the last such check (:mod:`cratepy.cluster.state.location`), and the
    #: interval of the checks at that time.
    locations: tuple[str, ...] = ()
    interval_ms: int = 0
    #: The ids that this cluster has left to another one. Files stay for that cluster until it drops them too, or until
    #: an operator declares it lost.
    predecessors: tuple[str, ...] = ()
