"""Checks that the panels of one shape are compiled once, although they arrive together."""

from types import SimpleNamespace

import trio

from cratepy.protocols.promql.parameters import Parameters
from cratepy.sql.analyze.query import promql_functions
from cratepy.telemetry.api import api_calls
from tests.privileges.node import start_node

_CREATE = "CREATE TABLE prometheus.samples (time timestamptz, metric text, labels object, value double)"


def test_concurrent_panels_of_one_shape_analyze_their_scans_once(monkeypatch):
    scans = []
    analyze = promql_functions._analyze_source
    monkeypatch.setattr(api_calls, "PROMQL_API_COMPILATION_WAIT_S", 60)
    monkeypatch.setattr(
        promql_functions, "_analyze_source", lambda *given, **named: scans.append(1) or analyze(*given, **named)
    )

    async def run():
        async with start_node([_CREATE]) as node, trio.open_nursery() as nursery:
            for _ in range(6):
                api = api_calls.ApiCall(SimpleNamespace(session=node.open_session("crate")), Parameters("", b""), None)
                nursery.start_soon(api.select, "SELECT * FROM promql_arrays('a / b', 0)")

    trio.run(run)
    assert len(scans) == 2
    assert not api_calls._COMPILATIONS
