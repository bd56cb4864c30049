"""Makes a stage of building segments raise an error."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pyarrow as pa
import pytest

from cratepy.storage.buffer.write_buffer import WriteBuffer
from cratepy.storage.maintenance import segment_files
from cratepy.storage.segment import segment_writing
from cratepy.storage.text.shard_text import ShardText

STAGES = {
    "gathering": (WriteBuffer, "table"),
    "shredding": (segment_files, "with_subcolumn_fields"),
    "objects": (segment_writing, "arrange_objects"),
    "encoding": (segment_writing, "_encode_column"),
    "packing": (segment_writing, "_choose_packing"),
    "ids": (segment_writing, "needs_id_file"),
    "opening": (segment_files, "open_segment"),
    "indexing": (ShardText, "add_index"),
}


@contextmanager
def failing(stage: str = "encoding", error: type[Exception] = pa.ArrowInvalid) -> Iterator[list[str]]:
    """Make a stage raise the error, and yield a list that gets an entry for each attempt."""
    attempts: list[str] = []

    def fail(*_arguments: Any, **_options: Any) -> None:
        attempts.append(stage)
        raise error("secret value")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(*STAGES[stage], fail)
        yield attempts
