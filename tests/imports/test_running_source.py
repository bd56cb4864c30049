"""Tests ``cratepy import-cratedb`` for what the recording lacks, with a cratepy node as its source."""

import psycopg
import pytest

from cratepy.server.cli.commands.client import NodeClient
from tests.imports.reports import ANSWERS, INSERTS, UNCHECKED, read_lists

SOURCE = """
CREATE ANALYZER shouted (TOKENIZER whitespace, TOKEN_FILTERS (lowercase, few WITH (type = 'stop', stopwords = ['oh'])));
CREATE FUNCTION shop.head(integer[]) RETURNS integer LANGUAGE javascript AS 'function head(a) { return a[0] }';
CREATE TABLE shop.notes (id text PRIMARY KEY, body text INDEX USING FULLTEXT WITH (analyzer = 'shouted'));
INSERT INTO shop.notes VALUES ('', 'Oh HELLO'), ('b', 'bye');
ALTER TABLE shop.notes SET ("blocks.read_only" = true);
CREATE TABLE shop.days ("Day" int, n int) CLUSTERED INTO 1 SHARDS PARTITIONED BY ("Day");
INSERT INTO shop.days VALUES (1, 1), (2, 2);
ALTER TABLE shop.days PARTITION ("Day" = 1) SET ("blocks.write" = true);
CREATE USER clerk; ALTER USER clerk SET (search_path = 'shop', statement_timeout = '1m');
GRANT DQL ON SCHEMA shop TO clerk; DENY DQL ON TABLE shop.days TO clerk;
CREATE VIEW shop.peek AS SELECT n FROM days; ALTER VIEW shop.peek OWNER TO clerk;
CREATE VIEW shop.ids AS SELECT id FROM notes; ALTER VIEW shop.ids OWNER TO clerk;
CREATE VIEW shop.a_view_of_it AS SELECT * FROM shop.ids
"""


def test_analyzers_functions_blocks_and_the_owners_of_views_are_kept(source_node, connect, import_cratedb, capsys):
    with psycopg.connect(source_node.dsn, autocommit=True, dbname="shop") as source:
        source.execute(SOURCE)
    for _ in range(2):
        assert import_cratedb(source_node.http_port, "--schema=shop") == 0
        output = capsys.readouterr().out
        # The owner of that view may not read its table.
        assert read_lists(output) == {ANSWERS: {"_id"}, UNCHECKED: {"view shop.peek"}}, output
    clerk = connect()
    clerk.execute("SET SESSION AUTHORIZATION clerk")
    assert clerk.execute("SELECT id, shop.head([7]) FROM shop.notes WHERE MATCH(body, 'hello')").fetchall() == [("", 7)]
    assert clerk.execute("SELECT id FROM shop.notes WHERE MATCH(body, 'oh')").fetchall() == []
    with pytest.raises(psycopg.Error, match="days"):
        clerk.execute("SELECT * FROM shop.peek")
    session = connect()
    query = "SELECT session_settings FROM sys.users WHERE name = 'clerk'"
    assert session.execute(query).fetchone()[0] == source_node.sql(query)["rows"][0][0]
    session.execute("INSERT INTO shop.days VALUES (2, 3)")
    for blocked in ("shop.days VALUES (1, 3)", "shop.notes VALUES ('c', '')"):
        with pytest.raises(psycopg.Error, match=r"allow INSERT|block"):
            session.execute(f"INSERT INTO {blocked}")

    assert import_cratedb(source_node.http_port, "--schema=shop") == 1
    assert "days: it exists already and was not changed, but 3 rows stand for 2" in capsys.readouterr().out


