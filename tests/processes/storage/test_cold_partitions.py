"""Tests cold partitions on real nodes, in a shared directory and on the S3 mock."""

from __future__ import annotations

import contextlib
import json
import re
import shutil
import subprocess
import threading
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import psycopg
import pytest

from harness.processes import Cluster, Node, SqlError, polls
from tests.processes.cold_tables import (
    DAY_MS,
    QUERIES,
    RATES,
    WAIT,
    answers,
    create_logs,
    list_files,
    list_kinds,
    move,
    refusal,
    rows,
    tiers,
    wait_until_empty,
)
from tests.processes.waiting import wait_for
from tests.storage.repository.s3_server import ACCESS_KEY, BUCKET, SECRET_KEY, S3Server

pytestmark = pytest.mark.processes


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    path = tmp_path_factory.mktemp("cold")
    with Cluster(path, size=1, settings=(f"path.repo={path / 'repos'}",)) as cluster:
        yield cluster


@pytest.fixture
def node(running: Cluster) -> Node:
    """Return the shared node without tables, and with the empty repository ``r``."""
    node = running.nodes[0]
    for (name,) in rows(
        node,
        "SELECT table_name FROM information_schema.tables WHERE table_type = 'BASE TABLE' AND table_schema = 'doc'",
    ):
        node.sql(f'DROP TABLE "{name}" CASCADE')
    for (name,) in rows(node, "SELECT name FROM sys.repositories"):
        node.sql(f"DROP REPOSITORY {name}")
    node.sql("RESET GLOBAL cluster.cold.cache_size, cluster.cold.copy_check_interval, cluster.retention.interval")
    shutil.rmtree(_store(node).parent, ignore_errors=True)
    node.sql(f"CREATE REPOSITORY r TYPE fs WITH (location = 'r', {RATES})")
    return node


def _store(node: Node) -> Path:
    return node.data.parent / "repos" / "r"


def _create_s3_repository(node: Node, server: S3Server) -> None:
    node.sql(
        f"CREATE REPOSITORY s3 TYPE s3 WITH (bucket = '{BUCKET}', access_key = '{ACCESS_KEY}', "
        f"secret_key = '{SECRET_KEY}', endpoint = '{server.endpoint}', max_retries = 1, {RATES})"
    )


def _wait_for_tiers(node: Node, expected: list[str], table: str = "logs") -> None:
    for _ in polls(30):
        if tiers(node, table) == expected:
            return
    pytest.fail(f"the tiers are {tiers(node, table)}")


def _export(node: Node, directory: Path) -> list[str]:
    directory.mkdir()
    node.sql(f"COPY logs TO DIRECTORY '{directory}'")
    return sorted(line for path in list_files(directory) for line in path.read_text().splitlines())


def test_cold_partitions_give_the_same_answers_and_come_back(node: Node, tmp_path: Path) -> None:
    create_logs(node)
    before, exported = answers(node), _export(node, tmp_path / "before")
    for day in range(3):
        move(node, day, "REPOSITORY r")
    assert tiers(node) == ["COLD"] * 3
    wait_until_empty(node.data, "columns")
    assert answers(node) == before
    assert _export(node, tmp_path / "after") == exported
    assert rows(node, "SELECT requests > 0 AND size > 0 FROM sys.cold_caches") == [[True]]

    hint = "ALTER TABLE doc.logs PARTITION (day = '0') MOVE TO LOCAL"
    for statement in (
        "INSERT INTO logs (id, ts) VALUES (-1, 5)",
        "UPDATE logs SET n = 0 WHERE id = 7 AND day = 0",
        "DELETE FROM logs WHERE id = 8",
        "ALTER TABLE logs ALTER COLUMN n TYPE text",
        "ALTER TABLE logs PARTITION (day = 0) SET (number_of_shards = 3)",
    ):
        assert re.search("PARTITION .* MOVE TO LOCAL", refusal(node, statement).message), statement
    assert hint in refusal(node, "INSERT INTO logs (id, ts) VALUES (-1, 5)").message.replace('"', "")
    assert "3 cold partitions" in refusal(node, "DROP REPOSITORY r").message
    assert "3 cold partitions" in refusal(node, "ALTER REPOSITORY r SET (location = 'other')").message
    node.sql("OPTIMIZE TABLE logs WITH (max_num_segments = 1)")
    node.sql("ALTER TABLE logs ADD COLUMN level INT DEFAULT 4")
    node.sql("ALTER TABLE logs RENAME COLUMN trace TO span")
    assert rows(node, "SELECT level, span = md5('7') FROM logs WHERE id = 7") == [[4, True]]
    node.sql("ALTER TABLE logs RENAME COLUMN span TO trace")
    node.sql("ALTER TABLE logs DROP COLUMN level")
    assert answers(node) == before

    node.sql(hint)
    assert tiers(node) == ["LOCAL", "COLD", "COLD"]
    assert answers(node) == before
    assert node.sql("DELETE FROM logs WHERE id = 8")["rowcount"] == 1
    node.sql("DROP TABLE logs")
    wait_until_empty(_store(node) / "cold")
    wait_until_empty(node.data / "nodes" / "0" / "cold-cache")
    node.sql("DROP REPOSITORY r")
    assert list_kinds(_store(node)) == ["identity", "index"]


