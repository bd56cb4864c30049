"""Caches the serialization of Arrow schemas, because decoding a schema takes longer than decoding a single row.

Equal schemas decode to the same object, so they can be compared by identity.
"""

from __future__ import annotations

from typing import Final

import pyarrow as pa

#: The number of schemas cached in each direction.
_KNOWN_MAX: Final = 64


class SchemaCache:
    """Encodes and decodes Arrow schemas with a small cache. Not thread-safe."""

    def __init__(self) -> None:
        self._encoded: dict[int, tuple[pa.Schema, bytes]] = {}
        self._decoded: dict[bytes, pa.Schema] = {}

    def encode(self, schema: pa.Schema) -> bytes:
        """Return the schema in Arrow's IPC format, cached by object identity."""
        known = self._encoded.get(id(schema))
        if known is None:
            if len(self._encoded) >= _KNOWN_MAX:
                self._encoded.clear()
            # Keep a reference to the schema, so that no other object can reuse its ``id``.
            known = self._encoded[id(schema)] = (schema, schema.serialize().to_pybytes())
        return known[1]

    def decode(self, data: bytes) -> pa.Schema:
        """Decode a serialized schema, using the cache. Raises pa.ArrowException."""
        known = self._decoded.get(data)
        if known is None:
            if len(self._decoded) >= _KNOWN_MAX:
                self._decoded.clear()
            known = self._decoded[data] = pa.ipc.read_schema(pa.py_buffer(data))
        return known
