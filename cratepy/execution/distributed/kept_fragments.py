"""Encodes and decodes the operators of a query's phases only once for all executions of its plan.

A bound program is kept on the object of its relation. Equal bytes therefore have to decode to the same object, which
also lets all handler nodes share one program. The bytes say everything about the operators, so no entry is ever stale.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy import limits
from cratepy.model.plan.derived import derive
from cratepy.model.plan.relations import Relation
from cratepy.resources.caches import Cache, CacheName
from cratepy.support.decoders import make_msgpack_decoder

#: An encoded fragment takes one entry of its cache for each of this many bytes.
KEPT_FRAGMENT_BYTES: Final = 4 * limits.KIB

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = make_msgpack_decoder(Relation).decode


def encode_fragment(relation: Relation) -> bytes:
    """Return the bytes in which a phase's operators are sent. The relation keeps them."""
    return derive(relation, _encode)


class KeptFragments:
    """The operators that this node has recently received."""

    def __init__(self) -> None:
        self._received = Cache[bytes, Relation](CacheName.PLAN_DETAILS, limits.PLAN_CACHE_ENTRIES_MAX)

    def decode(self, data: bytes) -> Relation:
        """Return the relation, which is the same object as long as these bytes arrive often enough."""
        return self._received.get(data) or self._received.put(data, _decode(data), size=_count_entries(data))

    def find_equal(self, relation: Relation) -> Relation:
        """Return the kept relation that equals one which has arrived inside a whole plan, or else keep this one."""
        data = _encode(relation)
        return self._received.get(data) or self._received.put(data, relation, size=_count_entries(data))


def _count_entries(data: bytes) -> int:
    """Return how many entries a fragment counts for, so that long lists of literals do not fill the memory."""
    return 1 + len(data) // KEPT_FRAGMENT_BYTES
