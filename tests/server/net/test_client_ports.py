"""Tests that client ports listen on the configured address and on loopback, where the superuser is trusted."""

from __future__ import annotations

import socket

import pytest

from cratepy.model.settings.node_settings import load_config
from cratepy.server.net import client_ports
from cratepy.server.net.client_ports import StartError, open_client_ports


def _addresses(*settings: str) -> list[list[str]]:
    with open_client_ports(load_config(["http.port=0", "psql.port=0", *settings])) as ports:
        assert ports.psql is not None
        for port in (ports.http, ports.psql):
            assert {listener.getsockname()[1] for listener in port.listeners} == {port.number}
        return [[listener.getsockname()[0] for listener in port.listeners] for port in (ports.http, ports.psql)]


def test_a_loopback_or_wildcard_address_needs_only_one_listener() -> None:
    assert _addresses() == [["127.0.0.1"]] * 2
    assert _addresses("network.host=0.0.0.0", "http.bind_host=::1") == [["::1"], ["0.0.0.0"]]


def test_any_other_address_gets_a_second_listener_on_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    # treat 127.0.0.2 as a non-loopback address
    monkeypatch.setattr(client_ports, "is_loopback", lambda host: host == "127.0.0.1")
    assert _addresses("network.host=127.0.0.2") == [["127.0.0.2", "127.0.0.1"]] * 2
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        number = taken.getsockname()[1]
        assert _addresses("network.host=127.0.0.2", f"http.port={number}") == [
            ["127.0.0.2"],
            ["127.0.0.2", "127.0.0.1"],
        ]
        with pytest.raises(StartError, match=rf"cannot listen on 127\.0\.0\.1, port {number} \(http\.port\)"):
            _addresses(f"http.port={number}")


def test_any_port_is_one_that_is_free_on_loopback_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_ports, "is_loopback", lambda host: host == "127.0.0.1")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        first_choices, listen_on = [[taken.getsockname()[1]]], client_ports.listen_on

        def choose_the_taken_port_first(host, ports, **options):
            return listen_on(host, first_choices.pop() if first_choices else ports, **options)

        monkeypatch.setattr(client_ports, "listen_on", choose_the_taken_port_first)
        assert _addresses("network.host=127.0.0.2") == [["127.0.0.2", "127.0.0.1"]] * 2


def test_a_port_is_shared_only_with_reuse_port() -> None:
    shared = "network.tcp.reuse_port=true"
    with open_client_ports(load_config(["http.port=0", "psql.port=0", shared])) as first:
        ports = [f"http.port={first.http.number}", f"psql.port={first.psql.number if first.psql else 0}"]
        with open_client_ports(load_config([*ports, shared])) as second:
            assert second.http.number == first.http.number
        with pytest.raises(StartError, match="cannot listen on"), open_client_ports(load_config(ports)):
            pass


def test_a_taken_port_is_named_when_a_later_one_is_used(caplog: pytest.LogCaptureFixture) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        number = taken.getsockname()[1]
        with open_client_ports(load_config([f"http.port={number}-65535", "psql.port=0"])) as ports:
            assert caplog.messages == [
                f"port {number} (http.port) is taken, so this node listens on port {ports.http.number}"
            ]


@pytest.mark.parametrize(("host", "local_host"), [("127.0.0.1", "127.0.0.1"), ("0.0.0.0", "127.0.0.1"), ("::1", "::1")])
def test_local_clients_are_told_an_address_on_which_the_port_is_open(host: str, local_host: str) -> None:
    with open_client_ports(load_config(["http.port=0", "psql.port=0", f"network.host={host}"])) as ports:
        assert ports.psql is not None
        assert ports.psql.local_host == local_host
        socket.create_connection((local_host, ports.psql.number)).close()
