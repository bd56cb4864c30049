"""Backs up three nodes to SeaweedFS, a real S3 server, and restores into a fresh cluster. The server is restarted in
the middle of the snapshot and of the restore. Also keeps cold partitions there.
"""

import contextlib
import json
import subprocess
from pathlib import Path

import pytest

from cratepy.library.launcher import free_ports
from harness.processes import Cluster, SqlError, polls
from tests.clients.conftest import INSTALLED
from tests.processes.cold_tables import RATES, answers, create_logs, move, refusal, tiers

WEED = INSTALLED.parent / "seaweedfs" / "bin" / "weed"
ACCESS_KEY, SECRET_KEY = "test-access", "test-secret"
WAIT = "WITH (wait_for_completion = true)"
SUMMARY = "SELECT count(*), sum(id), sum(length(body)), min(body), max(body) FROM events"


class SeaweedFs:
    """The master, volume server, filer and S3 gateway in one process, on loopback and without telemetry."""

    def __init__(self, path):
        path.mkdir()
        self._path = path
        credentials = [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]
        identity = {"name": "backups", "credentials": credentials, "actions": ["Admin", "Read", "Write", "List"]}
        (path / "s3.json").write_text(json.dumps({"identities": [identity]}))
        options = [f"{part}.port{kind}" for part in ("master", "volume", "filer", "s3") for kind in ("", ".grpc")]
        self._ports = dict(zip(options, free_ports(len(options)), strict=True))
        self.endpoint = f"http://127.0.0.1:{self._ports['s3.port']}"

    def start(self):
        command = [
            WEED,
            f"-logdir={self._path}",
            "server",
            "-s3",
            "-dir=.",
            "-ip=127.0.0.1",
            "-ip.bind=127.0.0.1",
            "-master.telemetry=false",
            "-master.volumeSizeLimitMB=64",
            "-volume.max=32",
            "-volume.minFreeSpace=0",
            "-volume.preStopSeconds=0",
            "-filer.localSocket=filer.sock",
            "-s3.localSocket=s3.sock",
            "-s3.config=s3.json",
            "-s3.port.iceberg=0",
            *(f"-{option}={port}" for option, port in self._ports.items()),
        ]
        with (self._path / "log").open("ab") as log:
            self._process = subprocess.Popen(command, cwd=self._path, stdout=log, stderr=log)

    def kill(self):
        self._process.kill()
        self._process.wait()
        for option, port in self._ports.items():  # No option moves the sockets of gRPC into the test's directory.
            Path(f"/tmp/seaweedfs-{option.partition('.')[0]}-grpc-{port}.sock").unlink(missing_ok=True)

    def repository(self, options):
        """Return the statement that registers the bucket, which the server creates on the first write."""
        return (
            f"CREATE REPOSITORY offsite TYPE s3 WITH (bucket = 'backups', base_path = 'cluster-1', "
            f"endpoint = '{self.endpoint}', access_key = '{ACCESS_KEY}', secret_key = '{SECRET_KEY}', {options})"
        )


@pytest.fixture
def server(tmp_path):
    if not WEED.exists():
        pytest.skip("SeaweedFS is not installed: make clients")
    server = SeaweedFs(tmp_path / "seaweedfs")
    server.start()
    yield server
    server.kill()


def wait_for_row(node, query):
    """Return the first row that the query gives. It may fail meanwhile, because the server may be starting."""
    for _ in polls(240):
        with contextlib.suppress(SqlError):
            if rows := node.sql(query)["rows"]:
                return rows[0]
    raise AssertionError(f"no row for {query}")


def restart_during(server, node, table):
    """Kill the server until the system table says that its operation waits, and return that operation's outcome."""
    server.kill()
    wait_for_row(node, f"SELECT 1 FROM {table} WHERE reason LIKE 'waiting for the repository%'")
    server.start()
    return wait_for_row(node, f"SELECT state, reason FROM {table} WHERE state NOT IN ('IN_PROGRESS', 'STARTED')")


def wait_for_log(nodes, text):
    for _ in polls(60):
        if any(text in node.log.read_text() for node in nodes):
            return
    raise AssertionError(f"no node has logged {text!r}")


def test_a_backup_and_its_restore_into_a_fresh_cluster_outlast_restarts_of_the_server(tmp_path, server):
    with Cluster(tmp_path / "old") as cluster:
        node = cluster.nodes[0]
        node.sql("CREATE TABLE events (id BIGINT, body TEXT INDEX OFF) CLUSTERED INTO 3 SHARDS")
        # Each shard gets a file of more than 5 MB, which is uploaded in parts.
        body = " || ".join(f"md5((g * 16 + {part})::text)" for part in range(16))
        node.sql(f"INSERT INTO events SELECT g, {body} FROM generate_series(1, 75000) x (g)", timeout_s=240)
        node.sql("OPTIMIZE TABLE events WITH (max_num_segments = 1)", timeout_s=240)
        node.sql("REFRESH TABLE events")
        expected = node.sql(SUMMARY)["rows"]
        create = server.repository("max_snapshot_bytes_per_sec = '1mb'")
        for _ in polls(120):
            with contextlib.suppress(SqlError):
                node.sql(create)
                break
        with pytest.raises(SqlError, match="403"):
            node.sql(create.replace("offsite", "refused").replace(SECRET_KEY, "wrong"))

        node.sql("CREATE SNAPSHOT offsite.monday ALL")
        wait_for_log(cluster.nodes, "to repository [offsite]")
        assert restart_during(server, node, "sys.snapshots") == ["SUCCESS", None]
        node.sql(f"CREATE SNAPSHOT offsite.tuesday ALL {WAIT}")
        node.sql("DROP SNAPSHOT offsite.monday")
        node.sql("VERIFY SNAPSHOT offsite.tuesday")

    with Cluster(tmp_path / "new") as cluster:
        node = cluster.nodes[0]
        node.sql(server.repository("readonly = true, max_restore_bytes_per_sec = '1mb'"))
        assert node.sql("SELECT name, verification FROM sys.snapshots")["rows"] == [["tuesday", "SUCCESS"]]
        node.sql("RESTORE SNAPSHOT offsite.tuesday ALL")
        assert restart_during(server, node, "sys.snapshot_restore") == ["SUCCESS", None]
        assert node.sql(SUMMARY)["rows"] == expected


def test_cold_partitions_outlast_an_outage_and_are_restored_into_a_fresh_cluster(tmp_path, server):
    with Cluster(tmp_path / "old") as cluster:
        node = cluster.nodes[0]
        create_logs(node)
        expected = answers(node)
        for _ in polls(120):
            with contextlib.suppress(SqlError):
                node.sql(server.repository(f"max_retries = 1, {RATES}"))
                break
        for day in range(3):
            move(node, day, "REPOSITORY offsite")
        server.kill()
        assert refusal(node, "SELECT max(length(trace)) FROM logs").status == 503
        server.start()
        wait_for_row(node, "SELECT max(length(trace)) FROM logs")
        assert answers(node) == expected
        move(node, 0, "LOCAL")
        node.sql(f"CREATE SNAPSHOT offsite.monday ALL {WAIT}")

        with Cluster(tmp_path / "new", size=1) as other:
            (fresh,) = other.nodes
            fresh.sql(server.repository(RATES))
            fresh.sql(f"RESTORE SNAPSHOT offsite.monday ALL {WAIT}")
            assert tiers(fresh) == ["LOCAL", "COLD", "COLD"]
            node.sql("DROP TABLE logs")
            node.sql("DROP SNAPSHOT offsite.monday")
            node.sql("DROP REPOSITORY offsite")
            assert answers(fresh) == expected
