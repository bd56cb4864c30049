"""Makes row ids from the digest of a request, so that a retry gives its rows the ids that they already have.

A digest id has the form of a generated id, 12 characters of prefix and 8 of counter, and is routed like one:

    time (24 bits) | digest (48 bits) | 1 | digest (26 bits) | number of the row (21 bits)

The time is in seconds. It wraps around after 194 days, and is 0 if it is not known. Its digits ascend in ASCII, so
segments skip the blocks of other times. The counters of generated ids never have the highest bit set. Ids are stored,
so a change of this layout would make a retry during an upgrade store its rows again. See
docs/architecture/telemetry.md#repeated-requests.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Sequence
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.model.cluster.bulk_routing import hash_routing_tails

DIGEST_BYTES: Final = 12
DIGEST_COUNTER_MIN: Final = 1 << 47
_ROW_BITS: Final = 21
_TIME_DIGITS: Final = np.frombuffer(b"-0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ_abcdefghijklmnopqrstuvwxyz", np.uint8)
_TIME_SHIFTS: Final = np.array([18, 12, 6, 0])
_ID_CHARS: Final = 20
_DIGITS: Final = np.frombuffer(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_", np.uint8)
#: The two base64url characters of each number of 12 bits.
DIGIT_PAIRS: Final = np.stack([_DIGITS.repeat(64), np.tile(_DIGITS, 64)], axis=1).view(np.uint16).ravel()
_PAIR_TEXTS: Final[list[str]] = DIGIT_PAIRS.view("S2").astype(str).tolist()


def join_ids(prefixes: Sequence[str], codes: np.ndarray | None, counters: np.ndarray) -> pa.StringArray:
    """Return generated ids, given the index of each one's prefix, if there are several, and its counter (int64)."""
    count = len(counters)
    templates = np.frombuffer("".join(prefixes).encode(), "S12").astype("S20")
    ids = templates.repeat(count) if codes is None else templates.take(codes)
    for pairs, shift in zip(ids.view(np.uint16).reshape(count, 10).T[6:], (36, 24, 12, 0), strict=True):
        pairs[:] = DIGIT_PAIRS.take(counters >> shift & 4095)
    offsets = np.arange(0, ids.nbytes + 1, 20, dtype=np.int32)
    return pa.StringArray.from_buffers(count, pa.py_buffer(offsets), pa.py_buffer(ids.view(np.uint8)), null_count=0)


def make_digest_ids(digests: bytes, times_s: np.ndarray, numbers: np.ndarray | None = None) -> pa.StringArray:
    """Return the ids of the rows with these ``numbers`` (int64) under one digest and time.

    Without ``numbers``, each digest and its time give one id, in which the digest also takes the bits of the number.
    """
    parts = np.frombuffer(digests, np.uint8).reshape(len(times_s), DIGEST_BYTES)
    words: np.ndarray = np.zeros((len(parts), 8), np.uint8)
    words[:, 2:] = parts[:, 6:]
    counters: np.ndarray = words.view(">i8").ravel().astype(np.int64) % DIGEST_COUNTER_MIN
    if numbers is not None:
        counters = (counters >> _ROW_BITS << _ROW_BITS) + numbers & DIGEST_COUNTER_MIN - 1
    tails: np.ndarray = (counters + DIGEST_COUNTER_MIN).astype(">i8").view(np.uint8).reshape(-1, 8)[:, 2:]
    characters: np.ndarray = np.empty((len(counters), _ID_CHARS), np.uint8)
    characters[:, :4] = _TIME_DIGITS[times_s[:, np.newaxis] >> _TIME_SHIFTS & 63]
    characters[:, 4:12], characters[:, 12:] = _encode(parts[:, :6]), _encode(tails)
    offsets: np.ndarray = np.arange(0, characters.size + 1, _ID_CHARS, dtype=np.int32)
    return pa.StringArray.from_buffers(len(counters), pa.py_buffer(offsets), pa.py_buffer(characters))


def list_digest_ids(digest: bytes, time_s: int, numbers: Iterable[int]) -> list[str]:
    """Return what :func:`make_digest_ids` does for a few numbers of up to 21 bits, without the cost of arrays."""
    counter = (int.from_bytes(digest[6:]) | DIGEST_COUNTER_MIN) >> _ROW_BITS << _ROW_BITS
    time_digits = bytes([_TIME_DIGITS.data[time_s >> shift & 63] for shift in (18, 12, 6, 0)])
    head = (time_digits + base64.urlsafe_b64encode(digest[:6] + counter.to_bytes(6))[:-4]).decode()
    high = counter >> 12 & 4095
    return [f"{head}{_PAIR_TEXTS[high + (number >> 12)]}{_PAIR_TEXTS[number & 4095]}" for number in numbers]


def hash_digest_ids(digest: bytes, time_s: int, count: int) -> np.ndarray:
    """Return the routing hashes of the ids with the numbers below ``count``, in a tenth of the time of making them."""
    assert count <= 1 << _ROW_BITS
    (first,) = list_digest_ids(digest, time_s, [0])
    # Only the last four characters differ, and each half of them stands for 12 bits.
    counters: np.ndarray = int.from_bytes(base64.urlsafe_b64decode(first[-4:])) + np.arange(count)
    tails = np.stack([DIGIT_PAIRS.take(counters >> 12), DIGIT_PAIRS.take(counters & 4095)], axis=1)
    return hash_routing_tails(first[:-4], tails.view(np.uint8))


def read_digest_times(characters: np.ndarray) -> np.ndarray:
    """Return the time of each id or prefix, given a row of characters for each (int64)."""
    times: np.ndarray = (_TIME_DIGITS.searchsorted(characters[:, :4]) << _TIME_SHIFTS).sum(axis=1)
    return times


def _encode(rows: np.ndarray) -> np.ndarray:
    """Return the 8 base64url characters of each row of 6 bytes."""
    return np.frombuffer(base64.urlsafe_b64encode(rows.tobytes()), np.uint8).reshape(-1, 8)
