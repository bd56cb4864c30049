"""Tests on three nodes what an operator gives an agent: the privilege INSERT, named tokens and the limits of a user."""

import contextlib
import http.client
import json
from base64 import b64encode
from datetime import UTC, datetime, timedelta

import psycopg
import pyarrow as pa
import pytest

from harness.processes import Cluster, SqlError, polls
from harness.prometheus import compress, encode_series
from tests.processes.agents.test_otlp import PROTOBUF, encode_logs, to_any_value
from tests.processes.agents.test_prometheus import HEADERS
from tests.processes.waiting import wait_for
from tests.processes.web import request

WHO = json.dumps({"stmt": "SELECT current_user"})


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    """A cluster of its own, because the last test restarts it."""
    directory = tmp_path_factory.mktemp("credentials")
    with Cluster(directory, settings=(f"path.repo={directory / 'repos'}",)) as running:
        running.nodes[0].sql("SET GLOBAL ingest.number_of_shards = 1, ingest.number_of_replicas = 0")
        yield running


def basic(user, password):
    return "Basic " + b64encode(f"{user}:{password}".encode()).decode()


def connect(node, user, password, **options):
    return psycopg.connect(node.dsn, user=user, password=password, autocommit=True, **options)


def run(node, script):
    """Run statements as the superuser, and return the rows of the last."""
    return [node.sql(text) for text in script.split("; ")][-1]["rows"]


def create_token(node, text):
    return run(node, f"CREATE TOKEN {text}")[0][0]


@contextlib.contextmanager
def kept_alive(node, authorization):
    """Yield a function that posts over one connection, and returns the status and the body."""
    with contextlib.closing(http.client.HTTPConnection(node.host, node.http_port, timeout=60)) as connection:

        def post(path="/_sql", body=WHO):
            connection.request("POST", path, body, {"Authorization": authorization})
            reply = connection.getresponse()
            return reply.status, reply.read().decode()

        yield post


def status_of(node, authorization):
    return request(node, "POST", "/_sql", WHO, Authorization=authorization)[0]


def test_an_agent_with_insert_creates_tables_and_completes_points_but_replaces_nothing(nodes):
    node = nodes.nodes[1]
    run(node, "CREATE USER agent; GRANT INSERT ON SCHEMA m TO agent")
    login = f"Token {create_token(node, 'fleet FOR agent')}"

    def write(lines, schema="m"):
        return request(node, "POST", f"/write?db={schema}&precision=s", lines, Authorization=login)

    first = "sys,host=a load=1.5 1700000000\nsys,host=a uptime=7i 1700000000"
    for lines in (first, first, "sys,host=a load=9,users=2i 1700000000\nsys,host=b load=3 1800000000"):
        assert write(lines) == (204, b"")
    stored = "REFRESH TABLE m.sys; SELECT load, uptime, users FROM m.sys ORDER BY time"
    assert run(node, stored) == [[1.5, 7, 2], [3, None, None]]
    assert write(first, "other")[0] == 403
    for text in ("SELECT * FROM m.sys", "DELETE FROM m.sys", "DROP TABLE m.sys", "CREATE TABLE m.t (a int)"):
        assert b"MissingPrivilege" in request(node, "POST", "/_sql", json.dumps({"stmt": text}), Authorization=login)[1]

    run(node, "ALTER TABLE m.sys ADD CONSTRAINT few CHECK (users < 100 OR load < 2 OR load IS NULL)")
    run(node, "UPDATE m.sys SET load = 31337 WHERE load = 3")
    status, body = write("sys,host=b users=500i 1800000000")
    assert (status, b"cannot be merged" in body, b"31337" in body) == (400, True, False)

    run(node, "GRANT DML ON SCHEMA m TO agent")
    assert write("sys,host=a load=9 1700000000")[0] == 204
    assert run(node, stored)[0] == [9, 7, 2]


