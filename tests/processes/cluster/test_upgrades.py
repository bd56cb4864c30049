"""Tests that data directories of earlier versions open completely, and that their tables get their replicas.

All fixtures were made by killing the nodes.
- ``nodes_1``: a single node of format 1.
- ``nodes_2``: three nodes whose translogs and manifests have primary terms and request ids.
- ``nodes_3``: the primary of table ``t`` has flushed five in-flight rows that its replica lacks, so its manifest has a
  ``local_checkpoint`` below ``max_seq_no``.
- ``nodes_4``: a single node with a resized and published table, retention, sequences and PostgreSQL's types.
- ``nodes_5``: a single node with a disabled subscription, and its repository.
- ``nodes_6``: objects from CREATE TYPE, FUNCTION, SERVER and BLOB TABLE, and a vector index.
- ``nodes_7``: sketches of distinct values.
- ``nodes_8``: marked inferred types, integers of widened columns in a segment and in the translog, and kept conflicting
  values.
- ``nodes_9``: a translog of format 2, with compressed records and a tuple row that holds an object.
- ``nodes_10``: timestamps with microseconds and intervals, beside a table that release 0.1 made with ``TIMESTAMP(6)``.
- ``nodes_11``: materialized views, one of them a rollup with sketches, an expired day and a row that it has not seen; a
  finished and a running rewrite; columns and SQL of ``compatibility = postgres``; and a snapshot with the views.
- ``nodes_12``: users with the privilege INSERT, named tokens and limits, and a snapshot of them in format 3.
- ``nodes_13``: a disabled snapshot policy, and its repository with one verified snapshot.
- ``nodes_14``: a default that ADD COLUMN gave to old rows, a widened numeric, rounded timestamps, a bound view, rollups
  with a join, summaries, expired and imported buckets and an added aggregate; and a snapshot of them in format 5.
- ``nodes_15``: segments of format 3 with sorted runs, packed chunks, derived and stored ids, repeated and split objects
  and deleted rows; a declared sort key; and a snapshot of them in format 6.
- ``nodes_16``: roles with ids, a view of a dropped user, a dropped token, a denial on a dropped table, and a snapshot
  from before the drops with the ids of its owners.
- ``nodes_17``: segments of format 4 with directories of series and deleted rows, and a snapshot of them in format 7.
- ``nodes_18``: log records with the ids of their requests in segments of format 5, and a snapshot of them in format 8.
- ``nodes_19``: columns that remember their keys, one of them renamed; a dynamic table to which release 0.2.0 added the
  column of a key with dots; and a snapshot of them.
- ``nodes_20``: two cold partitions with text and vector indexes, a restored holder of their files, and a snapshot that
  shares them in format 9.
- ``nodes_21``: a restored cold partition whose owner has released its files and listed them in ``holds``; and the
  cluster's stamp in the repository.
- ``nodes_22``: repositories with identities and rosters; two scrubbed cold partitions, of which one has a file whose
  lowest bits were flipped; a pending deletion in a dropped repository; and retention by size, with its log.
- ``nodes_23``: a rollup with variances. Release 0.3.0 wrote an expired day and a live one, and a third day has refined
  means.
- ``nodes_24``: samples of remote write, line protocol and OTLP in segments that were heads, and in translogs of
  format 3 with late samples, a changed description, a delete and an update.
- ``nodes_25``: logs with filters of words, with a joined text index and without one; samples of two replicas that are
  grouped by target; a user's limits on rows and series; rules with their alerts and a receiver; a fraction that is
  kept beside an integer of more than 64 bits; and a snapshot.
- ``nodes_26``: generated and constrained keys, a restored counter, a barrier with the revised rules for reals, a user
  with a role, a receiver with labels and headers, the senders of metrics, and a snapshot with a sequence and a schema.
- ``nodes_27``: three nodes with a table of logs that has grown to three shards, and the summary of an idle partition.
- ``nodes_28``: one node with a login of the console that lasts a century, its headers in a table, and a tiny segment.
- ``nodes_29``: three nodes with readings of their clocks, recorded elections and checkpoints in translogs. The third
  keeps a copy with a row that the first lost with an older image of its disk.
- ``nodes_30``: a full-text index of release 0.5.0, a rebuilt one, and new ones with analyzers of version 2, synonyms
  and a search analyzer; and vectors with the measure cosine.
- ``nodes_31``: a commit to three tables that only ``applied`` has written. The commit table still has all three parts,
  of which one is a single row, and one has several rows and a delete.
- ``nodes_32``: an enforced foreign key, a check that is NOT VALID, the types of PostgreSQL's text search with an index
  of lexemes, and the undo log of an open transaction that has created a table, added a column and renamed another.
- ``nodes_33``: a database, an index that is only recorded, a view that compares trigrams, a foreign key that sets one
  of its columns to NULL, and a renamed table.
- ``red_tables``: three nodes of release 0.2.0, on which every copy of three tables has used up its allocation retries,
  because a column was widened and dropped before a flush.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import statistics
import urllib.request
from pathlib import Path

import msgspec
import psycopg
import pytest

from cratepy.cluster.clocks.history_file import load_history
from cratepy.server.cli import main
from cratepy.storage.copy_history import read_copy_history
from cratepy.storage.io.filesystem import RealFileSystem
from cratepy.storage.manifest import decode_manifest
from cratepy.telemetry.alerts.sender_watch import SavedSenders
from cratepy.telemetry.alerts.senders import Sender
from cratepy.telemetry.alerts.state_files import StateFiles
from harness.processes import Cluster, Node, SqlError
from tests.archives import unpack
from tests.processes.agents.test_repeated_requests import FINE_NS, PROTOCOLS, Lines, count_lines, send
from tests.processes.clients.test_console_logins import Browser
from tests.processes.cold_tables import list_files, list_kinds, wait_until_empty
from tests.processes.waiting import wait_for, wait_until_green
from tests.processes.web import request

FIXTURES = Path(__file__).parents[1] / "fixtures"


def _cluster_of(archive: Path, directory: Path) -> tuple[Cluster, int]:
    """Return a three-node cluster whose first nodes have the archive's data, and the number of those nodes."""
    unpack(archive, directory)
    old = len(list(directory.iterdir()))
    (state,) = (directory / "node-1/nodes/0/_state").glob("state-*")
    name = next(part for part in state.read_bytes().split(b"cluster_name")[1:])[1:].partition(b"\xa7")[0].decode()
    cluster = Cluster(directory)
    for node in cluster.nodes:
        kept = (s for s in node.settings if not s.startswith(("cluster.name", "cluster.initial_master_nodes")))
        node.settings = (*kept, f"cluster.name={name}")
    return cluster, old


