"""Dumps and restores generated schemas whose names, definitions and values are hard to quote, and views with owners."""

import json
import random
import re
import shutil

import psycopg
import pytest

from cratepy.model.catalog.names import quoted_name
from cratepy.sql.parse.tokens import tokenize_statements
from tests import effort
from tests.postgres.test_dumps import restore, run

pytestmark = pytest.mark.skipif(shutil.which("pg_dump") is None, reason="PostgreSQL is not installed")

PIECES = (
    *("'", '"', "\\", "\\\\", ";", "\n", "\r", "\t", " ", "\0", "\0" + "1", "--", "/*", "*/", "$$", "$a$", "%", "%2A"),
    *(":USER", ":'PORT'", "\n\\.\n", "\n\\echo x\n", "\\N", "E'", "(", ")", "{", ",", "NULL", "é", "😀", "\u00a0", "A"),
    *("read_csv", "key = 'k'", "s3://a:b@c", "\ufdd0", "select", "?", "$1"),
)
GAPS = (
    *(" ", " ", "\n", "\u00a0", " /* logs/*.txt */ ", "/* ' */", " -- it's; \\q /*\n", '/* " $$ \n\\q\n */', "--\r"),
    *(" /* cratepy column: TEXT */ ", "/* in ms */"),
)
FORMS = (("--format=plain",), ("--format=custom", "--column-inserts"), ("--format=custom",), ("--inserts",))


class Generator:
    """Makes the statements that create one schema. The seed decides everything."""

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.count = 0
        #: An HTTP header can put a plain schema on the search path. The views then name their sources without it.
        self.is_on_path = self.random.random() < 0.5
        self.schema = f"awkward{seed}_{'' if self.is_on_path else self.make_relation_name()}"
        self.owners = [f"{self.make_name()}_{seed}" for _ in range(2)]
        self.relations = []
        self.tables = []

    def make_text(self):
        return "".join(self.random.choices(PIECES, k=self.random.randint(0, 4)))

    def make_name(self):
        self.count += 1
        return f"{self.make_text().replace('.', '')}n{self.count}"

    def make_relation_name(self):
        return re.sub(r'[\\/*?"<>| ,#]', "", self.make_name())

    def quote(self, text):
        """Return one of the three kinds of literals for a string."""
        escaped = text.replace("\\", "\\\\").replace("'", "\\'").replace("\0", "\\000")
        return self.random.choice(("'" + text.replace("'", "''") + "'", f"E'{escaped}'", f"$q${text}$q$"))

    def make_literal(self):
        return self.quote(self.make_text())

    def join(self, *tokens):
        """Join tokens with white space and comments."""
        return "".join(token + self.random.choice(GAPS) for token in tokens[:-1]) + tokens[-1]

    def make_statements(self):
        schema = quoted_name(self.schema)
        for owner in map(quoted_name, self.owners):
            yield f"CREATE USER {owner}"
            yield f"GRANT DQL TO {owner}"
        kind, label = quoted_name(self.schema, self.make_relation_name()), self.make_name()
        yield f"CREATE SCHEMA {schema}"
        yield f"CREATE TYPE {kind} AS ENUM ({self.quote(label)})"
        for _ in range(2):
            name, text = self.make_relation_name(), quoted_name(self.make_name())
            yield from self.make_table(name, text, kind, label)
            for is_materialized in (False, self.random.random() < 0.5):
                name, text = yield from self.make_view(name, text, is_materialized=is_materialized)

    def make_table(self, name, text, kind, label):
        table, key = quoted_name(self.schema, name), self.make_name()
        others = [quoted_name(self.make_name()) for _ in range(7)]
        check = self.join(text, "<>", self.make_literal(), "||", "'refused'")
        yield f"""CREATE TABLE {table} (
            id int PRIMARY KEY, {text} text, {others[0]} text[], {others[1]} object AS ({quoted_name(key)} text),
            {others[2]} object(ignored), {others[3]} text[][], {others[4]} {kind} DEFAULT {self.quote(label)},
            {others[5]} text DEFAULT {self.join(self.make_literal(), "||", self.make_literal())},
            {others[6]} text GENERATED ALWAYS AS {self.join("(", text, "||", self.make_literal(), ")")},
            numbered serial, CONSTRAINT {quoted_name(self.make_name())} CHECK ({check})
        ) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)"""
        yield f"COMMENT ON TABLE {table} IS {self.make_literal()}"
        yield f"COMMENT ON COLUMN {table}.{text} IS {self.make_literal()}"
        rows = (
            f"({number}, {self.quote(value)}, [{self.make_literal()}, NULL], {self.quote(json.dumps({key: value}))}, "
            f"{self.quote(json.dumps({self.make_name(): [self.make_text()]}))}, [[{self.make_literal()}]])"
            for number, value in enumerate(("a\0b", *(self.make_text() for _ in range(8))))
        )
        yield f"INSERT INTO {table} (id, {text}, {', '.join(others[:4])}) VALUES {', '.join(rows)}"
        yield f"REFRESH TABLE {table}"
        self.relations.append(table)
        self.tables.append(table)

    def make_view(self, source, text, *, is_materialized):
        name, output = self.make_relation_name(), quoted_name(self.make_name())
        view, kind = quoted_name(self.schema, name), "MATERIALIZED VIEW" if is_materialized else "VIEW"
        written = quoted_name(source) if self.is_on_path else quoted_name(self.schema, source)
        query = self.join(
            *("SELECT", text, "||", self.make_literal(), "AS", output, ",", "{k:'USER'}['k']", "AS", "thread_id"),
            *("FROM" + written, "t", ",", "(SELECT 'cpu' AS key, 1 AS \"PORT\") k"),
            *("WHERE", "key", "=", "'cpu'", "AND", '[1, 2][1:"PORT"] = [1]'),
        )
        layout = "CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 0)" * is_materialized
        yield f"CREATE {kind} {view} {layout} AS {query}{self.random.choice(GAPS)}"
        yield f"ALTER {kind} {view} OWNER TO {quoted_name(self.random.choice((*self.owners, 'crate')))}"
        self.relations.append(view)
        return name, output


