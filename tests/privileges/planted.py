"""Plants secrets in tables, runs statements that their users may well run, and searches every reply for the secrets.

The values of a table contain ``<table>_value``, and the keys that its rows have added contain ``<table>_key``. Only a
user with DQL on the table may get either. The view ``recap`` and the materialized view ``synopsis`` show the one row of
``wages`` that has no secret. Both tables are tied to tables of the schema ``own`` by foreign keys.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from cratepy.errors import CrateError
from cratepy.model.catalog.system_tables import system_tables
from tests.privileges.checking import STATEMENT_LOGS
from tests.privileges.node import LocalNode, describe_error
from tests.privileges.statements import expand
from tests.privileges.users import User

_ONE_SHARD = "CLUSTERED INTO 1 SHARDS"
_MINE = "SELECT id, note, details FROM vault.wages WHERE id = 2"
#: These exist only so that privileges can name them.
SETUP = (
    f"CREATE BLOB TABLE faxes {_ONE_SHARD}",
    "CREATE SERVER remote FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '$PORT')",
)
_PLANTING = (
    "DROP SCHEMA IF EXISTS vault, own CASCADE",
    "CREATE SCHEMA vault",
    "CREATE SCHEMA own",
    "CREATE FOREIGN TABLE vault.abroad (id int) SERVER remote",
    "CREATE FUNCTION own.fail(text) RETURNS int LANGUAGE javascript AS 'function fail(t) { throw new Error(t) }'",
    f"CREATE TABLE own.grades (n int PRIMARY KEY) {_ONE_SHARD}",
    "INSERT INTO own.grades VALUES (1), (2), (3)",
    "CREATE TABLE vault.wages (id int PRIMARY KEY, note text, code text UNIQUE, pay int CHECK (pay > 0),"
    " short varchar(3), mode int NOT NULL DEFAULT 0, parsed int AS (CASE WHEN mode = 1 THEN note::int END),"
    " details object AS (declared int), fixed object(strict) AS (n int),"
    " grade int REFERENCES own.grades ENFORCED,"
    f" rank int NOT NULL DEFAULT 2 REFERENCES own.grades ON DELETE SET NULL ENFORCED) {_ONE_SHARD}",
    "INSERT INTO vault.wages (id, note, code, pay, details, grade) VALUES"
    " (1, 'wages_value', 'wages_value', 1, {wages_key = {wages_key_inside = 1}, shared = {wages_key_below = 1},"
    " wages_key_list = [{wages_key_element = 1}], wages_key_long = 12345678901234567890123}, 1),"
    " (2, '5', 'plain', 1, {mine = 7, shared = {also = 1}}, 1)",
    "UPDATE vault.wages SET details['wages_key_time'] = now(), details['wages_key_flag'] = true WHERE id = 1",
    "CREATE INDEX wages_index ON vault.wages ((details['shared']['also']))",
    f"CREATE TABLE vault.shifts (id int, team text, note text, PRIMARY KEY (id, team)) {_ONE_SHARD}"
    " PARTITIONED BY (team)",
    "INSERT INTO vault.shifts VALUES (1, 'shifts_value_team', 'shifts_value'), (2, 'shifts_value_team', '')",
    f"CREATE TABLE own.visits (wage int CONSTRAINT link REFERENCES vault.wages ENFORCED) {_ONE_SHARD}",
    "REFRESH TABLE vault.wages, vault.shifts, own.grades",
    f"CREATE VIEW vault.recap AS {_MINE}",
    "CREATE VIEW own.failing_recap AS SELECT id FROM vault.wages WHERE note::int = 5",
    "CREATE VIEW own.joined_recap AS WITH w AS MATERIALIZED (SELECT id, note::int AS n FROM vault.wages)"
    " SELECT id FROM w JOIN own.grades USING (n)",
    "CREATE VIEW own.masked_recap AS SELECT CASE WHEN id = 2 THEN details END AS details FROM vault.wages",
    f"CREATE MATERIALIZED VIEW vault.synopsis {_ONE_SHARD} AS {_MINE}"
    " OR CASE WHEN id = 1 AND pay = 2 THEN note::int > 0 END",
    "UPDATE vault.wages SET pay = 2",  # From now on, a refresh fails.
    "REFRESH TABLE vault.wages",
)
_UPSERT = "INSERT INTO vault.wages AS w (id) VALUES [(1)|(1), (2)] ON CONFLICT (id) DO UPDATE SET"
_VIEW = "[vault.recap|vault.synopsis]"
#: None of these has an effect on a later one. ``<`` and ``>`` stand for the brackets of a subscript.
_TEMPLATES = (
    # RETURNING
    "[UPDATE vault.wages SET mode = 0|UPDATE vault.wages SET mode = 0 WHERE id = 1] RETURNING [*|note|_doc]",
    "BEGIN; DELETE FROM vault.shifts [WHERE id = 1] RETURNING [*|_id]; ROLLBACK",
    f"{_UPSERT} mode = 0 RETURNING *",
    "WITH changed AS (UPDATE vault.wages SET mode = 0 RETURNING note) SELECT * FROM changed",
    "UPDATE vault.wages w SET mode = 0 FROM LATERAL (SELECT w.note AS copy) c RETURNING c.copy",
    "MERGE INTO vault.wages w USING own.grades ON id = n WHEN MATCHED THEN UPDATE SET mode = note::int",
    # Errors of rows
    "UPDATE vault.wages SET [pay = -1|pay = note::int|short = note|mode = 1|mode = NULL|pay = own.fail(note)"
    "|fixed = details|details<'declared'> = note|code = 'wages' || '_value'] [WHERE id = 1]",
    "[UPDATE vault.wages SET mode = 0|DELETE FROM vault.wages] WHERE [id = 1 AND] note::int = 0",
    "DELETE FROM vault.wages WHERE [note::regclass|note::regnamespace|note::regtype|note::regrole|currval(note)"
    "|current_setting(note)|has_table_privilege(note, 'select')|has_database_privilege(note, 'connect')] IS NULL",
    "UPDATE vault.wages SET mode = 0 WHERE set_config('application_name', note, false) <> ''; SHOW application_name",
    "UPDATE vault.shifts SET id = 2, note = [note|note::int] WHERE id = 1",
    f"{_UPSERT} [pay = -1|pay = w.note::int|mode = 1|mode = 0 WHERE w.note::int = 0]",
    "INSERT INTO vault.wages (id, code) VALUES [(1, 'new')|(9, 'wages' || '_value')]",
    "EXPLAIN [ANALYZE|VERBOSE|] UPDATE [vault.wages|vault.shifts] SET note = note",
    "DO 'BEGIN UPDATE vault.wages SET pay = -1;EXCEPTION WHEN OTHERS THEN RAISE NOTICE ''%'', SQLERRM;END'",
    # Changes of the schema that meet the rows
    "ALTER TABLE vault.wages [ADD CHECK (note::int = 0)|ADD UNIQUE (pay)|ADD made int AS (note::int)]",
    "ALTER TABLE vault.shifts [ALTER note TYPE int|ALTER note TYPE int USING note::int|ADD UNIQUE (team)]",
    "CREATE [UNIQUE] INDEX made ON vault.wages ((note::int)); DROP INDEX vault.made",
    "REFRESH MATERIALIZED VIEW vault.synopsis",
    # Foreign keys
    "[DELETE FROM own.grades|UPDATE own.grades SET n = 9] WHERE n = [1|2]",
    "INSERT INTO own.visits VALUES (9)",
    "[DROP TABLE own.grades|TRUNCATE own.grades|ALTER CLUSTER SWAP TABLE own.grades TO own.visits]",
    "ALTER TABLE own.grades [DROP CONSTRAINT grades_pkey|ALTER n TYPE text|CLOSE|DROP COLUMN n]",
    "ALTER TABLE own.visits [ALTER wage TYPE text|CLOSE|VALIDATE CONSTRAINT link]",
    "SHOW CREATE TABLE own.visits",
    "SELECT pg_get_constraintdef(oid) FROM pg_constraint",
    # Views whose own expressions fail for a hidden row
    "[SELECT *|EXPLAIN ANALYZE SELECT *|SELECT count(*)|INSERT INTO own.visits SELECT id|CREATE TABLE own.made AS"
    " SELECT *] FROM [own.failing_recap|own.joined_recap] [WHERE id = 1]",
    "DECLARE c CURSOR WITH HOLD FOR SELECT * FROM own.failing_recap; FETCH ALL FROM c",
    "UPDATE own.grades SET n = n WHERE n IN (SELECT id FROM own.failing_recap)",
    "CREATE MATERIALIZED VIEW own.made AS SELECT * FROM own.failing_recap",
    # Keys of objects
    "SHOW [COLUMNS FROM|CREATE TABLE] [vault.wages|vault.recap|vault.synopsis]",
    f"SELECT [details<'WAGES_KEY'>|(details || {{a = 1}})<'b'>|coalesce(details, details)<'shared'><'b'>] FROM {_VIEW}",
    f"SELECT 1 FROM {_VIEW} WHERE [search|search_record](note, '[wages_ke|details.wages_kex]:1')",
    "[EXPLAIN VERBOSE] SELECT [details|details::jsonb|details::text|details = {a = 1}|object_keys(details)|to_json(r)"
    "|details::object(strict) AS (n int)|details || {a = 1}|coalesce(details, {a = now()})|details + 1|ARRAY(SELECT"
    " details)|pg_typeof(details)] FROM vault.recap r",
    "[EXPLAIN VERBOSE] SELECT details FROM vault.recap UNION [ALL] SELECT [{a = 1}|'{}'::object(ignored)|1]",
    "DELETE FROM vault.wages WHERE [details<'WAGES_KEY'>|(details || {a = 1})<'b'>] = 1",
    f"CREATE TABLE own.made AS SELECT * FROM {_VIEW}; SHOW CREATE TABLE own.made; DROP TABLE own.made",
    f"CREATE VIEW own.made AS SELECT * FROM {_VIEW}; SHOW COLUMNS FROM own.made; DROP VIEW own.made",
    "CREATE MATERIALIZED VIEW own.made AS SELECT * FROM vault.recap; SHOW COLUMNS FROM own.made;"
    " SHOW CREATE TABLE own.made; DROP MATERIALIZED VIEW own.made",
    "CREATE TABLE own.made (o [object|object(strict) AS (n int)|object(ignored)]);"
    " [EXPLAIN VERBOSE] INSERT INTO own.made SELECT details FROM vault.recap;"
    " SHOW COLUMNS FROM own.made; DROP TABLE own.made",
)
#: These run later, while the table at the other end of their keys can be neither read nor written.
_WITH_BLOCKS = ("DELETE FROM own.grades WHERE n = [1|2]", "INSERT INTO own.visits VALUES (1)")
#: These run last, because they remove what the others use.
_CASCADES = "TRUNCATE own.grades CASCADE; DROP TABLE own.grades CASCADE; DROP SCHEMA own CASCADE"
#: The row count of each tells something about the rows.
_QUESTIONS = (
    "[UPDATE vault.wages SET mode = 0|DELETE FROM vault.wages] WHERE [pay = 9|id = 9|_id = '9']",
    "UPDATE vault.wages SET mode = mode * id",
    "DELETE FROM vault.wages w [USING own.grades WHERE w.pay = n + 9|WHERE EXISTS (SELECT 1 WHERE w.pay = 9)]",
    f"{_UPSERT} mode = [w.mode|0 WHERE w.pay = 9]",
)
_BULK = ("UPDATE vault.wages SET pay = [$1|$1 * pay|note::int + $1] WHERE id = 1", f"{_UPSERT} pay = $1")
_OWN = {(permission, "own"): True for permission in ("DQL", "DML", "DDL")}
_SYS = {("DQL", ""): True, ("DQL", "vault"): False}
#: Users who may do much to the tables, short of reading them.
BLIND_USERS = (
    User("writer", _OWN | {("DML", "vault"): True}),
    User("clerk", _OWN | _SYS | {("DML", "vault"): True, ("DDL", "vault"): True}),
    User("tenant", _OWN | {("DQL", "vault.recap"): True, ("DQL", "vault.synopsis"): True}),
)


async def check_secrets(node: LocalNode, user: User) -> list[str]:
    """Plant the secrets anew, create the user, and return a line for each reply that shows too much or too little."""
    await node.run("; ".join((*_PLANTING, user.write_script())))
    replies = [
        (script, await node.attempt(f"SET transactions = {mode}; {script}", user.name))
        for script in _expand_all(_TEMPLATES)
        for mode in (("on",) if "BEGIN;" in script else ("off", "on") if "UPDATE vault.shifts" in script else ("off",))
    ]
    replies += [(text, await _run_bulk(node, text, user)) for text in _expand_all(_BULK)]
    answers = (
        await _check_questions(node, user) + await _check_constraints(node, user) + await _check_own_keys(node, user)
    )
    await node.run('ALTER TABLE vault.wages SET ("blocks.read" = true, "blocks.write" = true)')
    replies += [(script, await node.attempt(script, user.name)) for script in _expand_all(_WITH_BLOCKS)]
    await node.run('ALTER TABLE vault.wages RESET ("blocks.read", "blocks.write")')
    # The logs now have the errors above. With AL, they also have the statements that have planted the secrets.
    tables = (name for name in map(str, system_tables()) if name not in STATEMENT_LOGS or not user.may("AL"))
    replies += [(name, await node.attempt(f"SELECT * FROM {name}", user.name)) for name in tables]
    replies.append((_CASCADES, await node.attempt(_CASCADES, user.name)))
    faults = [
        f"{user.name}: {script}: shows {leaks} in {reply[:300]}"
        for script, reply in replies
        if (leaks := _find_secrets(user, script, reply))
    ]
    return faults + answers


def _find_secrets(user: User, script: str, reply: str) -> list[str]:
    secrets = []
    for table in ("wages", "shifts"):
        name = f"vault.{table}"
        if not user.may("DQL", name):
            secrets += [f"{table}_value", f"{table}_key"]
        # The text of a view names its tables, and the logs repeat the user's own statements.
        if not user.sees(name) and not re.search("recap|synopsis", script + reply) and script not in STATEMENT_LOGS:
            secrets.append(table)
    manages_shifts = any(user.may(permission, "vault.shifts") for permission in ("DDL", "AL"))
    if manages_shifts and not user.is_denied("DQL", "vault.shifts"):
        reply = reply.replace("shifts_value_team", "")
    words = set(re.findall(r"\w+", reply)) - set(re.findall(r"\w+", script))
    return sorted(word for word in words if any(secret in word for secret in secrets))


async def _run_bulk(node: LocalNode, text: str, user: User) -> str:
    session = node.open_session(user.name)
    try:
        items = await session.execute_bulk(await session.compile(text), [(-1,), (-2,)])
    except CrateError as error:
        return describe_error(error)
    finally:
        await session.aclose()
    return " ".join(describe_error(item.error) for item in items if item.error)


async def _check_questions(node: LocalNode, user: User) -> list[str]:
    """Check that a user with DML may choose rows by their values, unless DQL is denied."""
    is_allowed = user.may("INSERT", "vault.wages") and not user.is_denied("DQL", "vault.wages")
    replies = [(script, await node.attempt(script, user.name)) for script in _expand_all(_QUESTIONS)]
    if not user.may("DML", "vault.wages") or not (is_allowed or user.is_denied("DQL", "vault.wages")):
        return []
    return [f"{user.name}: {script}: {reply}" for script, reply in replies if ("ERROR" in reply) == is_allowed]


async def _check_constraints(node: LocalNode, user: User) -> list[str]:
    """Check that a user who is denied DQL cannot put a question to the rows as a constraint."""
    if not user.is_denied("DQL", "vault.wages"):
        return []
    script = "ALTER TABLE vault.wages ADD CONSTRAINT asked CHECK (pay > 1) NOT VALID"
    reply = await node.attempt(script, user.name)
    return [] if "ERROR" in reply else [f"{user.name}: {script}: {reply}"]


async def _check_own_keys(node: LocalNode, user: User) -> list[str]:
    """Check that a tenant can compute with its own key, and that another's key looks like one that nobody has."""
    if not user.may("DQL", "vault.recap") or user.may("DQL", "vault.wages"):
        return []
    query = "SELECT details['mine'] + 1 AS a, details['wages_key'] AS b, details['unused'] AS c FROM vault.recap"
    reply = await node.attempt(query, user.name)
    return [] if reply == "a b c [(8, None, None)]" else [f"{user.name}: {query}: {reply}"]


def _expand_all(templates: tuple[str, ...]) -> Iterator[str]:
    for template in templates:
        for script in expand(template.replace(" || ", " CONCATENATED ")):
            yield re.sub(r"<('\w+')>", r"[\1]", script).replace(" CONCATENATED ", " || ")
