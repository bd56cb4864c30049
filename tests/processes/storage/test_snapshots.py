"""Tests snapshots taken while rows are written and nodes die, and restores into the same cluster and into a new one."""

from __future__ import annotations

import shutil
import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from harness.processes import Cluster, Node, SqlError, polls
from tests.storage.repository.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server

#: The URLs that are allowed for repositories.
ALLOWED = f"repositories.url.allowed_urls=http://127.0.0.1:*/{BUCKET}"


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A single-node cluster, shared by the tests that need no more."""
    path = tmp_path_factory.mktemp("snapshots")
    with Cluster(path, size=1, settings=(f"path.repo={path / 'repos'}", ALLOWED)) as cluster:
        yield cluster


@pytest.fixture
def node(running: Cluster) -> Node:
    """Return the shared node with all tables and repositories removed."""
    node = running.nodes[0]
    for schema, name in _rows(
        node, "SELECT table_schema, table_name FROM information_schema.tables WHERE table_schema IN ('doc', 'old')"
    ):
        node.sql(f'DROP TABLE "{schema}"."{name}"')
    for (name,) in _rows(node, "SELECT name FROM sys.repositories"):
        node.sql(f"DROP REPOSITORY {name}")
    shutil.rmtree(_repository_root(node), ignore_errors=True)
    return node


def _repository_root(node: Node) -> Path:
    """Return the directory that holds the node's repositories."""
    return node.data.parent / "repos"


WAIT = "WITH (wait_for_completion = true)"


def _repository(node: Node, name: str = "r", location: str = "backups", settings: str = "") -> None:
    rates = "max_snapshot_bytes_per_sec = 0, max_restore_bytes_per_sec = 0"
    node.sql(f"CREATE REPOSITORY {name} TYPE fs WITH (location = '{location}', {rates}{settings})")


def _refusal(node: Node, statement: str) -> str:
    with pytest.raises(SqlError) as refused:
        node.sql(statement)
    return refused.value.message


def _rows(node: Node, query: str) -> list[list[object]]:
    rows: list[list[object]] = node.sql(query)["rows"]
    return rows


