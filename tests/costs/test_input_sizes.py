"""An endless line or a compression bomb is refused before it fills the memory of the node."""

from __future__ import annotations

import gzip
import io
from collections.abc import Iterator
from pathlib import Path

import pyarrow as pa
import pytest
from pyarrow import parquet as pq

from cratepy.errors import BadCopyFileFormat, CircuitBreaking
from cratepy.execution.external.files.chunks import read_chunks
from cratepy.execution.external.files.options import parse_copy_options
from cratepy.execution.external.files.sources import SourceFile
from cratepy.model.plan.copy_format import CopyFormat
from cratepy.protocols.http.statements import parse_body
from cratepy.protocols.postgres.copy_input import copy_input
from cratepy.protocols.postgres.parameters import parameter_decoder
from cratepy.types.data_types import OBJECT
from tests.costs.allocations import measure, small_node
from tests.named_limits import limits

MEMORY_BYTES = 32 * limits.MIB


@pytest.fixture(autouse=True)
def _small_limits(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(limits, "COPY_CHUNK_BYTES", 128 * limits.KIB)
    monkeypatch.setattr(limits, "COPY_LINE_BYTES_MAX", 3 * limits.MIB)
    with small_node(MEMORY_BYTES):
        yield


def count_bytes(data: bytes, file_format: str) -> int:
    file = SourceFile(uri="bomb", open=lambda: io.BufferedReader(io.BytesIO(data)), format=file_format)
    return sum(len(chunk.data) for chunk in read_chunks(file, parse_copy_options({}, file_format)))


@pytest.mark.parametrize("codec", ["gzip", "zstd"])
@pytest.mark.parametrize(
    ("file_format", "start", "filler", "error"),
    [
        ("csv", b"", b"a", BadCopyFileFormat),
        ("csv", b"a,b\n1,2\n", b"a", BadCopyFileFormat),
        ("csv", b"a,b\n1,2\n", b",", CircuitBreaking),
        ("json", b'{"a": "', b"a", BadCopyFileFormat),
        ("json", b'{"a": [', b"[],", CircuitBreaking),
    ],
)
def test_an_endless_line_is_refused(codec: str, file_format: str, start: bytes, filler: bytes, error: type) -> None:
    data = pa.compress(start + filler * (12 * limits.MIB // len(filler)), codec, asbytes=True)
    outcome = measure(lambda: count_bytes(data, file_format))
    assert isinstance(outcome.error, error)
    assert outcome.peak_bytes < 10 * limits.MIB


def test_a_file_that_inflates_a_thousandfold_is_read_in_chunks() -> None:
    data = gzip.compress((b'{"a": "' + b"a" * 1_000 + b'"}\n') * 10_000) * 2
    outcome = measure(lambda: count_bytes(data, "json"))
    assert outcome.result == 2 * 10_000 * 1_010
    assert outcome.peak_bytes < 2 * limits.MIB


@pytest.mark.parametrize("is_nested", [False, True])
@pytest.mark.parametrize("uses_dictionary", [False, True])
def test_a_small_parquet_file_of_long_strings_is_decoded_in_short_batches(
    tmp_path: Path, is_nested: bool, uses_dictionary: bool
) -> None:
    texts, path = pa.array(["x" * 20_000] * 500), tmp_path / "bomb.parquet"
    column = pa.ListArray.from_arrays(list(range(501)), texts) if is_nested else texts
    pq.write_table(pa.table({"a": column}), path, compression="zstd", use_dictionary=uses_dictionary)
    file = SourceFile(uri="bomb", open=lambda: path.open("rb"), path=str(path), format="parquet")
    batches = [chunk.data for chunk in read_chunks(file, parse_copy_options({}, "parquet"))]
    assert sum(batch.num_rows for batch in batches) == 500
    assert max(batch.nbytes for batch in batches) < limits.MIB


def test_a_header_with_too_many_columns_is_refused() -> None:
    header = ",".join(f"c{number}" for number in range(limits.FILE_COLUMNS_MAX + 1)).encode()
    assert "more than 10000 columns" in str(measure(lambda: count_bytes(header + b"\n1\n", "csv")).error)


def test_a_request_of_millions_of_values_is_refused_before_it_is_parsed() -> None:
    document = b'{"stmt": "SELECT 1", "args": [' + b"[]," * 1_000_000 + b"[]]}"
    row = b"\t" * 3_000_000 + b"\n"
    parsers = [
        lambda: parse_body(document),
        lambda: parameter_decoder(OBJECT, 0, is_binary=False)(document),
        lambda: copy_input(CopyFormat(), ["a"]).feed(row),
    ]
    for parse in parsers:
        outcome = measure(parse)
        assert isinstance(outcome.error, CircuitBreaking)
        assert outcome.peak_bytes < 4 * limits.MIB
