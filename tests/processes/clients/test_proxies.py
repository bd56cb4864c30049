"""Tests that the clients of a proxy share nothing: behind nginx, and with its headers on one direct connection."""

import hashlib
import http.client
import json
from base64 import b64encode
from contextlib import closing

import pytest

from harness.nginx import NGINX, run_nginx
from harness.processes import Cluster
from tests.processes.guides import blocks

_SERVER = "server { listen 8080; location / { %s } }"
_CONFIGURATIONS = {
    "nginx of the manual": blocks("operations/proxies.md", "nginx")[0],
    "nginx by default": _SERVER % "proxy_pass http://127.0.0.1:4200;",
    "nginx without headers": "upstream nodes { server 127.0.0.1:4200; keepalive 4; }"
    + _SERVER % 'proxy_pass http://nodes; proxy_http_version 1.1; proxy_set_header Connection "";',
}
_HEADERS = {"an address": {"X_Forwarded_For": "192.0.2.1"}, "another host": {"Host": "nodes"}}
_WITHOUT_HEADERS = {"another host", "nginx without headers"}
_NEEDS_NGINX = pytest.mark.skipif(not NGINX.exists(), reason="nginx is not installed: make clients")
_ORDERS = "SELECT item FROM portal.orders"
_CURSOR = "DECLARE c CURSOR WITH HOLD FOR SELECT 7"


class Client:
    """One connection of the user ``pool``."""

    def __init__(self, port, **headers):
        self._connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
        self._headers = {"Authorization": f"Basic {b64encode(b'pool:pw').decode()}", **headers}
        self.close = self._connection.close
        self.state = None

    def send(self, method, path, body=None, **headers):
        headers = {name.replace("_", "-"): value for name, value in (self._headers | headers).items()}
        self._connection.request(method, path, body, headers)
        reply = self._connection.getresponse()
        self.state = reply.getheader("X-Cratepy-Session")
        return reply.status, reply.read().decode()

    def sql(self, statement, **headers):
        return json.loads(self.send("POST", "/_sql", json.dumps({"stmt": statement}), **headers)[1])


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("proxies"), 1) as cluster:
        for statement in (
            "CREATE TABLE app.orders AS SELECT now() AS time, * "
            "FROM (VALUES ('acme', 'anvil'), ('globex', 'globe')) AS v (tenant, item)",
            "REFRESH TABLE app.orders",
            "CREATE VIEW portal.orders AS SELECT * FROM app.orders WHERE tenant = current_user",
            "CREATE VIEW portal.samples AS SELECT time, item AS metric, {a = 'b'} AS labels, 1.0 AS value "
            "FROM portal.orders",
            "CREATE VIEW portal.spans AS SELECT time, item AS service, 'a' AS trace_id, 'b' AS span_id, "
            "'' AS parent_span_id, 'buy' AS name, 1 AS duration_ns FROM portal.orders",
            "CREATE BLOB TABLE scans CLUSTERED INTO 1 SHARDS",
            "CREATE SEQUENCE numbers",
            "CREATE ROLE acme",
            "CREATE ROLE globex",
            "GRANT SELECT ON SCHEMA portal TO acme, globex",
            "CREATE USER pool PASSWORD 'pw'",
            "GRANT acme, globex TO pool",
            "GRANT ALL ON SCHEMA doc, blob, sys TO pool",
        ):
            cluster.nodes[0].sql(statement)
        yield cluster.nodes[0]


def _list_proxies(names):
    return [pytest.param(name, marks=[_NEEDS_NGINX] if name in _CONFIGURATIONS else []) for name in sorted(names)]


@pytest.fixture(params=_list_proxies([*_HEADERS, *_CONFIGURATIONS]))
def proxy(request, node, tmp_path):
    if request.param in _HEADERS:
        with closing(Client(node.http_port, **_HEADERS[request.param])) as client:
            yield client
    else:
        nginx = run_nginx(_CONFIGURATIONS[request.param], tmp_path, node_port=node.http_port)
        with nginx as port, closing(Client(port)) as client:
            yield client


