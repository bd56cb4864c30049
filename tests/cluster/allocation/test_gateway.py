"""Tests that after a full restart, copies are rebuilt elsewhere only once the wait for the expected nodes is over."""

from __future__ import annotations

import pytest

from cratepy.cluster.allocation.gateway import Gateway, GatewayOptions
from cratepy.model.cluster.state import NodeInfo


def nodes(data: int, others: int = 0) -> list[NodeInfo]:
    return [
        NodeInfo(
            id=f"n{n}", name="", ephemeral_id="", host="", transport_port=0, http_port=0, psql_port=0, is_data=n < data
        )
        for n in range(data + others)
    ]


@pytest.mark.parametrize(
    ("options", "moments"),
    [
        (GatewayOptions(), [(0, 1, True)]),
        (GatewayOptions(expected_data_nodes=3), [(0, 2, False), (299, 2, False), (300, 2, True)]),
        (GatewayOptions(expected_data_nodes=3), [(0, 2, False), (1, 3, True), (2, 1, True)]),
        (GatewayOptions(recover_after_data_nodes=2), [(0, 1, False), (9_000, 1, False), (9_001, 2, True)]),
        (
            GatewayOptions(recover_after_data_nodes=2, expected_data_nodes=3, recover_after_time_s=10),
            [(0, 1, False), (20, 2, False), (25, 1, False), (26, 2, False), (35, 2, False), (36, 2, True)],
        ),
    ],
)
def test_the_gateway_opens_when_enough_nodes_have_joined_or_the_time_is_up(
    options: GatewayOptions, moments: list[tuple[float, int, bool]]
) -> None:
    gateway = Gateway(options)
    for now, count, is_open in moments:
        assert gateway.is_open(nodes(count), now) is is_open, now


def test_nodes_without_data_count_only_for_the_older_settings() -> None:
    assert not Gateway(GatewayOptions(recover_after_data_nodes=2)).is_open(nodes(1, 1), 0)
    assert Gateway(GatewayOptions(recover_after_nodes=2)).is_open(nodes(1, 1), 0)


def test_a_cluster_that_was_already_running_does_not_wait() -> None:
    gateway = Gateway(GatewayOptions(expected_data_nodes=3))
    gateway.open()
    assert gateway.is_open(nodes(1), 0)
