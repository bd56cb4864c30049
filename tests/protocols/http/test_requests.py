"""Parsing of HTTP requests that are split anywhere, and rejection of invalid ones."""

from __future__ import annotations

import gzip

import pytest

from cratepy.protocols.http.requests import BodyRefused, ContinueExpected, Request, RequestParser, inflate

TWO = b"POST /_sql?types HTTP/1.1\r\nHost: x\r\nX-A: 1\r\nContent-Length: 5\r\n\r\nhelloGET / HTTP/1.0\r\n\r\n"


@pytest.mark.parametrize("step", [1, 2, 5, 1000])
def test_requests_arrive_in_pieces_of_any_size(step: int) -> None:
    parser = RequestParser()
    events = [e for start in range(0, len(TWO), step) for e in parser.feed(TWO[start : start + step])]
    first, second = events
    assert isinstance(first, Request)
    assert isinstance(second, Request)
    assert (first.method, first.path, first.query, first.body) == ("POST", "/_sql", "types", b"hello")
    assert (first.headers["x-a"], first.is_kept_alive, first.is_http_1_0) == ("1", True, False)
    assert (second.method, second.body, second.is_kept_alive, second.is_http_1_0) == ("GET", b"", False, True)
    assert parser.refusal is None


def test_requests_before_an_invalid_one_are_still_returned() -> None:
    parser = RequestParser()
    events = parser.feed(b"GET / HTTP/1.1\r\nHost: x\r\n\r\nGARBAGE\r\n\r\n")
    assert len(events) == 1
    assert parser.refusal is not None
    assert parser.refusal.status == 400
    assert parser.feed(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n") == []


@pytest.mark.parametrize("step", [1, 1000])
def test_oversized_and_invalid_requests_get_the_right_status(step: int) -> None:
    for data, status in (
        (b"GET / HTTP/1.1\r\nHost: x\r\nHost: x\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: x\r\nAuthorization: a\r\nAUTHORIZATION: b\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: x\r\nX: " + b"y" * 200 + b"\r\n\r\n", 431),
        (b"GET /" + b"y" * 300, 431),
        (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 51\r\n\r\n", 413),
        (b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n33\r\n" + b"x" * 51 + b"\r\n0\r\n\r\n", 413),
        (b"POST / HTTP/1.1\r\nHost: x\r\nExpect: miracles\r\n\r\n", 417),
    ):
        parser = RequestParser(body_bytes_max=50, header_bytes_max=150)
        events = [e for start in range(0, len(data), step) for e in parser.feed(data[start : start + step])]
        assert not [e for e in events if isinstance(e, Request)]
        assert parser.refusal is not None
        assert parser.refusal.status == status


def test_expect_100_continue_produces_an_event() -> None:
    parser = RequestParser()
    assert parser.feed(b"POST / HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\n") == [
        ContinueExpected()
    ]
    (request,) = parser.feed(b"x")
    assert isinstance(request, Request)
    assert request.body == b"x"


OFFER = b"Host: x\r\nConnection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAMAAABk\r\n"


@pytest.mark.parametrize("step", [1, 3, 1000])
@pytest.mark.parametrize(
    "framing",
    [b"Content-Length: 5\r\n\r\nhello", b"Transfer-Encoding: chunked\r\n\r\n2\r\nhe\r\n3\r\nllo\r\n0\r\n\r\n"],
)
def test_an_upgrade_request_keeps_its_body(framing: bytes, step: int) -> None:
    """A server that ignores Upgrade must answer as if the header were absent (RFC 9110, 7.8)."""
    parser = RequestParser()
    data = b"POST /_sql?types HTTP/1.1\r\n" + OFFER + framing + b"GET /a HTTP/1.1\r\nHost: x\r\n\r\n"
    events = [e for start in range(0, len(data), step) for e in parser.feed(data[start : start + step])]
    assert parser.refusal is None
    assert [(e.method, e.path, e.query, e.body) for e in events if isinstance(e, Request)] == [
        ("POST", "/_sql", "types", b"hello"),
        ("GET", "/a", "", b""),
    ]


def test_trailers_are_ignored_and_limited_in_size() -> None:
    head = b"POST / HTTP/1.1\r\nHost: x\r\nAuthorization: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n"
    parser = RequestParser()
    (request,) = parser.feed(head + b"Authorization: b\r\nHost: y\r\n\r\n")
    assert isinstance(request, Request)
    assert (request.headers["authorization"], request.headers["host"], request.body) == ("a", "x", b"x")
    endless = RequestParser(header_bytes_max=1000)
    endless.feed(head)
    for _ in range(100):
        assert endless.feed(b"X-A: 12345678\r\n") == []
    assert endless.refusal is not None
    assert endless.refusal.status == 431


@pytest.mark.parametrize(
    ("target", "path", "query"),
    [
        (b"http://db.example:4200/_sql?types&a=%20", "/_sql", "types&a=%20"),
        (b"http://db.example", "/", ""),
        (b"/%5Fsql?types", "/_sql", "types"),
        (b"/a?b?c", "/a", "b?c"),
        (b"*", "*", ""),
    ],
)
def test_all_forms_of_request_target_are_parsed(target: bytes, path: str, query: str) -> None:
    method = b"OPTIONS" if target == b"*" else b"GET"
    (request,) = RequestParser().feed(method + b" " + target + b" HTTP/1.1\r\nHost: x\r\n\r\n")
    assert isinstance(request, Request)
    assert (request.path, request.query) == (path, query)


@pytest.mark.parametrize(
    ("data", "status"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: a\r\nHost: b\r\nConnection: upgrade\r\nUpgrade: h2c\r\n\r\n", 400),
        (b"POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400),
        (b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", 400),
        (b"CONNECT db.example:4200 HTTP/1.1\r\nHost: db.example:4200\r\n\r\n", 501),
    ],
)
def test_requests_that_http_forbids_are_refused(data: bytes, status: int) -> None:
    parser = RequestParser()
    assert parser.feed(data) == []
    assert parser.refusal is not None
    assert parser.refusal.status == status


def test_an_http_1_0_client_gets_no_100_continue() -> None:
    (request,) = RequestParser().feed(b"POST / HTTP/1.0\r\nExpect: 100-continue\r\nContent-Length: 1\r\n\r\nx")
    assert isinstance(request, Request)


def test_inflating_stops_at_the_limit() -> None:
    body = gzip.compress(b"x" * 100)
    assert inflate(body, "gzip", bytes_max=100) == b"x" * 100
    assert inflate(body, "br") == body
    assert inflate(body + gzip.compress(b"") + body, "gzip", bytes_max=200) == b"x" * 200
    with pytest.raises(BodyRefused):
        inflate(body + body, "gzip", bytes_max=199)
    for broken, encoding, limit in ((body, "gzip", 99), (body[:-9], "gzip", 100), (b"junk", "deflate", 100)):
        with pytest.raises(BodyRefused):
            inflate(broken, encoding, bytes_max=limit)


@pytest.mark.parametrize("piece_bytes", [999, 10**6])
@pytest.mark.parametrize(
    ("line", "query_bytes", "header_bytes", "is_accepted"),
    [
        (b"GET /api/v1/label/pod/values?", 256 * 1024, 15_000, True),
        (b"GET /schemas/a,b/api/v1/series?", 100_000, 0, True),
        (b"GET /api/v1/series?", 300 * 1024, 0, False),
        (b"GET /api/v1/series?", 100_000, 17_000, False),
        (b"GET /api/v1/", 20_000, 0, False),
        (b"POST /api/v1/write?", 20_000, 0, False),
        (b"GET /_sql?", 20_000, 0, False),
    ],
)
def test_only_the_query_of_prometheus_api_may_be_long(line, query_bytes, header_bytes, is_accepted, piece_bytes):
    data = line + b"a" * query_bytes + b" HTTP/1.1\r\nHost: x\r\nX-A: " + b"b" * header_bytes + b"\r\n\r\n"
    parser, events, held = RequestParser(), [], 0
    for start in range(0, len(data), piece_bytes):
        events += parser.feed(data[start : start + piece_bytes])
        held = max(held, parser.long_head_bytes)
    if is_accepted:
        assert ([len(one.query) for one in events], parser.long_head_bytes) == ([query_bytes], 0)
        assert held > query_bytes - piece_bytes
    else:
        assert (events, parser.refusal.status) == ([], 431)