def _check(node: Node) -> None:
    node.sql("REFRESH TABLE log")
    count = node.sql("SELECT count(*), min(id), max(id), sum(price) FROM log")["rows"]
    assert count == [[352, 51, 402, 250 * 1.25 + 100 * 2.5]]
    assert node.sql("SELECT text, tags, info, price FROM log WHERE id = 60")["rows"] == [
        ["other words", ["a", "b"], {"a": 60}, 1.25]
    ]
    assert node.sql("SELECT count(*) FROM log WHERE MATCH(words, 'some')")["rows"] == [[349]]
    assert node.sql("SELECT info['b'] FROM log WHERE id = 400")["rows"] == [["new"]]


@pytest.mark.parametrize("archive", ["nodes_1", "nodes_2"])
def test_all_data_of_an_earlier_version_is_readable(tmp_path: Path, archive: str) -> None:
    cluster, old = _cluster_of(FIXTURES / f"{archive}.tar.gz", tmp_path)
    try:
        for node in cluster.nodes[:old]:
            node.start()
        cluster.wait_ready()
        _check(cluster.nodes[0])
        for node in cluster.nodes[old:]:
            node.start()
        cluster.wait_ready()
        wait_until_green(cluster.nodes[0])
        cluster.nodes[0].kill()
        _check(cluster.nodes[1])
    finally:
        cluster.stop()


def test_flushed_rows_that_a_replica_lacks_are_on_all_copies_or_none(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_3.tar.gz", tmp_path)
    (flushed,) = tmp_path.glob("node-*/nodes/0/indices/*/0/*/manifest")
    manifest = decode_manifest(flushed.read_bytes(), str(flushed))
    assert (manifest.local_checkpoint, manifest.max_seq_no) == (-1, 24)
    query = "SELECT id, s FROM t ORDER BY id"
    acknowledged = [[number, "acknowledged"] for number in range(1, 21)]
    in_flight = [[number, "in flight"] for number in range(21, 26)]
    with cluster:
        first = cluster.nodes[0]
        wait_until_green(first)
        first.sql("REFRESH TABLE t")
        rows = first.sql(query)["rows"]
        assert rows in (acknowledged, acknowledged + in_flight)
        (lost,) = first.sql("SELECT node['name'] FROM sys.shards WHERE primary")["rows"][0]
        victim = next(node for node in cluster.nodes if node.name == lost)
        victim.kill()
        asked = next(node for node in cluster.nodes if node is not victim)
        asked.sql("REFRESH TABLE t")
        assert asked.sql(query)["rows"] == rows


def test_resized_tables_publications_and_sequences_survive_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_4.tar.gz", tmp_path)
    del cluster.nodes[1:]
    with cluster:
        node = cluster.nodes[0]
        wait_until_green(node)
        node.sql("REFRESH TABLE t, parts")
        rows = [[n, "\\xff", "01:00:00", "::1", "[ 1]", str(n) if n < 10 else "{}"] for n in range(4, 11)]
        assert node.sql("SELECT * FROM t ORDER BY id")["rows"] == rows
        assert node.sql("SELECT pubname, tablename FROM pg_publication_tables")["rows"] == [["p", "t"]]
        # These follow the ranges of 32 values that the node had reserved.
        assert node.sql("SELECT nextval('s'), nextval('t_id_seq')")["rows"] == [[38, 43]]
        assert node.sql("SELECT count(*), obj_description('t'::regclass) FROM parts")["rows"] == [[2, "all new types"]]
        assert "retention.period" in node.sql("SHOW CREATE TABLE parts")["rows"][0][0]


def test_a_repository_and_a_subscription_survive_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_5.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'repos'}")
    with cluster:
        wait_until_green(node)
        node.sql("RESTORE SNAPSHOT r.first TABLE t WITH (wait_for_completion = true)")
        node.sql("REFRESH TABLE t, mirrored")
        assert node.sql("SELECT * FROM t ORDER BY id")["rows"] == [[1, 1], [3, 2]]
        assert node.sql("SELECT subname, subenabled FROM pg_subscription")["rows"] == [["s", False]]
        assert node.sql("SELECT id FROM mirrored ORDER BY id")["rows"] == [[1], [2]]


@pytest.mark.linux
def test_types_functions_servers_blobs_and_vector_indexes_survive_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_6.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    with cluster:
        wait_until_green(node)
        node.sql("REFRESH TABLE t")
        assert node.sql("SELECT m::text, p::text, r::text, twice(2) FROM t")["rows"] == [["ok", "(1,x)", "[1,3)", 4]]
        assert node.sql("SELECT foreign_table_name FROM information_schema.foreign_tables")["rows"] == [["f"]]
        assert request(node, "GET", f"/_blobs/b/{hashlib.sha1(b'kept').hexdigest()}") == (200, b"kept")
        assert node.sql("SELECT id FROM v WHERE knn_match(v, [7.1], 1)")["rows"] == [[7]]