def test_insert_is_enough_for_every_other_route(nodes):
    node = nodes.nodes[2]
    run(node, "CREATE USER sender; GRANT INSERT ON SCHEMA r TO sender")
    token = create_token(node, "fleet FOR sender")
    login = {"Authorization": f"Bearer {token}"}
    samples = compress(encode_series({"__name__": "up"}, [(1_700_000_000_000, 1)]))
    logs, stream = encode_logs([{"body": to_any_value("text")}]), pa.BufferOutputStream()
    with pa.ipc.new_stream(stream, (rows := pa.table({"n": [1]})).schema) as writer:
        writer.write(rows)
    for _ in range(2):
        assert request(node, "POST", "/api/v1/write?schema=r", samples, **HEADERS | login)[0] == 204
    assert request(node, "POST", "/v1/logs?schema=r", logs, Content_Type=PROTOBUF, **login)[0] == 200
    arrow = {"Content_Type": "application/vnd.apache.arrow.stream", **login}
    assert request(node, "POST", "/_upload/r.plain", stream.getvalue().to_pybytes(), **arrow)[0] == 200
    assert request(node, "POST", "/_upload/r.plain", "n\n2\n", **login)[0] == 200
    bulk = json.dumps({"stmt": "INSERT INTO r.plain (n, added) VALUES (?, ?)", "bulk_args": [[3, "a"], [4, "b"]]})
    assert request(node, "POST", "/_sql", bulk, **login)[0] == 200
    with connect(node, "sender", token) as session, session.cursor().copy("COPY r.plain (n) FROM STDIN") as copy:
        copy.write_row([5])
    counts = "SELECT (SELECT count(*) FROM r.samples), (SELECT count(*) FROM r.logs), (SELECT sum(n) FROM r.plain)"
    assert run(node, f"REFRESH TABLE r.samples, r.logs, r.plain; {counts}") == [[1, 1, 15]]


def test_a_token_works_wherever_a_password_does_and_is_never_shown_again(nodes):
    first, node, _ = nodes.nodes
    run(first, "CREATE USER tess PASSWORD 'old'; GRANT INSERT, AL TO tess; CREATE USER other")
    token = create_token(first, "one FOR tess")
    run(first, "ALTER USER tess PASSWORD 'new'")
    with psycopg.connect(first.dsn, autocommit=True) as session:
        ((second,),) = session.execute("CREATE TOKEN two FOR tess VALID UNTIL '2200-01-01'").fetchall()
    listed = "SELECT name, created_by, valid_until FROM sys.tokens WHERE username = 'tess' ORDER BY 1"
    wait_for(node, listed, [["one", "crate", None], ["two", "crate", 7258118400000]])
    for login in (f"Token {token}", f"Bearer {token}", f"Token tess:{token}", basic("tess", token), basic("", token)):
        assert b'[["tess"]]' in request(node, "POST", "/_sql", WHO, Authorization=login)[1]
    for query in (f"u=tess&p={token}", f"p={token}"):
        assert request(node, "POST", f"/write?db=m&{query}", "")[0] == 204
    assert request(node, "POST", f"/write?db=m&p={token}0", "")[0] == 401
    for login in (f"Token {token[:-1]}", basic("other", token), basic(token, "x"), basic("tess", "old")):
        assert status_of(node, login) == 401
    for secret in (token, second, "new"):
        with connect(node, "tess", secret) as session:
            assert session.execute("SELECT current_user").fetchall() == [("tess",)]

    with connect(node, "tess", token) as session, kept_alive(node, f"Token {token}") as post:
        for text in ("CREATE TOKEN more FOR tess", "ALTER USER tess PASSWORD 'mine'", "CREATE USER heir PASSWORD 'x'"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege, match="with a token"):
                session.execute(text)
            assert "with a token" in post(body=json.dumps({"stmt": text}))[1]
        session.execute(f"SELECT '{token}'")
        run(node, "DROP TOKEN one FOR tess")
        assert post()[0] == 401
        with pytest.raises(psycopg.Error, match="revoked"):
            session.execute("SELECT 1")
    assert status_of(node, f"Token {second}") == 200
    with pytest.raises(SqlError):
        node.sql(f"DROP TOKEN '{token}' FOR tess")
    shown = str(run(node, "SELECT stmt, error FROM sys.jobs_log")) + "".join(n.log.read_text() for n in nodes.nodes)
    assert token[-40:-1] not in shown
    assert not any(token.encode() in file.read_bytes() for file in first.data.glob("nodes/0/_state/*"))


