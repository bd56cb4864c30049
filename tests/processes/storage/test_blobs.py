"""BLOB tables, through different nodes."""

import base64
import hashlib
import random

import pytest

from harness.processes import SqlError
from tests.processes.web import request


@pytest.fixture
def nodes(cluster):
    cluster.nodes[0].sql("CREATE BLOB TABLE pictures CLUSTERED INTO 3 SHARDS WITH (number_of_replicas = 1)")
    yield cluster.nodes
    cluster.nodes[0].sql("DROP BLOB TABLE pictures")


@pytest.mark.parametrize("size", [0, 10, 3_000_001])
def test_a_blob_is_stored_listed_read_and_deleted(nodes, size):
    data = random.Random(size).randbytes(size)
    digest = hashlib.sha1(data).hexdigest()
    path = f"/_blobs/pictures/{digest}"
    assert [request(nodes[0], "PUT", path, body)[0] for body in (b"other", data, data)] == [400, 201, 409]
    assert request(nodes[1], "GET", path) == (200, data)
    assert request(nodes[1], "HEAD", path) == (200, b"")
    assert request(nodes[2], "GET", path, range="bytes=3-2000000") == (206 if size else 416, data[3:2000001])
    listed = nodes[2].sql("SELECT * FROM blob.pictures")
    assert (listed["cols"], [row[0] for row in listed["rows"]]) == (["digest", "last_modified"], [digest])
    assert [request(nodes[1], method, path)[0] for method in ("DELETE", "DELETE", "GET")] == [204, 404, 404]


def test_blob_requests_are_logged_with_their_user(nodes):
    path = f"/_blobs/pictures/{hashlib.sha1(b'x').hexdigest()}"
    nodes[0].sql("CREATE USER clerk WITH (password = 'filing')")
    nodes[0].sql("GRANT DML ON TABLE blob.pictures TO clerk")
    login = "Basic " + base64.b64encode(b"clerk:filing").decode()
    statuses = [request(nodes[0], method, path, b"x", authorization=login)[0] for method in ("PUT", "GET", "DELETE")]
    nodes[0].sql("DROP USER clerk")
    assert statuses == [201, 401, 204]
    logged = nodes[0].sql("SELECT DISTINCT left(stmt, 6) FROM sys.jobs_log WHERE username = 'clerk' ORDER BY 1")
    assert logged["rows"] == [["DELETE"], ["INSERT"], ["SELECT"]]


def test_blobs_need_privileges_and_cannot_be_changed_by_sql(nodes):
    path = f"/_blobs/pictures/{hashlib.sha1(b'x').hexdigest()}"
    nodes[0].sql("CREATE USER viewer WITH (password = 'looking')")
    nodes[0].sql("GRANT DQL ON SCHEMA blob TO viewer")
    login = "Basic " + base64.b64encode(b"viewer:looking").decode()
    assert request(nodes[0], "PUT", path, b"x", authorization=login)[0] == 401
    nodes[0].sql("DROP USER viewer")
    for refused in (
        "DELETE FROM blob.pictures",
        "ALTER TABLE blob.pictures ADD x int",
        "SELECT content FROM blob.pictures",
    ):
        with pytest.raises(SqlError):
            nodes[0].sql(refused)
    nodes[0].sql("ALTER BLOB TABLE pictures SET (number_of_replicas = 0)")


@pytest.mark.parametrize(
    ("what", "rowcount"), [("BLOB TABLE IF EXISTS no", 0), ("FUNCTION IF EXISTS no()", 1), ("SERVER IF EXISTS no", 1)]
)
def test_drop_if_exists_accepts_a_missing_object(cluster, what, rowcount):
    assert cluster.nodes[0].sql(f"DROP {what}")["rowcount"] == rowcount