class _Writer:
    """Inserts rows one at a time, and remembers the last that was acknowledged."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.acknowledged = 0
        self.is_stopped = False
        self._thread = threading.Thread(target=self._run)

    def _run(self) -> None:
        number = 0
        while not self.is_stopped:
            number += 1
            try:
                self._node.sql("INSERT INTO t (id, s) VALUES (?, ?)", [number, f"row {number}"])
            except SqlError, OSError:
                continue  # It may have been written, but only acknowledged rows are required.
            self.acknowledged = number

    def __enter__(self) -> _Writer:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.is_stopped = True
        self._thread.join()

    def wait(self, count: int) -> None:
        for _ in polls(60):
            if self.acknowledged >= count:
                return
        raise AssertionError(f"{self.acknowledged} rows instead of {count}")


def test_rows_acknowledged_before_a_snapshot_are_restored_despite_a_node_failure_and_ongoing_writes(
    tmp_path: Path,
) -> None:
    with Cluster(tmp_path, settings=(f"path.repo={tmp_path / 'repos'}",)) as cluster:
        first = cluster.nodes[0]
        _repository(first)
        first.sql(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, s TEXT) CLUSTERED INTO 6 SHARDS WITH (number_of_replicas = 1)"
        )
        for _ in polls(60):
            if _rows(first, "SELECT health FROM sys.cluster_health") == [["GREEN"]]:
                break
        with _Writer(first) as writer:
            writer.wait(200)
            first.sql(f"CREATE SNAPSHOT r.before ALL {WAIT}")
            writer.wait(writer.acknowledged + 100)
            promised = writer.acknowledged
            first.sql("CREATE SNAPSHOT r.meanwhile TABLE t")
            master = cluster.master()
            victim = master if master is not first else cluster.nodes[1]
            victim.kill()
            for _ in polls(90):
                found = _rows(first, "SELECT state, failures, reason FROM sys.snapshots WHERE name = 'meanwhile'")
                if found and found[0][0] != "IN_PROGRESS":
                    break
            assert found == [["SUCCESS", [], None]]
        first.sql("DROP TABLE t")
        first.sql(f"RESTORE SNAPSHOT r.meanwhile TABLE t {WAIT}")
        assert _rows(first, f"SELECT count(*) FROM t WHERE id <= {promised}") == [[promised]]
        assert _rows(first, f"SELECT s FROM t WHERE id = {promised}") == [[f"row {promised}"]]
        first.sql("INSERT INTO t (id, s) VALUES (-1, 'new')")
        victim.start()
        cluster.wait_ready()
        for _ in polls(60):
            if _rows(victim, "SELECT health FROM sys.cluster_health") == [["GREEN"]]:
                break
        assert _rows(victim, "SELECT s FROM t WHERE id = -1") == [["new"]]


def test_a_snapshot_is_restored_into_a_new_cluster_with_all_metadata(tmp_path: Path) -> None:
    settings = (f"path.repo={tmp_path / 'repos'}",)
    with Cluster(tmp_path / "old", size=1, settings=settings) as cluster:
        node = cluster.nodes[0]
        _repository(node)
        node.sql("CREATE TABLE plain (id INTEGER PRIMARY KEY, o OBJECT, INDEX words USING FULLTEXT (s), s TEXT)")
        node.sql("INSERT INTO plain SELECT g, {a = g}, 'some words ' || g FROM generate_series(1, 500) g")
        node.sql("REFRESH TABLE plain")
        node.sql("DELETE FROM plain WHERE id > 400")
        node.sql("CREATE TABLE parts (day INTEGER, v TEXT) PARTITIONED BY (day) CLUSTERED INTO 2 SHARDS")
        node.sql("INSERT INTO parts VALUES (1, 'a'), (2, 'b'), (NULL, 'c')")
        node.sql("CREATE VIEW seen AS SELECT count(*) AS n FROM plain")
        node.sql("CREATE USER ann WITH (password = 'geheim')")
        node.sql("GRANT DQL ON TABLE plain TO ann")
        node.sql("CREATE ANALYZER mine (TOKENIZER whitespace)")
        node.sql("SET GLOBAL PERSISTENT stats.jobs_log_size = 77")
        node.sql(f"CREATE SNAPSHOT r.everything ALL {WAIT}")
    with Cluster(tmp_path / "new", size=1, settings=settings) as cluster:
        node = cluster.nodes[0]
        _repository(node, settings=", readonly = true")
        assert _rows(node, "SELECT name, state, tables FROM sys.snapshots") == [
            ["everything", "SUCCESS", ["doc.plain", "doc.parts"]]
        ]
        assert "readonly" in _refusal(node, "CREATE SNAPSHOT r.more ALL")
        assert "readonly" in _refusal(node, "DROP SNAPSHOT r.everything")
        node.sql(f"RESTORE SNAPSHOT r.everything ALL {WAIT}")
        assert _rows(node, "SELECT count(*), max(o['a']) FROM plain") == [[400, 400]]
        assert _rows(node, "SELECT count(*) FROM plain WHERE MATCH(words, 'words')") == [[400]]
        assert _rows(node, "SELECT n FROM seen") == [[400]]
        assert _rows(node, "SELECT day, v FROM parts ORDER BY v") == [[1, "a"], [2, "b"], [None, "c"]]
        assert _rows(node, "SELECT name FROM sys.users WHERE name = 'ann'") == [["ann"]]
        assert _rows(node, "SELECT ident FROM sys.privileges WHERE grantee = 'ann'") == [["doc.plain"]]
        assert _rows(node, "SELECT settings['stats']['jobs_log_size'] FROM sys.cluster") == [[77]]
        # Keys, versions and columns continue from where the old cluster left off.
        assert "exists already" in _refusal(node, "INSERT INTO plain (id) VALUES (400)")
        node.sql("ALTER TABLE plain ADD COLUMN later INTEGER")
        node.sql("INSERT INTO plain (id, later) VALUES (401, 5)")
        node.sql("REFRESH TABLE plain")
        assert _rows(node, "SELECT count(later) FROM plain") == [[1]]


def test_parts_of_a_snapshot_are_restored_under_new_names_and_into_existing_tables(node: Node) -> None:
    _repository(node)
    node.sql("CREATE TABLE parts (day TIMESTAMP, v TEXT) PARTITIONED BY (day) CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO parts VALUES ('2026-01-01', 'a'), ('2026-01-02', 'b')")
    node.sql("CREATE TABLE other (a INTEGER)")
    node.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
    restore = "RESTORE SNAPSHOT r.s TABLE parts PARTITION (day = '2026-01-01')"
    assert "already exists" in _refusal(node, restore)
    node.sql("DELETE FROM parts WHERE day = '2026-01-01'")
    node.sql(f"{restore} {WAIT}")
    assert _rows(node, "SELECT v FROM parts ORDER BY v") == [["a"], ["b"]]
    node.sql("DROP TABLE parts")
    node.sql(f"{restore} {WAIT}")
    assert _rows(node, "SELECT v FROM parts ORDER BY v") == [["a"]]
    node.sql(
        "RESTORE SNAPSHOT r.s TABLES WITH (wait_for_completion = true, schema_rename_replacement = 'old', "
        "table_rename_pattern = '(.)(.+)', table_rename_replacement = '$2_$1')"
    )
    assert _rows(node, "SELECT count(*) FROM old.arts_p") == [[2]]
    tables = (
        "SELECT table_schema || '.' || table_name FROM information_schema.tables WHERE table_schema IN ('doc', 'old') "
        "ORDER BY 1"
    )
    assert _rows(node, tables) == [["doc.other"], ["doc.parts"], ["old.arts_p"], ["old.ther_o"]]
    into_system = "RESTORE SNAPSHOT r.s TABLE other WITH (schema_rename_replacement = 'sys')"
    assert "read-only schema" in _refusal(node, into_system)
    # If two tables would get the same name, nothing is created.
    assert "already exists" in _refusal(node, "RESTORE SNAPSHOT r.s TABLES WITH (table_rename_replacement = 'same')")
    assert _rows(node, tables) == [["doc.other"], ["doc.parts"], ["old.arts_p"], ["old.ther_o"]]


def test_intact_tables_of_a_damaged_repository_are_restored_and_a_failed_restore_leaves_nothing(node: Node) -> None:
    _repository(node)
    for name in ("good", "bad"):
        node.sql(f"CREATE TABLE {name} (a INTEGER) CLUSTERED INTO 1 SHARDS")
        node.sql(f"INSERT INTO {name} SELECT * FROM generate_series(1, 1000)")
    node.sql(f"CREATE SNAPSHOT r.damaged ALL {WAIT}")
    ((path,),) = _rows(node, "SELECT path FROM sys.shards WHERE table_name = 'bad'")
    uuid = Path(str(path)).parts[-3]
    (columns,) = (_repository_root(node) / "backups" / "data" / uuid).rglob("columns-*")
    data = bytearray(columns.read_bytes())
    data[len(data) // 2] ^= 1
    columns.write_bytes(data)
    node.sql("DROP TABLE good")
    node.sql("DROP TABLE bad")
    message = _refusal(node, f"RESTORE SNAPSHOT r.damaged ALL {WAIT}")
    assert "is damaged" in message
    assert "[doc.bad][0]" in message
    assert _rows(node, "SELECT count(*) FROM information_schema.tables WHERE table_schema = 'doc'") == [[0]]
    assert _rows(node, "SELECT state FROM sys.snapshot_restore WHERE name = 'damaged'") == [["FAILURE"]]
    node.sql(f"RESTORE SNAPSHOT r.damaged TABLE good {WAIT}")
    assert _rows(node, "SELECT count(*) FROM good") == [[1000]]


def test_an_s3_repository_survives_server_errors_and_its_secrets_stay_hidden(node: Node) -> None:
    with S3Server() as server:
        create = (
            f"CREATE REPOSITORY r TYPE s3 WITH (bucket = '{BUCKET}', access_key = '{ACCESS_KEY}', "
            f"secret_key = '{SECRET_KEY}', endpoint = '{server.endpoint}', max_retries = 1)"
        )
        server.troubles.extend(["error"] * 2)
        assert "500" in _refusal(node, create)
        assert SECRET_KEY not in _refusal(node, create.replace(BUCKET, "nothing"))
        node.sql(create)
        node.sql("CREATE TABLE t (a INTEGER) CLUSTERED INTO 3 SHARDS")
        node.sql("INSERT INTO t SELECT * FROM generate_series(1, 1000)")
        server.troubles.extend(["", "", "error", "", "cut", "slow down", "slow down", "", "late", "error"])
        node.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
        sent = len(server.objects)
        node.sql(f"CREATE SNAPSHOT r.again ALL {WAIT}")
        assert len(server.objects) == sent + 2  # the data files already exist
        node.sql("DROP TABLE t")
        server.troubles.extend(["", "cut", "", "error", "", "slow down"])
        node.sql(f"RESTORE SNAPSHOT r.s TABLE t {WAIT}")
        assert _rows(node, "SELECT count(*), sum(a) FROM t") == [[1000, 500500]]
        node.sql("DROP SNAPSHOT r.s")
        node.sql("DROP SNAPSHOT r.again")
        assert sorted(name.partition("/")[0] for name in server.objects) == ["identity", "index"]
        node.sql("ALTER REPOSITORY r SET (secret_key = 'another-secret')")
        shown = [
            _rows(node, f"SELECT * FROM sys.{table}") for table in ("repositories", "jobs_log", "jobs", "sessions")
        ]
        told = f"{shown} {node.log.read_text()}"
        assert "[xxxxx]" in told
        assert all(secret not in told for secret in (ACCESS_KEY, SECRET_KEY, "another-secret"))


def test_a_verification_names_the_bad_files_and_its_result_is_listed(node: Node) -> None:
    _repository(node)
    _repository(node, "alias", settings=", readonly = true")
    node.sql("CREATE TABLE t (a REAL PRIMARY KEY) CLUSTERED INTO 1 SHARDS")  # Such a key needs an ``ids`` file.
    node.sql("INSERT INTO t SELECT * FROM generate_series(1, 1000)")
    node.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
    results = "SELECT verified >= finished, verification, verification_failures FROM sys.snapshots ORDER BY repository"
    assert _rows(node, results) == [[None, None, None]] * 2
    node.sql("VERIFY SNAPSHOT r.s")
    assert _rows(node, results) == [[True, "SUCCESS", []]] * 2
    root = _repository_root(node) / "backups"
    columns, ids, meta = (next(root.rglob(f"{name}-*")) for name in ("columns", "ids", "meta"))
    columns.write_bytes(bytes(columns.stat().st_size))
    ids.unlink()
    meta.write_bytes(b"x")
    message = _refusal(node, "VERIFY SNAPSHOT alias.s")
    failures = [
        f"{columns.relative_to(root)} is damaged: its checksum does not match",
        f"{ids.relative_to(root)} is missing in the repository",
        f"{meta.relative_to(root)} is damaged: it should have {meta.name.split('-')[1]} bytes, but has 1",
    ]
    assert f"[alias:s] is damaged: {'; '.join(failures)}" in message
    assert _rows(node, results) == [[True, "FAILED", failures], [True, "SUCCESS", []]]
    next((root / "contents").iterdir()).unlink()
    assert "which belongs to snapshot [s], is missing" in _refusal(node, "VERIFY SNAPSHOT r.s")
    assert "[r:other] is missing" in _refusal(node, "VERIFY SNAPSHOT r.other")


def test_a_server_without_range_requests_can_be_used_and_a_wait_for_a_server_is_listed(node: Node) -> None:
    with S3Server(has_ranges=False) as server:
        options = (
            f"TYPE s3 WITH (bucket = '{BUCKET}', access_key = '{ACCESS_KEY}', secret_key = '{SECRET_KEY}', "
            f"endpoint = '{server.endpoint}', max_retries = 1"
        )
        node.sql(f"CREATE REPOSITORY r {options})")
        assert [name.partition("/")[0] for name in server.objects] == ["identity"]
        node.sql("CREATE TABLE unranged (n INT) CLUSTERED INTO 1 SHARDS")
        node.sql("INSERT INTO unranged VALUES (7)")
        node.sql(f"CREATE SNAPSHOT r.s ALL {WAIT}")
        server.troubles.extend(["slow down"] * 10_000)
        node.sql("CREATE SNAPSHOT r.s ALL")
        for _ in polls(60):
            ((state, reason),) = _rows(node, "SELECT state, reason FROM sys.snapshots")
            if reason:
                break
        assert (state, "waiting for the repository" in str(reason), "503" in str(reason)) == ("IN_PROGRESS", True, True)
        server.troubles.clear()
        for _ in polls(60):
            if failed := _rows(node, "SELECT reason FROM sys.snapshots WHERE state = 'FAILED'"):
                break
        assert "same name already exists" in str(failed)
        node.sql("DROP TABLE unranged")
        node.sql(f"CREATE REPOSITORY other {options}, readonly = true)")
        node.sql(f"RESTORE SNAPSHOT other.s TABLE unranged {WAIT}")
        assert _rows(node, "SELECT n FROM unranged") == [[7]]
        node.sql("DROP SNAPSHOT r.s")


def test_a_running_snapshot_is_stopped_and_leaves_nothing(node: Node) -> None:
    node.sql("CREATE REPOSITORY slow TYPE fs WITH (location = 'slow', max_snapshot_bytes_per_sec = 1000)")
    node.sql("CREATE TABLE t (a TEXT) CLUSTERED INTO 1 SHARDS")
    node.sql("INSERT INTO t SELECT md5(g::text) FROM generate_series(1, 20000) g")
    node.sql("CREATE SNAPSHOT slow.s ALL")
    assert _rows(node, "SELECT name, state FROM sys.snapshots") == [["s", "IN_PROGRESS"]]
    assert "already in-progress" in _refusal(node, "CREATE SNAPSHOT slow.s ALL")
    assert "currently used" in _refusal(node, "DROP REPOSITORY slow")
    assert "currently used" in _refusal(node, "ALTER REPOSITORY slow SET (compress = false)")
    node.sql("DROP SNAPSHOT slow.s")
    assert _rows(node, "SELECT count(*) FROM sys.snapshots") == [[0]]
    left = [path for path in (_repository_root(node) / "slow").rglob("*") if path.is_file()]
    assert [path.name for path in left if path.name != "index" and path.parent.name != "identity"] == []
    node.sql("DROP REPOSITORY slow")


def test_an_allowed_url_repository_is_read_and_others_are_refused(node: Node) -> None:
    _repository(node)
    node.sql("CREATE TABLE t (a INTEGER)")
    node.sql("INSERT INTO t SELECT * FROM generate_series(1, 100)")
    node.sql(f"CREATE SNAPSHOT r.s TABLE t {WAIT}")
    node.sql("DROP TABLE t")
    directory = _repository_root(node) / "backups"
    with S3Server(credential="") as server:
        for path in directory.rglob("*"):
            if path.is_file():
                server.objects[str(path.relative_to(directory))] = path.read_bytes(), datetime.now(UTC)
        for url in (f"{server.endpoint}/other", f"{server.endpoint}/{BUCKET}/../other", "file:///etc"):
            assert "doesn't match any" in _refusal(node, f"CREATE REPOSITORY web TYPE url WITH (url = '{url}')")
        node.sql(f"CREATE REPOSITORY web TYPE url WITH (url = '{server.endpoint}/{BUCKET}')")
        assert "readonly" in _refusal(node, "CREATE SNAPSHOT web.more ALL")
        node.sql(f"RESTORE SNAPSHOT web.s TABLE t {WAIT}")
        assert _rows(node, "SELECT count(*) FROM t") == [[100]]
    node.sql(f"CREATE REPOSITORY file TYPE url WITH (url = 'file://{directory}')")
    assert _rows(node, "SELECT name, repository FROM sys.snapshots WHERE repository = 'file'") == [["s", "file"]]