@pytest.mark.long
def test_the_cache_stays_within_a_size_that_is_smaller_than_the_data(node: Node) -> None:
    create_logs(node)
    before = answers(node)
    node.sql("SET GLOBAL cluster.cold.cache_size = '32kb'")
    for day in range(3):
        move(node, day, "REPOSITORY r")
    assert answers(node) == before
    assert rows(node, "SELECT size <= 32768, evictions > 0 FROM sys.cold_caches") == [[True, True]]
    assert sum(path.stat().st_size for path in list_files(node.data / "nodes" / "0" / "cold-cache")) <= 32768


def test_a_policy_moves_and_drops_partitions_and_a_rollup_keeps_them(node: Node) -> None:
    create_logs(node)
    node.sql("CREATE MATERIALIZED VIEW daily AS SELECT date_trunc('day', ts) AS d, sum(n) AS n FROM logs GROUP BY 1")
    sums = rows(node, "SELECT * FROM daily ORDER BY d")
    node.sql("INSERT INTO logs (id, ts) VALUES (-1, now())")
    node.sql("SET GLOBAL cluster.retention.interval = '50ms'")
    assert (
        "cold_repository"
        in refusal(
            node, "ALTER TABLE logs SET (\"retention.column\" = 'ts', \"retention.cold_after\" = '7 days')"
        ).message
    )
    node.sql(
        """ALTER TABLE logs SET ("retention.column" = 'ts', "retention.cold_after" = '7 days', """
        """"retention.cold_repository" = 'r')"""
    )
    _wait_for_tiers(node, ["COLD"] * 3 + ["LOCAL"])
    node.sql("REFRESH MATERIALIZED VIEW daily")
    assert rows(node, "SELECT * FROM daily ORDER BY d")[:3] == sums
    move(node, 0, "LOCAL")
    node.sql(f"INSERT INTO logs (id, ts) VALUES (-2, {5 * DAY_MS})")  # The round that moves this one skips the first.
    _wait_for_tiers(node, ["LOCAL"] + ["COLD"] * 3 + ["LOCAL"])
    node.sql("""ALTER TABLE logs SET ("retention.period" = '30 days')""")
    _wait_for_tiers(node, ["LOCAL"])
    assert rows(node, "SELECT * FROM daily ORDER BY d")[:3] == sums
    wait_until_empty(_store(node) / "cold")


