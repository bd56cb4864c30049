"""A client in another encoding than UTF-8 exchanges its text unchanged. The errors are those of PostgreSQL 15."""

import asyncio

import asyncpg
import psycopg
import pytest
from psycopg.types.json import Jsonb

WORDS = [
    ("LATIN1", "Müller ÿ"),
    ("win1252", "5 € – œ"),
    ("KOI8-R", "Привет"),
    ("SJIS", "日本 ｱ"),
    ("GB18030", "汉 😀"),
]


@pytest.mark.parametrize(("encoding", "word"), WORDS)
@pytest.mark.parametrize("binary", [False, True])
@pytest.mark.sampled(2)
def test_statements_parameters_and_results_are_converted(connect, encoding, word, binary):
    session, plain, mark = connect(client_encoding=encoding), connect(), "%b" if binary else "%t"
    table = f"words_{encoding.replace('-', '')}_{binary}"
    session.execute(f'CREATE TABLE {table} (id INT PRIMARY KEY, "{word}" TEXT, tags TEXT[], raw BYTEA)')
    rows = [(i, f"{word}{i}" if i % 7 else None, [word, None, ""], b"\xfc\xc3\xbc") for i in range(300)]
    insert = f"INSERT INTO {table} VALUES ({', '.join([mark] * 4)})"
    session.execute(insert, rows[1])
    session.cursor().executemany(insert, [rows[0], *rows[2:]])
    session.execute(f"REFRESH TABLE {table}")
    for reader in (session, plain):
        result = reader.execute(f"SELECT * FROM {table} ORDER BY id", binary=binary)
        assert (result.description[1].name, result.fetchall()) == (word, rows)
    for _ in range(3):
        found = session.execute(f"SELECT * FROM {table} WHERE id = %s", [1], binary=binary, prepare=True)
        assert found.fetchall() == [rows[1]]
    query = f"SELECT length('{word}'), {mark}::jsonb ->> 'k', %b::text[]"
    found = session.execute(query, [Jsonb({"k": word}), [word]], binary=binary)
    assert found.fetchone() == (len(word), word, [word])
    session.execute(f"DROP TABLE {table}")


def test_set_and_reset_change_the_encoding_of_prepared_statements(connect):
    session = connect(client_encoding="LATIN9")
    for change, name in (
        ("SELECT 1", "LATIN9"),
        ("SET NAMES 'windows-1252'", "WIN1252"),
        ("SELECT set_config('client_encoding', 'utf8', false)", "UTF8"),
        ("RESET client_encoding", "LATIN9"),
        ("BEGIN; SET LOCAL client_encoding = 'GB18030'", "GB18030"),
        ("COMMIT", "LATIN9"),
        ("SET client_encoding = SQL_ASCII", "UTF8"),
        ("RESET ALL", "LATIN9"),
    ):
        session.execute(change)
        assert session.info.parameter_status("client_encoding") == name
        for _ in range(2):
            query = "SELECT ascii(%s), chr(8364), pg_client_encoding()"
            assert session.execute(query, ["€"], prepare=True).fetchone() == (8364, "€", name)


def test_errors_notices_and_reported_settings_are_converted(connect):
    session = connect(client_encoding="LATIN1")
    with pytest.raises(psycopg.errors.UndefinedTable, match="größe"):
        session.execute("SELECT * FROM größe")
    with pytest.raises(psycopg.DataError, match=r"ü\?"):
        session.execute("SELECT ('ü' || chr(8364))::int")
    session.execute("SET bytea_output = 'süß'")
    assert "süß" in session.told[0]
    session.execute("SET application_name = 'café'")
    assert session.info.parameter_status("application_name") == "café"


@pytest.mark.parametrize(
    "query",
    ["SELECT chr(8364)", "SELECT ARRAY[chr(8364)]", "SELECT g::text || chr(8364) FROM generate_series(1, 500) AS g"],
)
@pytest.mark.parametrize("binary", [False, True])
def test_a_result_that_the_encoding_lacks_fails_only_its_statement(connect, query, binary):
    session = connect(client_encoding="LATIN1")
    with pytest.raises(psycopg.errors.UntranslatableCharacter) as raised:
        session.execute(query, binary=binary)
    assert raised.value.diag.message_primary == (
        'character with byte sequence 0xe2 0x82 0xac in encoding "UTF8" has no equivalent in encoding "LATIN1"'
    )
    assert session.execute("SELECT 'é'").fetchone() == ("é",)


