"""The function blake3 matches its authors' test vectors, whose input bytes count up from 0."""

from __future__ import annotations

import pytest

from cratepy.functions.evaluate import row_function
from cratepy.types.data_types import TEXT


@pytest.mark.parametrize(
    ("text", "start"),
    [
        ("", "af1349b9f5f9a1a6a0404dea36dcc9499bcb25c9adc112b7cc9a93cae41f3262"),
        ("\0", "2d3adedff11b61f14c886e35afa03673"),
    ],
)
def test_digests_match_the_official_test_vectors(text: str, start: str) -> None:
    found = row_function("blake3", (TEXT,), TEXT)(text)
    assert len(found) == 64
    assert found.startswith(start)