@pytest.mark.long
def test_promql_and_lists_of_labels_read_the_cold_tables_of_agents(node: Node) -> None:
    def ask(path: str, **parameters: object) -> Any:
        query = urllib.parse.urlencode({"start": 0, "end": 2 * 86_400, **parameters})
        with urllib.request.urlopen(f"{node.url}/api/v1/{path}?{query}") as reply:
            return json.load(reply)["data"]

    def ask_all() -> list[Any]:
        return [
            ask("query_range", query="sum by (host) (rate(cpu_usage[1h]))", step=3600),
            ask("query_range", query='cpu_usage{host="h3"}', step=600),
            ask("label/host/values"),
            ask("labels"),
            ask("series", **{"match[]": "cpu_usage"}),
        ]

    node.sql("SET GLOBAL cluster.retention.interval = 0, ingest.partition_interval = 'day'")
    node.sql("SET GLOBAL ingest.cold_after = '7 days', ingest.cold_repository = 'r'")
    lines = (
        f"cpu,host=h{host} usage={minute * host} {minute * 60}" for minute in range(0, 2880, 5) for host in range(9)
    )
    urllib.request.urlopen(f"{node.url}/write?db=doc&precision=s", "\n".join(lines).encode()).close()
    node.sql("RESET GLOBAL ingest.cold_after, ingest.cold_repository, ingest.partition_interval")
    node.sql("REFRESH TABLE cpu")
    before = ask_all()
    assert len(before[0]["result"]) == len(before[2]) == 9
    node.sql("SET GLOBAL cluster.retention.interval = '50ms'")
    _wait_for_tiers(node, ["COLD"] * 2, "cpu")
    away = (_store(node) / "cold").rename(_store(node) / "away")
    with pytest.raises(urllib.error.HTTPError, match="503") as refused:
        ask_all()
    refused.value.close()
    away.rename(_store(node) / "cold")
    assert ask_all() == before


def test_a_snapshot_shares_cold_files_and_outlives_the_table(node: Node) -> None:
    create_logs(node, days=2)
    before = answers(node)
    for day in range(2):
        move(node, day, "REPOSITORY r")
    files = list_files(_store(node) / "cold")
    node.sql(f"CREATE SNAPSHOT r.first ALL {WAIT}")
    node.sql("DROP SNAPSHOT r.first")
    node.sql(f"CREATE SNAPSHOT r.s TABLE logs {WAIT}")
    assert not list_files(_store(node) / "data")
    node.sql(f"CREATE REPOSITORY other TYPE fs WITH (location = 'other', {RATES})")
    node.sql(f"CREATE SNAPSHOT other.s TABLE logs {WAIT}")
    node.sql("DROP TABLE logs")
    node.sql("DROP REPOSITORY r")  # This waits for the release and its cleanup.
    assert list_files(_store(node) / "cold") == files

    node.sql(f"CREATE REPOSITORY r TYPE fs WITH (location = 'r', {RATES})")
    node.sql(f"CREATE REPOSITORY readonly TYPE fs WITH (location = 'r', readonly = true, {RATES})")
    node.sql("VERIFY SNAPSHOT r.s")
    for repository, tier in ("other", "LOCAL"), ("readonly", "LOCAL"), ("r", "COLD"):
        name = f"from_{repository}"
        options = f"wait_for_completion = true, table_rename_replacement = '{name}'"
        node.sql(f"RESTORE SNAPSHOT {repository}.s TABLE logs WITH ({options})")
        assert tiers(node, name) == [tier] * 2
    node.sql("DROP SNAPSHOT r.s")
    assert list_files(_store(node) / "cold") == files
    assert answers(node, "from_other") == answers(node, "from_readonly") == answers(node, "from_r") == before
    node.sql("DROP TABLE from_r")
    for folder in ("cold", "holds", "released"):
        wait_until_empty(_store(node) / folder)


def test_only_cluster_wide_ddl_sends_rows_to_a_repository(node: Node) -> None:
    create_logs(node, days=1, per_day=10)
    node.sql("CREATE USER ann WITH (password = 'secret')")
    node.sql("GRANT DDL, DQL ON TABLE logs TO ann")
    with psycopg.connect(f"postgresql://ann:secret@127.0.0.1:{node.psql_port}/doc", autocommit=True) as ann:
        for statement in (
            "ALTER TABLE logs PARTITION (day = 0) MOVE TO REPOSITORY r",
            """ALTER TABLE logs SET ("retention.cold_repository" = 'r')""",
        ):
            with pytest.raises(psycopg.Error, match="Missing 'DDL'"):
                ann.execute(statement)
        node.sql("""ALTER TABLE logs SET ("retention.cold_repository" = 'r')""")
        for target in ("REPOSITORY r", "LOCAL"):
            ann.execute(f"ALTER TABLE logs PARTITION (day = 0) MOVE TO {target}")