def test_no_statement_changes_the_role(proxy):
    for statement in ("SET ROLE acme", "SET LOCAL ROLE acme", "SELECT set_config('role', 'acme', false)"):
        proxy.sql("BEGIN")
        assert "X-Cratepy-Role" in proxy.sql(statement)["error"]["message"]
        assert proxy.sql(_ORDERS)["rows"] == []
    superuser = f"Basic {b64encode(b'crate:').decode()}"
    assert "X-Cratepy-Role" in proxy.sql("SET SESSION AUTHORIZATION pool", Authorization=superuser)["error"]["message"]
    assert "error" in proxy.sql("SET ROLE NONE", X_Cratepy_Role="acme")
    assert not {"error", "warnings"} & {*proxy.sql("RESET ROLE"), *proxy.sql("DISCARD ALL")}


@pytest.mark.parametrize("proxy", _list_proxies(_WITHOUT_HEADERS), indirect=True)
def test_a_setting_warns_where_a_proxy_cannot_be_told_from_a_mapped_port(proxy):
    for change in ("SET app.tenant = 'globex'", "SELECT set_config('app.tenant', 'acme', false)"):
        assert "X-Forwarded-For" in proxy.sql(change)["warnings"][-1]
        assert "warnings" not in proxy.sql("SELECT current_schema")


@pytest.mark.parametrize("proxy", _list_proxies({*_HEADERS, *_CONFIGURATIONS} - _WITHOUT_HEADERS), indirect=True)
def test_a_request_inherits_nothing(proxy):
    def observe(query):
        reply = proxy.sql(query)
        return reply.get("rows") or reply["error"]

    for change, query in (
        ("SET search_path = portal", "SELECT current_schema"),
        ("SELECT set_config('app.tenant', 'acme', false)", "SELECT current_setting('app.tenant', true)"),
        ("BEGIN READ ONLY", "SHOW transaction_read_only"),
        (_CURSOR, "FETCH c"),
        ("PREPARE p AS SELECT 1", "EXECUTE p"),
    ):
        before = observe(query)
        for _ in range(2):  # A cached statement takes the fast path.
            assert "no effect on later" in proxy.sql(change)["warnings"][-1]
            assert observe(query) == before
    assert proxy.sql("SELECT nextval('numbers')")["rows"]
    assert "error" in proxy.sql("SELECT currval('numbers')")
    for schema in ("a", "b"):
        assert proxy.sql("SELECT current_schema", Default_Schema=schema)["rows"] == [[schema]]


def test_every_route_obeys_the_role_of_a_request(proxy):
    for headers, items in (
        ({"X_Cratepy_Role": "acme"}, ["anvil"]),
        ({"X_Cratepy_Role": "globex"}, ["globe"]),
        ({}, []),
    ):
        assert proxy.sql(_ORDERS, **headers)["rows"] == [[item] for item in items]
        for route in ("services", "v1/label/__name__/values"):
            assert json.loads(proxy.send("GET", f"/schemas/portal/api/{route}", **headers)[1])["data"] == items
    blob = f"/_blobs/scans/{hashlib.sha1(b'scan').hexdigest()}"
    proxy.send("PUT", blob, b"scan")
    for path in (blob, "/metrics", "/schemas/doc/api/services"):
        assert proxy.send("GET", path)[0] == 200
        for role in ("acme", "crate", ""):
            assert 400 <= proxy.send("GET", path, X_Cratepy_Role=role)[0] < 500, (path, role)


