"""Tests the server's side of the console's login, with the requests that a browser sends."""

import contextlib
import http.client
import json

import pytest

from cratepy.cluster.metadata.roles import CONSOLE_LOGINS_PER_USER_MAX
from harness.processes import Cluster, polls
from tests.processes.agents.test_agent_credentials import basic, create_token, run
from tests.processes.waiting import wait_for

#: The address decides how a user other than the superuser logs in.
RULES = (
    {"user": "crate", "method": "trust"},
    {"address": "127.0.0.2", "method": "trust"},
    {"address": "127.0.0.3", "method": "cert"},
    {"method": "password"},
)


class Browser:
    """Keeps a cookie, a key and one open connection."""

    def __init__(self, node, address="127.0.0.1"):
        self.headers = {"X-Requested-With": "cratepy-console"}
        self.connection = http.client.HTTPConnection(node.host, node.http_port, 60, (address, 0))

    def send(self, method, path, body=None, **headers):
        headers = self.headers | {name.replace("_", "-"): value for name, value in headers.items()}
        self.connection.request(method, path, body, {name: value for name, value in headers.items() if value})
        reply = self.connection.getresponse()
        self.set_cookie = reply.getheader("set-cookie", "")
        body = reply.read()
        return json.loads(body) if reply.status == 200 else reply.status

    def log_in(self, user, password="secret", **headers):
        answer = self.send("POST", "/_login", Authorization=basic(user, password), **headers)
        if isinstance(answer, dict):
            self.headers |= {"Cookie": f"a=b; {self.set_cookie.partition(';')[0]}", "X-Cratepy-Login": answer["key"]}
        return answer

    def ask(self, statement="SELECT current_user", **headers):
        """Return the first value of the result, or the status of a refusal."""
        answer = self.send("POST", "/_sql", json.dumps({"stmt": statement}), **headers)
        return answer if isinstance(answer, int) else next((row[0] for row in answer["rows"] if row), None)

    def ask_elsewhere(self, node, address="127.0.0.1"):
        other = Browser(node, address)
        with contextlib.closing(other.connection):
            return other.ask(**self.headers)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    directory = tmp_path_factory.mktemp("logins")
    rules = [
        f"auth.host_based.config.{number}.{name}={value}"
        for number, rule in enumerate(RULES)
        for name, value in rule.items()
    ]
    settings = ("auth.host_based.enabled=true", f"path.repo={directory / 'repos'}", *rules)
    with Cluster(directory, size=1, settings=settings) as running:
        running.nodes[0].sql(f"CREATE REPOSITORY saved TYPE fs WITH (location = '{directory / 'repos' / 'saved'}')")
        yield running.nodes[0]


@pytest.fixture
def browser(node):
    run(node, "DROP USER IF EXISTS ann; CREATE USER ann PASSWORD 'secret'; GRANT AL TO ann")
    browser = Browser(node)
    with contextlib.closing(browser.connection):
        assert browser.log_in("ann")["user"] == "ann"
        yield browser


def test_a_login_needs_both_halves_and_the_origin_of_the_console(browser):
    assert browser.set_cookie.endswith("; Max-Age=43200; HttpOnly; SameSite=Strict")
    assert browser.ask() == "ann"
    assert browser.ask(Cookie=None) == browser.ask(Cookie="cratepy_login_0=0") == 401
    assert browser.ask(X_Cratepy_Login=None) == "crate"  # As for any request without credentials.
    for key in ("?", "é", "W10=", "WyL_Il0="):
        assert browser.ask(X_Cratepy_Login=key) == 401
    assert browser.ask(Sec_Fetch_Site="same-site") == 401
    assert browser.log_in("ann", Sec_Fetch_Site="same-site") == browser.log_in("ann", X_Requested_With=None) == 403
    assert browser.log_in("ann", "wrong") == 401
    assert browser.send("GET", "/_login") == 405
    assert browser.send("POST", "/_login")["key"] is None
    assert browser.send("DELETE", "/_login", Cookie=None) == {"revoked": False}
    assert browser.ask(Sec_Fetch_Site="same-origin") == "ann"
    browser.log_in("ann", Origin="https://db.example.com")
    assert browser.set_cookie.endswith("; Secure")