def describe(sql, generator):
    """Return the rows, columns, comments and owners of the generated schema, and the definitions of its tables."""
    sql(f"REFRESH TABLE {', '.join(generator.tables)}")
    found = {}
    for relation in generator.relations:
        result = sql(f"SELECT * FROM {relation}")
        found[relation] = result["cols"], sorted(json.dumps(row, sort_keys=True) for row in result["rows"])
    for table in generator.tables:
        found[table, "definition"] = split_into_tokens(sql(f"SHOW CREATE TABLE {table}")["rows"][0][0])
    for query in (
        "SELECT viewname, viewowner FROM pg_views WHERE schemaname = ?",
        "SELECT matviewname, matviewowner FROM pg_matviews WHERE schemaname = ?",
        "SELECT relname, objsubid, description FROM pg_description JOIN pg_class c ON c.oid = objoid "
        "JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = ?",
    ):
        found[query] = sorted(sql(query, [generator.schema])["rows"])
    return found


def split_into_tokens(statement):
    """Return the kind and the text of each token except parentheses, which a restore adds around expressions."""
    (cursor,) = tokenize_statements(statement)
    tokens = []
    while key := cursor.key:
        tokens.append((key, cursor.advance()))
    return [token for token in tokens if token[0] not in ("(", ")")]


