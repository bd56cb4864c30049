"""Measures the 22 TPC-H queries at scale factor 1, with declared keys and prices as doubles in every engine."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet

from benchmarks import engines
from benchmarks.common import Claim, cratepy_node
from harness.processes import Node

DATA = Path(".demo/tpch").resolve()
KEYS = {
    "region": "r_regionkey", "nation": "n_nationkey", "supplier": "s_suppkey", "customer": "c_custkey",
    "part": "p_partkey", "partsupp": "ps_partkey, ps_suppkey", "orders": "o_orderkey",
    "lineitem": "l_orderkey, l_linenumber",
}  # fmt: skip
_TYPES = {"int32": "int", "int64": "bigint", "double": "double", "date32[day]": "date"}
_TEXTS = """import duckdb, glob, json
duckdb.sql("SET enable_progress_bar = false")
duckdb.sql(f"LOAD '{glob.glob('**/tpch.duckdb_extension', recursive=True)[0]}'")
print(json.dumps({f"Q{number}": text for number, text in duckdb.sql("FROM tpch_queries()").fetchall()}))"""


def run() -> list[Claim]:
    with cratepy_node() as node:
        load(node)
        times = engines.time_queries(engines.cratepy(node), [engines.duckdb, engines.datafusion], files(), queries())
    return engines.totals("TPC-H", times, aim=1.2, worst_aim=2)


def queries() -> dict[str, str]:
    texts = json.loads(subprocess.check_output([sys.executable, "-c", _TEXTS], cwd=".drivers/tpch"))
    # Sums of doubles depend on their order, so two of them are not compared for equality.
    texts["Q15"] = texts["Q15"].replace("total_revenue = (", "total_revenue + 0.001 > (")
    return texts


def files(factor: float = 1) -> dict[str, Path]:
    """Return the Parquet file of each table at a scale factor. They are generated once."""
    directory = DATA if factor == 1 else DATA.with_name(f"tpch-{factor:g}")
    found = {name: directory / f"{name}.parquet" for name in KEYS}
    if not (directory / "complete").exists():
        generator = engines.PEERS / "bin/tpchgen-cli"
        subprocess.run([generator, "parquet", "-s", f"{factor:g}", "--output-dir", directory], check=True)
        for file in found.values():
            table = pa.parquet.read_table(file)
            fields = [
                field.with_type(pa.float64()) if pa.types.is_decimal(field.type) else field for field in table.schema
            ]
            pa.parquet.write_table(table.cast(pa.schema(fields)), file)
        (directory / "complete").touch()
    return found


def define_columns(schema: pa.Schema) -> str:
    return ", ".join(f"{field.name} {_TYPES.get(str(field.type), 'text')}" for field in schema)


def load(node: Node, factor: float = 1, *, has_keys: bool = True, shards: int = 4) -> None:
    for name, file in files(factor).items():
        columns = define_columns(pa.parquet.read_schema(file))
        key = f", PRIMARY KEY ({KEYS[name]})" if has_keys else ""
        node.sql(f"CREATE TABLE {name} ({columns}{key}) CLUSTERED INTO {shards} SHARDS WITH (number_of_replicas = 0)")
        node.sql(f"COPY {name} FROM '{file}'", timeout_s=900)
        node.sql(f"OPTIMIZE TABLE {name}", timeout_s=900)