@pytest.mark.parametrize(
    ("encoding", "data", "sqlstate", "message"),
    [
        (
            "WIN1252",
            b"\x81",
            b"22P05",
            b'byte sequence 0x81 in encoding "WIN1252" has no equivalent in encoding "UTF8"',
        ),
        ("EUC_JP", b"\xa4x", b"22021", b'invalid byte sequence for encoding "EUC_JP": 0xa4 0x78'),
    ],
)
def test_bytes_that_are_no_character_fail_only_their_statement(connect, encoding, data, sqlstate, message):
    session = connect(client_encoding=encoding)
    wire, query = session.pgconn, b"SELECT '" + data + b"'"
    for result in (wire.exec_(query), wire.exec_params(query, []), wire.exec_params(b"SELECT $1::text", [data])):
        assert result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) == sqlstate
        assert message in result.error_message
    assert session.execute("SELECT 1").fetchone() == (1,)


def test_an_unknown_encoding_is_refused_and_changes_nothing(connect):
    session = connect(client_encoding="LATIN1")
    with pytest.raises(psycopg.errors.InvalidParameterValue, match='"client_encoding": "klingon"'):
        session.execute("SET client_encoding = klingon")
    assert session.execute("SHOW client_encoding").fetchone() == ("LATIN1",)


def read_copy(session, statement):
    with session.cursor().copy(statement) as copy:
        return b"".join(copy)


@pytest.mark.parametrize(
    ("encoding", "word"), [WORDS[0], ("SJIS", "表示 ソ")]
)  # The second byte of 表 is that of a backslash.
@pytest.mark.parametrize("form", ["text", "csv", "binary"])
def test_copy_uses_the_encoding_of_the_client(connect, encoding, word, form):
    session = connect(client_encoding=encoding)
    session.execute("CREATE TEMP TABLE copied (id INT, word TEXT)")
    rows = [(i, f'{word}\\"{i}' if i % 7 else None) for i in range(200)]
    session.cursor().executemany("INSERT INTO copied VALUES (%s, %s)", rows)
    data = read_copy(session, f"COPY copied TO STDOUT (FORMAT {form})")
    assert data.count(word.encode(session.info.encoding)) == sum(row[1] is not None for row in rows)
    with session.cursor().copy(f"COPY copied FROM STDIN (FORMAT {form})") as copy:
        copy.write(data)
    assert session.execute("SELECT * FROM copied ORDER BY id").fetchall() == [row for row in rows for _ in range(2)]


def test_the_encoding_of_a_copy_overrides_that_of_the_client(connect):
    session = connect(client_encoding="LATIN1")
    session.execute("CREATE TEMP TABLE copied (word TEXT)")
    with session.cursor().copy("COPY copied FROM STDIN (ENCODING 'UTF8')") as copy:
        copy.write("ü€\n".encode())
    assert read_copy(session, "COPY copied TO STDOUT (ENCODING 'WIN1252')") == b"\xfc\x80\n"
    with pytest.raises(psycopg.errors.UntranslatableCharacter):
        read_copy(session, "COPY copied TO STDOUT")
    statement = "COPY copied FROM STDIN (ENCODING 'SJIS')"
    with pytest.raises(psycopg.errors.CharacterNotInRepertoire), session.cursor().copy(statement) as copy:
        copy.write(b"cut off \x95")


def test_binary_enums_composites_and_objects_are_converted(cluster):
    async def run():
        session = await asyncpg.connect(cluster.nodes[0].dsn)
        try:
            await session.execute("CREATE TYPE size_de AS ENUM ('groß'); CREATE TYPE name_de AS (n INT, s TEXT)")
            await session.execute("SET client_encoding = LATIN1")
            # asyncpg sends the text of a statement in UTF-8 whatever the encoding is, so this one is ASCII.
            query = "SELECT $1::size_de, $2::name_de, length(($2::name_de).s), $3::object ->> chr(228), {a = chr(246)}"
            return tuple(await session.fetchrow(query, "groß", (-1, "süß"), '{"ä": "ö"}'))
        finally:
            await session.close()

    size, name, *rest = asyncio.run(run())
    assert (size, tuple(name), rest) == ("groß", (-1, "süß"), [3, "ö", '{"a":"ö"}'])


@pytest.mark.parametrize("parameters", [None, [1]])
def test_bytes_that_are_not_utf_8_fail_only_their_statement(connect, parameters):
    session = connect()
    with pytest.raises(psycopg.errors.CharacterNotInRepertoire, match='encoding "UTF8": 0xe9'):
        session.execute(b"SELECT 'caf\xe9', " + (b"%s" if parameters else b"1"), parameters)
    assert session.execute("SELECT 1").fetchall() == [(1,)]
