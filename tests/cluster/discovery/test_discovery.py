"""Tests the parsing of addresses, and which nodes bootstrap a cluster and when."""

from __future__ import annotations

import pytest

from cratepy.cluster.discovery.addresses import parse_address
from cratepy.cluster.discovery.discovery import PLACEHOLDER, bootstrap_config
from tests.cluster.states import node

A, B, C = node("a"), node("b"), node("c")


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("host", ("host", 4300)),
        ("host:4301", ("host", 4301)),
        ("10.0.0.1:9", ("10.0.0.1", 9)),
        ("[::1]", ("::1", 4300)),
        ("[::1]:4302", ("::1", 4302)),
        ("::1", ("::1", 4300)),
    ],
)
def test_an_address_may_leave_out_its_port(text: str, address: tuple[str, int]) -> None:
    assert parse_address(text) == address


@pytest.mark.parametrize("text", ["", ":4300", "host:x", "host:0", "host:70000", "[::1", "[::1]4300"])
def test_a_malformed_address_is_rejected(text: str) -> None:
    with pytest.raises(ValueError):
        parse_address(text)


def test_bootstrapping_first_waits_for_all_named_nodes() -> None:
    assert bootstrap_config(["a", "b", "c"], me=A, known=[B], wait_for_all=True) is None
    assert bootstrap_config(["a", "b", "c"], me=A, known=[C, B], wait_for_all=True) == ("a", "b", "c")


def test_a_majority_eventually_suffices_and_missing_nodes_get_placeholders() -> None:
    assert bootstrap_config(["a", "b", "c"], me=A, known=[], wait_for_all=False) is None
    found = bootstrap_config(["a", "b", "c"], me=A, known=[B], wait_for_all=False)
    assert found == ("a", "b", f"{PLACEHOLDER}c")


def test_a_node_that_is_not_named_bootstraps_nothing() -> None:
    assert bootstrap_config(["a", "b"], me=C, known=[A, B], wait_for_all=False) is None


def test_nodes_may_be_named_by_address() -> None:
    assert bootstrap_config(["127.0.0.1:4300"], me=A, known=[], wait_for_all=True) == ("a",)
    assert bootstrap_config(["127.0.0.1:4301"], me=A, known=[], wait_for_all=True) is None
