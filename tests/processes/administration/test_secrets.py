"""Tests that no system table shows a statement's secrets, whether the statement succeeded or failed."""

import contextlib
import re
import socket

import psycopg
import pytest

from harness.processes import SqlError

STATEMENTS = [
    "CREATE USER masked WITH (password = $pw$hush1$pw$)",
    "ALTER USER masked SET (password 'hush2')",
    "ALTER USER masked SET (password = CAST('hush3' AS int))",
    "ALTER USER masked SET (password = hush4 || 'x')",
    "ALTER USER masked SET (password = 5hush5)",
    "SELECT 1; ALTER USER masked PASWORD 'hush6'",
    "EXPLAIN ALTER USER masked SET (password = E'\\'hush7')",
    "PREPARE p AS ALTER USER masked SET (password = 'hush8')",
    "CREATE SERVER masked FOREIGN DATA WRAPPER jdbc OPTIONS (url 'jdbc:postgresql://ann:p@hush9@HERE/d')",
    "CREATE USER MAPPING FOR crate SERVER masked OPTIONS (password $$hush10$$)",
    (
        "CREATE REPOSITORY r TYPE s3 WITH (bucket = 'b', endpoint = 'http://HERE', access_key = 'a', "
        "secret_kee = 'hush11')"
    ),
    "CREATE SUBSCRIPTION s CONNECTION 'postgres://ann:hush12@HERE' PUBLICATION p",
    "SELECT * FROM read_csv('s3://key:a/hush13@HERE/b/a.csv', endpoint => 'http://HERE')",
    "DECLARE c CURSOR FOR SELECT * FROM read_csv('http://ann:hush14@HERE/a.csv')",
    "COPY sys.nodes TO DIRECTORY 'ftp://ann:hush15@HERE/a'",
    "COPY masked FROM 'ftp://ann:a/hush16@HERE/a'",
    "COPY masked FROM 'http://ann:hush17/a@HERE/a'",
    "COPY masked FROM 's3://HERE/b/a' WITH (secret_key = ['hush18'])",
]
SHOWN = [
    "SELECT stmt, error FROM sys.jobs_log",
    "SELECT error FROM sys.operations_log",
    "SELECT last_statement FROM sys.sessions",
    "SELECT query FROM pg_stat_activity",
    "SELECT option_value FROM information_schema.foreign_server_options",
]


def test_no_secret_is_shown(cluster):
    node = cluster.nodes[0]
    node.sql("CREATE TABLE masked (a int) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
    with socket.socket() as closed, psycopg.connect(node.dsn, autocommit=True) as connection:
        closed.bind(("127.0.0.1", 0))
        here = f"127.0.0.1:{closed.getsockname()[1]}"
        for dialect in ("crate", "mysql"):
            connection.execute(f"SET sql_dialect = {dialect}")
            for statement in STATEMENTS:
                with contextlib.suppress(psycopg.Error):
                    connection.execute(statement.replace("HERE", here))
        with contextlib.suppress(SqlError):
            node.sql("COPY masked FROM ?", [f"http://ann:hush19/a@{here}/a"])
        shown = str([node.sql(query)["rows"] for query in SHOWN])
    for statement in ("DROP USER masked", "DROP SERVER masked CASCADE", "DROP TABLE masked"):
        node.sql(statement)
    assert "ALTER USER masked SET (password '********')" in shown
    assert re.findall(r".{0,80}hush\d", shown) == []


@pytest.mark.parametrize("value", ["['hush21']", "{a = 'hush21'}"])
def test_an_option_that_is_no_scalar_is_refused_without_being_shown(cluster, value):
    node = cluster.nodes[0]
    node.sql("CREATE TABLE IF NOT EXISTS unloaded (a int) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)")
    for statement in (
        f"COPY unloaded FROM '/nowhere/a.csv' WITH (secret_key = {value})",
        f"SELECT * FROM read_csv('/nowhere/a.csv', secret_key => {value})",
    ):
        with pytest.raises(SqlError, match="'secret_key': it cannot be an array or an object") as refused:
            node.sql(statement)
        assert "hush" not in refused.value.message
    node.sql("DROP TABLE unloaded")


def test_a_view_does_not_show_the_credentials_of_its_files(cluster, tmp_path):
    node, file = cluster.nodes[0], tmp_path / "a.csv"
    file.write_text("a\n1\n")
    node.sql(f"CREATE VIEW with_key AS SELECT * FROM read_csv('{file}', secret_key => 'hush20') -- last")
    shown = node.sql(
        "SELECT view_definition, definition, pg_get_viewdef('with_key') FROM information_schema.views, pg_views "
        "WHERE table_name = 'with_key' AND viewname = table_name"
    )["rows"]
    node.sql("DROP VIEW with_key")
    query = f"SELECT * FROM read_csv('{file}', secret_key => '********')"
    assert shown == [[query, query, f" {query};"]]


def test_only_the_superuser_may_subscribe_to_a_publisher_on_the_same_machine(cluster):
    """The publisher would trust ``crate`` from localhost, and so give an administrator all rows."""
    node = cluster.nodes[0]
    node.sql("CREATE USER copier")
    node.sql("GRANT AL TO copier")
    with psycopg.connect(node.dsn, autocommit=True) as connection:
        connection.execute("SET SESSION AUTHORIZATION copier")
        address = f"crate://127.0.0.1:{node.psql_port}?user=crate"
        with pytest.raises(psycopg.errors.InsufficientPrivilege, match="allow_local"):
            connection.execute(f"CREATE SUBSCRIPTION own CONNECTION '{address}' PUBLICATION p")
    node.sql("DROP USER copier")