def find_view_definitions(dsn, schema):
    """Return the statements that create the views of the schema in its dump."""
    script = run("pg_dump", "--schema-only", "-n", schema, dsn).stdout.decode()
    return sorted(re.findall(r"^CREATE (?:MATERIALIZED )?VIEW .*?\n\n\nALTER ", script, re.DOTALL | re.MULTILINE))


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=60))
def test_generated_schema_is_restored_with_its_definitions_owners_and_rows(cluster, seed):
    node, generator = cluster.nodes[0], Generator(seed)
    schema, pattern = quoted_name(generator.schema), f"awkward{seed}_*"
    for statement in generator.make_statements():
        node.sql(statement, schema=generator.schema if generator.is_on_path else None)
    before = describe(node.sql, generator) | dict(enumerate(find_view_definitions(node.dsn, pattern)))
    assert 3 in before, "all four views have a definition"
    dumped = run("pg_dump", "-n", pattern, *FORMS[seed % len(FORMS)], node.dsn).stdout
    node.sql(f"DROP SCHEMA {schema} CASCADE")
    if dumped.startswith(b"PGDMP"):
        run("pg_restore", "--exit-on-error", "-d", node.dsn, given=dumped)
    else:
        restore(node.dsn, dumped)
    after = describe(node.sql, generator) | dict(enumerate(find_view_definitions(node.dsn, pattern)))
    node.sql(f"DROP SCHEMA {schema} CASCADE")
    for owner in generator.owners:
        node.sql(f"DROP USER {quoted_name(owner)}")
    for subject, expected in before.items():
        assert after[subject] == expected, subject


@pytest.mark.parametrize("form", ["--format=plain", "--inserts"])
@pytest.mark.sampled(2)
def test_large_result_keeps_nul_and_text_that_looks_like_its_escape(cluster, connect, form):
    session = connect(dbname="nuls")
    session.execute("CREATE TABLE t (s text) CLUSTERED INTO 1 SHARDS")
    session.execute("INSERT INTO t SELECT E'\\000\ufdd0cratepy0\\\\000' || n FROM generate_series(1, 3000) g (n)")
    dumped = run(
        "pg_dump", "-n", "nuls", form, *["--rows-per-insert=500"] * (form == "--inserts"), cluster.nodes[0].dsn
    )
    session.execute("DROP SCHEMA nuls CASCADE")
    restore(cluster.nodes[0].dsn, dumped.stdout)
    session.execute("REFRESH TABLE t")
    values = {value for (value,) in session.execute("SELECT s FROM t")}
    session.execute("DROP SCHEMA nuls CASCADE")
    assert values == {f"\0\ufdd0cratepy0\\000{number}" for number in range(1, 3001)}


@pytest.mark.parametrize("form", ["--format=plain", "--inserts"])
@pytest.mark.sampled(2)
def test_nul_survives_in_keys_partitions_records_and_functions(cluster, form):
    node = cluster.nodes[0]
    for statement in (
        "CREATE TYPE pair AS (a text, b text[])",
        "CREATE FUNCTION echo() RETURNS text LANGUAGE javascript AS 'function echo() { return \"$$\\u0000*/\"; }'",
        "CREATE TABLE t (k text, p text, c char(3), j json, r pair, o object, os object[], PRIMARY KEY (k, p)) "
        "CLUSTERED INTO 1 SHARDS PARTITIONED BY (p)",
        "INSERT INTO t VALUES ('\0', 'a\0', '\0', '{\"\\u0000\": \"\\u0000\"}', ROW('\0', ['\0']), "
        '{"a\0" = {"\0" = \'\0\'}, "a" = 1}, [{"\0" = [\'\0\']}])',
        "REFRESH TABLE t",
    ):
        node.sql(statement, schema="kinds")
    before = node.sql("SELECT *, kinds.echo() FROM kinds.t")["rows"]
    dumped = run("pg_dump", "-n", "kinds", form, node.dsn).stdout
    node.sql("DROP SCHEMA kinds CASCADE")
    restore(node.dsn, dumped)
    node.sql("REFRESH TABLE kinds.t")
    after = node.sql("SELECT *, kinds.echo() FROM kinds.t")["rows"]
    node.sql("DROP SCHEMA kinds CASCADE")
    assert after == before
    assert len(after) == 1