def test_a_dropped_token_reads_no_more_rows_of_an_open_cursor(nodes):
    node = nodes.nodes[0]
    run(node, "CREATE USER fetcher")
    with connect(node, "fetcher", create_token(node, "leaked FOR fetcher")) as connection:
        connection.execute("DECLARE numbers CURSOR WITH HOLD FOR SELECT * FROM generate_series(1, 9)")
        assert connection.execute("FETCH 1 FROM numbers").fetchall() == [(1,)]
        run(node, "DROP TOKEN leaked FOR fetcher")
        for text in ("FETCH 1 FROM numbers", "SHOW timezone"):
            with pytest.raises(psycopg.Error, match="has been revoked"):
                connection.execute(text)


def test_an_expiry_ends_an_open_connection(nodes):
    node = nodes.nodes[0]
    run(node, "CREATE USER brief")
    token = create_token(node, f"soon FOR brief VALID UNTIL '{(datetime.now(UTC) + timedelta(seconds=2)).isoformat()}'")
    with kept_alive(node, f"Token {token}") as post:
        assert "has expired" in next(body for status, body in (post() for _ in polls(60)) if status != 200)


def test_nologin_and_valid_until_refuse_passwords_and_tokens_on_both_protocols(nodes):
    node = nodes.nodes[1]
    run(node, "CREATE ROLE lee WITH LOGIN PASSWORD 'pw' CONNECTION LIMIT 50 VALID UNTIL '2200-01-01'")
    token = create_token(node, "one FOR lee")
    shown = "SELECT rolcanlogin, rolconnlimit, rolvaliduntil FROM pg_roles WHERE rolname = 'lee'"
    assert run(node, shown) == [[True, 50, 7258118400000]]
    for change, undo, reason in (
        ("NOLOGIN", "LOGIN", "not permitted to log in"),
        ("VALID UNTIL '2001-01-01'", "VALID UNTIL 'infinity'", "has expired"),
    ):
        for secret in ("pw", token):
            with kept_alive(node, basic("lee", secret)) as post:
                assert post()[0] == 200
                run(node, f"ALTER USER lee {change}; ALTER USER lee RESET ALL")
                assert post()[0] == 401
            with pytest.raises(psycopg.OperationalError, match=reason):
                connect(node, "lee", secret)
            run(node, f"ALTER USER lee {undo}")
    assert run(node, shown) == [[True, 50, None]]


def test_connections_of_both_protocols_count_and_one_too_many_is_told_to_retry(nodes):
    node, login = nodes.nodes[2], basic("few", "pw")
    run(node, "CREATE USER few PASSWORD 'pw' CONNECTION LIMIT 2; GRANT INSERT TO few")
    for _ in range(3):  # A connection that fails while it starts must not keep its place.
        with pytest.raises(psycopg.OperationalError, match="interval"):
            connect(node, "few", "pw", options="-c statement_timeout=soon")
    with connect(node, "few", "pw"), kept_alive(node, login) as post:
        assert post("/write?db=m", "")[0] == 204
        for path in ("/write?db=m", "/api/v1/write", "/v1/logs", "/_sql"):
            assert request(node, "POST", path, "", Authorization=login)[0] == 503
        assert request(node, "POST", "/write?db=m", "#" * 200_000, Authorization=login)[0] == 503
        with pytest.raises(psycopg.OperationalError, match="too many connections"):
            connect(node, "few", "pw")
    assert any(status_of(node, login) == 200 for _ in polls(30))


