"""An error that time can mend has the status 503 in Prometheus' API, after which its clients try again."""

import json

import pytest

from cratepy import errors
from cratepy.protocols.http.requests import RequestParser
from cratepy.telemetry.api.routes import find_api_endpoint


@pytest.mark.parametrize(
    "kind",
    [
        *(errors.NodeUnavailable, errors.OutcomeUnknown, errors.NoMaster, errors.NodeStopping, errors.NotJoined),
        *(errors.ShardUnavailable, errors.CopiesBehind, errors.ClusterBlock, errors.TooManyConnections),
    ],
)
def test_a_cluster_that_cannot_answer_now_is_unavailable(kind):
    (request,) = RequestParser().feed(b"GET /api/v1/query?query=up HTTP/1.1\r\nHost: x\r\n\r\n")
    reply = find_api_endpoint(request).describe_error(request, 400, kind("not now"))
    assert (reply.status, json.loads(reply.body)["errorType"]) == (503, "unavailable")