def check_views_are_restored(node, schema, queries):
    """Create a view for each query with ``schema`` as the search path, and compare its result after a restore."""
    for statement in (
        "CREATE TYPE mood AS ENUM ('calm')",
        "CREATE SEQUENCE z_sequence",
        "CREATE FUNCTION f(x int) RETURNS int LANGUAGE javascript AS 'function f(x) { return x + 1; }'",
        "CREATE TABLE t (id int, moods mood[] DEFAULT CAST(['calm'] AS ARRAY(mood))) CLUSTERED INTO 1 SHARDS",
        "INSERT INTO t (id) VALUES (1)",
        "REFRESH TABLE t",
        "CREATE MATERIALIZED VIEW stored CLUSTERED INTO 1 SHARDS AS SELECT f.* FROM t AS f (n)",
        *(f"CREATE VIEW v{number} AS {query}" for number, query in enumerate(queries)),
    ):
        node.sql(statement, schema=schema)

    def read_views():
        node.sql(f"REFRESH TABLE {schema}.t")
        results = (node.sql(f"SELECT * FROM {schema}.v{number}") for number in range(len(queries)))
        return {query: (result["cols"], result["rows"]) for query, result in zip(queries, results, strict=True)}

    before = read_views()
    dumped = run("pg_dump", "-n", schema, node.dsn).stdout
    node.sql(f"DROP SCHEMA {schema} CASCADE")
    restore(node.dsn, dumped)
    after = read_views()
    node.sql(f"DROP SCHEMA {schema} CASCADE")
    assert after == before


@pytest.mark.long
def test_dump_qualifies_exactly_the_names_of_functions_and_types(cluster):
    queries = (
        "SELECT t.* FROM t",
        "SELECT * FROM stored",
        "SELECT * FROM t AS f (n), (SELECT 1) mood (m)",
        "WITH f (x) AS (SELECT 1 AS mood) SELECT f(x) AS y FROM f",
        "SELECT * FROM t, LATERAL f(id)",
        "SELECT CAST(['calm'] AS ARRAY(mood)) AS a, CAST(['calm'] AS mood ARRAY) AS b, 'calm'::mood\"c\"",
    )
    check_views_are_restored(cluster.nodes[0], "qualified", queries)


@pytest.mark.long
def test_columns_that_are_named_after_their_text_keep_their_names(cluster):
    queries = (
        "SELECT f(id), f(id) + 1, 'calm'::mood -- last\nFROM t",
        'SELECT "(f(id) + 1)" FROM v0',
        "SELECT *, (SELECT -f(2)) FROM (SELECT f(1) * 2) s",
        "SELECT /* compatibility=postgres */ f(id) + 1, 'calm'::mood FROM t",
    )
    check_views_are_restored(cluster.nodes[0], "unnamed", queries)


@pytest.mark.long
def test_view_that_names_a_relation_in_a_string_is_restored(cluster):
    queries = (
        "SELECT 't'::regclass::text, CAST($$z_sequence$$ AS pg_catalog.regclass)::text AS s, 't' AS plain",
        "SELECT 'v0'::regclass::text",
        "SELECT pg_table_size('t') >= 0",
        "SELECT attname FROM pg_attribute WHERE attrelid = 't'::regclass AND attnum = 1",
    )
    check_views_are_restored(cluster.nodes[0], "strings", queries)


def test_materialized_view_of_a_file_is_refreshed_with_its_owners_privileges_and_restored(cluster, connect, tmp_path):
    session, dsn, path = connect(dbname="filed"), cluster.nodes[0].dsn, tmp_path / "a.csv"
    path.write_text("n\n1\n")
    session.execute(
        f"CREATE MATERIALIZED VIEW m CLUSTERED INTO 1 SHARDS AS SELECT n FROM read_csv('{path}', secret_key => 'hush')"
    )
    assert session.execute("SELECT n FROM m").fetchall() == [(1,)]
    dumped = run("pg_dump", "-n", "filed", dsn).stdout
    assert b"hush" not in dumped
    session.execute("DROP SCHEMA filed CASCADE")
    path.write_text("n\n2\n")
    restore(dsn, dumped)
    assert session.execute("SELECT n FROM m").fetchall() == [(2,)]
    session.execute("CREATE USER filer; GRANT ALL ON SCHEMA filed TO filer; ALTER MATERIALIZED VIEW m OWNER TO filer")
    with pytest.raises(psycopg.Error, match="privilege"):
        session.execute("REFRESH MATERIALIZED VIEW m")
    session.execute("DROP SCHEMA filed CASCADE; DROP USER filer")


