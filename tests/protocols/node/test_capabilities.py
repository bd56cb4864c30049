"""Tests the protocol levels that nodes announce in the handshake."""

from __future__ import annotations

import msgspec

from cratepy.protocols.node.capabilities import PROTOCOL_LEVEL, Capability
from cratepy.protocols.node.messages import Welcome


def test_released_capabilities_keep_their_levels() -> None:
    released = {"TUPLE_ROWS": 2, "ENGINE_HASH_AND_TOP_K": 3, "COPIES_FOUND": 4, "BOUND_OPERANDS": 4, "TYPE_WIDENING": 4}
    levels = Capability.__members__
    assert {name: level for name, level in levels.items() if level <= 4} == released
    assert set(levels.values()) == set(range(2, PROTOCOL_LEVEL + 1))


def test_a_node_that_announces_no_level_has_no_capability() -> None:
    welcome = msgspec.convert({"cluster_name": "c", "node_id": "n", "ephemeral_id": "e"}, Welcome)
    assert welcome.messages < min(Capability)