def test_stored_sketches_are_counted_together_with_new_ones(tmp_path: Path) -> None:
    """Inserting the same values again adds no distinct values, unless the hash function has changed."""
    cluster, _ = _cluster_of(FIXTURES / "nodes_7.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    with cluster:
        wait_until_green(node)
        assert node.sql("SELECT count(*), count(DISTINCT s), max(n) FROM t")["rows"] == [[5000, 1000, 999_000]]
        node.sql("INSERT INTO t SELECT * FROM t")
        node.sql("REFRESH TABLE t")
        counts = node.sql("SELECT n_distinct FROM pg_stats WHERE tablename = 't'")["rows"]
        assert [count for (count,) in counts] == pytest.approx([1000, 1000], rel=0.2)


def test_inferred_types_stay_inferred_and_widened_columns_keep_their_integers(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_8.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    with cluster:
        wait_until_green(node)
        node.sql("INSERT INTO t (id, o) VALUES (4, {whole = 0.5, declared = 0.5})")
        node.sql('INSERT INTO logs VALUES (3, {"http.status" = false})')
        for column, value in (("large", "0.5"), ("s", "{a = 1}")):
            with pytest.raises(SqlError, match=f"the type of column {column} was inferred"):
                node.sql(f"INSERT INTO t (id, {column}) VALUES (5, {value})")
        node.sql("REFRESH TABLE t, logs")
        assert node.sql("SELECT n, a, o['k'], o['whole'], o['declared'], large FROM t ORDER BY id")["rows"] == [
            [1, [1], 1, 1, 1, 2**53 + 1],
            [2, [2], 2, None, None, None],
            [2.5, [2.5], 2.5, None, None, None],
            [None, None, None, 0.5, 0, None],
        ]
        assert node.sql("SELECT o['http.status'], o FROM logs ORDER BY id")["rows"] == [
            [200, {"http.status": 200}],
            [None, {"http.status": "timeout"}],
            [None, {"http.status": False}],
        ]


def test_compressed_records_and_tuple_rows_with_objects_are_replayed(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_9.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    with cluster:
        wait_until_green(node)
        node.sql("REFRESH TABLE t")
        rows = [[n, {"host": f"web-{n % 3}", "note": "wide " * 40}, f"web-{n % 3}"] for n in range(751)]
        assert node.sql("SELECT id, o, o['host'] FROM t ORDER BY id")["rows"] == rows


def test_each_timestamp_column_keeps_the_unit_that_it_was_created_with(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_10.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    with cluster:
        wait_until_green(node)
        node.sql("INSERT INTO old VALUES ('2026-01-01 00:00:00.0019', 3) ON CONFLICT (ts) DO UPDATE SET v = 3")
        node.sql("REFRESH TABLE old, t, p")
        assert node.sql("SELECT _id, ts, v FROM old ORDER BY ts")["rows"] == [
            ["1767225600001", 1767225600001, 3],
            ["1767225600002", 1767225600002, 2],
        ]
        micros = "extract(microseconds FROM {})".format
        columns = ", ".join(map(micros, ("ts", "four", "gap", "o['ts']")))
        assert node.sql(f"SELECT {columns} FROM t ORDER BY ts")["rows"] == [
            *([n * 101, (n * 101 + 50) // 100 * 100, n, n * 101] for n in range(150)),
            [999_999, None, None, None],
        ]
        assert node.sql("SELECT _id FROM t WHERE ts = '2026-01-01 00:00:00.000101'")["rows"] == [["1767225600000101"]]
        assert node.sql("SELECT v FROM p WHERE ts > '2026-01-01 00:00:00.000001'")["rows"] == [[2]]


def test_an_earlier_string_column_has_no_postgresql_type_until_its_type_is_restated(tmp_path: Path) -> None:
    """TypeORM drops a column that has the wrong one of ``text`` and ``varchar``, but stops at a NULL."""
    cluster, _ = _cluster_of(FIXTURES / "nodes_7.tar.gz", tmp_path)
    del cluster.nodes[1:]
    query = "SELECT udt_schema || '.' || udt_name FROM information_schema.columns WHERE table_name = 't' ORDER BY 1"
    with cluster, psycopg.connect(cluster.nodes[0].dsn, autocommit=True, options="-c catalog_types=postgres") as db:
        assert db.execute(query).fetchall()[1:] == [(None,)]
        db.execute("ALTER TABLE t ALTER COLUMN s TYPE varchar")
        assert db.execute(query).fetchall()[1:] == [("pg_catalog.varchar",)]


def _check_rollup(node: Node, expected: list[list[float]]) -> None:
    """Compare the days of ``daily`` with the expected ones, before and after a refresh of the view."""
    query = "SELECT n, mean, distinct_count(seen), round(approx_percentile(1, spread)) FROM daily ORDER BY day"
    node.sql("REFRESH TABLE readings")
    assert node.sql(query)["rows"] == expected
    node.sql("REFRESH MATERIALIZED VIEW daily")
    assert node.sql(query)["rows"] == expected


def test_views_rewrites_and_postgresqls_meanings_survive_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_11.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'repos'}")
    with cluster, psycopg.connect(node.dsn, autocommit=True, options="-c compatibility=postgres") as session:
        types = "SELECT DISTINCT data_type FROM information_schema.columns WHERE table_name = 'rewritten'"
        wait_for(node, types, [["integer"]])
        wait_until_green(node)
        node.sql("REFRESH TABLE rewritten")
        assert node.sql("SELECT count(*) FROM rewritten WHERE n = 2 * id")["rows"] == [[20]]

        # Each day got the values 1 to 10. The first has expired, the second got 22 too, and the third lost its 10.
        _check_rollup(node, [[10, 5.5, 10, 10], [11, 7, 11, 22], [9, 5, 9, 9]])
        node.sql("INSERT INTO readings (ts, v) VALUES ('2000-01-01', 1), ('2000-01-01', 16), ('2200-01-03', 3)")
        node.sql("DELETE FROM readings WHERE v = 9 AND ts > '2200-01-02'")
        _check_rollup(node, [[12, 6, 11, 16], [11, 7, 11, 22], [8, 4.5, 8, 8], [1, 3, 1, 3]])

        ((number,),) = node.sql("INSERT INTO people (name, code) VALUES ('Ron', 9) RETURNING id")["rows"]
        for values, error in (("(7, 'Bob')", "CHECK"), ("(5, 'Ben')", "same primary key")):
            with pytest.raises(SqlError, match=error):
                node.sql(f"INSERT INTO people (id, name) OVERRIDING SYSTEM VALUE VALUES {values}")
        node.sql("REFRESH TABLE people")
        assert node.sql("SELECT id, amount::text, code, half FROM people ORDER BY id")["rows"] == [
            [5, "12345678901234567890123456789012345678901.5", 7, 3],
            [6, "0.001", 8, 3],
            [number, None, 9, 3],
        ]
        assert node.sql("SELECT * FROM matching ORDER BY 1")["rows"] == [["Jon"], ["Ron"]]
        assert node.sql("SELECT * FROM names ORDER BY 1")["rows"] == [["Ann"], ["Jon"]]
        ((definition,),) = session.execute("SHOW CREATE TABLE people")
        assert '"name" VARCHAR,\n   "note" TEXT,' in definition

        node.sql("DROP TABLE readings CASCADE")
        node.sql("RESTORE SNAPSHOT r.first TABLE readings, daily WITH (wait_for_completion = true)")
        _check_rollup(node, [[10, 5.5, 10, 10], [10, 5.5, 10, 10], [9, 5, 9, 9]])


def test_tokens_limits_and_insert_privileges_survive_an_upgrade(tmp_path: Path) -> None:
    token = "cratepy_token_55a44e023ef4ccd78ec37709d4e870538a459dd6ea44b5eba42026387ec046e9"
    cluster, _ = _cluster_of(FIXTURES / "nodes_12.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'node-1/repos'}")
    limits = "can_login, connection_limit, valid_until, max_statement_time, max_statement_memory"

    def check(secret: str) -> None:
        assert node.sql(f"SELECT {limits} FROM sys.users WHERE NOT superuser ORDER BY name")["rows"] == [
            [True, 9, 7258118400000, 60_000, 64 * 2**20],
            [False, None, None, None, None],
        ]
        for schema, status in (("open", 204), ("closed", 403)):
            assert request(node, "POST", f"/write?db={schema}&u=agent&p={secret}", "m v=1")[0] == status
        for password in (secret, "pw"):
            psycopg.connect(node.dsn, user="agent", password=password).close()

    with cluster:
        check(token)
        node.sql("RESTORE SNAPSHOT store.users USERMANAGEMENT")
        check(token)
        for text in ("DROP USER agent", "DROP USER shut", "RESTORE SNAPSHOT store.users USERMANAGEMENT"):
            node.sql(text)
        check("pw")
        assert request(node, "POST", f"/write?db=open&p={token}", "m v=1")[0] == 401


def test_dropped_users_tokens_and_denials_are_still_known_after_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_16.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'node-1/repos'}")
    with cluster:
        with pytest.raises(SqlError, match="does not exist any more"):
            node.sql("SELECT * FROM v")
        node.sql("RESTORE SNAPSHOT store.s ALL WITH (wait_for_completion = true)")
        assert node.sql("SELECT * FROM v")["rows"] == [[1]]
        assert node.sql("SELECT name FROM sys.tokens")["rows"] == [["kept"]]
        assert node.sql("SELECT grantee, ident FROM sys.privileges WHERE state = 'DENY'")["rows"] == [["bob", "doc.t"]]


def test_a_snapshot_policy_still_knows_its_snapshots_after_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_13.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'node-1/repos'}")
    with cluster:
        ((name, verification),) = node.sql("SELECT name, verification FROM sys.snapshots")["rows"]
        policy = node.sql("SELECT schedule, time_zone, last_verified_snapshot FROM sys.snapshot_policies")["rows"]
        assert (verification, policy) == ("SUCCESS", [["30 2 * * *", "Europe/Berlin", name]])
        node.sql("DROP TABLE t")
        node.sql(f'RESTORE SNAPSHOT store."{name}" TABLE t WITH (wait_for_completion = true)')
        assert node.sql("SELECT id FROM t ORDER BY id")["rows"] == [[1], [2]]
        node.sql("ALTER SNAPSHOT POLICY daily SET (enabled = true)")
        node.sql("ALTER SNAPSHOT POLICY daily RUN")
        wait_for(node, f"SELECT name = '{name}', state FROM sys.snapshots", [[False, "SUCCESS"]])


def test_added_defaults_and_the_history_of_rollups_survive_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_14.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'node-1/repos'}")
    answers = {
        "SELECT id, level, price::double FROM filled ORDER BY id": [[1, 7, 9.99], [2, None, 10.125]],
        "SELECT whole::text, ms::text FROM rounded": [["2026-01-01 00:00:01", "2026-01-01 00:00:00.001"]],
        "SELECT extract(year FROM bucket), n FROM bound": [[2200, 1]],
        "SELECT n, total, devices, peak FROM hourly ORDER BY hour": [
            [60, 100, 3, None],
            [2, 5, 1, None],
            [1, 5, 1, None],
            [1, 8, 1, 8],
        ],
        "SELECT n FROM daily ORDER BY day": [[60], [3], [1]],
        "SELECT site, total FROM sites ORDER BY day": [["north", 10], ["north", 8]],
        "SELECT delta(rollup(c)), last_val(rollup(w)), rollup(h) FROM summaries": [[7, 8, [0, 2, 2, 0]]],
    }

    def check() -> None:
        wait_until_green(node)
        node.sql("REFRESH TABLE filled, rounded, readings")
        assert {query: node.sql(query)["rows"] for query in answers} == answers

    with cluster:
        check()
        node.sql("DROP VIEW bound")
        for table in ("filled", "rounded", "readings", "devices"):
            node.sql(f"DROP TABLE {table} CASCADE")
        node.sql("RESTORE SNAPSHOT store.everything ALL WITH (wait_for_completion = true)")
        check()


def make_series_rows() -> list[list]:
    """Return the rows that ``nodes_15`` has in each table: device, time, labels, readings, value, note and token."""
    rows = []
    for step in range(120):
        for device in range(25):
            number = step * 25 + device
            readings = {"level": (step * 7 + device) / 8, "count": step * step, "state": f"s\n{number % 3}"}
            value = None if number % 41 == 0 else number / 7 if device == 3 else (number * 37 % 1000) * 10**device / 100
            labels, time = {"rack": f"r{device // 5}", "name": f"gerät {device}"}, 1_700_000_000_000 + step * 15_000
            token = hashlib.sha256(b"%d" % number).hexdigest()[:8]
            rows.append([f"d{device}", time + number % 5, labels, readings, value, f"word{number % 10} seen", token])
    return rows


def test_sorted_and_compressed_segments_survive_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_15.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'node-1/repos'}")
    assert {path.read_bytes()[8] for path in tmp_path.glob("node-1/nodes/0/indices/*/*/*/seg-*/meta")} == {3}
    rows = sorted((row for row in make_series_rows() if row[0] != "d9"), key=lambda row: row[-1])
    first_ids = {"keyed": "AgNkMTQNMTcwMDAwMDYxNTAwNA==", "keyless": "L-dR0cjLNCq3AABOfZZJ", "scattered": rows[0][-1]}
    columns = "device, ts, labels, readings, value, note, token"

    def check() -> None:
        wait_until_green(node)
        for table, first_id in first_ids.items():
            found = node.sql(f"SELECT _id, {columns} FROM {table} ORDER BY token")["rows"]
            assert [row[1:] for row in found] == rows
            assert found[0][0] == first_id
            for row in found[::500]:
                assert node.sql(f"SELECT _id, {columns} FROM {table} WHERE _id = ?", row[:1])["rows"] == [row]
            total = node.sql(f"SELECT sum(readings['count']) FROM {table} WHERE labels['rack'] = 'r0'")["rows"]
            assert total == [[5 * sum(step * step for step in range(120))]]
        assert node.sql("SELECT count(*) FROM keyless WHERE MATCH(note, 'word3')")["rows"] == [[300]]
        repeated = "INSERT INTO keyed (device, ts) VALUES (?, ?) ON CONFLICT DO NOTHING"
        assert node.sql(repeated, rows[0][:2])["rowcount"] == 0
        assert "sort_key = 'labels[''name''], ts'" in node.sql("SHOW CREATE TABLE keyless")["rows"][0][0]

    with cluster:
        check()
        for table in first_ids:
            node.sql(f"DROP TABLE {table}")
        node.sql("RESTORE SNAPSHOT store.everything ALL WITH (wait_for_completion = true)")
        check()


def test_directories_of_series_survive_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_17.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'node-1/repos'}")
    assert {path.read_bytes()[8] for path in tmp_path.glob("node-1/nodes/0/indices/*/*/*/seg-*/directory")} == {4}
    rows = [row for row in make_series_rows() if row[0] != "d9"]
    selected = "SELECT device, ts FROM keyed WHERE labels['name'] LIKE 'gerät _' AND labels['rack'] <> 'r0'"
    latest = "SELECT device, max(ts) FROM keyed GROUP BY 1"

    def check() -> None:
        wait_until_green(node)
        wanted = [row[:2] for row in rows if row[0] in ("d5", "d6", "d7", "d8")]
        assert sorted(node.sql(selected)["rows"]) == sorted(wanted)
        assert "row_selection: taken (rows=480," in str(node.sql(f"EXPLAIN ANALYZE {selected}")["rows"])
        assert sorted(node.sql(latest)["rows"]) == sorted(row[:2] for row in rows[-24:])
        assert node.sql("SELECT DISTINCT labels['rack'] FROM keyed ORDER BY 1")["rows"] == [[f"r{n}"] for n in range(5)]

    with cluster:
        check()
        node.sql("DROP TABLE keyed")
        node.sql("RESTORE SNAPSHOT store.everything ALL WITH (wait_for_completion = true)")
        check()