def test_the_shards_of_a_query_wait_for_the_repository_together(node: Node) -> None:
    create_logs(node, per_day=20, shards=1)
    meeting = threading.Barrier(3)

    class Requests(list[str]):
        def append(self, request: str) -> None:
            if "/meta-" in request:
                meeting.wait(15)

    with S3Server() as server:
        _create_s3_repository(node, server)
        for day in range(3):
            move(node, day, "REPOSITORY s3")
        server.requests = Requests()
        assert rows(node, "SELECT id FROM logs WHERE trace = md5('27')") == [[27]]
        assert not meeting.broken
        node.sql("DROP TABLE logs")
        node.sql("DROP REPOSITORY s3")


def test_a_query_makes_few_requests_to_choose_its_blocks(node: Node) -> None:
    node.sql(
        "CREATE TABLE m (ts TIMESTAMPTZ, host TEXT, trace TEXT, v INT, day TIMESTAMPTZ) CLUSTERED INTO 1 SHARDS "
        "PARTITIONED BY (day) WITH (sort_key = 'host, ts')"
    )
    node.sql("INSERT INTO m SELECT i, 'h' || (i % 10), md5(i::text), i, 0 FROM generate_series(1, 30000) AS g (i)")
    with S3Server() as server:
        _create_s3_repository(node, server)
        move(node, 0, "REPOSITORY s3", "m")
        assert any("/filters-" in key for key in server.objects)
        server.requests.clear()
        assert rows(node, "SELECT max(v % 7) FROM m WHERE day = 0") == [[6]]
        assert not [request for request in server.requests if "/filters-" in request]
        assert rows(node, "SELECT max(v % 10) FROM m WHERE host = 'h7'") == [[7]]
        assert len([request for request in server.requests if "/directory-" in request]) == 1
        assert rows(node, "SELECT v FROM m WHERE trace = md5('77')") == [[77]]
        node.sql("DROP TABLE m")
        node.sql("DROP REPOSITORY s3")


def test_an_endpoint_must_lead_to_the_identity_and_the_files_of_a_repository(node: Node) -> None:
    create_logs(node, days=1, per_day=50, shards=1)
    before = answers(node)
    with S3Server(has_bulk_deletes=False) as server, S3Server(has_bulk_deletes=False) as other:
        _create_s3_repository(node, server)
        move(node, 0, "REPOSITORY s3")
        alter = f"ALTER REPOSITORY s3 SET (endpoint = '{other.endpoint}')"
        assert "lacks the repository's identity" in refusal(node, alter).message
        assert other.objects == {}
        other.objects.update({name: found for name, found in server.objects.items() if "/columns-" not in name})
        assert "whose files are not at this location" in refusal(node, alter).message
        other.objects.update(server.objects)
        node.sql(alter)
        assert answers(node) == before
        node.sql("DROP TABLE logs")
        node.sql("DROP REPOSITORY s3")
        assert sorted(name.partition("/")[0] for name in other.objects) == ["identity", "index"]


@pytest.mark.long
def test_an_outage_fails_only_cold_reads_and_a_node_starts_during_it(running: Cluster, node: Node) -> None:
    create_logs(node)
    before = answers(node)
    with S3Server(has_bulk_deletes=False) as server:
        _create_s3_repository(node, server)
        for day in range(2):
            move(node, day, "REPOSITORY s3")
        sums = rows(node, "SELECT sum(n) FROM logs")

        node.sql("SET GLOBAL PERSISTENT cluster.cold.copy_check_interval = '200ms'")  # A start delays the deletes.
        server.lasting_trouble = "slow down"
        node.stop()
        node.start()
        running.wait_ready()
        node.wait_for_copies(30)
        assert rows(node, "SELECT count(*) FROM logs") == before[0]
        assert rows(node, "SELECT sum(n) FROM logs") == sums, "the cache has survived the restart"
        assert rows(node, f"SELECT max(trace) IS NULL FROM logs WHERE day = {2 * DAY_MS}") == [[False]]
        for query in (
            "SELECT max(length(trace)) FROM logs",
            "SELECT trace FROM logs WHERE id = 7 AND day = 0",
            "SELECT id FROM logs WHERE MATCH (message, 'request')",
        ):
            error = refusal(node, query)
            assert (error.status, "try again later" in error.message) == (503, True), query
        assert refusal(node, f"ALTER TABLE logs PARTITION (day = {2 * DAY_MS}) MOVE TO REPOSITORY s3").status == 503
        assert rows(node, "SELECT passed FROM sys.checks WHERE id = 121") == [[False]]
        assert rows(node, "SELECT DISTINCT health FROM sys.health") == [["GREEN"]]

        server.lasting_trouble = ""
        _wait_for_tiers(node, ["COLD"] * 3)
        profile = rows(node, "EXPLAIN ANALYZE SELECT max(length(trace)) FROM logs")[1][0]
        assert re.search(r"Cold partitions: requests=[1-9]\d*, fetched=[1-9]", profile)
        assert answers(node) == before
        node.sql("DROP TABLE logs")
        node.sql("DROP REPOSITORY s3")
        assert sorted(name.partition("/")[0] for name in server.objects) == ["identity", "index"]