def test_a_user_cannot_lift_their_ceilings(nodes):
    node = nodes.nodes[0]
    run(node, "CREATE TABLE texts (s text) CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 0)")
    run(node, "INSERT INTO texts SELECT repeat('x', 200) || n FROM generate_series(1, 30000) g(n); REFRESH TABLE texts")
    run(node, "CREATE USER cap WITH (password = 'pw', max_statement_memory = '1mb'); GRANT DQL, AL TO cap")
    options = "-c statement_timeout=0 -c memory.operation_limit=900000000"
    with connect(node, "cap", "pw", options=options) as session:
        for text in ("SET (max_statement_memory = '1gb')", "RESET max_statement_time", "CONNECTION LIMIT -1", "LOGIN"):
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                session.execute(f"ALTER USER cap {text}")
        session.execute("ALTER USER cap RESET ALL")
        for text in ("SET max_statement_memory = 0", "RESET ALL", 'SET "memory.operation_limit" = -1'):
            session.execute(text)
            with pytest.raises(psycopg.Error, match="1048576 bytes"):
                session.execute("SELECT array_length(array_agg(s), 1) FROM texts")
        run(node, "ALTER USER cap SET (max_statement_time = '200ms', max_statement_memory = NULL)")
        slow = "SELECT pg_sleep(50)"
        for text in (slow, f"SET statement_timeout = '1h'; {slow}", f"DECLARE c CURSOR WITH HOLD FOR {slow}; FETCH c"):
            with pytest.raises(psycopg.errors.QueryCanceled, match="200ms"):
                session.execute(text)


def test_open_connections_of_a_dropped_user_do_not_become_the_next_user_of_the_name(nodes):
    first, second = nodes.nodes[:2]
    create = "CREATE USER sam PASSWORD '{}'; GRANT DQL ON SCHEMA sys TO sam"
    run(first, create.format("old"))
    wait_for(second, "SELECT count(*) FROM sys.privileges WHERE grantee = 'sam'", [[1]])
    query = "SELECT count(*) FROM sys.nodes"
    with connect(second, "sam", "old") as session, kept_alive(second, basic("sam", "old")) as post:
        assert session.execute(query, prepare=True).fetchall() == [(3,)]
        assert post(body=json.dumps({"stmt": f"PREPARE mine AS {query}"}))[0] == 200
        run(second, "DROP USER sam; " + create.format("old"))
        for text in (query, "ALTER USER sam SET (password = 'mine')"):
            with pytest.raises(psycopg.Error):
                session.execute(text, prepare=True)
        assert post()[0] == 200  # The password is right for the new user too, who gets a new session.
        assert post(body=json.dumps({"stmt": "EXECUTE mine"}))[0] != 200
    run(first, "DROP USER sam")


@pytest.mark.long
def test_credentials_survive_a_restart_and_a_snapshot(nodes):
    node = nodes.nodes[0]
    run(node, "CREATE USER kept WITH (max_statement_time = '1m') CONNECTION LIMIT 9; CREATE USER shut NOLOGIN")
    run(node, "GRANT DML TO kept; DENY INSERT ON SCHEMA m TO kept")
    token, refused = create_token(node, "one FOR kept"), create_token(node, "one FOR shut")
    queries = [f"SELECT * FROM sys.{name}" for name in ("users", "tokens", "privileges")]
    before = [sorted(map(str, run(node, query))) for query in queries]
    before[1] = [row for row in before[1] if "'shut'" not in row]  # A token ends with its user.
    run(node, "CREATE REPOSITORY store TYPE fs WITH (location = 'store')")
    run(node, "CREATE SNAPSHOT store.users ALL WITH (wait_for_completion = true); DROP USER shut")
    run(node, "ALTER USER kept NOLOGIN; REVOKE ALL FROM kept")
    assert status_of(node, f"Token {token}") == 401
    run(node, "RESTORE SNAPSHOT store.users USERMANAGEMENT")
    nodes.stop()
    nodes.start()
    for node in nodes.nodes:
        assert [sorted(map(str, run(node, query))) for query in queries] == before
        assert [status_of(node, f"Token {one}") for one in (token, refused)] == [200, 401]