def test_stored_log_records_are_recognized_after_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_18.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'node-1/repos'}")
    assert {path.read_bytes()[8] for path in tmp_path.glob("node-1/nodes/0/indices/*/*/*/seg-*/meta")} == {5}
    expected = {line: 1 for _, lines in make_log_requests() for _, line in lines} | {"generated": 1}

    def check() -> None:
        wait_until_green(node)
        assert count_lines(node, "otel") == expected
        assert all(send(node, protocol, "otel", lines)[0] < 300 for protocol, lines in make_log_requests())
        assert count_lines(node, "otel") == expected

    with cluster:
        check()
        node.sql("DROP TABLE otel.logs")
        node.sql("RESTORE SNAPSHOT store.everything ALL WITH (wait_for_completion = true)")
        check()


def make_log_requests() -> list[tuple[str, Lines]]:
    """Return the requests whose records ``nodes_18`` holds."""
    return [
        (protocol, [(FINE_NS + size * 10**11, f"{protocol} {size} {line}") for line in range(size)])
        for protocol in PROTOCOLS
        for size in (1, 40)
    ]


def test_keys_keep_their_columns_after_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_19.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'node-1/repos'}")

    def check() -> None:
        wait_until_green(node)
        assert request(node, "POST", "/_upload/keyed", b'{"n": 3, "user.id": "dotted", "log.level": "warn"}')[0] == 200
        assert request(node, "POST", "/_upload/earlier", b'{"n": 2, "log.level": "warn"}')[0] == 200
        assert node.sql("SELECT * FROM keyed ORDER BY n")["rows"] == [
            [1, "plain", "info", None],
            [2, None, None, "dotted"],
            [3, None, "warn", "dotted"],
        ]
        assert node.sql("SELECT * FROM earlier ORDER BY n")["rows"] == [[1, "info"], [2, "warn"]]

    with cluster:
        check()
        node.sql("DROP TABLE keyed")
        node.sql("DROP TABLE earlier")
        node.sql("RESTORE SNAPSHOT store.everything ALL WITH (wait_for_completion = true)")
        check()