def test_moves_lose_no_acknowledged_row_and_other_nodes_take_over(tmp_path: Path) -> None:
    with Cluster(tmp_path, size=3, settings=(f"path.repo={tmp_path / 'repos'}",)) as cluster:
        node = cluster.master()
        node.sql(f"CREATE REPOSITORY r TYPE fs WITH (location = 'r', {RATES})")
        create_logs(node, days=2, shards=3)
        node.wait_for_copies(30)
        acknowledged, errors, is_over = list[int](), list[str](), threading.Event()

        def write_and_read(through: Node, first: int) -> None:
            for number in range(first, first + 10**6):
                if is_over.is_set():
                    return
                try:
                    through.sql(f"INSERT INTO logs (id, ts, n) VALUES ({number}, 1, -1)")
                    acknowledged.append(number)
                except SqlError as error:
                    errors.extend([] if "is read-only" in error.message else [error.message])
                try:
                    ((count,),) = rows(through, "SELECT count(trace) FROM logs WHERE n >= 0")
                    errors.extend([] if count == 1998 else [f"{count} rows"])
                except SqlError as error:
                    errors.append(error.message)

        clients = [
            threading.Thread(target=write_and_read, args=(one, number * 10**6))
            for number, one in enumerate(cluster.nodes, 1)
        ]
        for client in clients:
            client.start()
        try:
            for target in ("REPOSITORY r", "LOCAL", "REPOSITORY r", "LOCAL", "REPOSITORY r"):
                written = len(acknowledged)
                for _ in polls(30):
                    if target == "LOCAL" or len(acknowledged) > written + 3:
                        break
                move(node, 0, target)
                copies = "SELECT count(*) FROM sys.shards WHERE table_name = 'logs' AND routing_state ~ 'STA.*|REL.*'"
                assert rows(node, copies)[0][0] >= (12 if target == "LOCAL" else 9)
        finally:
            is_over.set()
            for client in clients:
                client.join()
        assert not errors
        assert [one for (one,) in rows(node, "SELECT id FROM logs WHERE n = -1 ORDER BY id")] == sorted(acknowledged)

        move(node, 1, "REPOSITORY r")
        before = answers(node)
        wait_until_empty(tmp_path, "columns")
        assert rows(node, "SELECT count(*) FROM sys.shards WHERE table_name = 'logs'") == [[6]]
        next(one for one in cluster.nodes if one is not node).kill()
        for _ in polls(30):
            if rows(node, "SELECT count(*) FROM sys.nodes") == [[2]]:
                break
        assert answers(node) == before
        assert not list_files(tmp_path, "columns"), "nothing was copied"


@pytest.mark.parametrize(
    "damage", [Path.unlink, pytest.param(lambda path: path.write_bytes(b"x"), marks=pytest.mark.long)]
)
def test_a_restore_fails_if_a_cold_file_is_lost(node: Node, damage: Callable[[Path], object]) -> None:
    create_logs(node, days=1, per_day=20, shards=1)
    move(node, 0, "REPOSITORY r")
    node.sql(f"CREATE SNAPSHOT r.s TABLE logs {WAIT}")
    node.sql("DROP TABLE logs")
    (path,) = list_files(_store(node) / "cold", "columns-*")
    damage(path)
    assert path.name in refusal(node, f"RESTORE SNAPSHOT r.s TABLE logs {WAIT}").message
    assert tiers(node) == []
    node.sql("DROP SNAPSHOT r.s")
    wait_until_empty(_store(node) / "cold")


