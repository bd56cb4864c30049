"""Tests that no value of a stored setting stops a node, locks a user out or causes an internal error."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import random
from collections.abc import Callable, Iterator

import psycopg
import pytest
from msgspec.structs import replace

from cratepy.cluster.state.state_log import StateLog
from cratepy.model.catalog.catalog_objects import ForeignServer
from cratepy.model.settings.cluster_settings import CLUSTER_SETTINGS
from cratepy.model.settings.cluster_values import parse_stored_cluster_value
from cratepy.model.settings.session_values import is_valid_for_user
from cratepy.model.settings.table_settings import TABLE_SETTINGS
from cratepy.model.settings.table_values import read_table_value
from harness.processes import Cluster, Node
from tests import effort
from tests.processes.odd_settings import TEXTS, USER_SETTINGS, VALUES, Target, list_targets
from tests.processes.waiting import wait_for
from tests.processes.web import request
from tests.storage.repository.s3_server import S3Server

pytestmark = [pytest.mark.one_node, pytest.mark.timeout(effort.choose(short=300, long=3600))]

SETUP = (
    "CREATE USER ann WITH (password = 'pw')",
    "CREATE USER bob WITH (password = 'pw')",
    "CREATE USER probe WITH (password = 'pw', statement_timeout = '1s')",  # Some valid settings make statements wait.
    "GRANT ALL TO ann, probe",
    "CREATE TABLE t (ts TIMESTAMPTZ, v INTEGER) CLUSTERED INTO 1 SHARDS",
    """CREATE TABLE parts (ts TIMESTAMPTZ, p INTEGER) CLUSTERED INTO 1 SHARDS PARTITIONED BY (p)
    WITH ("retention.column" = 'ts', "retention.period" = '1 day')""",
    "INSERT INTO parts VALUES (now(), 1)",
    "CREATE REPOSITORY store TYPE fs WITH (location = 'store')",
    "CREATE SNAPSHOT POLICY nightly REPOSITORY store TABLE t WITH (schedule = '0 0 * * *', keep_count = 1)",
)
VIEW = """CREATE MATERIALIZED VIEW hourly CLUSTERED INTO 1 SHARDS WITH ("refresh.every" = '1 second') AS
SELECT date_trunc('hour', ts) AS hour, sum(v) AS total FROM t GROUP BY 1"""
#: The statements that read a setting of each kind. They may fail, but only with a proper error.
READERS = {
    "user": ("SELECT * FROM sys.users",),
    "login": ("SELECT * FROM sys.users", "SELECT * FROM pg_catalog.pg_roles"),
    "table": (
        "INSERT INTO t VALUES (now(), 1)",
        "INSERT INTO parts VALUES (now(), 1)",
        "SELECT settings FROM information_schema.tables WHERE table_schema = 'doc'",
        "SELECT settings FROM information_schema.table_partitions",
    ),
    "new table": ("INSERT INTO made VALUES (now())", "SHOW CREATE TABLE made"),
    "cluster": ("SELECT settings FROM sys.cluster", "SELECT * FROM sys.node_checks"),
    "policy": ("ALTER SNAPSHOT POLICY nightly RUN", "SELECT * FROM sys.snapshot_policies", "SELECT * FROM sys.checks"),
    "repository": (
        "SELECT * FROM sys.repositories",
        "CREATE SNAPSHOT odd.s TABLE t WITH (wait_for_completion = true)",
        "DROP SNAPSHOT odd.s",
    ),
    "server": ("CREATE FOREIGN TABLE odd (v INTEGER) SERVER odd OPTIONS (table_name 't')", "SELECT * FROM odd"),
    "mapping": ("SELECT * FROM far",),
    "foreign table": ("SELECT * FROM odd",),
    "subscription": ("SELECT * FROM sys.subscriptions",),
}
#: The kinds of objects that last, so that their settings meet each other, the background work and a restart.
LASTING = ("user", "login", "table", "cluster", "policy")
WORK = (
    *(statement for kind in LASTING for statement in READERS[kind]),
    *(f"SELECT * FROM sys.{name}" for name in ("retention", "materialized_views", "health", "allocations", "backups")),
    "SELECT count(*), sum(total) FROM hourly",
    "REFRESH MATERIALIZED VIEW hourly",
    "OPTIMIZE TABLE t",
    "SHOW CREATE TABLE parts",
)
CHECK = "SELECT description FROM sys.checks WHERE id = 116 AND NOT passed"


def authorize(user: str) -> dict[str, str]:
    return {} if user == "crate" else {"Authorization": "Basic " + base64.b64encode(f"{user}:pw".encode()).decode()}


def ask(node: Node, statement: str, user: str = "crate", **headers: str) -> dict:
    """Return the reply to a statement, which may be an error, but no internal one."""
    _, body = request(node, "POST", "/_sql", json.dumps({"stmt": statement}), **authorize(user), **headers)
    reply = json.loads(body)
    assert "internal error" not in reply.get("error", {}).get("message", "").lower(), (statement[:200], reply)
    return reply


def connect(node: Node, user: str, **parameters: str) -> psycopg.Connection:
    return psycopg.connect(node.dsn, user=user, password="pw", autocommit=True, **parameters)


def check_logins(node: Node) -> None:
    """Check that the user with the odd settings can work over both protocols. Her timeout may be a millisecond."""
    reply = ask(node, "SELECT 1", "ann")
    assert reply.get("rows") == [[1]] or "Job killed" in reply["error"]["message"], reply
    with connect(node, "ann") as session:
        assert session.execute("SHOW server_version_num").fetchall()


def check_log(cluster: Cluster) -> None:
    for node in cluster.nodes:
        log = node.log.read_text(errors="replace")
        assert "Traceback" not in log, log[max(log.index("Traceback") - 300, 0) :][:5000]
        assert "panicked" not in log, log[log.index("panicked") :][:1000]
        assert node.process is not None
        assert node.process.poll() is None


def run_work(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    for statement in WORK:
        ask(node, statement, "probe")
    assert request(node, "GET", "/metrics")[0] == 200
    request(node, "POST", "/write?db=agents", b"cpu v=1", **authorize("probe"))
    ask(node, "DROP TABLE IF EXISTS agents.cpu")
    check_logins(node)


def check_background_work(node: Node) -> None:
    """Check that the view is refreshed by its schedule."""
    node.sql("INSERT INTO t VALUES (now(), 1)")
    ((before,),) = node.sql("SELECT now()")["rows"]
    wait_for(node, f"SELECT last_refresh >= {before} FROM sys.materialized_views", [[True]])


@pytest.fixture
def own_cluster(tmp_path) -> Iterator[Cluster]:
    with Cluster(tmp_path, size=1, settings=(f"path.repo={tmp_path / 'repositories'}", "fdw.allow_local=true")) as own:
        node = own.nodes[0]
        for statement in SETUP:
            node.sql(statement)
        node.sql(f"CREATE SERVER remote FOREIGN DATA WRAPPER jdbc OPTIONS (url 'jdbc:postgresql://{address(node)}/')")
        node.sql("CREATE FOREIGN TABLE far (v INTEGER) SERVER remote OPTIONS (table_name 't')")
        assert "error" not in ask(node, VIEW, "ann")
        yield own


def address(node: Node) -> str:
    return f"127.0.0.1:{node.psql_port}"


def try_value(node: Node, target: Target, value: str) -> bool:
    """Set a value, and return whether it was accepted. If so, run the statements that read it."""
    user = "probe" if target.kind in ("table", "new table", "repository") else "crate"
    reply = ask(node, target.statement.replace("$", value), "crate" if target.kind in LASTING else user)
    if "error" in reply:
        if "Job killed" in reply["error"]["message"]:
            ask(node, target.undo)  # The statement may have timed out after it took effect.
        return False
    for statement in READERS[target.kind]:
        ask(node, statement, user)
    if target.kind == "user":
        check_logins(node)
    # These rightly stop the work that would read the other settings.
    if target.kind not in LASTING or target.name.startswith(("blocks.", "write.", "routing.")):
        ask(node, target.undo)
    if target.kind == "table":
        # A block that the cluster has set is a proper answer. Waiting in vain for room is not.
        assert ask(node, "INSERT INTO t VALUES (now(), 1)").get("error", {}).get("code") != 4290
    return True


def test_odd_values_of_every_setting(own_cluster):
    """Each setting gets one odd value in the short form, and all of them in the long form."""
    node, chance = own_cluster.nodes[0], random.Random(effort.seed(63))
    with S3Server() as store:
        targets = list(list_targets(store.endpoint, address(node), chance))
        # Each setting has its own chance, so that a new setting does not change the values of the others.
        draw = effort.seed(63)
        orders = [random.Random(f"{draw} {one.name}").sample(one.values, len(one.values)) for one in targets]
        accepted, changed, failures = set(), {}, []
        for turn in range(effort.choose(short=1, long=len(VALUES))):
            targets = list(list_targets(store.endpoint, address(node), chance))
            changed.update(dict.fromkeys(target.undo for target in targets if target.kind in LASTING))
            for target, values in zip(targets, orders, strict=True):
                try:
                    if turn < len(values) and try_value(node, target, values[turn]):
                        accepted.add(target.kind)
                except (AssertionError, TimeoutError, psycopg.Error) as error:
                    failures.append(f"{target.kind} {target.name} = {values[turn][:100]}: {str(error)[:300]}")
                    ask(node, target.undo)
            run_work(own_cluster)
            if turn % 20 == 0:
                own_cluster.stop()
                own_cluster.start()
                run_work(own_cluster)
            # A filter that cannot be used is accepted with a notice, and the check rightly names it.
            node.sql("RESET GLOBAL stats.jobs_log_filter, stats.jobs_log_persistent_filter")
            assert node.sql(CHECK)["rows"] == []
            for target in targets:
                if target.kind == "cluster" and "routing" in target.name:
                    ask(node, target.undo)  # Otherwise no later turn could create a table.
            wait_for(node, "SELECT missing_shards FROM sys.health WHERE table_name = 't'", [[0]])
    assert not failures, "\n".join(failures)
    assert accepted >= (set(READERS) if effort.is_long else {"user", "table", "cluster", "repository"})
    for undo in changed:
        if effort.is_long or any(word in undo for word in ("statement_", "materialized_views", "hourly")):
            ask(node, undo)
    node.sql("""ALTER MATERIALIZED VIEW hourly SET ("refresh.every" = '1 second')""")
    check_background_work(node)
    check_log(own_cluster)


def test_a_flush_threshold_below_the_size_of_an_empty_log_lets_writes_through(cluster):
    node = cluster.nodes[0]
    node.sql('CREATE TABLE flushing (v INTEGER) CLUSTERED INTO 1 SHARDS WITH ("translog.flush_threshold_size" = 1)')
    for value in range(3):
        assert node.sql("INSERT INTO flushing VALUES (?)", [value])["rowcount"] == 1
    node.sql("DROP TABLE flushing")


def test_set_and_alter_user_agree(cluster):
    node = cluster.nodes[0]
    node.sql("CREATE USER agreeing WITH (password = 'pw')")
    pairs = [(name, value) for name in USER_SETTINGS for value in VALUES]
    pairs = random.Random(effort.seed(1)).sample(pairs, effort.choose(short=100, long=len(pairs)))
    try:
        for name, value in [("statement_timeout", "INTERVAL '5 minutes'"), *pairs]:
            # Only PostgreSQL's protocol has other date styles, and checks the style of intervals.
            if name == "intervalstyle" or (name == "datestyle" and value in ("E'German'", "E'postgres'")):
                continue
            with node_session(node) as send:
                send("SET SESSION AUTHORIZATION agreeing")
                by_set, shown = send(f'SET "{name}" = {value}'), send(f'SHOW "{name}"')
            by_alter = ask(node, f'ALTER USER agreeing SET ("{name}" = {value})')
            assert "rows" in shown, (name, value[:100], shown)
            assert ("error" in by_set) == ("error" in by_alter), (name, value[:100], by_set, by_alter)
            if "error" not in by_set:
                assert ask(node, f'SHOW "{name}"', "agreeing")["rows"] == shown["rows"], (name, value[:100])
                node.sql("ALTER USER agreeing RESET ALL")
        node.sql("ALTER USER agreeing SET (statement_timeout = INTERVAL '5 minutes', datestyle = 'German')")
        assert ask(node, "SHOW statement_timeout", "agreeing")["rows"] == [["5m"]]
        with connect(node, "agreeing") as session:
            assert session.execute("SELECT current_setting('datestyle')").fetchall() == [("German, DMY",)]
    finally:
        node.sql("DROP USER agreeing")


def test_a_users_dialect_and_read_only_mode_apply_only_to_their_own_sql(cluster):
    node = cluster.nodes[0]
    node.sql("CREATE USER own WITH (password = 'pw', sql_dialect = mysql, default_transaction_read_only = on)")
    try:
        node.sql("GRANT ALL ON SCHEMA own TO own")
        node.sql("ALTER USER own SET intervalstyle = iso_8601")
        assert "Invalid value" in ask(node, "ALTER USER own SET intervalstyle = iso")["error"]["message"]
        assert request(node, "POST", "/write?db=own", b"cpu v=1", **authorize("own"))[0] == 204
        assert ask(node, 'SELECT IFNULL(NULL, "a") AS `b`', "own")["rows"] == [["a"]]
        assert "read-only" in ask(node, "DELETE FROM own.cpu", "own")["error"]["message"]
        with connect(node, "own") as session:
            assert session.execute("SHOW intervalstyle").fetchall() == [("iso_8601",)]
            session.execute("SET dump_mode = restore")
            assert session.execute("SHOW sql_dialect").fetchall() == [("crate",)]
    finally:
        node.sql("DROP TABLE IF EXISTS own.cpu")
        node.sql("DROP USER own")


def test_sys_cluster_shows_an_operation_limit_beyond_32_bits(cluster):
    node = cluster.nodes[0]
    node.sql("SET GLOBAL memory.operation_limit = '5gb'")
    try:
        assert node.sql("SELECT settings['memory'] FROM sys.cluster")["rows"][0][0]["operation_limit"] == 5 * 2**30
    finally:
        node.sql("RESET GLOBAL memory.operation_limit")


@contextlib.contextmanager
def node_session(node: Node) -> Iterator[Callable[[str], dict]]:
    """Yield a function that sends statements over one HTTP connection, and so in one session."""
    with contextlib.closing(http.client.HTTPConnection(node.host, node.http_port, timeout=60)) as connection:

        def send(statement: str) -> dict:
            connection.request("POST", "/_sql", json.dumps({"stmt": statement}))
            reply = json.load(connection.getresponse())
            assert "internal error" not in str(reply).lower(), (statement[:200], reply)
            return reply

        yield send


def test_settings_of_a_connection_are_refused_with_a_reason(cluster):
    node = cluster.nodes[0]
    texts = [text for text in TEXTS if "\0" not in text and "\n" not in text and len(text) < 9_000]
    pairs = [(name, text) for name in USER_SETTINGS if not name.startswith("optimizer_") for text in texts]
    for name, text in random.Random(effort.seed(2)).sample(pairs, effort.choose(short=40, long=len(pairs))):
        try:
            connect(node, "crate", options=f"-c {name}=" + text.replace(" ", "\\ ")).close()
        except psycopg.OperationalError as error:
            assert "FATAL" in str(error) and "internal" not in str(error), (name, text)  # noqa: PT018
    with pytest.raises(psycopg.OperationalError, match="Invalid interval format: off"):
        connect(node, "crate", options="-c statement_timeout=off")
    for text in texts:
        header = text.encode().decode("latin-1")
        assert ask(node, "SELECT 1", Default_Schema=header)["rows"] == [[1]]
        reply = ask(node, "SELECT 1", Time_Zone=header)
        assert "rows" in reply or "TimeZone" in reply["error"]["message"]


def store_invalid_values(node: Node, chance: random.Random) -> None:
    """Write invalid values for all settings into the cluster state of a stopped node."""
    stored = [*(text for text in TEXTS if len(text) < 1_000), "[0, 0, 300000]", -1, 2**31 - 1, 2**64 - 1, 0.5, True]

    def pick(names, is_valid):
        invalid = {name: [value for value in stored if not is_valid(name, value)] for name in names}
        return {name: chance.choice(values) for name, values in invalid.items() if values}

    def spoil(table):
        names = TABLE_SETTINGS.keys() - {"number_of_replicas", "number_of_shards", "column_policy"}
        settings = pick(sorted(names), lambda name, value: read_table_value(name, value) is not None)
        return replace(table, definition=replace(table.definition, settings=table.definition.settings | settings))

    log = StateLog(node.data / "nodes" / "0" / "_state", cluster_name=None)
    state = log.state
    policy, repository = state.snapshot_policies["nightly"], state.repositories["store"]
    changed = replace(
        state,
        version=state.version + 1,
        roles=state.roles | {"ann": replace(state.roles["ann"], settings=pick(USER_SETTINGS, is_valid_for_user))},
        settings_persistent=pick(CLUSTER_SETTINGS, lambda *pair: parse_stored_cluster_value(*pair) is not None),
        tables={uuid: spoil(table) for uuid, table in state.tables.items()},
        snapshot_policies={"nightly": replace(policy, options=replace(policy.options, time_zone="Mars/Olympus"))},
        repositories={"store": replace(repository, settings=repository.settings | {"location": "a\0b"})},
        objects={
            key: replace(one, options=one.options | {"sslmode": "on"}) if isinstance(one, ForeignServer) else one
            for key, one in state.objects.items()
        },
    )
    log.save(log.term, changed)
    log.close()


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=5))
def test_invalid_stored_values_are_ignored_and_reported(own_cluster, seed):
    node = own_cluster.nodes[0]
    node.sql("GRANT DQL ON TABLE sys.checks TO bob")
    assert node.sql(CHECK)["rows"] == []
    own_cluster.stop()
    store_invalid_values(node, random.Random(seed))
    own_cluster.start()
    check_background_work(node)
    run_work(own_cluster)
    assert ask(node, "SHOW statement_timeout", "ann")["rows"] == [["0s"]]
    assert request(node, "POST", "/write?db=agents", b"cpu v=1", **authorize("ann"))[0] == 204
    # The interval of retention is invalid, and its default would delete rows.
    assert node.sql("SELECT state FROM sys.retention")["rows"] == [["WAITING"]]
    assert "sslmode must be one of" in ask(node, "SELECT * FROM far")["error"]["message"]
    assert "allocation.max_retries of table doc.t" in node.sql(CHECK)["rows"][0][0]
    assert ask(node, CHECK, "bob")["rows"] == []

    node.sql("REVOKE ALL FROM ann")
    node.sql("GRANT DQL ON TABLE sys.checks TO ann")
    node.sql("DROP TABLE t, parts CASCADE")
    ((described,),) = ask(node, CHECK, "ann")["rows"]
    assert "of user ann" in described
    assert "cluster" not in described
    node.sql("ALTER USER ann RESET ALL")
    assert "of the cluster" in node.sql(CHECK)["rows"][0][0]
    check_log(own_cluster)
