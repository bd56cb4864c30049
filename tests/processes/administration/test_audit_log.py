"""Tests the logs of statements on real nodes: protocols, restarts, failures and other features."""

import base64
import contextlib
import itertools
import re
import subprocess

import psycopg
import pytest

from harness.grpc_client import METHODS, GrpcClient, frame_message
from harness.processes import Cluster, SqlError, checked_out, polls
from tests.packages.upgrades import SECOND_RELEASE
from tests.processes.administration.test_secrets import STATEMENTS
from tests.processes.guides import sql_blocks
from tests.processes.storage.test_full_disk import fill_last_pages, small  # noqa: F401
from tests.processes.waiting import wait_for, wait_until_green
from tests.processes.web import request
from tests.telemetry.decoders.test_bad_records import export, log

ENABLE = "SET GLOBAL audit.enabled = true"
ROLES = "SELECT count(*), count(DISTINCT stmt) FROM sys.audit_log WHERE stmt LIKE 'CREATE ROLE%' AND error IS NULL"
FAILING = "SELECT count(*) FROM sys.checks WHERE id = 122 AND NOT passed"


def basic(user, password):
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


def create_roles(nodes, numbers):
    for number, node in zip(numbers, itertools.cycle(nodes)):
        node.sql(f"CREATE ROLE r{number}")