@pytest.mark.long
def test_a_store_that_hangs_does_not_keep_a_node_from_stopping(tmp_path: Path) -> None:
    with S3Server() as server, Cluster(tmp_path, size=1) as cluster, ThreadPoolExecutor() as threads:
        (node,) = cluster.nodes
        _create_s3_repository(node, server)
        create_logs(node, days=2, per_day=20, shards=1)
        before = answers(node)
        move(node, 0, "REPOSITORY s3")
        is_hanging = threading.Event()

        class Requests(list[str]):
            def append(self, request: str) -> None:
                if request.startswith("PUT cold/"):
                    server.is_answering.clear()
                    is_hanging.set()

        server.requests = Requests()
        threads.submit(move, node, 1, "REPOSITORY s3")
        assert is_hanging.wait(30)
        for query in QUERIES:
            threads.submit(node.sql, query.format(t="logs"))
        wait_for(node, "SELECT requests > 0 FROM sys.cold_caches", [[True]])
        assert node.stop() == 0, "it had to be killed"
        server.requests = []
        server.is_answering.set()
        node.start()
        cluster.wait_ready()
        _wait_for_tiers(node, ["COLD"] * 2)
        assert answers(node) == before


@pytest.mark.long
@pytest.mark.parametrize("cache_bytes", [0, 200_000])
def test_indexes_take_no_disk_space_beyond_the_cache_after_their_queries(node: Node, cache_bytes: int) -> None:
    """Files that are linked into a text view, or unlinked but still mapped, count too."""
    node.sql(
        "CREATE TABLE v (id INT, day INT, body TEXT INDEX USING FULLTEXT, point FLOAT_VECTOR(2)) "
        "CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)"
    )
    node.sql("INSERT INTO v SELECT i, i % 3, md5(i::text), [i, 0] FROM generate_series(1, 60000) AS g (i)")
    for day in range(3):
        node.sql(f"ALTER TABLE v PARTITION (day = {day}) MOVE TO REPOSITORY r")
    assert list_files(_store(node), "vectors*")
    node.sql(f"SET GLOBAL cluster.cold.cache_size = {cache_bytes}")
    ((row_id,),) = rows(node, "SELECT _id FROM v WHERE id = 7")
    for condition in (f"_id = '{row_id}'", "MATCH (body, md5('7'))", "knn_match(point, [7, 0], 1) AND id < 50000"):
        assert [7] in rows(node, f"SELECT id FROM v WHERE {condition}")
    data = node.data / "nodes" / "0"

    def measure() -> dict[object, int]:
        files = [*list_files(data / "cold-cache"), *(one for one in list_files(data / "indices") if "view" in str(one))]
        sizes = {(found := path.stat()).st_ino: found.st_size for path in files if path.suffix != ".json"}
        maps = node.list_processes()[0].memory_maps(grouped=False)
        hidden = (one for one in maps if str(data) in one.path and not Path(one.path).exists())
        return {**sizes, **{one.path: one.size for one in hidden}}

    for _ in polls(10):
        with contextlib.suppress(FileNotFoundError):
            if sum(measure().values()) <= cache_bytes:
                return
    pytest.fail(f"these files take too much space: {measure()}")


