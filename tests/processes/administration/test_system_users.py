"""Only the node's own system user and root are trusted without a password, as clients and as nodes."""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.outbound.store_proxy import StoreProxy
from cratepy.runtime import portability
from harness.processes import Cluster, polls

pytestmark = [
    pytest.mark.one_node,
    pytest.mark.processes,
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user"),
]

NOBODY, ANOTHER = 65534, 65533
#: Becomes a user, tries every way in, and prints what each has answered.
CLIENT = """
import base64, encodings.idna, http.client, json, os, socket, sys
import h2.connection, h2.events, msgspec, psycopg
from cratepy.protocols.node.frames import Kind, encode_header
from cratepy.protocols.node.messages import Hello
user, host, http_port, psql_port, transport_port = json.loads(sys.argv[1])
os.setuid(user)

def ask(method, path, login="", body=None, **headers):
    headers |= {"Authorization": b"Basic " + base64.b64encode(login.encode())} if login else {}
    connection = http.client.HTTPConnection(host, http_port)
    connection.request(method, path, body, {"Content-Type": "application/json", **headers})
    reply = connection.getresponse()
    return f"{reply.status} {reply.read()[:500]}"

def connect(user, password):
    try:
        psycopg.connect(host=host, port=psql_port, user=user, password=password, sslmode="disable").close()
    except psycopg.OperationalError as error:
        return f"401 {error}"
    return "200"

def export():
    client = h2.connection.H2Connection()
    client.initiate_connection()
    path = "/opentelemetry.proto.collector.logs.v1.LogsService/Export"
    head = {":method": "POST", ":scheme": "http", ":authority": "node", ":path": path}
    client.send_headers(1, [*head.items(), ("content-type", "application/grpc")])
    client.send_data(1, bytes(5), end_stream=True)
    with socket.create_connection((host, http_port)) as peer:
        peer.sendall(client.data_to_send())
        while data := peer.recv(65536):
            for event in client.receive_data(data):
                if status := dict(getattr(event, "headers", ())).get(b"grpc-status"):
                    return {b"0": "200", b"16": "401"}[status]

def greet():
    hello = msgspec.msgpack.encode(Hello(cluster_name="other", node_id="n", ephemeral_id="e"))
    with socket.create_connection(("127.0.0.1", transport_port)) as peer:
        try:
            peer.sendall(encode_header(Kind.HELLO, 0, hello) + hello)
            return "200" if peer.recv(1) else "401"
        except ConnectionError:
            return "401"

statement = '{"stmt": "SELECT 1"}'
print(json.dumps({
    "sql": ask("POST", "/_sql", body=statement),
    "sql as crate": ask("POST", "/_sql", "crate:", statement),
    "blobs": ask("PUT", "/_blobs/files/" + "86f7e437faa5a7fce15d1ddcb9eaeaea377667b8", body="a"),
    "console": ask("POST", "/_login", "crate:", **{"X-Requested-With": "cratepy-console"}),
    "agents": ask("POST", "/write?db=doc", body=""),
    "metrics": ask("GET", "/metrics"),
    "grpc": export(),
    "postgres": connect("crate", ""),
    "transport": greet(),
    "ann by http": ask("GET", "/", "ann:"),
    "ann by postgres": connect("ann", "wrong"),
    "password by http": ask("GET", "/", "ann:secret"),
    "password by postgres": connect("ann", "secret"),
    "health": ask("GET", "/health/live"),
}))
"""
WITH_PASSWORD = {"password by http", "password by postgres", "health"}
AS_ANN = {"ann by http", "ann by postgres"}


def _try_ways_in(node, user, host="127.0.0.1"):
    """Return the answers that a system user gets, and the names of the ways that refuse that user."""
    arguments = json.dumps([user, host, node.http_port, node.psql_port, node.transport_port])
    done = subprocess.run([sys.executable, "-c", CLIENT, arguments], capture_output=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr.decode()
    answers = json.loads(done.stdout)
    return answers, {way for way, answer in answers.items() if answer.startswith(("401", "403", "503"))}


def _create_objects(node):
    node.sql("CREATE USER ann WITH (password = 'secret')")
    node.sql("CREATE BLOB TABLE files CLUSTERED INTO 1 SHARDS")


def _become(user):
    """Return the prefix of a command that runs as this user."""
    prefix = ("setpriv", f"--reuid={user}", f"--regid={user}", "--clear-groups")
    try:
        subprocess.run([*prefix, sys.executable, "-c", "import cratepy"], capture_output=True, check=True)
    except OSError, subprocess.CalledProcessError:
        pytest.skip(f"this user cannot run {' '.join(prefix)}")
    return prefix


@pytest.fixture
def shared_directory():
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)
        yield Path(directory)