def test_constant_with_nul_can_be_a_part_of_an_argument_in_the_engine(cluster):
    query = """
        SELECT DISTINCT initcap(CASE WHEN n > 0 THEN 'a\0' ELSE n::text END), initcap(left(n::text, 0) || '\0')
        FROM generate_series(1, 20000) g (n)
    """
    assert cluster.nodes[0].sql(query)["rows"] == [["A\0", "\0"]]


@pytest.fixture
def payroll(connect):
    """Yield a superuser's session, after ``ann`` has created two views and a materialized view of a table."""
    session = connect(dbname="payroll")
    session.execute("""
        CREATE TABLE salaries (amount int) CLUSTERED INTO 1 SHARDS; INSERT INTO salaries VALUES (100);
        REFRESH TABLE salaries; CREATE USER ann PASSWORD 'pw'; CREATE USER bob PASSWORD 'pw';
        GRANT DDL, DQL ON SCHEMA payroll TO ann, bob
    """)
    connect(dbname="payroll", user="ann", password="pw").execute("""
        CREATE VIEW pay AS SELECT amount FROM salaries; CREATE VIEW all_pay AS SELECT * FROM pay;
        CREATE MATERIALIZED VIEW stored CLUSTERED INTO 1 SHARDS AS SELECT * FROM pay"p"
    """)
    yield session
    session.execute("DROP SCHEMA payroll CASCADE; DROP USER IF EXISTS ann; DROP USER bob")


def test_only_the_superuser_gives_a_view_to_another_user(payroll, connect):
    ann, bob = (connect(dbname="payroll", user=user, password="pw") for user in ("ann", "bob"))
    for session, owner in ((ann, "crate"), (ann, "bob"), (ann, "nobody"), (bob, "CURRENT_USER")):
        session.execute(f"ALTER VIEW pay OWNER TO {owner}")
        assert "Only 'crate' may change the owner of a view" in session.told.pop()
    ann.execute("ALTER VIEW pay OWNER TO ann")
    payroll.execute("ALTER VIEW pay OWNER TO nobody")
    assert payroll.told.pop() == "User 'nobody' does not exist, so 'payroll.pay' runs with the privileges of 'ann'"
    payroll.execute("ALTER VIEW absent OWNER TO bob")
    assert payroll.told.pop() == 'relation "absent" does not exist, skipping'
    owners = "SELECT owner FROM information_schema.views WHERE table_schema = 'payroll' AND table_name = 'pay'"
    assert payroll.execute(owners).fetchall() == [("ann",)]
    payroll.execute("DENY DQL ON TABLE salaries TO bob")
    assert bob.execute("SELECT * FROM pay").fetchall() == [(100,)]
    payroll.execute("ALTER TABLE pay OWNER TO bob")
    with pytest.raises(psycopg.Error):
        ann.execute("SELECT * FROM pay")
    payroll.execute("ALTER VIEW pay OWNER TO CURRENT_USER")
    assert bob.execute("SELECT * FROM pay").fetchall() == [(100,)]


@pytest.mark.long
def test_views_of_a_missing_owner_are_restored_but_cannot_be_read(cluster, payroll, connect):
    dsn = cluster.nodes[0].dsn
    dumped = run("pg_dump", "-n", "payroll", dsn).stdout
    payroll.execute("DROP SCHEMA payroll CASCADE; DROP USER ann")
    messages = run("psql", "-X", dsn, given=dumped).stderr.decode()
    assert len(re.findall("WARNING: +User 'ann' does not exist", messages)) == 3
    assert messages.count("ERROR") == 1  # The materialized view cannot be refreshed.
    payroll.execute("GRANT DQL ON SCHEMA payroll TO bob; REFRESH TABLE salaries")
    bob = connect(dbname="payroll", user="bob", password="pw")
    for view in ("pay", "all_pay", "stored"):
        with pytest.raises(psycopg.Error, match=r"does not exist any more|has not been populated"):
            bob.execute(f"SELECT * FROM {view}")
    again = run("pg_dump", "-n", "payroll", dsn).stdout
    assert again.count(b"OWNER TO ann") == 3
    assert b"FROM payroll.salaries" in again
    payroll.execute("CREATE USER ann; GRANT DQL ON SCHEMA payroll TO ann; REFRESH MATERIALIZED VIEW stored")
    assert bob.execute("SELECT * FROM all_pay, stored").fetchall() == [(100, 100)]