def test_logins_refusals_and_changes_of_every_protocol_are_kept_across_a_restart_without_secrets(tmp_path):
    settings = (
        "stats.jobs_log_persistent_filter=error IS NOT NULL",
        "stats.jobs_log_filter=(((",
        "stats.jobs_log_size=x",
    )
    with Cluster(tmp_path, size=1, settings=settings) as cluster:
        (node,) = cluster.nodes
        node.sql(ENABLE)
        node.sql("CREATE USER agent WITH (password = ?)", ["hush0"])
        node.sql("GRANT INSERT ON SCHEMA mine TO agent")
        token = node.sql("CREATE TOKEN fleet FOR agent")["rows"][0][0]
        good, bad = basic("agent", "hush0"), basic("agent", "hush1")
        for _ in range(5):
            assert request(node, "POST", "/write?db=mine", b"cpu v=1", authorization=good)[0] == 204
        assert request(node, "POST", "/write?db=sys&p=hush2", b"audit_log v=1", authorization=good)[0] >= 400
        assert request(node, "POST", "/write?db=doc&p=hush2", b"cpu v=1", authorization=good)[0] == 403
        assert request(node, "GET", "/metrics", authorization=good)[0] == 403
        assert request(node, "POST", "/write?db=mine", b"cpu v=1", authorization=bad)[0] == 401
        for scheme in ("Basic", "ApiKey"):
            bare = f"{scheme} {base64.b64encode(b'hush5').decode()}"
            assert request(node, "POST", "/write?db=mine", b"cpu v=1", authorization=bare)[0] == 401
        with contextlib.closing(GrpcClient(node.host, node.http_port)) as client:
            for header in (f"Bearer {token}", bad):
                client.call(METHODS["logs"], frame_message(export(log("a"))), {"authorization": header})
        psycopg.connect(node.dsn, user="agent", password="hush0").close()
        with pytest.raises(psycopg.OperationalError):
            psycopg.connect(node.dsn, user=token, password="hush3")
        with psycopg.connect(node.dsn, autocommit=True) as connection:
            for statement in (*(one for one in STATEMENTS if "HERE" not in one), "SELECT\n[forged"):
                with contextlib.suppress(psycopg.Error):
                    connection.execute(statement)
        for statement in (
            "ALTER USER agent SET (password = ?::int::text)",
            "ALTER USER agent SET (password = ?::ip::text)",
        ):
            with pytest.raises(SqlError):
                node.sql(statement, ["hush4"])
        for _ in range(2):
            node.sql("TRUNCATE mine.cpu")
        assert b"cratepy_audit_lost_total 0" in request(node, "GET", "/metrics")[1]
        node.stop()
        written = node.log.read_text()
        node.start()
        cluster.wait_ready()
        wait_for(node, "SELECT count(*) FROM sys.audit_log WHERE event IN ('start', 'stop')", [[3]])
        of_agent = node.sql(
            "SELECT event, protocol, left(stmt, 12), token, count(*), sum(occurrences) FROM sys.audit_log "
            "WHERE username = 'agent' AND client_address = '127.0.0.1' AND coalesce(stmt, '') <> 'POST /write' "
            "GROUP BY 1, 2, 3, 4 ORDER BY 1, 2, 3"
        )
        assert of_agent["rows"] == [
            ["failed_login", "grpc", None, None, 1, 1],
            ["failed_login", "http", None, None, 1, 1],
            ["login", "grpc", None, "fleet", 1, 1],
            ["login", "http", None, None, 2, 8],
            ["login", "psql", None, None, 1, 1],
            ["refusal", "http", "GET /metrics", None, 1, 1],
            ["refusal", "http", "POST /opente", "fleet", 1, 1],
            ["schema", "http", "ALTER TABLE ", None, 1, 1],
            ["schema", "http", "CREATE TABLE", None, 1, 1],
        ]
        rows = str(node.sql("SELECT * FROM sys.audit_log")["rows"])
        assert (rows.count("TRUNCATE"), "POST /write" in rows, "'failed_login', '********'" in rows) == (2, True, True)
        assert re.findall(rf".{{0,80}}(?:hush\d|{token})", rows + written) == []
        assert re.search(r'\[StatementLog +\] \[node-1\] Statement execution: stmt="SELECT\\n\[forged" dur', written)
        assert node.sql("SELECT id FROM sys.checks WHERE id IN (116, 122) AND NOT passed")["rows"] == [[116]]

        node.sql("SET GLOBAL stats.jobs_log_filter = 'nosuch = 1'")
        node.sql("SET GLOBAL stats.jobs_log_filter = 'pg_sleep(100)'")
        for statement in itertools.chain(*sql_blocks("operations/audit-log.md")):
            node.sql(statement)
        node.sql("SET GLOBAL stats.jobs_log_size = 1, stats.jobs_log_filter = $$classification['type'] = 'DDL'$$")
        for statement in ("DROP TABLE mine.cpu", "SELECT 1", "SELECT 2"):
            node.sql(statement)
        assert node.sql("SELECT stmt FROM sys.jobs_log")["rows"] == [["DROP TABLE mine.cpu"]]
        assert ["SELECT"] in node.sql("SELECT classification['type'] FROM sys.jobs_metrics")["rows"]
        node.sql("SET GLOBAL stats.enabled = false")
        for table in ("jobs", "jobs_log", "jobs_metrics", "operations", "operations_log"):
            assert node.sql(f"SELECT count(*) FROM sys.{table}")["rows"] == [[0]]


def test_three_nodes_keep_each_entry_once_through_a_crash_a_block_and_a_restart_of_all(tmp_path):
    with Cluster(tmp_path) as cluster:
        cluster.nodes[0].sql(ENABLE)
        create_roles(cluster.nodes, range(9))
        wait_for(cluster.nodes[0], ROLES, [[9, 9]])
        wait_until_green(cluster.nodes[0])
        ((name,),) = cluster.nodes[0].sql("SELECT node['name'] FROM sys.shards WHERE \"primary\"")["rows"]
        (primary,) = (node for node in cluster.nodes if node.name == name)
        first, second = (node for node in cluster.nodes if node is not primary)
        primary.kill()
        cluster.wait_ready()
        create_roles((first, second), range(9, 15))
        wait_for(first, ROLES, [[15, 15]])
        primary.start()
        cluster.wait_ready()
        first.sql('ALTER TABLE sys.audit_log SET ("blocks.write" = true)')
        create_roles(cluster.nodes, range(15, 21))
        wait_for(second, "SELECT description LIKE '%node-1%node-2%node-3%' FROM sys.checks WHERE id = 122", [[True]])
        cluster.stop()
        cluster.start()
        first.sql('ALTER TABLE sys.audit_log RESET ("blocks.write")')
        wait_for(first, ROLES, [[21, 21]])
        wait_for(second, FAILING, [[0]])
        wait_for(first, "SELECT sum((event = 'start')::int), sum((event = 'stop')::int) FROM sys.audit_log", [[7, 3]])
        assert any(not list(tmp_path.glob("*/nodes/0/audit-pending")) for _ in polls(30))


