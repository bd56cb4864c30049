"""Batches, roles, resets and failed blocks. The expected values are PostgreSQL's wherever it has the feature."""

import contextlib
import json
import urllib.error
import urllib.request

import pytest
from psycopg import errors

from harness.processes import Cluster, polls
from tests import effort
from tests.processes.waiting import wait_for


@pytest.fixture(scope="module", autouse=True)
def _tenants(cluster):
    for text in (
        "CREATE TABLE salaries (id int PRIMARY KEY) CLUSTERED INTO 1 SHARDS",
        "CREATE ROLE clerk",
        "CREATE ROLE visitor",
        "CREATE USER app",
        "GRANT DQL, DML, DDL ON SCHEMA doc TO clerk",
        "GRANT DDL ON SCHEMA doc TO visitor",
        "GRANT clerk, visitor TO app",
    ):
        cluster.node(0).sql(text)


def ask(session, text):
    return session.execute(text).fetchone()[0]


# --- batches ---------------------------------------------------------------------------------------------------------


def test_an_item_sees_earlier_writes_and_items(connect, cluster):
    session = connect()
    session.execute("CREATE TABLE steps (n int) WITH (refresh_interval = 0)")
    session.execute("INSERT INTO steps VALUES (1)")
    session.cursor().executemany("UPDATE steps SET n = %s WHERE n = %s", [(2, 1), (3, 2)])
    assert ask(session, "SELECT n FROM steps") == 3
    post(cluster, "/_sql?refresh", stmt="UPDATE steps SET n = ? WHERE n = ?", bulk_args=[[4, 3], [5, 4]])
    assert post(cluster, "/_sql?refresh", stmt="SELECT n FROM steps")[0]["rows"] == [[5]]


def test_the_connections_of_a_pool_see_the_writes_of_each_other(connect):
    first, second, other = (connect(application_name=name) for name in ("pool", "pool", "other"))
    first.execute("CREATE TABLE pooled (n int) WITH (refresh_interval = 0)")
    first.execute("INSERT INTO pooled VALUES (1)")
    assert ask(other, "SELECT sum(n) FROM pooled") is None
    assert ask(second, "SELECT sum(n) FROM pooled") == 1


@pytest.mark.parametrize("count", [6, 600])
def test_a_batch_of_upserts_has_its_parameters_and_stops_at_a_failed_update(connect, count):
    session = connect(dbname=f"upserts{count}")
    session.execute("CREATE TABLE stock (id int PRIMARY KEY, amount int CHECK (amount < 100), note text)")
    upsert = "INSERT INTO stock VALUES (%s, 1, '') ON CONFLICT (id) DO UPDATE SET amount = stock.amount + %s, note = %s"
    items = [(key, 0, "new") for key in range(count)] + [
        (0, 60, "a"),
        (1, 7, "b"),
        (0, 60, "c"),
        (-1, 0, "d"),
        (1, 7, "e"),
    ]
    with pytest.raises(errors.CheckViolation):
        session.cursor().executemany(upsert, items)
    assert session.execute("SELECT * FROM stock WHERE id < 2 ORDER BY id").fetchall() == [(0, 61, "a"), (1, 8, "b")]
    assert ask(session, "SELECT count(*) FROM stock") == count


def test_a_bulk_upsert_takes_parameters_for_objects_and_inferred_columns(cluster):
    node = cluster.node(0)
    node.sql("CREATE TABLE loose (id int PRIMARY KEY, o object) WITH (column_policy = 'dynamic')")
    node.sql("INSERT INTO loose (id, n) VALUES (1, 1), (2, 2)")
    upsert = "INSERT INTO loose (id) VALUES (?) ON CONFLICT (id) DO UPDATE SET n = ?, o = ?"
    post(cluster, "/_sql", stmt=upsert, bulk_args=[[1, 1.5, {"a": 1}], [2, 7, {"b": 2}]])
    assert node.sql("SELECT n, o FROM loose WHERE id IN (1, 2) ORDER BY id")["rows"] == [[1.5, {"a": 1}], [7, {"b": 2}]]


def test_values_with_subqueries_keep_their_order(connect):
    session = connect()
    session.execute("CREATE TABLE places (n int, m bigint)")
    rows = ", ".join(f"({n}, {1 if n % 5 else '(SELECT count(*) FROM salaries)'})" for n in range(30, 0, -1))
    for text in (f"VALUES {rows}", f"INSERT INTO places VALUES {rows} RETURNING n") * 5:
        assert [row[0] for row in session.execute(text)] == list(range(30, 0, -1))


