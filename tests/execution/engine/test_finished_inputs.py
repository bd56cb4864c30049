"""Tests that an idle engine can be made to free the inputs of its last query."""

import time
import weakref

import numpy as np
import pyarrow as pa
import pyarrow.dataset
from datafusion import SessionConfig, SessionContext

from cratepy.execution.engine.finished_inputs import release_finished_inputs


def abandon_join():
    """Read the first batch of a join, and return its session and a weak reference to the memory of its input."""
    numbers, session = np.arange(50_000), SessionContext(SessionConfig().with_target_partitions(2))
    session.register_dataset("t", pyarrow.dataset.dataset(pa.table({"a": numbers})))
    stream = session.sql("SELECT * FROM t x JOIN t y USING (a) LIMIT 1").execute_stream()
    session.deregister_table("t")
    next(stream)
    return session, weakref.ref(numbers)


def test_inputs_that_the_engine_drops_on_its_own_threads_are_freed():
    for _ in range(20):  # Which thread drops the last reference is a matter of chance.
        _session, numbers = abandon_join()
        deadline = time.monotonic() + 10
        while numbers() is not None:
            assert time.monotonic() < deadline
            time.sleep(0.01)
            release_finished_inputs()
