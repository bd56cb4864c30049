"""Tests which settings a node gives to the allocator of Arrow and the engine."""

import os

import pytest

from cratepy.runtime import portability
from cratepy.server.cli import configure_allocators


@pytest.mark.parametrize(
    ("memory_gib", "given", "added"),
    [
        (4, {}, {"MIMALLOC_PURGE_DELAY": "0", "MIMALLOC_ALLOW_THP": "0"}),
        (4, {"MIMALLOC_ALLOW_THP": "1"}, {"MIMALLOC_PURGE_DELAY": "0"}),
        (5, {}, {}),
    ],
)
def test_a_node_that_returns_memory_at_once_uses_no_huge_pages_unless_asked_to(memory_gib, given, added, monkeypatch):
    environment = dict(given)
    with monkeypatch.context() as patch:
        patch.setattr(os, "environ", environment)
        patch.setattr(portability, "limit_malloc_arenas", lambda count: None)
        configure_allocators(memory_gib << 30)
    assert environment == given | added