def test_every_node_knows_a_rewritten_table_when_its_statement_returns(tmp_path):
    with Cluster(tmp_path, size=3) as nodes:
        nodes.node(0).sql("CREATE TABLE meters (tags object AS (k0 int)) CLUSTERED INTO 1 SHARDS")
        nodes.node(0).sql("INSERT INTO meters VALUES ({k0 = 1})")
        for turn in range(effort.choose(short=6, long=150)):
            nodes.node(turn).sql(f"ALTER TABLE meters RENAME COLUMN tags['k{turn}'] TO tags['k{turn + 1}']")
            for other in (turn + 1, turn + 2):
                assert nodes.node(other).sql(f"SELECT tags['k{turn + 1}'] FROM meters")["rows"] == [[1]]
        nodes.discard()


# --- roles -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "text",
    [
        "SET ROLE visitor",
        "SET ROLE TO 'visitor'",
        'SET SESSION ROLE "visitor"',
        "SELECT set_config('ROLE', 'visitor', false)",
        "SELECT set_config('role', name, false) FROM sys.roles WHERE name = 'visitor'",
    ],
)
def test_a_role_replaces_the_privileges_of_prepared_statements_too(connect, text):
    session = connect(prepare_threshold=0)
    session.execute("SELECT * FROM salaries WHERE id = 1")
    session.execute(text)
    session.execute("RESET ALL")
    with pytest.raises(errors.InsufficientPrivilege):
        session.execute("SELECT * FROM salaries WHERE id = 1")
    assert session.execute("SELECT current_user, session_user").fetchone() == ("visitor", "crate")
    assert ask(session, "SHOW is_superuser") == session.info.parameter_status("is_superuser") == "off"
    session.execute("RESET ROLE")
    session.execute("SELECT * FROM salaries WHERE id = 1")


@pytest.mark.parametrize("change", ["SET LOCAL ROLE app", "SET LOCAL SESSION AUTHORIZATION app"])
def test_a_local_identity_ends_with_its_block_or_message(connect, change):
    session = connect()
    with session.transaction():
        session.execute(change)
        assert ask(session, "SELECT current_user") == "app"
    assert ask(session, "SELECT current_user") == "crate"
    cursor = session.execute(f"{change}; SELECT current_user")
    cursor.nextset()
    assert (cursor.fetchone()[0], session.warnings) == ("app", [])
    assert ask(session, "SELECT current_user") == "crate"


def test_a_chained_block_stays_read_only_and_takes_a_local_role(connect):
    session = connect()
    session.execute("BEGIN READ ONLY; COMMIT AND CHAIN; SET LOCAL ROLE clerk")
    assert (ask(session, "SELECT current_user"), ask(session, "SHOW transaction_read_only")) == ("clerk", "on")


def test_a_role_can_come_from_a_row_on_any_node(connect):
    session = connect()
    session.execute("CREATE TABLE logins AS SELECT n, 'visitor' AS name FROM generate_series(1, 9) AS g(n)")
    for number in range(1, 10):
        session.execute("SELECT set_config('role', name, false) FROM logins WHERE n = %s", (number,))
        assert ask(session, "SHOW role") == "visitor"
        session.execute("RESET ROLE")


def test_a_role_lifts_neither_a_denial_nor_a_ceiling(connect):
    admin = connect()
    admin.execute("CREATE USER temp WITH (max_statement_time = '300ms'); GRANT clerk, visitor TO temp")
    admin.execute("DENY DQL ON TABLE salaries TO temp")
    session = connect(user="temp")

    def set_role(role):
        """Repeat the statement if it meets the ceiling itself, as it can on a busy machine."""
        for _ in polls(60):
            with contextlib.suppress(errors.QueryCanceled):
                return session.execute(f"SET ROLE {role}")
        raise AssertionError("SET ROLE is always cancelled")

    for role in ("clerk", "app", "crate"):
        with pytest.raises(errors.InsufficientPrivilege):
            set_role(role)
    set_role("visitor")
    with pytest.raises(errors.QueryCanceled):
        session.execute("SELECT pg_sleep(60)")


@pytest.mark.parametrize("change", ["REVOKE clerk FROM leaver", "DROP USER leaver"])
def test_a_session_loses_its_role_with_its_membership(connect, change):
    admin = connect()
    admin.execute("DROP USER IF EXISTS leaver; CREATE USER leaver; GRANT clerk TO leaver")
    session = connect(user="leaver", options="-c role=clerk")
    session.execute("SELECT * FROM salaries")
    admin.execute(change)
    for reset in ("RESET ALL", "RESET ROLE", "DISCARD ALL"):
        session.execute(reset)
        with pytest.raises((errors.InsufficientPrivilege, errors.InvalidSchemaName, errors.UndefinedTable)):
            session.execute("SELECT * FROM salaries")