def test_blocks_and_replicas_arrive_although_each_step_is_interrupted(
    source_node, cluster, import_cratedb, monkeypatch, capsys
):
    with psycopg.connect(source_node.dsn, autocommit=True, dbname="cold") as source:
        source.execute("""
            CREATE TABLE days (day int PRIMARY KEY) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day);
            INSERT INTO days VALUES (1), (2);
            ALTER TABLE days PARTITION (day = 1) SET (number_of_replicas = 0, "blocks.write" = true);
            ALTER TABLE days SET ("blocks.metadata" = true, "blocks.read_only" = true)
        """)
    request, seen = NodeClient.request, set()

    def interrupt_once(client, path, body=None, **options):
        reply = request(client, path, body, **options)
        if options.get("statement", "").startswith(("ALTER TABLE", "CREATE OR REPLACE")) and body not in seen:
            seen.add(body)
            raise KeyboardInterrupt
        return reply

    monkeypatch.setattr(NodeClient, "request", interrupt_once)
    while (status := import_cratedb(source_node.http_port, "--schema=cold")) == 130:
        pass
    assert (status, read_lists(capsys.readouterr().out)) == (0, {})
    for catalog in ("tables", "table_partitions"):
        query = (
            f"SELECT table_name, number_of_replicas, settings['blocks'] FROM information_schema.{catalog} "
            "WHERE table_schema = 'cold' ORDER BY 1, 2"
        )
        assert cluster.nodes[0].sql(query)["rows"] == source_node.sql(query)["rows"]

    cluster.nodes[0].sql('ALTER TABLE cold.days RESET ("blocks.read_only")')  # A finished table is the user's.
    assert import_cratedb(source_node.http_port, "--schema=cold") == 0
    query = "SELECT settings['blocks']['read_only'] FROM information_schema.tables WHERE table_schema = 'cold'"
    assert cluster.nodes[0].sql(query)["rows"] == [[False]]


def test_other_tables_of_the_same_names_do_not_pass_for_copies(source_node, connect, import_cratedb, capsys):
    with psycopg.connect(source_node.dsn, autocommit=True, dbname="taken") as source:
        source.execute("""
            CREATE TABLE alike (id int PRIMARY KEY, seen timestamptz, body text INDEX USING FULLTEXT);
            CREATE TABLE other (id int PRIMARY KEY); CREATE VIEW shown AS SELECT 1 AS id;
            CREATE USER guest; GRANT DQL ON TABLE other TO guest
        """)
    target = connect(dbname="taken")
    target.execute("""
        CREATE TABLE alike (id int NOT NULL, seen bigint, body text);
        CREATE TABLE other (salary int); CREATE TABLE shown (id int)
    """)
    assert import_cratedb(source_node.http_port, "--schema=taken") == 1
    assert read_lists(capsys.readouterr().out) == {
        INSERTS: {"primary key of taken.alike"},
        ANSWERS: {
            "type of taken.alike.seen",
            "index options of taken.alike.body",
            "view taken.shown",
            'GRANT DQL ON TABLE "taken"."other" TO "guest"',
        },
        "Failed": {"table taken.other"},
    }
    assert target.execute("SELECT ident FROM sys.privileges WHERE grantee = 'guest'").fetchall() == []


def test_a_view_never_keeps_the_privileges_of_an_importer_who_cannot_give_it_away(
    source_node, connect, import_cratedb, monkeypatch, capsys
):
    with psycopg.connect(source_node.dsn, autocommit=True, dbname="lent") as source:
        source.execute("CREATE USER author; CREATE VIEW v AS SELECT 1 AS n; ALTER VIEW v OWNER TO author")
    target = connect()
    target.execute("CREATE USER porter WITH (password = 'hush'); GRANT ALL TO porter")
    owners = "SELECT owner FROM information_schema.views WHERE table_schema = 'lent'"
    try:
        with monkeypatch.context() as patch:
            patch.setenv("CRATEPY_PASSWORD", "hush")
            assert import_cratedb(source_node.http_port, "--schema=lent", "--user=porter") == 0
        assert target.execute(owners).fetchall() == []
    finally:
        target.execute("DROP USER porter")
    assert read_lists(capsys.readouterr().out) == {ANSWERS: {"view lent.v"}}
    assert import_cratedb(source_node.http_port, "--schema=lent") == 0
    assert target.execute(owners).fetchall() == [("author",)]


def test_a_foreign_schema_keeps_cents_and_bits(source_node, connect):
    """Like CrateDB for every numeric, the node reports no scale for NUMERIC(10), whose column is then replaced."""
    source_node.sql("CREATE TABLE till.bills (amount numeric(10), flags bit(4))")
    session = connect()
    address = f"host '127.0.0.1', port '{source_node.psql_port}'"
    session.execute(f"CREATE SERVER till FOREIGN DATA WRAPPER postgres_fdw OPTIONS ({address})")
    session.execute("IMPORT FOREIGN SCHEMA till FROM SERVER till INTO till")
    source_node.sql("ALTER TABLE till.bills ALTER amount TYPE numeric(10, 2)")
    source_node.sql("INSERT INTO till.bills VALUES (10.50, B'0110')")
    source_node.sql("REFRESH TABLE till.bills")
    assert session.execute("SELECT * FROM till.bills").fetchall() == [(10.5, "0110")]
    session.execute("DROP SERVER till CASCADE")
