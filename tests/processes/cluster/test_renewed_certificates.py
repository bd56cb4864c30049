"""Nodes that know each other by their certificates use renewed ones without a restart."""

import shutil
import socket
import ssl

import pytest

from harness.processes import Cluster, polls

pytestmark = pytest.mark.processes


def test_the_transport_port_serves_a_renewed_certificate_and_outlasts_a_broken_one(pki, tmp_path):
    settings = (
        "ssl.transport.mode=on",
        f"ssl.certificate_filepath={shutil.copy(pki / 'server.pem', tmp_path)}",
        f"ssl.key_filepath={shutil.copy(pki / 'server.key', tmp_path)}",
        f"ssl.authority_filepath={pki / 'ca.pem'}",
        "ssl.resource_poll_interval=50ms",
    )
    peer = ssl.create_default_context(cafile=pki / "ca.pem")
    peer.load_cert_chain(pki / "newer.pem", pki / "newer.key")
    with Cluster(tmp_path, size=1, settings=settings) as cluster:
        (node,) = cluster.nodes

        def fetch_name():
            connection = socket.create_connection((node.host, node.transport_port))
            with peer.wrap_socket(connection, server_hostname=node.host) as secured:
                return dict(secured.getpeercert()["subject"][0])["commonName"]

        shutil.copy(pki / "newer.key", tmp_path / "server.key")
        assert any("the previous certificate stays in use" in node.log.read_text() for _ in polls(60))
        assert fetch_name() == "server"
        shutil.copy(pki / "newer.pem", tmp_path / "server.pem")
        assert any(fetch_name() == "newer" for _ in polls(60, interval_s=0.1))