def test_cold_partitions_and_their_snapshot_survive_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_20.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'node-1/repos'}")

    def check(table: str) -> None:
        for condition, ids in (
            ("id % 100 = 5", [105, 205, 305]),
            ("id = 7 AND day = 1", [7]),
            ("MATCH (message, 'number17')", [17]),
            ("knn_match(point, [8.1, 0], 1) AND day = 0", [8]),
        ):
            assert node.sql(f"SELECT id FROM {table} WHERE {condition} ORDER BY id")["rows"] == [[one] for one in ids]

    with cluster:
        wait_until_green(node)
        assert node.sql("SELECT tier, count(*) FROM sys.partition_tiers GROUP BY 1")["rows"] == [["COLD", 4]]
        check("t")
        node.sql("DROP TABLE t")
        node.sql("RESTORE SNAPSHOT store.everything TABLE t WITH (wait_for_completion = true)")
        node.sql("ALTER TABLE t PARTITION (day = 0) MOVE TO LOCAL")
        check("t")
        node.sql("DROP TABLE t")
        node.sql("DROP SNAPSHOT store.everything")
        check("restored")


@pytest.mark.long
def test_a_cluster_recognizes_its_stamp_and_deletes_its_cold_files_after_an_upgrade(tmp_path: Path) -> None:
    """The unpacked directory is a copy, so the files stay until the test has declared the original lost."""
    cluster, _ = _cluster_of(FIXTURES / "nodes_21.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,), store = cluster.nodes, tmp_path / "node-1/repos/store"
    node.settings = (*node.settings, f"path.repo={store.parent}")
    with cluster:
        wait_until_green(node)
        assert node.sql("SELECT sum(id) FROM restored")["rows"] == [[6]]
        node.sql("SET GLOBAL cluster.cold.copy_check_interval = '50ms'")
        node.sql("DROP TABLE restored")
        _release_the_original(node, store)


def test_identities_damage_pending_deletions_and_limits_on_size_survive_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_22.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,), store = cluster.nodes, tmp_path / "node-1/repos/store"
    node.settings = (*node.settings, f"path.repo={store.parent}")
    (identity,) = list_files(store / "identity")
    with cluster:
        wait_until_green(node)
        assert node.sql("SELECT v FROM capped")["rows"] == [[3]]
        assert node.sql("SELECT count(*) FROM sys.retention_log WHERE action = 'DROP'")["rows"] == [[2]]
        assert "\"retention.max_local_size\" = '1tb'" in node.sql("SHOW CREATE TABLE t")["rows"][0][0]
        assert "former (it was dropped" in node.sql("SELECT description FROM sys.checks WHERE id = 125")["rows"][0][0]

        identity.rename(tmp_path / "away")
        with pytest.raises(SqlError, match="lacks the repository's identity"):
            node.sql("ALTER REPOSITORY store SET (compress = true)")
        (tmp_path / "away").rename(identity)

        ((name,),) = node.sql("SELECT unnest(damaged_files) FROM sys.partition_tiers WHERE scrubbed > 0")["rows"]
        (store / name).write_bytes(bytes(byte ^ 1 for byte in (store / name).read_bytes()))
        node.sql("SET GLOBAL cluster.cold.scrub_interval = '100ms'")
        wait_for(node, "SELECT passed FROM sys.checks WHERE id = 124", [[True]])
        assert node.sql("SELECT v FROM t ORDER BY v")["rows"] == [[number**2] for number in range(1, 21)]
        node.sql("DROP TABLE t")
        _release_the_original(node, store)
        node.sql("CREATE REPOSITORY store TYPE fs WITH (location = 'former')")
        _release_the_original(node, store.with_name("former"))