def _post(node: Node, path: str, body: str) -> tuple[int, str]:
    request = urllib.request.Request(f"{node.url}{path}", body.encode(), {"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(request) as reply:
            return reply.status, reply.read().decode()
    except urllib.error.HTTPError as error:
        with error:
            return error.code, error.read().decode()


@pytest.mark.parametrize("count", [1, 400])
def test_an_agent_loses_only_its_late_rows_and_is_told_why(node: Node, count: int) -> None:
    """A sender repeats a batch that gets 503 before it sends any other, so one late row would stall it for good."""

    def send(*times: int) -> list[tuple[int, str]]:
        points = "\n".join(f"cpu,host=h{host} usage=1 {time}" for host in range(count) for time in times)
        records = [{"timeUnixNano": f"{time}000000000", "body": {"stringValue": "a"}} for time in times] * count
        logs = json.dumps({"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]})
        return [_post(node, "/write?db=doc&precision=s", points), _post(node, "/v1/logs", logs)]

    fresh = 400 * 86_400
    assert [status for status, _ in send(1, fresh)] == [204, 200]
    partitions = "SELECT table_schema || '.' || table_name, \"values\" FROM sys.partition_tiers"
    old = [(name, key) for name, values in rows(node, partitions) for key, start in values.items() if start <= 0]
    assert len(old) == 2
    for name, key in old:
        node.sql(f"REFRESH TABLE {name}")
        ((start,),) = rows(node, f"SELECT min({key}) FROM {name}")
        node.sql(f"ALTER TABLE {name} PARTITION ({key} = {start}) MOVE TO REPOSITORY r")

    replies = send(2, fresh + 1)
    assert [(status, "MOVE TO LOCAL" in text) for status, text in replies] == [(400, True), (200, True)], replies
    for name, key in old:
        node.sql(f"REFRESH TABLE {name}")
        assert rows(node, f"SELECT count(*) FROM {name} GROUP BY {key} ORDER BY {key}") == [[count], [2 * count]]
        node.sql(f"DROP TABLE {name}")
    assert rows(node, "SELECT DISTINCT outcome FROM sys.ingest_counts WHERE reason = 'cold partition'") == [["refused"]]


@pytest.mark.long
def test_a_node_without_the_shared_directory_keeps_its_partition_local(tmp_path: Path) -> None:
    mount = tmp_path / "mount"
    mount.symlink_to(tmp_path / "shared")
    cluster = Cluster(tmp_path, size=2)
    node, other = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'shared'}")
    other.settings = (*other.settings, f"path.repo={mount}")
    (tmp_path / "shared").mkdir()
    with cluster:
        node.sql(f"CREATE REPOSITORY r TYPE fs WITH (location = 'r', {RATES})")
        create_logs(node, days=1, per_day=100)
        mount.unlink()
        mount.mkdir()
        error = refusal(node, "ALTER TABLE logs PARTITION (day = 0) MOVE TO REPOSITORY r")
        assert "the same place on all nodes" in error.message
        assert tiers(node) == ["UPLOADING"]


@pytest.mark.long
def test_a_subscriber_and_pg_dump_get_the_cold_rows_and_never_own_the_files(node: Node, tmp_path: Path) -> None:
    def dump() -> list[str]:
        program = shutil.which("pg_dump") or pytest.skip("needs pg_dump")
        address = f"postgresql://crate@127.0.0.1:{node.psql_port}/doc"
        text = subprocess.run([program, "--data-only", address], capture_output=True, text=True, check=True).stdout
        return sorted(line for line in text.splitlines() if "request number" in line)

    create_logs(node, days=2, per_day=100)
    dumped = dump()
    assert len(dumped) == 199
    move(node, 0, "REPOSITORY r")
    assert dump() == dumped
    node.sql("CREATE PUBLICATION p FOR TABLE logs")
    with Cluster(tmp_path, size=1, settings=(f"path.repo={_store(node).parent}",)) as cluster:
        (subscriber,) = cluster.nodes

        def wait_until_equal() -> None:
            query = "SELECT id, n, trace FROM logs ORDER BY id"
            for _ in polls(30):
                if tiers(subscriber) == ["LOCAL"] * 2 and rows(subscriber, query) == rows(node, query):
                    return
            pytest.fail("the subscriber has other rows")

        subscriber.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r')")
        subscriber.sql(
            f"CREATE SUBSCRIPTION s CONNECTION 'crate://127.0.0.1:{node.psql_port}?user=crate' PUBLICATION p"
        )
        wait_until_equal()
        node.sql(f"DELETE FROM logs WHERE id = 150 AND day = {DAY_MS}")
        move(node, 1, "REPOSITORY r")
        wait_until_equal()
        move(node, 1, "LOCAL")
        node.sql(f"DELETE FROM logs WHERE id = 151 AND day = {DAY_MS}")
        node.sql("REFRESH TABLE logs")
        wait_until_equal()
        for statement in ("DROP SUBSCRIPTION s", "DROP TABLE logs", "DROP REPOSITORY r"):
            subscriber.sql(statement)
    node.sql("DROP PUBLICATION p")
    assert len(list_files(_store(node) / "cold", "columns-*")) == 2