def test_a_full_disk_stops_no_statement_and_the_entries_follow(small):  # noqa: F811
    (node,) = small.nodes
    node.sql(ENABLE)
    wait_for(node, "SELECT count(*) > 0 FROM sys.audit_log", [[True]])
    for _ in polls(60, interval_s=0.2):
        fill_last_pages(node.data)
        with contextlib.suppress(SqlError):
            node.sql("DROP USER IF EXISTS nobody /*" + "x" * 50_000 + "*/ ")
        if node.sql(FAILING)["rows"] == [[1]]:
            break
    else:
        pytest.fail("the check does not fail")
    create_roles([node], range(5))
    (node.data / "filler").unlink()
    wait_for(node, ROLES, [[5, 5]])
    wait_for(node, FAILING, [[0]])


@pytest.mark.long
def test_the_log_works_with_several_processes_dumps_snapshots_cold_partitions_and_retention(tmp_path):
    with Cluster(tmp_path, size=1, processes=2, settings=(f"path.repo={tmp_path / 'repos'}",)) as cluster:
        (node,) = cluster.nodes
        node.sql(ENABLE)
        node.sql("CREATE TABLE t (a INT) CLUSTERED INTO 1 SHARDS")
        node.sql("CREATE REPOSITORY store TYPE fs WITH (location = 'store')")
        node.sql("CREATE USER auditor")
        node.sql("GRANT DQL ON TABLE sys.audit_log TO auditor")
        for days in (30, 200):
            node.sql(f"INSERT INTO sys.audit_log (id, ts) VALUES ('old {days}', now() - interval '{days} days')")
        node.sql("SET GLOBAL cluster.retention.interval = '1s'")
        old = "SELECT id FROM sys.audit_log WHERE id LIKE 'old%'"
        wait_for(node, old, [["old 30"]])
        ((week,),) = node.sql("SELECT week FROM sys.audit_log WHERE id = 'old 30'")["rows"]
        node.sql(f"ALTER TABLE sys.audit_log PARTITION (week = {week}) MOVE TO REPOSITORY store")
        assert node.sql(old)["rows"] == [["old 30"]]
        dump = subprocess.run(["pg_dump", node.dsn], capture_output=True, text=True, check=True).stdout
        assert ("CREATE TABLE doc.t" in dump, "audit_log" in dump) == (True, False)
        node.sql("CREATE SNAPSHOT POLICY p REPOSITORY store TABLE sys.audit_log WITH (schedule = '1 day')")
        node.sql("CREATE SNAPSHOT store.log TABLE sys.audit_log WITH (wait_for_completion = true)")
        node.sql(f"DELETE FROM sys.audit_log WHERE week = {week}")
        node.sql(f"RESTORE SNAPSHOT store.log TABLE sys.audit_log PARTITION (week = {week})")
        wait_for(node, old, [["old 30"]])
        create_roles([node], range(10))
        node.stop()
        cluster.start()
        wait_for(node, ROLES, [[10, 10]])
        wait_for(node, "SELECT count(DISTINCT node) FROM sys.audit_log WHERE event = 'stop'", [[2]])