def _release_the_original(node: Node, store: Path) -> None:
    """Check that a fixture's cold files stay for the cluster that it was copied from, until that is declared lost."""
    wait_for(node, "SELECT description LIKE '%moved or copied%' FROM sys.checks WHERE id = 125", [[True]])
    assert "cold" in list_kinds(store)
    for path in list_files(store / "owners"):
        os.utime(path, (0, 0))
    node.sql("ALTER REPOSITORY store RELEASE LOST CLUSTER")
    node.sql("DROP REPOSITORY store")
    # If the master has not yet noticed that the original is gone, it removes its own stamp after the statement.
    wait_until_empty(store / "owners")
    assert list_kinds(store) == ["identity", "index"]


def test_variances_of_a_rollup_merge_with_and_without_refined_means(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_23.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    exact = statistics.pvariance([number * number % 13 for number in range(180)])
    query = "SELECT var_pop(ms) FROM t GROUP BY date_trunc('day', at) ORDER BY date_trunc('day', at)"
    with cluster:
        wait_until_green(node)
        node.sql("REFRESH MATERIALIZED VIEW hourly")
        assert node.sql("SELECT count(spread), count(fit) FROM hourly")["rows"] == [[18, 18]]
        assert "Rollup[doc.hourly" in node.sql(f"EXPLAIN {query}")["rows"][0][0]
        assert node.sql(query)["rows"] == [[pytest.approx(exact, rel=1e-4)], [pytest.approx(exact, rel=1e-13)]]


def test_the_samples_of_heads_that_were_not_flushed_are_replayed(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_24.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    sent = [(host, step) for step in range(6) for host in range(70 + step)]

    def read(table: str, labels: str, columns: str) -> list[list[object]]:
        host, step = f"substr({labels}['host'], 2)::int", "(time::bigint - 1767225600000) / 15000"
        rows: list[list[object]] = node.sql(f"SELECT {host}, {step}, {columns} FROM {table} ORDER BY 2, 1")["rows"]
        return rows

    with cluster:
        wait_until_green(node)
        samples = [[host, step, -1 if host == 2 else host + step] for host, step in sent if host != 1]
        assert read("prometheus.samples", "labels", "value") == samples
        assert read("telegraf.cpu", "tags", "idle, state") == [[h, step, h + step, f"s{step}"] for h, step in sent]
        histograms = [[host, step, [host, step], f"version {step // 5}"] for host, step in sent]
        assert read("otel.metrics", "attributes", "bucket_counts, description") == histograms


def test_word_filters_grouped_series_and_alerts_survive_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_25.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'node-1/repos'}")

    def read(query):
        return node.sql(query)["rows"]

    with cluster:
        wait_until_green(node)
        for table in ("otel.logs", "unindexed.logs"):
            assert read(f"SELECT body FROM {table} WHERE search_record(body, 'req-x77')") == [["order 77 placed"]]
            assert read(f"SELECT body FROM {table} WHERE search(body, '901')") == [["order 901 placed"]]
        assert read("SELECT status FROM failed") == [["502"] for line in range(1210) if line % 10 and line % 3 == 2]
        for instance in ("a:9100", "b:80", ""):
            query = f'sum(sum_over_time(load{{instance="{instance}"}}[1m]))'
            assert read(f"SELECT value FROM promql('{query}', 1767225650000)") == [[20 * (1 + 2 + 3)]]
        assert read("SELECT max_rows_per_second, max_active_series FROM sys.users WHERE NOT superuser") == [[100, 200]]
        assert read("SELECT o FROM kept ORDER BY n") == [[{"k": 10**19}], [{"k": 0.5}]]
        assert read("SELECT name, type FROM sys.receivers") == [["hook", "webhook"]]
        alerts = "SELECT labels['product'], annotations['summary'], state, active_at FROM sys.alerts"
        wait_for(node, alerts, [["bolts", "3 left", "firing", 1798693179530]])
        assert read("SELECT labels['product'] FROM sys.alert_history WHERE state = 'resolved'") == [["nuts"]]
        node.sql("DROP RULE GROUP shop.checks")
        node.sql("DROP VIEW failed")
        node.sql("DROP USER agents")
        node.sql("RESTORE SNAPSHOT store.everything METADATA WITH (wait_for_completion = true)")
        assert read("SELECT name FROM sys.rules ORDER BY 1") == [["low"], ["one"]]


def test_rules_of_keys_barriers_counters_and_senders_survive_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_26.tar.gz", tmp_path)
    del cluster.nodes[1:]
    (node,) = cluster.nodes
    node.settings = (*node.settings, f"path.repo={tmp_path / 'node-1/repos'}")
    saved = StateFiles(RealFileSystem(), tmp_path / "node-1/nodes/0").load_senders(SavedSenders)
    (sender,) = msgspec.msgpack.decode(saved.senders, type=list[Sender])
    assert (sender.user, sender.schema) == ("crate", "prometheus")

    def read(query):
        return node.sql(query)["rows"]

    with cluster:
        wait_until_green(node)
        assert read("SELECT side FROM light") == [[2]]
        assert read("SELECT reloptions FROM pg_class WHERE relname = 'light'") == [[["security_barrier=true"]]]
        insert = "INSERT INTO parcels (side, r, o, items) VALUES (4, 0.1, {}, [{sku = 'b'}]) RETURNING id > 2, o, items"
        assert read(insert) == [[True, {"area": 16}, [{"sku": "b", "n": 1}]]]
        with psycopg.connect(node.dsn, user="app", password="pw") as session:
            assert session.execute("SELECT current_user").fetchall() == [("clerk",)]
        assert read("SELECT name, type FROM sys.receivers") == [["hook", "webhook"]]
        assert read("SELECT name FROM sys.rules") == [["down"]]
        for dropped in ("VIEW light", "TABLE parcels", "SEQUENCE tickets", "SCHEMA vacant"):
            node.sql(f"DROP {dropped}")
        node.sql("RESTORE SNAPSHOT store.everything ALL WITH (wait_for_completion = true)")
        assert read("SELECT nextval('tickets')")[0][0] > 70
        assert read("SELECT count(*) FROM pg_namespace WHERE nspname = 'vacant'") == [[1]]


def test_a_grown_table_keeps_its_shards_and_recognizes_retries_after_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_27.tar.gz", tmp_path)
    with cluster:
        node = cluster.nodes[0]
        wait_until_green(node)
        shards = "SELECT number_of_shards, chosen_at IS NOT NULL FROM sys.auto_shards ORDER BY partition_ident"
        assert node.sql(shards)["rows"] == [[3, True], [1, False], [3, True]]
        assert node.sql("SELECT count(*) FROM logs WHERE search(body, 'order0')")["rows"] == [[300]]
        # The first request repeats one from before the table grew, and the second is new.
        for order in (1, 999):
            records = (
                {"ts": "2026-12-31T20:00:00.123456Z", "message": f"order{order} line{line}"} for line in range(300)
            )
            body = "\n".join(map(json.dumps, records)).encode()
            request = urllib.request.Request(
                f"{node.url}/schemas/doc/jsonlines", body, {"Content-Type": "application/json"}
            )
            urllib.request.urlopen(request).close()
        node.sql("REFRESH TABLE logs")
        assert node.sql("SELECT count(*) FROM logs")["rows"] == [[3600]]


def test_a_login_of_the_console_and_a_tiny_segment_outlast_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_28.tar.gz", tmp_path)
    del cluster.nodes[1:]
    with cluster:
        (node,) = cluster.nodes
        wait_until_green(node)
        assert node.sql("SELECT celsius FROM room ORDER BY 1")["rows"] == [[number / 4] for number in range(200)]
        browser = Browser(node)
        [[browser.headers]] = node.sql("SELECT headers FROM browser")["rows"]
        with contextlib.closing(browser.connection):
            assert browser.ask() == "ann"
            node.sql("ALTER USER ann SET (password = 'another')")
            assert browser.ask() == 401


def test_checkpoints_clock_readings_and_a_kept_copy_outlast_an_upgrade(tmp_path: Path, capsys) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_29.tar.gz", tmp_path)
    home = tmp_path / "node-3/nodes/0"
    assert load_history(RealFileSystem(), home) is not None
    (replica,), (kept,) = home.glob("indices/*/0/*"), home.glob("kept/*")
    assert read_copy_history(RealFileSystem(), replica).global_checkpoint == 2
    with cluster:
        node = cluster.nodes[0]
        wait_until_green(node)
        assert node.sql("SELECT id FROM t ORDER BY 1")["rows"] == [[1], [3], [4]]
        assert node.sql("SELECT count(*) FROM sys.node_checks WHERE id = 210 AND NOT passed")["rows"] == [[1]]
    capsys.readouterr()
    assert main(["node", "export-kept", str(kept)]) == 0
    assert sorted(json.loads(line)["id"] for line in capsys.readouterr().out.splitlines()) == [1, 2]


def test_both_versions_of_analyzers_and_the_measure_of_vectors_outlast_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_30.tar.gz", tmp_path)
    del cluster.nodes[1:]
    with cluster:
        (node,) = cluster.nodes
        wait_until_green(node)

        def find(table: str, index: str, text: str) -> list[list[int]]:
            return node.sql(f"SELECT id FROM {table} WHERE MATCH ({index}, ?) USING phrase ORDER BY 1", [text])["rows"]

        for table in ("old", "rebuilt"):
            node.sql(f"INSERT INTO {table} SELECT 2, body FROM {table}")
            node.sql(f"OPTIMIZE TABLE {table} WITH (max_num_segments = 1)")
            assert find(table, "body", "Women\u2019s") == [[1], [2]]
        assert (find("old", "body", "women"), find("rebuilt", "body", "women")) == ([], [[1], [2]])
        node.sql("REINDEX TABLE old")
        assert find("old", "body", "women") == [[1], [2]]
        searches = {"body": "ny", "french": "hotel", "thai": "อาหาร", "codes": "shot", "cities": "ny pizza"}
        for index, text in (*searches.items(), ("body", "புத்தகம்")):
            assert find("shops", index, text) == [[1]], index
        assert node.sql("SELECT id FROM shops WHERE knn_match(v, [1, 0], 1)")["rows"] == [[1]]


def test_a_commit_that_was_decided_before_an_upgrade_is_applied_once(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_31.tar.gz", tmp_path)
    del cluster.nodes[1:]
    with cluster, psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as client:
        wait_until_green(cluster.nodes[0])
        client.execute("SET transactions = on")
        for table, rows in {
            "applied": [(1, "new", 2), (2, "old", 1)],
            "single": [(1, "old", 1), (2, "old", 1), (3, "new", 1)],
            "several": [(1, "new", 2), (3, "new", 1)],
        }.items():
            assert client.execute(f"SELECT id, v, _version FROM {table} ORDER BY id").fetchall() == rows
            assert client.execute(f"DELETE FROM {table}").rowcount == len(rows)


def test_enforced_keys_lexemes_and_an_undo_log_outlast_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_32.tar.gz", tmp_path)
    del cluster.nodes[1:]
    with cluster, psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as client:
        wait_until_green(cluster.nodes[0])
        client.execute("SET profile = 'postgres'")
        client.execute("CREATE TABLE unfinished (other int)")
        assert client.execute("SELECT * FROM parents ORDER BY id").fetchall() == [(1,), (2,)]
        with pytest.raises(psycopg.errors.ForeignKeyViolation):
            client.execute("INSERT INTO children VALUES (3, 3, 3)")
        with pytest.raises(psycopg.errors.CheckViolation):
            client.execute("INSERT INTO children VALUES (3, 1, -3)")
        client.execute("DELETE FROM parents WHERE id = 2")
        assert client.execute("SELECT id, n FROM children").fetchall() == [(1, -1)]
        assert client.execute("SELECT * FROM texts WHERE words @@ '7' ORDER BY id").fetchall() == [
            (0, "'7':3 'kettl':2 'new':1", "'new'", "simple"),
            (7, "'7':3 'kettl':2 'leak':1", "'kettl' & 'leak'", "english"),
        ]


def test_a_database_and_a_recorded_index_outlast_an_upgrade(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "nodes_33.tar.gz", tmp_path)
    del cluster.nodes[1:]
    with cluster, psycopg.connect(cluster.nodes[0].dsn, autocommit=True) as client:
        wait_until_green(cluster.nodes[0])
        client.execute("SET profile = 'postgres'")
        assert client.execute("SELECT * FROM alike").fetchall() == [("kettle",)]
        client.execute("DROP INDEX children_data")
        client.execute("DELETE FROM parents WHERE id = 2")
        assert client.execute("SELECT id, tenant, parent FROM children").fetchall() == [(1, 1, None)]
        key_names = "SELECT conname FROM pg_constraint WHERE conrelid = 'keyed'::regclass"
        assert client.execute(key_names).fetchall() == [("renamed_pkey",)]
        assert client.execute("SELECT * FROM tests.inside").fetchall() == []
        client.execute("DROP DATABASE tests")
        with pytest.raises(psycopg.errors.UndefinedTable):
            client.execute("SELECT * FROM tests.inside")


def test_tables_that_a_dropped_column_turned_red_open_with_all_rows(tmp_path: Path) -> None:
    cluster, _ = _cluster_of(FIXTURES / "red_tables.tar.gz", tmp_path)
    with cluster:
        node = cluster.nodes[0]
        wait_until_green(node)
        for table in ("single", "copied", "stopped"):
            node.sql(f"OPTIMIZE TABLE {table} WITH (max_num_segments = 1)")
            assert node.sql(f"SELECT * FROM {table} ORDER BY id")["rows"] == [
                [1, "flushed"],
                [2, "narrow"],
                [3, "wide"],
            ]
        assert node.sql("SELECT num_docs, count(*) FROM sys.shards GROUP BY 1")["rows"] == [[3, 6]]
