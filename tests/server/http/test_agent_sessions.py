"""The requests of one connection count as those of one sender, although their session is replaced now and then."""

from types import SimpleNamespace

import trio
from msgspec.structs import replace

from cratepy.protocols.http.requests import Request
from cratepy.server.http.agent_sessions import AgentSessions
from cratepy.telemetry.ingest import receipts
from tests.server.fakes import Fakes

REQUEST = Request(method="POST", path="/", query="", headers={}, body=b"", is_kept_alive=True, is_http_1_0=False)
CLIENT = SimpleNamespace(peer_address="127.0.0.1", is_encrypted=False)


def test_a_connection_keeps_its_name_when_the_cluster_state_changes() -> None:
    """Otherwise each target of a Prometheus would become a sender, and hold the rules up when it disappears."""

    async def main() -> None:
        services = Fakes().services()
        cluster = services.cluster
        first = AgentSessions(services, CLIENT)
        second = AgentSessions(services, CLIENT)
        names = []
        for connection in (first, second, first):
            cluster.state = replace(cluster.state, version=cluster.state.version + 1)
            with connection.lend(REQUEST, "crate") as session:
                names.append(receipts._name_connection(session, REQUEST))
        assert names[0] == names[2] != names[1]

    trio.run(main)