@pytest.mark.parametrize(
    "script",
    [
        "DROP TOKEN {name} FOR ann",
        "ALTER USER ann PASSWORD 'secret'",
        "ALTER USER ann NOLOGIN; ALTER USER ann LOGIN",
        "ALTER USER ann VALID UNTIL '2020-01-01'",
        "DROP USER ann; CREATE USER ann PASSWORD 'secret'",
        "CREATE SNAPSHOT saved.one ALL WITH (wait_for_completion = true); DROP TOKEN {name} FOR ann; "
        "RESTORE SNAPSHOT saved.one USERMANAGEMENT WITH (wait_for_completion = true)",
    ],
)
def test_an_administrator_ends_a_login_even_on_an_open_connection(node, browser, script):
    ((name,),) = run(node, "GRANT DQL TO ann; ALTER USER ann CONNECTION LIMIT 9; SELECT name FROM sys.tokens")
    assert [browser.ask() for _ in range(3)] == ["ann"] * 3
    run(node, script.format(name=name))
    assert browser.ask() == 401


def test_logging_out_ends_only_that_login_and_a_later_use_is_audited(node, browser):
    run(node, "SET GLOBAL PERSISTENT audit.enabled = true")
    earlier = dict(browser.headers)
    browser.log_in("ann")
    assert [browser.send("DELETE", "/_login") for _ in range(2)] == [{"revoked": True}, {"revoked": False}]
    assert "=; Max-Age=0;" in browser.set_cookie
    assert (browser.ask(), browser.ask(**earlier)) == (401, "ann")
    wait_for(node, "SELECT DISTINCT username FROM sys.audit_log WHERE event = 'failed_login'", [["ann"]])
    logouts = "SELECT username, client_address, error FROM sys.audit_log WHERE event = 'logout'"
    wait_for(node, logouts, [["ann", "127.0.0.1", None]])


def test_a_login_gives_no_more_than_the_secret_that_it_was_made_from(node, browser):
    assert browser.ask("CREATE USER bob") is None
    assert browser.ask_elsewhere(node, "127.0.0.3") == 401
    browser.log_in("ann", create_token(node, "laptop FOR ann"))
    assert (browser.ask(), browser.ask("CREATE USER eve")) == ("ann", 401)
    run(node, "DROP TOKEN laptop FOR ann; CREATE TOKEN laptop FOR ann")
    assert browser.ask() == 401
    trusted = Browser(node, "127.0.0.2")
    with contextlib.closing(trusted.connection):
        trusted.log_in("ann", "anything")
        assert (trusted.ask(), trusted.ask_elsewhere(node)) == ("ann", 401)


def test_too_many_logins_end_the_oldest(node, browser):
    oldest = dict(browser.headers)
    for _ in range(CONSOLE_LOGINS_PER_USER_MAX):
        assert browser.ask(**oldest) == "ann"
        browser.log_in("ann")
    assert (browser.ask(**oldest), browser.ask()) == (401, "ann")


@pytest.mark.long
def test_a_login_expires_on_an_open_connection(tmp_path):
    with Cluster(tmp_path, size=1, settings=("auth.console.login_lifetime=2s",)) as running:
        run(running.nodes[0], "CREATE USER ann PASSWORD 'secret'")
        browser = Browser(running.nodes[0])
        assert browser.log_in("ann")["expires"]
        assert any(browser.ask() == 401 for _ in polls(60, interval_s=0.1))
        assert run(running.nodes[0], "SELECT name FROM sys.tokens") == []


@pytest.mark.long
def test_a_login_works_on_every_node_without_a_master_and_after_a_restart(tmp_path):
    with Cluster(tmp_path) as running:
        first, *others = running.nodes
        run(first, "CREATE USER ann PASSWORD 'secret'")
        browser = Browser(first)
        with contextlib.closing(browser.connection):
            browser.log_in("ann")
            assert [browser.ask_elsewhere(node) for node in others] == ["ann", "ann"]
            for node in others:
                node.kill()
            answer = browser.send("POST", "/_login", Authorization=basic("ann", "secret"))
            assert (answer["user"], answer["key"], browser.set_cookie) == ("ann", None, "")
            assert browser.ask() == "ann"
        first.kill()
        running.start()
        assert [browser.ask_elsewhere(node) for node in running.nodes] == ["ann"] * 3
