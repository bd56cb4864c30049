"""Tests COPY FROM of Parquet files: new columns get the file's types, and values are converted to SQL values."""

from __future__ import annotations

import datetime as dt
import decimal
import subprocess
import sys
import uuid
from pathlib import Path

import msgspec
import pyarrow as pa
import pyarrow.parquet as pq
import trio

from cratepy.types.data_types import INTEGER, TEXT
from tests.execution.external.files.copying import copy, write
from tests.execution.writes.fakes import ID, column, open_cluster, table

DAY = dt.datetime(2024, 1, 31, 10)
DAY_MS = 1_706_695_200_000


def test_new_columns_have_the_types_of_the_file(tmp_path: Path) -> None:
    struct = pa.struct([("a", pa.int32()), ("t", pa.timestamp("ns"))])
    columns = {
        "i8": (pa.array([1], pa.int8()), "byte", 1),
        "u32": (pa.array([4_000_000_000], pa.uint32()), "bigint", 4_000_000_000),
        "u64": (pa.array([2**64 - 1], pa.uint64()), "numeric(20,0)", str(2**64 - 1)),
        "f": (pa.array([1.5], pa.float32()), "real", 1.5),
        "price": (pa.array([decimal.Decimal("1.50")], pa.decimal128(10, 2)), "numeric(10,2)", "1.50"),
        "day": (pa.array([DAY.date()]), "date", DAY_MS - 36_000_000),
        "ts": (pa.array([DAY], pa.timestamp("ms")), "timestamp without time zone", DAY_MS),
        "us": (pa.array([DAY_MS * 1000 + 1], pa.timestamp("us")), "timestamp(6) without time zone", DAY_MS * 1000 + 1),
        "tz": (pa.array([DAY], pa.timestamp("us", tz="Europe/Vienna")), "timestamp(6) with time zone", DAY_MS * 1000),
        "time": (pa.array([dt.time(10, 5)], pa.time64("ns")), "text", "10:05:00"),
        "bytes": (pa.array(["Zoë".encode()], pa.binary()), "text", "Zoë"),
        "word": (pa.array(["x"]).dictionary_encode(), "text", "x"),
        "days": (
            pa.array([[DAY]], pa.list_(pa.timestamp("us"))),
            "timestamp(6) without time zone_array",
            [DAY_MS * 1000],
        ),
        "s": (pa.array([{"a": 1, "t": DAY}], struct), "object", {"a": 1, "t": DAY_MS}),
        "m": (pa.array([[("k", 1)]], pa.map_(pa.string(), pa.int32())), "object", {"k": 1}),
        "key": (pa.array([uuid.UUID(int=5).bytes], pa.uuid()), "uuid", str(uuid.UUID(int=5))),
        "none": (pa.nulls(1), None, None),
    }

    async def main() -> None:
        async with open_cluster(tmp_path, msgspec.structs.replace(table(), column_policy="dynamic")) as cluster:
            path = str(tmp_path / "types.parquet")
            pq.write_table(pa.table({"id": pa.array([1]), **{name: of[0] for name, of in columns.items()}}), path)
            assert (await copy(cluster, path)).rowcount == 1
            types = {c.name: c.type.name for c in cluster.definition.columns}
            assert {name: types.get(name) for name in columns} == {name: of[1] for name, of in columns.items()}
            of_parts = cluster.definition.columns[[*types].index("s")].type.fields
            assert [(part.name, part.type.name) for part in of_parts] == [
                ("a", "integer"),
                ("t", "timestamp(6) without time zone"),
            ]
            names = [name for name, of in columns.items() if of[1] is not None]
            oids = [f"c{c.oid}" for name in names for c in cluster.definition.columns if c.name == name]
            (row,) = [row for shard in cluster.first.store.shards() for row in shard.get(["1"], oids) if row]
            assert dict(zip(names, row, strict=True)) == {name: columns[name][2] for name in names}

    trio.run(main)


def test_binary_values_that_are_not_utf8_fail_their_rows(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, table((ID, column(2, "name", TEXT)))) as cluster:
            path = str(tmp_path / "bytes.parquet")
            pq.write_table(pa.table({"id": pa.array([1, 2]), "name": pa.array([b"a", b"\xff\x00"])}), path)
            result = await copy(cluster, path)
            assert result.rowcount == 1
            assert result.warnings[0].endswith("Cannot cast a binary value to type `text`: it is not UTF-8")
            assert cluster.rows(("c1", "c2")) == [(1, "a")]

    trio.run(main)


def test_a_column_list_excludes_the_other_columns_of_a_file(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_cluster(tmp_path, table((ID, column(2, "n", INTEGER)))) as cluster:
            pq.write_table(pa.table({"id": [1], "n": [2], "other": [3]}), tmp_path / "some.parquet")
            files = [
                str(tmp_path / "some.parquet"),
                write(tmp_path, "some.csv", "other,id,n\n3,2,2\n"),
                write(tmp_path, "some.json", '{"other":3,"id":3,"n":2}\n'),
            ]
            assert (await copy(cluster, files, targets=("id",))).rowcount == 3
            assert cluster.rows(("c1", "c2")) == [(1, None), (2, None), (3, None)]

    trio.run(main)


#: Arrow starts its threads on first use, so this needs a process of its own.
COUNTS_THREADS_AROUND_PARQUET = """
import sys
import psutil
from cratepy.execution.external.files.chunks import read_chunks
from cratepy.execution.external.files.options import parse_copy_options
from cratepy.execution.external.files.sources import SourceFile

path, before = sys.argv[1], psutil.Process().num_threads()
file = SourceFile(uri=path, open=lambda: open(path, "rb"), path=path, format="parquet")
rows = sum(chunk.data.num_rows for chunk in read_chunks(file, parse_copy_options({}, "parquet")))
print(rows, psutil.Process().num_threads() - before)
"""


def test_parquet_is_decoded_without_arrows_threads_which_would_keep_freed_memory(tmp_path):
    path = tmp_path / "rows.parquet"
    pq.write_table(pa.table({"id": range(5_000), "body": ["x" * 20_000] * 5_000}), path)
    printed = subprocess.check_output([sys.executable, "-c", COUNTS_THREADS_AROUND_PARQUET, path], text=True)
    assert printed.split() == ["5000", "0"]