def _hand_over(node, user):
    node.prefix = _become(user)
    node.data.mkdir()
    os.chown(node.data, user, user)


@pytest.mark.skipif(not portability.IS_LINUX, reason="needs the calls that only Linux has")
@pytest.mark.parametrize("processes", [1, pytest.param(2, marks=pytest.mark.long)])
def test_a_default_node_trusts_its_own_user_and_root_and_tells_others_how_to_log_in(shared_directory, processes):
    cluster = Cluster(shared_directory, size=1, processes=processes)
    _hand_over(node := cluster.nodes[0], NOBODY)
    with cluster:
        _create_objects(node)
        assert _try_ways_in(node, NOBODY)[1] == _try_ways_in(node, 0)[1] == AS_ANN
        answers, refused = _try_ways_in(node, ANOTHER)
    assert refused == answers.keys() - WITH_PASSWORD
    assert all("CREATE USER" in answers[way] for way in ("sql", "postgres", "agents"))


@pytest.mark.parametrize(
    ("settings", "still_open"),
    [
        (["auth.host_based.config.0.address=127.0.0.1", "auth.host_based.config.1.method=password"], "none"),
        pytest.param(["auth.trust.own_user_only=false"], "all but ann", marks=pytest.mark.long),
        pytest.param(["auth.host_based.enabled=false"], "all clients", marks=pytest.mark.long),
        pytest.param(
            ["auth.host_based.enabled=false", "auth.trust.own_user_only=true"], "none", marks=pytest.mark.long
        ),
    ],
)
def test_other_users_are_trusted_only_where_the_settings_say_so(tmp_path, settings, still_open):
    with Cluster(tmp_path, size=1, settings=tuple(settings)) as cluster:
        _create_objects(cluster.nodes[0])
        answers, refused = _try_ways_in(cluster.nodes[0], NOBODY, "::ffff:127.0.0.1")
    expected = {"none": answers.keys() - WITH_PASSWORD, "all but ann": AS_ANN, "all clients": {"transport"}}
    assert refused == expected[still_open]


def test_nodes_of_different_users_form_a_cluster_only_with_a_secret(shared_directory):
    """The second node would let anyone in, so only the first keeps them apart, in both directions."""
    cluster = Cluster(shared_directory, size=2)
    first, second = cluster.nodes
    _hand_over(second, NOBODY)
    second.settings += ("auth.trust.own_user_only=false",)
    try:
        for node in cluster.nodes:
            node.start()
        for node in cluster.nodes:
            assert any("both need the same [cluster.secret]" in node.log.read_text() for _ in polls(60))
        assert "no program of this system user answers there" in first.log.read_text()
        cluster.stop()
        for node in cluster.nodes:
            node.settings += ("cluster.secret=9fK2mQx7Lr4vTz8wBn3c",)
        cluster.start()
        assert first.sql("SELECT count(*) FROM sys.nodes")["rows"] == [[2]]
    finally:
        cluster.close()


def test_the_proxy_of_a_bucket_does_not_connect_for_another_user(cluster):
    """Its connection would come from the node's user."""
    script = """
import encodings.idna, http.client, os, sys
os.setuid(int(sys.argv[1]))
connection = http.client.HTTPConnection(sys.argv[2].removeprefix("http://"))
try:
    connection.request("GET", sys.argv[3] + "/metrics")
    print(connection.getresponse().status)
except ConnectionError:
    print("closed")
"""
    proxy = StoreProxy(ExternalAccessPolicy(), "superuser")
    try:
        commands = [[sys.executable, "-c", script, str(user), proxy.url, cluster.nodes[0].url] for user in (NOBODY, 0)]
        assert [subprocess.check_output(command, timeout=60) for command in commands] == [b"closed\n", b"200\n"]
    finally:
        proxy.close()
