"""Tests that DataFusion takes our batches without reading their values, on which the speed of every query depends.

A string that is not UTF-8 shows this without a clock: only a version that validates its inputs notices it. See
docs/architecture/engine.md#the-version-of-datafusion.
"""

import pyarrow as pa
import pyarrow.dataset
import pytest
from datafusion import SessionContext, udf

INVALID = pa.array([b"\xff" * 20], pa.binary_view()).view(pa.string_view())
QUERIES = {
    "rows in memory": "SELECT count(t) AS n FROM held",
    "streamed rows": "SELECT count(t) AS n FROM streamed",
    "the result of a kernel": "SELECT count(kernel(value)) AS n FROM generate_series(1, 1)",
}


@pytest.mark.parametrize("way", QUERIES)
def test_the_engine_does_not_validate_what_it_gets(way):
    session, batch = SessionContext(), pa.record_batch({"t": INVALID})
    if way == "rows in memory":
        session.register_record_batches("held", [[batch]])
    session.register_dataset("streamed", pyarrow.dataset.dataset(batch))
    session.register_udf(udf(lambda _numbers: INVALID, [pa.int64()], INVALID.type, "volatile", name="kernel"))

    assert session.sql(QUERIES[way]).to_pylist() == [{"n": 1}]
