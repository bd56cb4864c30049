"""Tests the limits on the rows and series of users, and what ``sys.scheduler`` shows to whom."""

import json
import socket
from base64 import b64encode
from contextlib import ExitStack
from urllib.parse import urlencode

import pytest

from harness.processes import Cluster, SqlError, polls
from harness.prometheus import compress, encode_series
from tests.processes.agents.test_prometheus import HEADERS
from tests.processes.waiting import wait_for
from tests.processes.web import request

#: All samples lie in one partition. With two, it would depend on their placement which nodes compute a window.
START_S = 1_770_026_400


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("quotas"), size=2) as cluster:
        cluster.nodes[0].sql("SET GLOBAL ingest.number_of_shards = 2, ingest.number_of_replicas = 0")
        yield cluster.nodes


def create_user(node, user, options=""):
    node.sql(f"CREATE USER {user} WITH (password = 'pw'{options})")
    node.sql(f"GRANT ALL ON SCHEMA {user} TO {user}")


def log_in(user):
    return "Basic " + b64encode(f"{user}:pw".encode()).decode()


def send_lines(node, user, hosts, seconds):
    body = "\n".join(f"samples,host=h{host} v={at % 17} {START_S + at}" for host in hosts for at in seconds)
    return request(node, "POST", f"/write?db={user}&precision=s", body, authorization=log_in(user))


def send_samples(node, user, hosts, seconds):
    samples = [((START_S + at) * 1000, 1) for at in seconds]
    body = compress(b"".join(encode_series({"__name__": "up", "host": f"h{host}"}, samples) for host in hosts))
    return request(node, "POST", f"/api/v1/write?schema={user}", body, authorization=log_in(user), **HEADERS)


def ask(node, user, text):
    reply = request(node, "POST", "/_sql", json.dumps({"stmt": text}), authorization=log_in(user))[1]
    return json.loads(reply).get("rows")


@pytest.mark.parametrize("send", [send_lines, send_samples])
def test_only_the_rows_of_series_beyond_the_limit_are_refused(nodes, send):
    node, user = nodes[0], send.__name__
    create_user(node, user, ", max_active_series = 3")
    assert send(node, user, range(2), [0])[0] == 204
    for second, hosts in enumerate((range(5), range(900, -1, -1), [7]), 1):
        status, body = send(node, user, hosts, [second])
        assert (status, b"max_active_series" in body) == (400, True)
    assert send(node, user, range(3), [4])[0] == 204
    node.sql(f"REFRESH TABLE {user}.samples")
    assert node.sql(f"SELECT count(*), count(DISTINCT series_id) FROM {user}.samples")["rows"] == [[11, 3]]
    refused = f"SELECT row_count FROM sys.ingest_counts WHERE reason = 'series limit' AND table_schema = '{user}'"
    assert node.sql(refused)["rows"] == [[901]]
    assert ask(node, user, f"ALTER USER {user} RESET max_active_series") is None
    node.sql(f"ALTER USER {user} RESET max_active_series")
    assert send(node, user, range(9), [5])[0] == 204


def test_requests_beyond_the_rate_are_deferred_and_shown_to_their_user_and_to_operators(nodes):
    node = nodes[0]
    create_user(node, "fast", ", max_rows_per_second = 1")
    create_user(node, "other")
    assert node.sql("SELECT max_rows_per_second FROM sys.users WHERE name = 'fast'")["rows"] == [[1]]
    assert [send_lines(node, "fast", [host], range(2000))[0] for host in range(3)] == [204, 503, 503]
    deferred = "SELECT username, lane, deferred_count FROM sys.scheduler WHERE last_deferral LIKE '%max_rows%'"
    assert ask(node, "fast", deferred) is None
    node.sql("GRANT DQL ON TABLE sys.scheduler TO fast, other")
    assert nodes[1].sql(deferred)["rows"] == ask(node, "fast", deferred) == [["fast", "writes", 2]]
    assert ask(node, "other", deferred) == []
    for value in ("-1", "1.5", "'many'", "true", "10000000000"):
        with pytest.raises(SqlError, match="whole number"):
            node.sql(f"ALTER USER fast SET (max_rows_per_second = {value})")
    node.sql("ALTER USER fast SET (max_rows_per_second = 0)")
    assert send_lines(node, "fast", [1], [0])[0] == 204


def test_every_node_shows_its_memory_and_its_pools_of_threads(nodes):
    node = nodes[0]
    totals = node.sql("SELECT used_bytes, limit_bytes, pressure FROM sys.memory WHERE account = 'total'")["rows"]
    assert len(totals) == len(nodes)
    for used_bytes, limit_bytes, pressure in totals:
        assert used_bytes > 10**7
        assert pressure == used_bytes / limit_bytes
    ceilings = dict(node.sql("SELECT account, limit_bytes FROM sys.memory")["rows"])
    assert ceilings["text indexes"] == min(ceilings["total"] // 4, 2**31)
    # The long comment makes the question itself a request that is counted.
    held = f"SELECT max(used_bytes) > 100000 FROM sys.memory WHERE account = 'requests' -- {'x' * 100_000}"
    assert node.sql(held)["rows"] == [[True]]

    node.sql("CREATE TABLE optimized (n int) CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO optimized VALUES (1)")
    node.sql("OPTIMIZE TABLE optimized")
    pool = "SELECT DISTINCT username, running, started_count > 0 FROM sys.scheduler WHERE lane = 'optimizing'"
    assert node.sql(pool)["rows"] == [[None, 0, True]]


def test_slow_panels_count_for_their_user_on_every_node_and_let_that_user_ask_more(nodes):
    node = nodes[0]
    create_user(node, "slow")
    assert send_lines(node, "slow", range(8), range(8000))[0] == 204
    node.sql("REFRESH TABLE slow.samples")
    holders = "SELECT count(*), count(DISTINCT node['id']) FROM sys.shards WHERE schema_name = 'slow' AND num_docs > 0"
    wait_for(node, holders, [[2, 2]])
    node.sql("GRANT DQL ON TABLE sys.scheduler TO slow")
    query = {
        "query": " + ".join(f"sum(quantile_over_time(0.{part}, samples_v[9h]))" for part in range(1, 20)),
        "start": START_S,
        "end": START_S + 30000,
        "step": 3,
    }
    head = f"GET /schemas/slow/api/v1/query_range?{urlencode(query)} HTTP/1.1\r\n"
    head += f"host: localhost\r\nauthorization: {log_in('slow')}\r\n\r\n"
    busy = "SELECT count(*) FROM sys.scheduler WHERE username = 'slow' AND lane = 'compute' AND running + waiting >= "
    with ExitStack() as stack:
        for _ in range(6):
            stack.enter_context(socket.create_connection((node.host, node.http_port))).sendall(head.encode())
        # The panels need minutes, so none ends before its connection does. The seventh turn is the question itself.
        is_counted = any(ask(node, "slow", busy + "7") == [[2]] for _ in polls(60))
        assert is_counted, node.sql("SELECT * FROM sys.scheduler WHERE username = 'slow'")
    wait_for(node, busy + "1", [[0]])