@pytest.mark.long
def test_an_upgrade_keeps_any_stored_filter_and_the_log_waits_for_all_nodes(tmp_path):
    cluster, prefix = Cluster(tmp_path), checked_out(SECOND_RELEASE, tmp_path / "old")
    for node in cluster.nodes:
        node.prefix = prefix
    with cluster:
        first = cluster.nodes[0]
        first.sql("SET GLOBAL PERSISTENT stats.jobs_log_filter = 'no such (', stats.jobs_log_persistent_filter = '7'")
        for node in cluster.nodes:
            if node is not first:
                with pytest.raises(SqlError, match=r"audit\.enabled"):
                    first.sql(ENABLE)
                assert first.sql("SELECT count(DISTINCT node['id']) FROM sys.jobs_log")["rows"] == [[3]]
            node.stop()
            node.prefix = ()
            node.start()
            cluster.wait_ready()
        assert "stats.jobs_log_filter" in first.sql("SELECT description FROM sys.checks WHERE id = 116")["rows"][0][0]
        first.sql(ENABLE)
        wait_for(first, "SELECT count(*) FROM sys.audit_log WHERE event = 'start'", [[3]])
        node.stop()
        node.prefix = prefix
        node.start()
        assert node.process.wait(60) != 0


def test_each_route_records_a_refusal_once_and_neither_the_log_nor_the_metrics_reveal_anything(tmp_path):
    settings = ("log.slow_statement_threshold=1ms", "stats.jobs_log_persistent_filter=true", f"path.repo={tmp_path}/r")
    routes = (
        ("POST", "/_upload/pay.t", b"a\n1\n"),
        ("POST", "/_upload/pay.new", b"a\n1\n"),
        ("POST", "/_upload/hidden.t", b"a\n1\n"),
        ("POST", "/_sql", b'{"stmt": "DELETE FROM pay.t"}'),
        ("POST", "/_sql", b'{"stmt": "INSERT INTO pay.t VALUES (?)", "bulk_args": [[1], [2]]}'),
        ("POST", "/write?db=pay", b"t a=1"),
        ("GET", f"/_blobs/b/{'0' * 40}", b""),
    )
    statements = ("SELECT * FROM hidden.t", "COPY pay.t FROM STDIN", "DROP TABLE pay.t")
    with Cluster(tmp_path, size=1, settings=settings) as cluster:
        (node,), ann = cluster.nodes, basic("ann", "pw")
        for statement in (
            ENABLE,
            *(f"CREATE TABLE {schema}.t (a INT)" for schema in ("pay", "hidden")),
            "CREATE BLOB TABLE b",
            "CREATE USER ann WITH (password = 'pw')",
            "GRANT DQL ON TABLE pay.t, sys.nodes TO ann",
            f"CREATE REPOSITORY merger TYPE fs WITH (location = '{tmp_path}/r')",
            "SELECT pg_sleep(0.01), 's3://id:hush1@host' FROM (SELECT 'a' AS password) t WHERE password = 'hush2'",
        ):
            node.sql(statement)
        for method, path, body in routes:
            assert request(node, method, path, body, authorization=ann)[0] in (401, 403, 404), path
        with psycopg.connect(node.dsn, user="ann", password="pw", autocommit=True) as connection:
            for statement in statements:
                with pytest.raises(psycopg.Error):
                    connection.execute(statement)
        assert b'cratepy_backup_failures{repository="#1"}' in request(node, "GET", "/metrics", authorization=ann)[1]
        node.sql("GRANT DQL ON TABLE sys.backups TO ann")
        assert b'repository="merger"' in request(node, "GET", "/metrics", authorization=ann)[1]
        wait_for(node, "SELECT count(*) > 0 FROM sys.audit_log WHERE stmt LIKE 'GRANT%backups%'", [[True]])
        refused = node.sql("SELECT stmt FROM sys.audit_log WHERE event = 'refusal' AND client_address = '127.0.0.1'")
        assert len(refused["rows"]) == len(routes) + len(statements), refused
        node.stop()
        assert "pg_sleep" in node.log.read_text()
        assert "hush" not in node.log.read_text()
