"""Runs this node's share of a COPY FROM. The file readers are loaded on first use; most nodes never need them."""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

from cratepy.cluster.service import ClusterService
from cratepy.execution.external.files.chunk_messages import IMPORT_CHUNK, ChunkReply, ImportChunk
from cratepy.execution.external.files.progress import CopyProgress
from cratepy.execution.external.files.turns import Turns
from cratepy.execution.results import Result
from cratepy.execution.writes.block_writer import BlockWriter
from cratepy.model.plan.plans import CopyFromPlan, StatementContext
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.runtime.tasks import run_in_thread

if TYPE_CHECKING:
    from cratepy.execution.external.files.copy_from import CopyFromExecutor


class LocalCopy:
    """A `CopyFromExecutor` that is built by the first COPY FROM."""

    def __init__(self, *, cluster: ClusterService, blocks: BlockWriter, outside: ExternalAccessPolicy) -> None:
        self._cluster = cluster
        self._blocks = blocks
        self._outside = outside
        self._executor: CopyFromExecutor | None = None
        self.turns = Turns(cluster)

    def register(self) -> None:
        """Register the handlers with which this node helps to import the files that another one reads."""
        self.turns.register()
        self._cluster.transport.register(IMPORT_CHUNK, ImportChunk, self._on_chunk)

    async def copy_from(self, plan: CopyFromPlan, context: StatementContext) -> Result:
        """Execute COPY FROM for this node's share of the files, and return the row count or the summary."""
        return await self._load().copy_from(plan, context)

    async def _on_chunk(self, _source: str, request: ImportChunk) -> ChunkReply:
        if self._executor is None:
            await run_in_thread(importlib.import_module, "cratepy.execution.external.files.copy_from")
        return ChunkReply(await self._load().import_chunk(request))

    def _load(self) -> CopyFromExecutor:
        if self._executor is None:
            from cratepy.execution.external.files.copy_from import CopyFromExecutor

            self._executor = CopyFromExecutor(
                cluster=self._cluster, blocks=self._blocks, outside=self._outside, turns=self.turns
            )
        return self._executor

    def progress(self, job_id: str) -> CopyProgress | None:
        """Return the progress of a running COPY FROM, or None if the job is not one."""
        return None if self._executor is None else self._executor.progress(job_id)