@pytest.mark.long
def test_an_administrator_restores_the_owners_of_a_dump(cluster, payroll, connect):
    dsn = cluster.nodes[0].dsn
    connect(dbname="payroll", user="ann", password="pw").execute("""
        CREATE TABLE days (ts timestamptz) CLUSTERED INTO 1 SHARDS;
        CREATE MATERIALIZED VIEW daily CLUSTERED INTO 1 SHARDS
            AS SELECT date_trunc('day', ts) AS day, count(*) AS n FROM days GROUP BY 1;
        INSERT INTO daily VALUES ('2010-01-01', 7)
    """)
    dumped = run("pg_dump", "-n", "payroll", dsn).stdout
    payroll.execute("DROP SCHEMA payroll CASCADE; GRANT ALL TO bob")
    run(
        "psql",
        "-X",
        "-v",
        "ON_ERROR_STOP=1",
        psycopg.conninfo.make_conninfo(dsn, user="bob", password="pw"),
        given=dumped,
    )
    owners = (
        "SELECT viewowner FROM pg_views WHERE schemaname = 'payroll' UNION ALL SELECT matviewowner FROM pg_matviews"
    )
    assert payroll.execute(f"{owners} WHERE schemaname = 'payroll'").fetchall() == [("ann",)] * 4
    assert payroll.execute("SELECT n FROM daily").fetchall() == [(7,)]


def test_a_script_is_split_with_the_comments_that_the_parser_sees(connect):
    session = connect()
    assert session.execute("SELECT 1 /* logs/*.txt */, 'a */; SELECT 2 --'").fetchall() == [(1, "a */; SELECT 2 --")]
    assert session.execute("SELECT 1 /* a /* b */; SELECT 2 */ + 2").fetchall() == [(3,)]


@pytest.mark.long
def test_column_keeps_the_key_that_it_was_made_for(cluster, connect, tmp_path):
    session, dsn, path = connect(dbname="keyed"), cluster.nodes[0].dsn, tmp_path / "a.json"
    path.write_text('{"a.*/": "dotted", "a_*/": "plain"}\n')
    session.execute(f"CREATE TABLE t AS SELECT * FROM read_json('{path}')")
    dumped = run("pg_dump", "-n", "keyed", dsn).stdout
    session.execute("DROP SCHEMA keyed CASCADE")
    restore(dsn, dumped)
    path.write_text('{"a.*/": "later"}\n')
    session.execute(f"COPY t FROM '{path}'")
    session.execute("REFRESH TABLE t")
    assert session.execute("SELECT * FROM t ORDER BY 1").fetchall() == [("dotted", "plain"), ("later", None)]
    session.execute("DROP SCHEMA keyed CASCADE")


def test_an_array_without_a_type_still_waits_for_one_after_a_restore(cluster, connect):
    session, dsn = connect(dbname="waiting"), cluster.nodes[0].dsn
    session.execute("CREATE TABLE t (id int, sizes ARRAY(UNDEFINED), tags ARRAY(UNDEFINED), grid UNDEFINED[][])")
    session.execute("INSERT INTO t VALUES (1, %s, [NULL], [[]])", [[]])  # The driver sends the text {}.
    dumped = run("pg_dump", "-n", "waiting", dsn).stdout
    session.execute("DROP SCHEMA waiting CASCADE")
    restore(dsn, dumped)
    session.execute("REFRESH TABLE t")
    for is_binary in (False, True):
        assert session.execute("SELECT * FROM t", binary=is_binary).fetchall() == [(1, [], [None], [[]])]
    session.execute("INSERT INTO t VALUES (2, %s, %s, [[true]])", [[10, 9], ["a,b"]])
    assert session.execute("SELECT * FROM t WHERE id = 2").fetchall() == [(2, [10, 9], ["a,b"], [[True]])]
    session.execute("DROP SCHEMA waiting CASCADE")