def test_a_client_that_keeps_its_state_shares_neither_its_role_nor_its_cursors(proxy):
    proxy.sql("SET ROLE acme", X_Cratepy_Session="new")
    state = proxy.state
    assert proxy.sql(_ORDERS)["rows"] == []
    assert proxy.sql(_ORDERS, X_Cratepy_Session=state)["rows"] == [["anvil"]]
    assert "error" not in proxy.sql(_CURSOR, X_Cratepy_Session=state)
    assert "error" in proxy.sql("FETCH c", X_Cratepy_Session=state)


def test_the_console_works_and_other_sites_do_not(proxy):
    page = {"Origin": "http://db.example:8080", "Content_Type": "application/x-www-form-urlencoded"}
    console = {**page, "X_Requested_With": "cratepy-console"}
    for path, body in (
        ("/schemas/portal/api/v1/query", "query=1"),
        ("/_traces/services", "schema=portal&start=0&end=1000"),
        ("/_upload/uploaded", "a,b\n1,2\n"),
    ):
        assert proxy.send("POST", path, body, **console)[0] == 200, path
        assert proxy.send("POST", path, body, **console, Sec_Fetch_Site="cross-site")[0] == 403
        status, message = proxy.send("POST", path, body, **page)
        assert (status, "proxy_set_header Host" in message) == (403, True)


def test_a_direct_connection_keeps_its_session_beside_requests_with_their_own(node):
    query = "SELECT current_user, current_schema"
    with closing(Client(node.http_port)) as client:
        for statement in ("SET ROLE acme", "SET search_path = portal", _CURSOR):
            assert "warnings" not in client.sql(statement)
        assert client.sql(query, X_Cratepy_Settings='{"search_path": "a"}')["rows"] == [["pool", "a"]]
        for settings in ("a=b", '{"ROLE": "acme"}', '{"statement_timeout": "soon"}'):
            assert "error" in client.sql(query, X_Cratepy_Settings=settings)
        assert "error" in client.sql(query, X_Cratepy_Role="acme", X_Cratepy_Session="new")
        assert client.sql(query)["rows"] == [["acme", "portal"]]
        assert client.sql("FETCH c")["rows"] == [[7]]
        assert "no effect" in client.sql("SET ROLE globex", Connection="close")["warnings"][0]


def test_a_role_does_not_lift_the_limits_of_an_agent(node):
    node.sql("ALTER USER pool SET (max_active_series = 1)")
    node.sql("GRANT ALL ON SCHEMA metrics TO globex")
    with closing(Client(node.http_port, X_Cratepy_Role="globex")) as client:
        assert "max_active_series" in client.send("POST", "/write?db=metrics", "m,a=1 v=1\nm,a=2 v=1")[1]


@pytest.mark.parametrize("host", ["localhost:1", "cratepy.default.svc"])
def test_a_mapped_port_keeps_all_but_the_role(node, host):
    with closing(Client(node.http_port, Host=host)) as client:
        client.sql(_CURSOR)
        assert "http.sessions" in client.sql("SET ROLE acme")["error"]["message"]
        assert client.sql("FETCH c")["rows"] == [[7]]
        client.sql("SET ROLE acme", X_Cratepy_Session="new")
        client.sql(_CURSOR, X_Cratepy_Session=client.state)
        assert client.sql("FETCH c", X_Cratepy_Session=client.state)["rows"] == [[7]]
        assert client.sql(_ORDERS)["rows"] == []


@pytest.mark.parametrize(("mode", "headers", "schema"), [("connection", {"Host": "db"}, "a"), ("request", {}, "doc")])
def test_the_setting_overrules_the_host(tmp_path, mode, headers, schema):
    with Cluster(tmp_path, 1, (f"http.sessions={mode}",)) as cluster:
        cluster.nodes[0].sql("CREATE USER pool PASSWORD 'pw'")
        with closing(Client(cluster.nodes[0].http_port, **headers)) as client:
            client.sql("SET search_path = a")
            assert ("warnings" in client.sql("SET app.tenant = 'a'")) == (mode == "request")
            assert client.sql("SELECT current_schema")["rows"] == [[schema]]