def test_discard_drops_the_temporary_tables_of_a_role(connect):
    session = connect(user="app")
    for role in ("clerk", "visitor", "clerk"):
        session.execute(f"SET ROLE {role}")
        session.execute("CREATE TEMPORARY TABLE basket (n int)")
        session.execute("DISCARD ALL")


def test_each_role_of_a_session_has_its_temporary_tables(connect):
    session = connect(user="app")
    session.execute("SET ROLE clerk; CREATE TEMP TABLE drafts AS SELECT 1 AS n")
    session.execute("SET ROLE visitor; CREATE TEMP TABLE wishes AS SELECT 2 AS n")
    with pytest.raises(errors.UndefinedTable):
        session.execute("SELECT * FROM drafts")
    session.execute("RESET ROLE; CREATE TEMP TABLE IF NOT EXISTS drafts (n int)")
    assert ask(session, "SELECT drafts.n + wishes.n FROM drafts, pg_temp.wishes") == 3
    schema = ask(session, "SELECT table_schema FROM information_schema.tables WHERE table_name = 'drafts'")
    other = connect(options=f"-c role=clerk -c search_path={schema}")
    for text in ("SELECT * FROM drafts", f"SELECT * FROM {schema}.drafts", f"DROP SCHEMA {schema} CASCADE"):
        with pytest.raises((errors.UndefinedTable, errors.InvalidSchemaName)):
            other.execute(text)
    session.execute("SET ROLE visitor; DISCARD TEMP; RESET ROLE; CREATE TEMP TABLE drafts (n int)")


def test_a_failed_message_or_pipeline_undoes_its_role(connect):
    session = connect(prepare_threshold=0)
    for text in ("SET ROLE app", "SET ROLE clerk"):
        with session.pipeline():
            session.execute(text)
            session.execute("SELECT 1")
    for text in ("SELECT 1 / 0", "RESET ROLE; SELECT 1 / 0; SET ROLE clerk", "SET ROLE NULL"):
        with pytest.raises((errors.DivisionByZero, errors.SyntaxError)):
            session.execute(text, prepare=False)
        assert ask(session, "SELECT current_user") == "clerk"


def test_set_config_takes_effect_only_if_a_row_reaches_it(connect):
    session = connect()
    session.execute("CREATE TABLE admins AS SELECT 'ann' AS name; SET ROLE clerk")
    session.execute("SELECT CASE WHEN name = 'bob' THEN set_config('role', 'none', false) END FROM admins")
    session.execute("SELECT length(set_config('role', 'none', false)) FROM admins WHERE name = 'bob'")
    assert ask(session, "SELECT current_user") == "clerk"
    assert session.warnings.pop().startswith("set_config has no effect")
    session.execute("SELECT 1 FROM (SELECT set_config('role', 'app', false)) AS unread")
    assert ask(session, "SELECT current_user") == "app"
    session.execute("BEGIN; DECLARE named CURSOR FOR SELECT set_config('role', 'visitor', true); FETCH named")
    assert ask(session, "SELECT current_user") == "visitor"


def test_the_search_path_can_follow_the_role(connect):
    session = connect()
    session.execute('SET search_path = "$user", doc; SET ROLE clerk')
    assert ask(session, "SELECT current_schema") == "doc"
    connect().execute("CREATE SCHEMA clerk")
    assert ask(session, "SELECT current_schema") == "clerk"
    connect().execute('CREATE SCHEMA "$user"')
    assert ask(session, "SELECT current_schema") == "$user"


def test_the_audit_log_has_the_role_and_the_login(connect, cluster):
    admin, session = connect(), connect(user="app")
    admin.execute("SET GLOBAL audit.enabled = true")
    session.execute("SET ROLE clerk; CREATE VIEW audited AS SELECT 1")
    with pytest.raises(errors.InsufficientPrivilege):
        session.execute("SET ROLE crate")
    query = "SELECT stmt FROM sys.audit_log WHERE username = 'clerk' AND login_user = 'app' ORDER BY stmt"
    wait_for(cluster.node(0), query, [["CREATE VIEW audited AS SELECT 1"], ["SET ROLE crate"]])


def post(cluster, path, state="new", **body):
    """Send a request on a new connection, and return its reply and the state of its session."""
    headers = {"Content-Type": "application/json", "X-Cratepy-Session": state}
    request = urllib.request.Request(cluster.node(0).url + path, json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request) as response:
        return json.load(response), response.headers["X-Cratepy-Session"]


def test_a_saved_session_keeps_its_roles(cluster):
    state = "new"
    for text, user in [
        ("SET ROLE visitor", "visitor"),
        ("BEGIN", "visitor"),
        ("SET LOCAL ROLE clerk", "clerk"),
        ("SAVEPOINT a", "clerk"),
        ("SET ROLE app", "app"),
        ("ROLLBACK TO a", "clerk"),
        ("COMMIT", "visitor"),
        ("DISCARD ALL", "crate"),
    ]:
        _, state = post(cluster, "/_sql", state, stmt=text)
        assert post(cluster, "/_sql", state, stmt="SELECT current_user")[0]["rows"] == [[user]], text


