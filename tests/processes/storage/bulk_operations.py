"""Provides tables of large rows, and the bulk operations whose memory ``test_bulk_memory.py`` measures."""

import contextlib
import shutil
from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from cratepy.limits import MIB
from harness.processes import SqlError, peak_memory_mib, polls

TIMEOUT_S = 1_800


@dataclass(frozen=True)
class Shape:
    """The columns that a table has beside ``id`` and ``n``. The first one is called ``body``."""

    columns: str
    row_bytes: int
    make_columns: Callable[[np.ndarray], dict[str, pa.Array]]
    #: An expression that recovers a row's id from its large values.
    stored_id: str


def make_texts(ids, length):
    return pa.array([f"{number:09} " * (length // 10) for number in ids.tolist()])


def make_objects(ids):
    return {"body": pa.StructArray.from_arrays([make_texts(ids, 500)] * 40, [f"k{key}" for key in range(40)])}


def make_vectors(ids):
    elements = np.tile(np.arange(2_048, dtype=np.float32), len(ids))
    elements[::2_048] = ids
    return {"body": pa.ListArray.from_arrays(np.arange(len(ids) + 1, dtype=np.int32) * 2_048, elements)}


def make_numbers(ids, count):
    return {name: pa.array(ids * factor) for factor, name in enumerate(WIDE_NAMES[:count], 1)}


WIDE_NAMES = ["body", *(f"c{number}" for number in range(899))]
WIDE = ", ".join(f"{name} bigint" for name in WIDE_NAMES)
SHAPES = {
    "texts": Shape("body text", 50_000, lambda ids: {"body": make_texts(ids, 50_000)}, "left(body, 9)::bigint"),
    "documents": Shape("body text", 5 * MIB, lambda ids: {"body": make_texts(ids, 5 * MIB)}, "left(body, 9)::bigint"),
    "objects": Shape("body object", 20_000, make_objects, "left(body['k39'], 9)::bigint"),
    "vectors": Shape(
        "body float_vector(2048)",
        8_192,
        make_vectors,
        f"round(sqrt(1 / vector_similarity(body, {list(range(2_048))}) - 1))",
    ),
    "columns": Shape(WIDE, 7_200, lambda ids: make_numbers(ids, 900), "c898 / 900"),
    "sparse": Shape(WIDE, 7_200, lambda ids: make_numbers(ids, 1), "body"),
}


class BulkTable:
    """The table ``t`` in a cluster. Each public method is an operation, and checks the rows that it leaves."""

    def __init__(self, cluster, shape, *, size_mib):
        self._cluster, self._shape, self._directory = cluster, shape, cluster.directory
        self._rows = size_mib * MIB // shape.row_bytes
        self._updates = 0

    def load(self):
        path, step = self._directory / "rows.parquet", 16 * MIB // self._shape.row_bytes
        with pq.ParquetWriter(path, self._make_rows(0, 1).schema, use_dictionary=False) as writer:
            for first in range(0, self._rows, step):
                writer.write_table(self._make_rows(first, min(first + step, self._rows)))
        self._create("t")
        self._sql(f"COPY t FROM '{path}'")
        path.unlink()
        self._check("t")

    def insert(self):
        with self._fill_copy():
            names = self._make_rows(0, 1).column_names
            statement = f"INSERT INTO copied ({', '.join(names)}) VALUES ({', '.join('?' * len(names))})"
            step = max(MIB // self._make_rows(0, 1).nbytes, 1)
            for first in range(0, self._rows, step):
                rows = self._make_rows(first, min(first + step, self._rows)).to_pydict().values()
                self._sql(statement, bulk_args=list(zip(*rows, strict=True)))

    def merge(self):
        self._sql("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
        assert self._sql("SELECT count(*) FROM sys.segments WHERE table_name = 't'") == [[1]]
        self._check("t")

    def sort(self):
        self._sql("ALTER TABLE t SET (sort_key = 'n, id')")
        self.merge()

    def query(self):
        for statement, expected in [
            ("SELECT count(DISTINCT body) FROM t", self._rows),
            (f"SELECT * FROM t ORDER BY -id LIMIT 1 OFFSET {self._rows - 1}", 0),
        ]:
            try:
                assert self._sql(statement)[0][0] == expected
            except SqlError as error:
                if not error.message.startswith("CircuitBreaking"):
                    raise

    def update(self):
        self._sql("UPDATE t SET n = n + 1")
        self._updates += 1
        self._check("t")

    def insert_query(self):
        with self._fill_copy():
            self._sql("INSERT INTO copied SELECT * FROM t")

    def export_json(self):
        self._export("")

    def export_parquet(self):
        self._export("WITH (format = 'parquet')")

    def import_foreign(self):
        options = f"host '127.0.0.1', port '{self._cluster.nodes[-1].psql_port}', dbname 'doc'"
        self._sql(f"CREATE SERVER other FOREIGN DATA WRAPPER postgres_fdw OPTIONS ({options})")
        columns = f"id bigint, n int, {self._shape.columns}"
        self._sql(f"CREATE FOREIGN TABLE far ({columns}) SERVER other OPTIONS (schema_name 'doc', table_name 't')")
        with self._fill_copy():
            self._sql("INSERT INTO copied SELECT * FROM far")

    def rewrite(self):
        self._sql("ALTER TABLE t ALTER COLUMN n TYPE text")
        self._check("t")

    def resize(self):
        self._sql("ALTER TABLE t SET (number_of_shards = 2)")
        assert self._sql("SELECT count(DISTINCT id) FROM sys.shards WHERE table_name = 't'") == [[2]]
        self._check("t")

    def recover(self):
        """Wait for the nodes to replay their translogs. ``measure`` has killed and started them."""
        for node in self._cluster.nodes:
            assert any(node.is_ready() for _ in polls(TIMEOUT_S))
        self._cluster.nodes[0].wait_for_copies(TIMEOUT_S)
        self._check("t")

    def replicate(self):
        self._sql("ALTER TABLE t SET (number_of_replicas = 1)")
        self._cluster.nodes[0].wait_for_copies(TIMEOUT_S)
        self._check("t")
        self._sql("ALTER TABLE t SET (number_of_replicas = 0)")

    def restore(self):
        rates = "max_snapshot_bytes_per_sec = 0, max_restore_bytes_per_sec = 0"
        self._sql(f"CREATE REPOSITORY r TYPE fs WITH (location = '{self._directory}/repository', {rates})")
        self._sql("CREATE SNAPSHOT r.s TABLE t WITH (wait_for_completion = true)")
        self._sql("DROP TABLE t")
        self._sql("RESTORE SNAPSHOT r.s TABLE t WITH (wait_for_completion = true)")
        self._check("t")

    def _export(self, options):
        self._sql(f"COPY t TO DIRECTORY '{self._directory}/export' {options}")
        with self._fill_copy():
            self._sql(f"COPY copied FROM '{self._directory}/export/*'")
        shutil.rmtree(self._directory / "export")

    @contextlib.contextmanager
    def _fill_copy(self):
        self._create("copied")
        try:
            yield
            self._check("copied")
        finally:
            self._sql("DROP TABLE copied")

    def _make_rows(self, first, end):
        ids = np.arange(first, end)
        return pa.table({"id": ids, "n": ids % 2 + self._updates, **self._shape.make_columns(ids)})

    def _create(self, name):
        columns = f"id bigint PRIMARY KEY, n int, {self._shape.columns}"
        self._sql(f"CREATE TABLE {name} ({columns}) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")

    def _check(self, name):
        self._sql(f"REFRESH TABLE {name}")
        is_right = f"id = {self._shape.stored_id} AND n::int = id % 2 + {self._updates}"
        assert self._sql(f"SELECT count(*), count(*) FILTER (WHERE {is_right}) FROM {name}") == [[self._rows] * 2]

    def _sql(self, statement, **fields):
        return self._cluster.nodes[0].sql(statement, timeout_s=TIMEOUT_S, **fields).get("rows")


def measure(cluster, table, operation):
    """Run an operation, and return the highest private memory that a node had meanwhile, in MiB."""
    if operation == "recover":
        for node in cluster.nodes:
            node.kill()
        for node in cluster.nodes:
            node.start()
    with contextlib.ExitStack() as stack:
        peaks = [stack.enter_context(peak_memory_mib(node)) for node in cluster.nodes]
        getattr(table, operation)()
        return round(max(peak() for peak in peaks))
