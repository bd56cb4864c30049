"""Defines the control messages between the nodes that work on a statement.

All are msgspec Structs for ``Transport.request``; rows travel in streams (see ``exchange``). A statement has one job
id, and one **execution** for each QueryPlan in it (a subquery, the query of an INSERT, a retry after stale routing), so
the streams of different attempts cannot be confused. The messages spell an execution ``Run``, and its id ``run_id``.

  ================  ==============  ================================================================
  ``job/start``     handler → node  run your phases of this plan; Started says whether the node can
  ``job/fragment``  handler → node  run the first phase of this short query; Collected has its rows
  ``job/collect``   handler → node  the same with the whole plan, to or from an earlier version
  ``job/failed``    node → handler  a phase failed on this node; the first error wins
  ``job/paths``     node → handler  the access paths that a phase took or declined on this node
  ``job/cancel``    handler → node  stop the execution and forget it
  ``job/status``    handler → node  report whether the execution has failed on your node
  ``job/kill``      node → all      KILL: stop the statements for which you are the handler
  ================  ==============  ================================================================
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.model.plan.plans import Phase, StatementContext
from cratepy.model.settings.access_paths import PathNotes
from cratepy.support.decoders import make_msgpack_decoder

START: Final = "job/start"
FRAGMENT: Final = "job/fragment"
COLLECT: Final = "job/collect"
FAILED: Final = "job/failed"
PATHS: Final = "job/paths"
CANCEL: Final = "job/cancel"
STATUS: Final = "job/status"
KILL: Final = "job/kill"


class PlacedWrite(msgspec.Struct, frozen=True, kw_only=True):
    """The write in which a phase may end (:mod:`cratepy.execution.distributed.placed_writes`)."""

    phase: int
    #: The indexes of the phase's columns that are the result of the query.
    columns: tuple[int, ...]
    #: The encoded plan of the INSERT, UPDATE or DELETE.
    plan: bytes
    #: For CREATE TABLE AS, the uuid of its table.
    filled_table: str


class RunPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The phases and context of a query execution. They are the same for every node, so they are encoded once."""

    phases: tuple[Phase, ...]
    context: StatementContext
    #: True if all participating nodes partition strings by the engine's hash and exchange the sort keys of a top-k
    #: phase. Earlier versions do neither.
    engine_hash_and_top_k: bool = msgspec.field(default=False, name="has_current_nodes")
    #: True if all participating nodes partition by 32-bit hashes and exchange the summaries that the plan asks for.
    has_key_summaries: bool = False
    #: True if all participating nodes answer ``job/collect``.
    has_small_queries: bool = False
    #: True if all participating nodes exchange samples of the sort keys of a deep page.
    has_page_samples: bool = False
    #: See :attr:`QueryPlan.snapshots`.
    snapshots: dict[str, int] = {}
    write: PlacedWrite | None = None


class StartRun(msgspec.Struct, frozen=True, kw_only=True):
    """Asks a node to run its phases of a query.

    ``plan`` is a :class:`RunPlan` in msgpack. ``state_version`` is the version of the cluster state used for planning;
    the node waits until it has applied that version before it looks up its shards.
    """

    run_id: str
    plan: bytes
    state_version: int
    #: True if the handler node understands ``job/paths``.
    wants_paths: bool = False


class RunFragment(msgspec.Struct, frozen=True, kw_only=True):
    """Asks a node for its rows of the first phase of a short query.

    ``plan`` has only that phase, with the node's own shards and without its operators. Those are in ``relation``, whose
    bytes are the same in every execution of a plan (:mod:`cratepy.execution.distributed.kept_fragments`).
    """

    run_id: str
    state_version: int
    plan: RunPlan
    relation: bytes


class Started(msgspec.Struct, frozen=True):
    """The reply to StartRun. ``missing`` lists the requested shards (``table_uuid/shard``) that the node lacks; if
    there are any, nothing was started.
    """

    missing: tuple[str, ...] = ()


class Collected(msgspec.Struct, frozen=True):
    """A node's rows of a short query as an Arrow IPC stream, or None if the query must run with streams."""

    rows: bytes | None
    path_notes: PathNotes = {}
    warnings: list[str] = []
    rows_read: int = 0


class PathsTried(msgspec.Struct, frozen=True):
    """Notifies the handler node of the access paths that another node took or declined for a job."""

    job_id: str
    path_notes: PathNotes
    #: The warnings that have arisen on that node. A handler of an earlier version ignores them.
    warnings: tuple[str, ...] = ()
    #: The rows that it has read since its last such message. That handler ignores them too.
    rows_read: int = 0


class RunFailed(msgspec.Struct, frozen=True, kw_only=True):
    """Notifies the handler node that a query failed on another node.

    ``name`` and ``message`` come from ``errors.error_to_wire``.
    """

    run_id: str
    name: str
    message: str


class CancelRun(msgspec.Struct, frozen=True):
    """A request to stop a node's phases of one query execution."""

    run_id: str


class RunStatus(msgspec.Struct, frozen=True):
    """Asks a node whether a query has failed there.

    The handler node polls, because a node that cannot reach it cannot report a failure.
    """

    run_id: str


class RunOutcome(msgspec.Struct, frozen=True):
    """The reply to RunStatus. ``failure`` is the name and message of the query's error on that node, or None if it has
    not failed.
    """

    failure: tuple[str, str] | None = None


class KillJobs(msgspec.Struct, frozen=True, kw_only=True):
    """Asks a node to kill a job, or all jobs if ``job_id`` is None.

    ``except_job_id`` is the KILL statement's own job.
    """

    job_id: str | None
    user: str
    except_job_id: str


class Killed(msgspec.Struct, frozen=True):
    """The reply to a KILL request: the number of jobs that the node killed."""

    count: int
    #: True if the job that was named runs on the node, and the user may not stop it.
    is_refused: bool = False


def encode_plan(plan: RunPlan) -> bytes:
    return _ENCODER.encode(plan)


def decode_plan(data: bytes) -> RunPlan:
    return _DECODER.decode(data)


_ENCODER: Final = msgspec.msgpack.Encoder()
_DECODER: Final = make_msgpack_decoder(RunPlan)
