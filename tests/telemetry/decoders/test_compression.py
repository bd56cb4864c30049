"""Tests the compressions of the OpenTelemetry Collector's ``confighttp``."""

import random
import zlib

import google_crc32c
import pyarrow as pa
import pytest

from cratepy.errors import BadRequest, BodyTooLarge
from cratepy.telemetry.decoders.compression import decompress
from tests.named_limits import limits

DATA = random.Random(0).randbytes(1000) + bytes(2**20)
STREAM = b"\xff\x06\x00\x00sNaPpY"
#: The word "hello" as the Collector's libraries write it: github.com/golang/snappy and github.com/pierrec/lz4.
FROM_GO = {
    "x-snappy-framed": "ff060000734e6150705901090000bb1f1c1968656c6c6f",
    "lz4": "04224d186470b90500008068656c6c6f00000000f97700fb",
}


def frame_snappy(data):
    """Return the data in Snappy's framing format, with a first chunk that is not compressed and with padding."""
    chunks = [STREAM]
    for start in range(0, len(data), 65_536):
        piece = data[start : start + 65_536]
        checksum = google_crc32c.value(piece)
        masked = ((checksum >> 15 | checksum << 17) + 0xA282EAD8) % 2**32
        content = masked.to_bytes(4, "little") + (pa.compress(piece, "snappy", asbytes=True) if start else piece)
        chunks += b"\xfe\x01\x00\x00\x00", bytes([not start]) + len(content).to_bytes(3, "little") + content
    return b"".join(chunks)


@pytest.mark.parametrize(
    ("encoding", "compress"),
    [
        ("zlib", zlib.compress),
        ("deflate", zlib.compress),
        ("lz4", lambda data: pa.compress(data, "lz4", asbytes=True)),
        ("x-snappy-framed", frame_snappy),
        ("snappy", frame_snappy),
    ],
)
def test_a_body_is_read_within_its_limit_unless_it_is_cut_off(encoding, compress):
    body = compress(DATA)
    assert decompress(body, encoding, bytes_max=len(DATA)) == DATA
    with pytest.raises(BodyTooLarge):
        decompress(body, encoding, bytes_max=len(DATA) - 1)
    with pytest.raises(BadRequest):
        decompress(body[:-9], encoding, bytes_max=len(DATA))


@pytest.mark.parametrize("encoding", FROM_GO)
def test_the_bytes_of_the_collectors_libraries_are_read(encoding):
    assert decompress(bytes.fromhex(FROM_GO[encoding]), encoding, bytes_max=5) == b"hello"


def test_framed_snappy_has_checksums_and_a_limited_number_of_chunks(monkeypatch):
    with pytest.raises(BadRequest):
        decompress(frame_snappy(b"hello").replace(b"hello", b"jello"), "snappy", bytes_max=100)
    monkeypatch.setattr(limits, "INGEST_SNAPPY_CHUNKS_MAX", 3)
    with pytest.raises(BodyTooLarge):
        decompress(STREAM * 4, "snappy", bytes_max=100)
