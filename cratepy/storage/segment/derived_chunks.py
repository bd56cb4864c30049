"""Lists the encodings whose values are computed from other columns of a block, and finds where they apply."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import pyarrow as pa

from cratepy.storage.chunks.derivation import Derivation, DerivedChunk
from cratepy.storage.chunks.encoding import Encoding
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.segment.derived_ids import IDS_FROM_KEY, derive_ids
from cratepy.storage.segment.generated_ids import IDS_FROM_COUNTERS
from cratepy.storage.segment.object_shapes import SPLIT_OBJECTS, derive_objects

DERIVATIONS: Final[Mapping[Encoding, Derivation]] = {
    Encoding.SAME: IDS_FROM_KEY,
    Encoding.PRIMARY_KEY: IDS_FROM_KEY,
    Encoding.COUNTERS: IDS_FROM_COUNTERS,
    Encoding.DIGESTS: IDS_FROM_COUNTERS,
    Encoding.OBJECT: SPLIT_OBJECTS,
}


def find_derived_chunks(batch: pa.RecordBatch, schema: pa.Schema, layout: Layout) -> dict[str, DerivedChunk]:
    """Return the chunks, by column name, of the columns of ``schema`` whose values a block need not store.

    The batch may lack these columns. No column may be derived, directly or not, from itself.
    """
    return {
        **derive_ids(batch, schema, layout),
        **derive_objects(batch),
    }
