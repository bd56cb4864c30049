"""Chooses the nodes that read the files of a COPY FROM, and combines their results.

Files in buckets are divided among all data nodes. Other files are read by the handler node, unless ``node_filters``
selects nodes: each machine then reads its own files or, with ``shared``, its share of them. Every reader runs the
statement as a job with the same id, so KILL reaches all of them.
"""

from __future__ import annotations

import contextlib
import math
from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec
import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import OutcomeUnknown, PeerUnavailable, RequestTimeout, UnsupportedFeature
from cratepy.execution.column_values import evaluate_constants
from cratepy.execution.distributed.messages import KILL, Killed, KillJobs
from cratepy.execution.results import Result
from cratepy.model.cluster.machines import get_machine_id
from cratepy.model.plan.plans import CompiledStatement, CopyFromPlan, StatementContext

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService

_READ_SHARE: Final = "copy.read"


class _Share(msgspec.Struct, frozen=True):
    """A request that a node execute its portion of a COPY FROM."""

    statement: CompiledStatement
    context: StatementContext


class _Report(msgspec.Struct, frozen=True):
    """One node's result of a COPY FROM: its row count, RETURN SUMMARY rows and warnings."""

    rowcount: int
    summary: list[tuple[Any, ...]]
    warnings: tuple[str, ...]


class DistributedCopy:
    """Distributes a COPY FROM over its reader nodes.

    ``copy`` imports files within the running job. ``execute`` starts a new job for a share that another node has sent.
    """

    def __init__(
        self,
        cluster: ClusterService,
        *,
        copy: Callable[[CopyFromPlan, StatementContext], Awaitable[Result]],
        execute: Callable[[CompiledStatement, StatementContext], Awaitable[Result]],
    ) -> None:
        self._cluster, self._copy, self._execute = cluster, copy, execute

    def register(self) -> None:
        """Register the request handler that executes this node's portion of another node's COPY FROM."""
        self._cluster.transport.register(_READ_SHARE, _Share, self._on_share)

    async def copy_from(self, plan: CopyFromPlan, compiled: CompiledStatement, context: StatementContext) -> Result:
        """Run a COPY FROM on each of its reader nodes, and combine their row counts, summaries and warnings.

        The readers are the nodes that the plan names, or all data nodes if every URI is in S3 or Azure storage.
        Otherwise, in a transaction, or if the plan is already one node's share, it runs on this node alone.
        """
        from cratepy.execution.external.files.options import parse_copy_options

        (uris,), options = evaluate_constants((plan.uris,), context), parse_copy_options(plan.options, plan.format)
        is_in_buckets = all(
            str(uri).startswith(("s3://", "az://")) for uri in (uris if isinstance(uris, list) else [uris])
        )
        if context.transaction_id and set(plan.nodes or ()) - {self._cluster.node_id}:
            raise UnsupportedFeature("COPY FROM the files of other nodes needs SET transactions = off")
        if context.transaction_id or plan.share is not None or not (plan.nodes or is_in_buckets):
            return await self._copy(plan, context)
        nodes = (plan.nodes or [node.id for node in self._cluster.state.nodes.values() if node.is_data])[
            : options.readers_max
        ]
        is_shared = is_in_buckets if options.is_shared is None else options.is_shared
        reports: list[_Report] = []

        async def read(node_id: str, node_plan: CopyFromPlan) -> None:
            if node_id == self._cluster.node_id:
                reports.append(_report(await self._copy(node_plan, context)))
            else:
                share = _Share(replace(compiled, plan=node_plan, may_recompile=False), context.for_other_node())
                reports.append(await self._run_on_node(node_id, share))

        async with trio.open_nursery() as nursery:
            for readers in [nodes] if is_shared else self._group_by_machine(nodes):
                for number, node_id in enumerate(readers):
                    nursery.start_soon(read, node_id, replace(plan, share=(number, len(readers)), waits=True))
        warnings = tuple(warning for report in reports for warning in report.warnings)
        if plan.returns_summary:
            summary = [row for report in reports for row in report.summary]
            return Result(columns=compiled.columns, rows=summary, warnings=warnings)
        return Result(rowcount=sum(report.rowcount for report in reports), warnings=warnings)

    def _group_by_machine(self, node_ids: Sequence[str]) -> list[Sequence[str]]:
        """Group the readers that see the same local files, and so have to divide them."""
        nodes = self._cluster.state.nodes
        groups: dict[str, list[str]] = {}
        for node_id in node_ids:
            groups.setdefault(get_machine_id(nodes[node_id]) if node_id in nodes else node_id, []).append(node_id)
        return list(groups.values())

    async def _run_on_node(self, node_id: str, share: _Share) -> _Report:
        """Make another node import its share of the files, and return its report.

        Cancelling this kills the remote job.
        """
        transport = self._cluster.transport
        try:
            return await transport.request(node_id, _READ_SHARE, share, reply_type=_Report, timeout_s=math.inf)
        except PeerUnavailable as error:
            raise OutcomeUnknown(f"COPY FROM has lost node {node_id}; some rows of its files may be written") from error
        except trio.Cancelled:
            kill = KillJobs(job_id=share.context.job_id, user=share.context.user, except_job_id="")
            with trio.CancelScope(shield=True), contextlib.suppress(PeerUnavailable, RequestTimeout):
                await transport.request(node_id, KILL, kill, reply_type=Killed, timeout_s=limits.JOB_MESSAGE_TIMEOUT_S)
            raise

    async def _on_share(self, _source: str, share: _Share) -> _Report:
        """Execute this node's portion of a COPY FROM and return its result."""
        return _report(await self._execute(share.statement, share.context))


def _report(result: Result) -> _Report:
    """Convert the result of a local COPY FROM to the reply for the handler node."""
    return _Report(result.rowcount, result.rows or [], result.warnings)
