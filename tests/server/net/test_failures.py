"""Injects bugs into each step of serving a request, on both protocols. The client must always get an error."""

from __future__ import annotations

import contextlib
import pkgutil
from collections.abc import Iterator

import pytest

from tests.server.fakes import Fakes
from tests.server.http import test_listener as http
from tests.server.postgres import test_listener as postgres
from tests.server.postgres.wire import SYNC, Wire, execute, parse, plain_bind

_SELECT = '{"stmt": "select 1 as a"}'
_INSERT = '{"stmt": "insert into t values ($1, $2)", "args": [1, "a"]}'
_LOGIN = "http.login:HttpLogin.authenticate"
_SESSION = "cratepy.statements.session.session:Session.__init__"


@contextlib.contextmanager
def broken(target: str) -> Iterator[None]:
    """Make a function raise. It is named as in ``module:Class.method``, within ``cratepy.server`` if not in full."""

    def fail(*arguments: object, **options: object) -> object:
        if is_broken:
            raise KeyError("a secret")
        return original(*arguments, **options)  # A connection may have kept this function.

    module, _, path = target.partition(":")
    owner_name, _, name = path.rpartition(".")
    module = module if module.startswith("cratepy") else f"cratepy.server.{module}"
    owner = pkgutil.resolve_name(f"{module}:{owner_name}")
    original, is_broken = getattr(owner, name), True
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, name, fail)
        yield
    is_broken = False


@pytest.mark.parametrize(
    ("method", "path", "target", "status"),
    [
        *(
            (method, path, target, status)
            for method, path, status in (
                ("POST", "/_sql", 500),
                ("POST", "/_upload/t", 500),
                ("PUT", "/_blobs/t/" + "0" * 40, 500),
                ("POST", "/write?db=t", 503),
                ("POST", "/api/v1/write", 503),
                ("POST", "/v1/logs", 503),
                ("POST", "/api/v1/read", 500),
                ("GET", "/api/v1/query", 500),
            )
            for target in (_LOGIN, _SESSION)
        ),
        ("GET", "/", _LOGIN, 500),
        ("GET", "/", "http.connection:root_body", 500),
        ("GET", "/metrics", "http.connection:Access", 500),
        ("GET", "/health/ready", "http.connection:HttpConnection._render_readiness", 500),
        ("GET", "/_console/console.js", "http.connection:console_reply", 500),
        ("GET", "/ping", "cratepy.telemetry.ingest.influx:reply_without_login", 500),
        ("POST", "/_sql", "http.sql_sessions:SqlSessions.choose", 500),
        ("POST", "/_sql", "http.sql_sessions:SqlSessions.report_state", 500),
        ("POST", "/write?db=t", "cratepy.telemetry.ingest.calls:Call.__init__", 503),
    ],
)
def test_a_bug_in_a_route_is_answered_and_the_connection_goes_on(
    method: str, path: str, target: str, status: int, caplog: pytest.LogCaptureFixture
) -> None:
    def client(port: int) -> None:
        wire = http.Wire(port)
        with broken(target):
            wire.socket.sendall(http.request(_SELECT, path=path, method=method))
            found, _, body = wire.reply()
        assert (found, b"internal error" in body, b"secret" in body) == (status, True, False)
        wire.socket.sendall(http.request(_SELECT))
        assert wire.reply()[0] == 200

    http.talk(client)
    assert "a secret" in caplog.text


@pytest.mark.parametrize(
    ("target", "size_bytes", "status"),
    [
        ("http.connection:HttpConnection.__init__", 0, 503),
        ("cratepy.protocols.http.requests:RequestParser.feed", 0, 503),
        ("http.connection:find_endpoint", 0, 503),
        (_LOGIN, 1_000_000, 500),
    ],
)
def test_a_bug_outside_the_routes_is_answered_before_the_connection_ends(
    target: str, size_bytes: int, status: int
) -> None:
    def client(port: int) -> None:
        with broken(target):
            wire = http.Wire(port)
            wire.socket.sendall(http.request(_SELECT + " " * size_bytes))
            found, headers, _ = wire.reply()
        assert (found, headers["connection"]) == (status, "close")

    http.talk(client)


@pytest.mark.parametrize("statement", [_SELECT, _INSERT])
@pytest.mark.parametrize(
    "target",
    [
        "cratepy.protocols.http.requests:RequestParser.feed",
        "http.fast_path:HttpFastPath.try_execute",
        "cratepy.statements.session.session:Session.start",
        "http.sql_reply:SqlReply.write_answer",
        "http.sql_reply:state_header",
    ],
)
def test_a_bug_in_the_fast_path_of_http_is_answered(statement: str, target: str) -> None:
    fakes = Fakes()
    fakes.begins_inserts = True

    def client(port: int) -> None:
        wire = http.Wire(port)
        for _ in range(3):
            wire.socket.sendall(http.request(statement))
            assert wire.reply()[0] == 200
        with broken(target):
            wire.socket.sendall(http.request(statement))
            assert wire.reply()[0] in (500, 503)
        wire = http.Wire(port)
        wire.socket.sendall(http.request(statement))
        assert wire.reply()[0] == 200

    http.talk(client, fakes)


@pytest.mark.parametrize(
    "target",
    [
        "postgres.listener:read_startup",
        "auth.authentication:Authenticator.select_method",
        _SESSION,
        "postgres.listener:write_greeting",
        "postgres.connection:PostgresConnection.__init__",
    ],
)
def test_a_bug_in_the_startup_of_postgres_is_answered(target: str) -> None:
    def client(port: int) -> None:
        with broken(target):
            kind, payload = Wire(port).greeting[-2]
        assert (kind, b"FATAL" in payload, b"XX000" in payload) == ("E", True, True)
        assert Wire(port).query("select 1 as a") == "T D C(SELECT 1) ZI"

    postgres.talk(client)


@pytest.mark.parametrize(
    ("text", "values"), [("select 1 as a", ()), ("insert into t values ($1, $2)", (b"1", b"a"))], ids=["read", "write"]
)
@pytest.mark.parametrize(
    ("targets", "ending"),
    [
        (["cratepy.statements.session.session:Session.start"], "ZI"),
        (["postgres.extended_queries:ExtendedQuery.encode_result"], "ZI"),
        (
            [
                "postgres.extended_queries:ExtendedQuery.encode_result",
                "cratepy.statements.session.session:Session.fail",
            ],
            "",
        ),
        (["cratepy.protocols.postgres.decoder:FrontendDecoder.feed"], "<closed>"),
    ],
)
def test_a_bug_in_the_fast_path_of_postgres_is_answered(
    text: str, values: tuple[bytes, ...], targets: list[str], ending: str
) -> None:
    fakes, messages = Fakes(), plain_bind(values=values) + execute() + SYNC
    fakes.begins_inserts = True

    def client(port: int) -> None:
        wire = Wire(port)
        wire.send(parse(text), messages)
        assert "E" not in wire.kinds().split()
        with contextlib.ExitStack() as stack:
            for target in targets:
                stack.enter_context(broken(target))
            wire.send(messages)
            assert f"E(XX000) {ending}" in wire.kinds()
        assert Wire(port).query("select 1 as a") == "T D C(SELECT 1) ZI"

    postgres.talk(client, fakes)
