"""Tests which modules a node imports at startup, and which it has imported by the time it is ready."""

from __future__ import annotations

import subprocess
import sys

#: Modules that are imported on first use. Together they cost a second of CPU and 100 MiB, and startup should take less
#: than a second.
HEAVY = {
    "asyncio": "streams of the engine",
    "blake3": "the function blake3",
    "cryptography": "cluster.secret",
    "datafusion": "queries that the engine runs",
    "h2": "gRPC",
    "dns": "discovery by SRV records",
    "google.protobuf": "data from Prometheus and OpenTelemetry",
    "html.entities": "the analyzer that strips HTML",
    "http.client": "tokens",
    "pyarrow.compute": "tables",
    "pyarrow.csv": "COPY FROM",
    "pyarrow.json": "objects",
    "pyarrow.parquet": "COPY FROM",
    "shapely": "within and intersects",
    "sqlglot.parser": "nothing",
    "yaml": "crate.yml",
}


def output_of(script: str) -> str:
    return subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout


def test_a_start_loads_nothing_that_only_some_nodes_need() -> None:
    loaded = output_of("import sys, cratepy.server.cli, cratepy.server.node\nprint(*sys.modules)").split()
    assert "cratepy.server.node" in loaded
    assert sorted(HEAVY.keys() & loaded) == []


def test_a_compiler_that_has_compiled_once_loads_nothing_for_other_statements() -> None:
    """A node compiles one statement before it is ready, so that its first client does not wait for imports."""
    script = """
import sys, cratepy.server.cli, cratepy.server.node
from cratepy.execution.engine.constants import fold
from cratepy.model.cluster.state import ClusterState
from cratepy.sql.compiler import compile_text
from cratepy.sql.session_view import SessionView

def compile(text):
    compile_text(text, parameter_types=(), session=SessionView(), state=ClusterState(cluster_name="c"), handler_id="n",
        fold=fold, new_id=lambda: "u", estimates={})

compile("SELECT count(*) FROM sys.nodes")
before = set(sys.modules)
compile("SELECT 1")
compile("CREATE TABLE t (a INTEGER PRIMARY KEY, b TEXT, o OBJECT(DYNAMIC)) CLUSTERED INTO 4 SHARDS")
compile("SELECT name, upper(name) || 'x' FROM sys.nodes WHERE id = 'a' ORDER BY 1 LIMIT 3")
compile("SHOW TABLES")
print(*(set(sys.modules) - before))
"""
    assert output_of(script).split() == []


def test_the_library_of_a_function_is_imported_off_the_event_loop() -> None:
    script = """
import sys
from cratepy.functions.registry import resolve
from cratepy.types.data_types import GEO_SHAPE
from cratepy.resources.work_budget import NeedsWorkerThread, WorkBudget, budget_for_compiling

for budget in (WorkBudget(), budget_for_compiling(), WorkBudget()):
    try:
        budget.run(lambda: resolve("intersects", (GEO_SHAPE, GEO_SHAPE)))
    except NeedsWorkerThread:
        print("deferred")
    print("shapely" in sys.modules)
"""
    assert output_of(script).split() == ["deferred", "False", "True", "True"]


def test_a_prepared_engine_loads_nothing_for_its_first_fragment() -> None:
    script = """
import sys, tempfile, trio
from pathlib import Path
from cratepy.execution.engine.engine import Engine
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.types.arrow import arrow_schema, to_arrow
from cratepy.model.plan.expressions import Aggregate, Column, Literal
from cratepy.model.plan.plans import StatementContext
from cratepy.model.plan.relations import Aggregation, ExchangeInput, Item, OutputColumn
from cratepy.types.data_types import BIGINT
import pyarrow as pa

columns = (OutputColumn(1, "n", BIGINT),)
batch = pa.RecordBatch.from_arrays([to_arrow([1, 2, 3], BIGINT)], schema=arrow_schema(columns))
given = FragmentInput(columns, [[batch]])
total = Item(2, "m", Aggregate("max", (Column(1, "n", BIGINT),), BIGINT))
context = StatementContext(job_id="j", handler_id="n", user="crate", text="", now_ms=0)
engine = Engine(memory_bytes=2**26, spill_path=Path(tempfile.mkdtemp()), partitions=2)
engine.prepare()
before = set(sys.modules)
(batch,) = trio.run(engine.run_small, Aggregation(ExchangeInput(0, columns), (), (total,)), [given], context)
assert batch.to_pylist() == [{"c2": 3}]
assert "datafusion" in before
print(*(m for m in set(sys.modules) - before if not m.startswith("trio.")))
"""
    assert output_of(script).split() == []
