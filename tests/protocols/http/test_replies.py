"""A batch is encoded as JSON exactly as its rows are."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from cratepy.execution.batches import batch_of_rows
from cratepy.model.plan.relations import OutputColumn
from cratepy.protocols.http.replies import JsonRows
from cratepy.types.data_types import DOUBLE, TEXT

COLUMNS = (OutputColumn(1, "x", DOUBLE), OutputColumn(2, "t", TEXT))
DOUBLES = st.sampled_from([None, 0.0, -0.0, 1e-3, 0.000999, 9_999_999.5, -1e7]) | st.floats(1, 100) | st.floats()


@given(rows=st.lists(st.tuples(DOUBLES, st.sampled_from(["a", "ä", "😀"])), min_size=1, max_size=4))
def test_a_batch_is_encoded_like_its_rows(rows: list[tuple[float | None, str]]) -> None:
    encoded = JsonRows(COLUMNS).encode_batch(batch_of_rows(rows, COLUMNS))
    assert encoded == JsonRows(COLUMNS).encode(rows)
    assert "😀".encode() not in encoded