# --- settings --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("reset", ["DISCARD ALL", "RESET ALL; RESET ROLE"])
def test_a_reset_returns_to_the_start_of_the_connection(connect, reset):
    admin = connect()
    admin.execute("DROP USER IF EXISTS report; CREATE USER report; GRANT clerk TO report")
    admin.execute("ALTER USER report SET default_transaction_read_only = on; ALTER USER report SET role = clerk")
    session = connect(user="report", dbname="shop", options="-c statement_timeout=9s", application_name="first")
    others = {"search_path": "doc", "statement_timeout": 0, "default_transaction_read_only": "off", "role": "none"}
    for name, value in {**others, "application_name": "second"}.items():
        session.execute(f"SET {name} = {value}")
    session.execute(reset)
    assert [ask(session, f"SHOW {name}") for name in others] == ["shop", "9s", "on", "clerk"]
    assert session.info.parameter_status("application_name") == "first"
    with pytest.raises(errors.ReadOnlySqlTransaction):
        session.execute("INSERT INTO doc.salaries VALUES (1)")


@pytest.mark.parametrize("text", ["SET {} = '{}'", "SELECT set_config('{}', '{}', false)"])
def test_a_setting_that_is_not_obeyed_gives_a_warning(connect, text):
    session = connect(prepare_threshold=0)
    for name, value in [("lock_timeout", "0"), ("extra_float_digits", "3"), ("work_mem", "1GB"), ("app.tenant", "7")]:
        session.execute(text.format(name, value))
    assert session.warnings == []
    for name, value in [("transform_null_equals", "on"), ("idle_session_timeout", "1s"), ("bytea_output", "escape")]:
        session.execute(text.format(name, value))
        assert session.warnings.pop().startswith(f"{name} {value} has no effect")


def test_the_read_only_mode_of_a_block_or_message_ends_with_it(connect):
    session = connect()
    with pytest.raises(errors.ReadOnlySqlTransaction):
        session.execute("SET TRANSACTION READ ONLY; DELETE FROM salaries")
    for text, mode in [
        ("BEGIN; SET transaction_read_only = on; COMMIT", "off"),
        ("SET default_transaction_read_only = on", "on"),
        ("BEGIN; SET transaction_read_only = off; COMMIT", "on"),
    ]:
        session.execute(text)
        assert ask(session, "SHOW transaction_read_only") == mode, text


def test_a_savepoint_restores_local_settings(connect):
    session = connect()
    session.execute("BEGIN; SET LOCAL app.tenant = 1; SAVEPOINT a; SET LOCAL app.tenant = 2; ROLLBACK TO a")
    assert ask(session, "SHOW app.tenant") == "1"


def test_discard_sequences_forgets_the_last_values(connect):
    session = connect()
    session.execute("CREATE SEQUENCE tickets; SELECT nextval('tickets'); DISCARD SEQUENCES")
    with pytest.raises(errors.ObjectNotInPrerequisiteState):
        session.execute("SELECT currval('tickets')")


def test_the_timeout_applies_to_a_cursor(connect):
    with pytest.raises(errors.QueryCanceled):
        connect(options="-c statement_timeout=200").execute("BEGIN; DECLARE slow CURSOR FOR SELECT pg_sleep(60)")


# --- blocks ----------------------------------------------------------------------------------------------------------


def test_the_error_in_a_block_names_the_changes_that_stay(connect):
    session = connect()
    session.execute("BEGIN; CREATE TABLE migrated (n int); DELETE FROM salaries WHERE id = -1")
    with pytest.raises(errors.DivisionByZero, match=r"transactions are off: the changes to doc\.migrated stay"):
        session.execute("SELECT 1 / 0")
    session.execute("ROLLBACK")
    assert len(session.warnings) == 1


def test_a_rollback_after_writes_can_be_an_error(connect):
    session = connect(options="-c rollback_after_writes=error")
    session.execute("BEGIN")
    session.execute("INSERT INTO salaries VALUES (%s)", (7,))
    with pytest.raises(errors.FeatureNotSupported, match=r"doc\.salaries stay"):
        session.execute("ROLLBACK")
    assert session.info.transaction_status.name == "IDLE"
    session.execute("BEGIN")
    with pytest.raises(errors.UniqueViolation) as refused:
        session.execute("INSERT INTO salaries VALUES (%s)", (7,))
    assert "stay" not in str(refused.value)
    session.execute("ROLLBACK")
