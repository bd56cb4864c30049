"""Caches the serialization of Arrow schemas, because decoding a schema takes longer than decoding a single row.

Equal schemas decode to the same object, so they can be compared by identity.
"""

from __future__ import annotations

from typing import Final

import pyarrow as pa

from cratepy.resources.caches import Cache, CacheName

#: The Arrow schemas that a translog, a sender or a receiver of writes caches in each direction.
SCHEMAS_CACHED_MAX: Final = 64


class SchemaCache:
    """Encodes and decodes Arrow schemas with a small cache."""

    def __init__(self) -> None:
        self._encoded: Cache[int, tuple[pa.Schema, bytes]] = Cache(CacheName.ARROW_SCHEMAS, SCHEMAS_CACHED_MAX)
        self._decoded: Cache[bytes, pa.Schema] = Cache(CacheName.ARROW_SCHEMAS, SCHEMAS_CACHED_MAX)

    def encode(self, schema: pa.Schema) -> bytes:
        """Return the schema in Arrow's IPC format, cached by object identity."""
        known = self._encoded.get(id(schema))
        if known is None:
            # Keep a reference to the schema, so that no other object can reuse its ``id``.
            known = self._encoded.put(id(schema), (schema, schema.serialize().to_pybytes()))
        return known[1]

    def decode(self, data: bytes) -> pa.Schema:
        """Decode a serialized schema, using the cache. Raises pa.ArrowException."""
        known = self._decoded.get(data)
        return self._decoded.put(data, pa.ipc.read_schema(pa.py_buffer(data))) if known is None else known
