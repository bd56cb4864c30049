"""Opens object stores under an access policy."""

from __future__ import annotations

from typing import Any

from cratepy.model.cluster.repositories import Repository
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.shards.snapshots.locations import NO_LOCATIONS
from cratepy.shards.snapshots.repositories import Repositories
from cratepy.storage.repository.remote import RemoteStore
from tests.fake_clock import FakeClock


def open_store(repository: Repository, outside: ExternalAccessPolicy | None = None) -> RemoteStore:
    cluster: Any = None
    repositories = Repositories(
        cluster=cluster, clock=FakeClock(), places=NO_LOCATIONS, outside=outside or ExternalAccessPolicy()
    )
    return repositories._open_remote(repository)
