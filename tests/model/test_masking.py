"""Secrets are masked in the text of statements, whether or not the statements are valid."""

import pytest

from cratepy.model.cluster.repositories import Repository
from cratepy.model.masking import mask_error, mask_secrets, split_secrets
from tests.named_limits import limits


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (("CREATE USER u WITH (password = 'it''s me', "
        "search_path = 'b')"), "CREATE USER u WITH (password = '********', search_path = 'b')"),
        ("alter user u set (PASSWORD='x')", "alter user u set (PASSWORD='********')"),
        ("CREATE USER u PASSWORD E'x\\n'", "CREATE USER u PASSWORD '********'"),
        ("CREATE USER u WITH (password = 'never ended", "CREATE USER u WITH (password = '********'"),
        ("COPY t FROM 's3://key:secret/x@b/c'", "COPY t FROM 's3://********@b/c'"),
        ("COPY t FROM 's3://key:secret@b/c'", "COPY t FROM 's3://********@b/c'"),
        ("WITH (\"secret_key\" = $$x$$)", "WITH (\"secret_key\" = '********')"),
        (
            ("CREATE REPOSITORY r TYPE gcs WITH (private_key_id = 'a', private_key = 'b', client_email='c@d', "
            "bucket = 'e')"),
            ("CREATE REPOSITORY r TYPE gcs WITH (private_key_id = '********', private_key = '********', "
            "client_email='********', bucket = 'e')"),
        ),
        ("SELECT password FROM t WHERE keys = 'a'", "SELECT password FROM t WHERE keys = 'a'"),
    ],
)  # fmt: skip
def test_secrets_are_masked(text: str, shown: str) -> None:
    assert mask_secrets(text) == shown


PLACES = [
    "CREATE USER u WITH (password = {}, search_path = 'shown')",
    "/* it's shown */ create user u password {}",
    'ALTER ROLE shown SET ("password"={})',
    "ALTER USER shown SET ('password' = /* new */\n" + " " * 300 + "-- really\n{})",
    "CREATE USER shown WITH (password {})",
    "CREATE USER shown WITH (pasword = {})",
    "CRATE USER shown IDENTIFIED BY {}",
    "SELECT 'shown'; EXPLAIN CREATE USER u WITH ENCRYPTED PASSWORD {}; SELECT 1",
    "CREATE USER MAPPING FOR u SERVER s OPTIONS (password {}, \"user\" 'shown')",
    "CREATE REPOSITORY r TYPE s3 WITH (secret_key = {}, bucket = 'shown')",
    "ALTER REPOSITORY shown SET (account = {})",
    "CREATE SUBSCRIPTION s CONNECTION {} PUBLICATION shown",
    "COPY t FROM 'az://a/shown' WITH (sas_token = {})",
    "COPY (SELECT key FROM t) TO DIRECTORY 's3://shown' WITH (access_key = {})",
    "INSERT INTO t VALUES ((SELECT a FROM read_csv('s3://shown/a', secret_key => {})))",
]
VALUES = [
    "'hush'", "'a''hush'", "E'a\\'hush'", "$$hush$$", "$pw$'hush$$ $pw$", '"hush"', "`hush`", "hush", "12hush",
    "U&'hush'", "'a' || 'hush'", "'a'\n'hush'", "concat('a', 'hush')", "('hush')::text", "CAST('hush' AS int)",
    "['a', 'hush']", "'a,);hush'", "'a' /* , */ || $$hush$$",
]  # fmt: skip


@pytest.mark.parametrize("place", PLACES)
def test_every_spelling_of_a_value_is_masked_in_every_position(place: str) -> None:
    for value in VALUES:
        text, secrets = split_secrets(place.format(value))
        assert "hush" not in text
        assert "shown" in text
        assert mask_error("Column HUSH unknown", secrets) == "Column ******** unknown" or value == "12hush"


@pytest.mark.parametrize(
    "text",
    [
        "CREATE USER u WITH (password = 'it's, hush')",
        "CREATE USER 'u WITH (password = 'hush')",
        "CREATE USER 'u WITH (password = 'hush)",
        "CREATE USER u WITH (password = $a$hush$b$)",
        "CREATE USER u WITH (password = a,hush)",
        "CREATE USER u /* WITH (password = 'hush') */",
        "CREATE SERVER s FOREIGN DATA WRAPPER jdbc OPTIONS (url 'jdbc:postgresql://ann:p@hush@h:1/d')",
        "CREATE SERVER s FOREIGN DATA WRAPPER jdbc OPTIONS (url 'jdbc:postgresql://h/d?password=a&b''hush')",
        "ALTER SERVER s OPTIONS (SET url 'host=h password = hush')",
        "SELECT * FROM read_csv('s3://key:a/b ?#hush@h:1/b/a.csv')",
        "SELECT * FROM read_csv($$https://hush@h/a@b.csv$$)",
        "SELECT * FROM read_csv('https://h/a?X-Amz-Credential=hush&X-Amz-Signature=hush&sig=hush')",
        "COPY t FROM 's3://key:' || 'hush' || '@b/c'",
        "COPY t FROM format('s3://%s:%s@b/c', 'key', 'hush')",
        "COPY t FROM s3://key:hush@b/c",
        "COPY t FROM 's3://key:hush@b/c",
        "COPY t FROM 'upload://hush'",
        "jdbc:postgresql://ann:it's hush@h/d",
    ],
)
def test_secrets_are_masked_in_urls_and_in_invalid_statements(text: str) -> None:
    assert "hush" not in mask_secrets(text)


@pytest.mark.parametrize(
    "text",
    [
        "CREATE TABLE users (password text, token text DEFAULT NULL, role int, PRIMARY KEY (role))",
        "ALTER USER u SET (password = $1, jwt = {iss = 'https://i/keys', username = 'a@b'})",
        "ALTER USER u RESET password",
        "COPY t (key, password) FROM 'https://h/a@b.csv' WITH (format = 'csv')",
        "SELECT key FROM read_csv('a.csv') WHERE key = 1 AND b > 2",
        "INSERT INTO t VALUES ('https://h:1/a', 'a@b')",
    ],
)
def test_statements_without_secrets_are_unchanged(text: str) -> None:
    assert mask_secrets(text) == text


def test_a_secret_is_masked_wherever_the_token_limit_falls() -> None:
    for before in range(limits.MASKED_TOKENS_MAX - 12, limits.MASKED_TOKENS_MAX + 1):
        for statement in ("CREATE USER u WITH (password /**/ = 'a' || 'hush')", "COPY t FROM 's3://a:hush@b/c'"):
            assert "hush" not in mask_secrets("x " * before + statement)


def test_the_url_of_a_repository_is_shown_without_its_credentials() -> None:
    repository = Repository(name="r", type="url", settings={"url": "https://ann:hush@h/r"})
    assert repository.shown_settings == {"url": "https://********@h/r"}


@pytest.mark.parametrize(
    "text",
    [
        "CREATE USER monkey CONNECTION LIMIT 3",
        "ALTER USER grafana_token SET search_path TO metrics",
        "GRANT ALL ON SCHEMA server, api_key TO bob",
    ],
)
def test_a_name_that_ends_like_that_of_a_secret_does_not_hide_the_statement(text):
    assert mask_secrets(text) == text
    assert mask_secrets("CREATE USER monkey WITH (password = 'x')") == "CREATE USER monkey WITH (password = '********')"
