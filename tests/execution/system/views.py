"""The view of a sample node, for the tests of system tables."""

from __future__ import annotations

from cratepy.execution.local_view import JobEntry, JobLogEntry, OperationEntry, SessionEntry
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.schema import (
    CheckConstraint,
    ColumnDefinition,
    TableDefinition,
    ViewDefinition,
)
from cratepy.model.cluster.state import ClusterState, Coordination, NodeInfo, ShardCopy, ShardRouting, TableState
from cratepy.types.data_types import BIGINT, INTEGER, TEXT, Field, numeric, object_of, varchar
from tests.execution.local_views import make_local_view

TABLE = TableDefinition(
    name=RelationName("doc", "t"),
    uuid="u1",
    oid=16_384,
    columns=(
        ColumnDefinition(oid=1, name="id", type=INTEGER, is_nullable=False),
        ColumnDefinition(oid=2, name="name", type=varchar(10), default_sql="'x'"),
        ColumnDefinition(oid=3, name="price", type=numeric(10, 2), is_nullable=False),
        ColumnDefinition(
            oid=4, name="o", type=object_of((Field("a", TEXT), Field("b", object_of((Field("c", BIGINT),)))))
        ),
    ),
    primary_key=("id",),
    shards=2,
    routing_shards=2,
    replicas="0-1",
    checks=(CheckConstraint("positive", "price > 0"),),
    settings={"refresh_interval": 500},
)
NODE = NodeInfo(
    id="n1", name="node-1", ephemeral_id="e", host="127.0.0.1", transport_port=4300, http_port=4200, psql_port=5432
)
STATE = ClusterState(
    version=7,
    master_id="n1",
    nodes={"n1": NODE},
    coordination=Coordination(term=1, committed_config=("n1",), accepted_config=("n1",), cluster_uuid="uuid"),
    tables={
        "u1": TableState(
            TABLE,
            tuple(
                ShardRouting(
                    shard=shard,
                    primary_term=1,
                    in_sync=(f"a{shard}",),
                    copies=(ShardCopy(allocation_id=f"a{shard}", node_id="n1", is_primary=True, state="started"),),
                )
                for shard in range(2)
            ),
        )
    },
    views={"doc.v": ViewDefinition(RelationName("doc", "v"), 16_385, "SELECT 1", "crate")},
)
JOB = JobEntry(id="j", username="crate", statement="SELECT 1", started_ms=1, session_id=2, classification="SELECT")
LOCAL = make_local_view(
    node_id="n1",
    state=STATE,
    jobs=lambda: [JOB],
    jobs_log=lambda: [JobLogEntry(job=JOB, ended_ms=5, error=None, duration_ms=4.0, rowcount=1)],
    operations=lambda: [OperationEntry(id="0", job_id="j", name="collect", started_ms=1, used_bytes=0)],
    operations_log=list,
    shards=list,
    sessions=lambda: [
        SessionEntry(
            id=2,
            username="crate",
            protocol="http",
            client_address="127.0.0.1",
            started_ms=1,
            last_statement="",
            is_ssl=False,
        )
    ],
)
