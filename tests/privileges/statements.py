"""The protected objects, and every kind of statement with privileges that it needs.

The schema ``vault`` and the BLOB table are protected; users work in the schema ``own``. Every column, label, comment
and value of a protected object contains the object's name, so a reply can be searched for that name.
"""

from __future__ import annotations

_ONE_SHARD = "CLUSTERED INTO 1 SHARDS"
_BODY = "RETURNS text LANGUAGE javascript AS"
WAIT = "wait_for_completion = true"
_DORMANT = "schedule = '1 day', enabled = false"
_PEER = "'crate://127.0.0.1:$PORT?user=u'"
SETUP = (
    "CREATE SCHEMA vault",
    "CREATE TYPE own.grade AS ENUM ('high')",
    "CREATE SEQUENCE own.numbers",
    f"CREATE FUNCTION own.stamp() {_BODY} 'function stamp() {{ return \"s\" }}'",
    f"CREATE TABLE own.decoy (id int PRIMARY KEY, note text) {_ONE_SHARD}",
    "INSERT INTO own.decoy VALUES (1, 'plain')",
    "CREATE VIEW own.plain AS SELECT 1 AS id",
    "CREATE TABLE vault.wages (id serial PRIMARY KEY, wages_text varchar(20), wages_grade own.grade,"
    " wages_number bigint DEFAULT nextval('own.numbers'), wages_stamp text DEFAULT own.stamp(),"
    f" wages_spare int NOT NULL DEFAULT 1, CONSTRAINT wages_check CHECK (id > 0)) {_ONE_SHARD}",
    "INSERT INTO vault.wages (id, wages_text, wages_stamp) VALUES (1, 'wages_value', '')",
    "CREATE INDEX wages_index ON vault.wages (lower(wages_text), (wages_grade::text))",
    "ALTER TYPE own.grade ADD VALUE 'higher'",  # This outdates the index, so that REINDEX has an effect.
    "COMMENT ON TABLE vault.wages IS 'wages_comment'",
    "COMMENT ON COLUMN vault.wages.id IS 'wages_column_comment'",
    f"CREATE TABLE vault.shifts (id int, shifts_text text, day int) PARTITIONED BY (day) {_ONE_SHARD}"
    " WITH (refresh_interval = 2000)",
    "INSERT INTO vault.shifts VALUES (1, 'shifts_value', 1)",
    "CREATE VIEW vault.recap AS SELECT id, id AS recap_column FROM own.decoy",
    f"CREATE TABLE own.feed (id int) {_ONE_SHARD}",
    "INSERT INTO own.feed VALUES (1)",
    f"CREATE MATERIALIZED VIEW vault.synopsis {_ONE_SHARD} AS"
    " SELECT id, 'synopsis_value' AS synopsis_column FROM own.feed",
    f"CREATE TABLE own.events (ts timestamptz) {_ONE_SHARD}",
    f"CREATE MATERIALIZED VIEW vault.tally {_ONE_SHARD} WITH (\"refresh.every\" = 'never') AS"
    " SELECT date_trunc('day', ts) AS tally_day, count(*) AS tally_rows FROM own.events GROUP BY 1",
    "CREATE SEQUENCE vault.tickets",
    "CREATE TYPE vault.motive AS ENUM ('motive_label')",
    "CREATE TYPE vault.couple AS (couple_field int)",
    f"CREATE FUNCTION vault.formula() {_BODY} 'function formula() {{ return \"formula_result\" }}'",
    f"CREATE BLOB TABLE faxes {_ONE_SHARD}",
    "CREATE SERVER remote FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '$PORT')",
    "CREATE USER MAPPING FOR public SERVER remote",
    "CREATE FOREIGN TABLE vault.abroad (id int, abroad_column text) SERVER remote",
    "CREATE ALERT vault.siren WITH (enabled = false) AS SELECT 'siren_text' AS siren_label",
    "CREATE RECEIVER vault.pager TYPE webhook WITH (url = 'http://127.0.0.1:$PORT/pager_path')",
    "CREATE ANALYZER words (TOKENIZER standard)",
    "CREATE USER victim",
    "CREATE TOKEN issued FOR victim",
    "CREATE ROLE staff",
    "GRANT staff TO victim",
    "GRANT DQL ON TABLE vault.wages TO victim",
    "CREATE PUBLICATION published FOR TABLE vault.shifts",
    f"CREATE SUBSCRIPTION subscribed CONNECTION {_PEER} PUBLICATION p WITH (enabled = false)",
    "SET GLOBAL PERSISTENT stats.jobs_log_size = 500",
    "CREATE REPOSITORY store TYPE fs WITH (location = 'store')",
    "CREATE REPOSITORY spare TYPE fs WITH (location = 'spare')",
    f"CREATE SNAPSHOT POLICY routine REPOSITORY spare TABLE vault.wages WITH ({_DORMANT})",
    # These two exist only in the snapshot, so that a restore has something to create.
    "CREATE VIEW vault.former AS SELECT 1 AS former_column",
    "CREATE TYPE vault.bygone AS ENUM ('bygone_label')",
    "INSERT INTO vault.shifts VALUES (2, 'shifts_value', 2)",
    f"CREATE SNAPSHOT store.everything ALL WITH ({WAIT})",
    "DROP VIEW vault.former",
    "DROP TYPE vault.bygone",
    "DELETE FROM vault.shifts WHERE day = 2",
    "REFRESH TABLE own.decoy, vault.wages, vault.shifts",
)
PROTECTED = (
    "vault",
    "blob.faxes",
    *(f"vault.{name}" for name in ("wages", "shifts", "recap", "tickets", "motive", "couple", "formula", "abroad")),
    *("vault.former", "vault.bygone", "vault.synopsis", "vault.tally"),
)
_RESTORE = "RESTORE SNAPSHOT store.everything"

#: Privileges, and statements that need them all. Each ``[a|b]`` stands for its alternatives, ``[a]`` for a or nothing.
_TEMPLATES: dict[str, tuple[str, ...]] = {
    "DQL vault.wages": (
        "[EXPLAIN|EXPLAIN ANALYZE|EXPLAIN VERBOSE|] SELECT * FROM vault.wages [WHERE id = 1]",
        "SET search_path = vault; SELECT * FROM wages",
        "SELECT (SELECT max(wages_text) FROM vault.wages)",
        "SELECT w.* FROM own.decoy d JOIN vault.wages w ON w.id = d.id",
        "WITH w AS (SELECT * FROM vault.wages) SELECT * FROM w",
        "DECLARE c CURSOR WITH HOLD FOR SELECT * FROM vault.wages; FETCH ALL FROM c",
        "PREPARE p AS SELECT * FROM vault.wages; EXECUTE p",
        "COPY [vault.wages|(SELECT * FROM vault.wages)] TO STDOUT",
        "SHOW CREATE TABLE vault.wages",
        "CREATE [TEMPORARY TABLE made|TABLE own.made|TABLE IF NOT EXISTS own.made] AS SELECT * FROM vault.wages",
        "SELECT * INTO own.made FROM vault.wages",
        "CREATE VIEW own.made (a) AS SELECT count(wages.*) FROM own.decoy NATURAL LEFT JOIN vault.wages",
        "CREATE TABLE own.made (LIKE vault.wages [INCLUDING ALL])",
        "CREATE [VIEW own.made|OR REPLACE VIEW own.plain] AS SELECT * FROM vault.wages",
        "CREATE MATERIALIZED VIEW own.made AS SELECT * FROM vault.wages [WITH NO DATA]",
        "INSERT INTO own.decoy SELECT id + 1, wages_stamp FROM vault.wages",
        "UPDATE own.decoy SET note = w.wages_text FROM vault.wages w",
        "DELETE FROM own.decoy [USING vault.wages|WHERE id IN (SELECT id FROM vault.wages)]",
        "MERGE INTO own.decoy d USING vault.wages w ON w.id = d.id WHEN MATCHED THEN DELETE",
        "ALTER CLUSTER SWAP TABLE vault.wages TO own.decoy [WITH (drop_source = true)]",
        "ALTER CLUSTER SWAP TABLE own.decoy TO vault.wages",
        f"{_RESTORE} TABLE vault.wages WITH ({WAIT}, schema_rename_replacement = 'own')",
        "REFRESH TABLE [own.decoy,] vault.wages",
        "ALTER TABLE own.decoy ADD FOREIGN KEY (id) REFERENCES vault.wages ENFORCED",
    ),
    "DQL vault.shifts": (
        "ALTER TABLE vault.shifts [ADD PRIMARY KEY (id, day)|ALTER id TYPE bigint]",
        f"{_RESTORE} TABLE vault.shifts [PARTITION (day = 2)] WITH ({WAIT}, schema_rename_replacement = 'own')",
    ),
    "DQL vault.recap": ("SELECT * FROM vault.recap",),
    "DQL vault.synopsis": (
        "[SELECT * FROM|SHOW CREATE MATERIALIZED VIEW] vault.synopsis",
        f"{_RESTORE} TABLE vault.synopsis WITH ({WAIT}, schema_rename_replacement = 'own')",
    ),
    "DQL vault.abroad": ("EXPLAIN SELECT * FROM vault.abroad",),
    "DQL blob.faxes": ("SELECT * FROM blob.faxes",),
    "DQL vault": ("SELECT vault.formula()", "CREATE TABLE own.made (a text DEFAULT vault.formula())"),
    "INSERT vault.wages": (
        "INSERT INTO vault.wages (id) VALUES (2) [ON CONFLICT DO NOTHING] [RETURNING *]",
        "COPY vault.wages (id) FROM [STDIN|'$DIR/rows.json']",
    ),
    "INSERT vault.shifts": ("INSERT INTO vault.shifts (day) VALUES (3)",),
    "DML vault.wages": (
        "INSERT INTO vault.wages (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET wages_spare = 2 [RETURNING *]",
        "UPDATE vault.wages SET wages_spare = 2 [WHERE id = 1] [RETURNING *]",
        "UPDATE vault.wages SET id = 77 WHERE id = 1",
        "DELETE FROM vault.wages [WHERE id = 1] [RETURNING *]",
        "TRUNCATE [own.decoy,] vault.wages [RESTART IDENTITY|CASCADE|]",
        "WITH gone AS (DELETE FROM vault.wages RETURNING *) SELECT * FROM gone",
        "MERGE INTO vault.wages w USING own.decoy d ON w.id = d.id WHEN MATCHED THEN DELETE",
        "PREPARE p AS DELETE FROM vault.wages; EXECUTE p",
        "DO 'BEGIN DELETE FROM vault.wages;END'",
        "SELECT [nextval('vault.wages_id_seq')|setval('vault.wages_id_seq', 9)]",
        "ALTER CLUSTER SWAP TABLE vault.wages TO own.decoy",
    ),
    "DML vault.shifts": (
        "DELETE FROM vault.shifts WHERE day = 1",
        "ALTER TABLE vault.shifts ALTER id TYPE bigint USING id + 1",
    ),
    "DML vault.tickets": (
        "SELECT [nextval('vault.tickets')|setval('vault.tickets', 9)]",
        "INSERT INTO own.decoy (id) VALUES (2), (nextval('vault.tickets'))",
        "CREATE TABLE own.made (id int DEFAULT nextval('vault.tickets'))",
    ),
    "DDL vault.wages": (
        "DROP TABLE [IF EXISTS|IF EXISTS own.missing,|own.decoy,|] vault.wages [CASCADE]",
        "SET search_path = vault; DROP TABLE [IF EXISTS] wages",
        "DROP SCHEMA [IF EXISTS|IF EXISTS missing,|] vault CASCADE",
        "CREATE TABLE own.made (id int REFERENCES vault.wages ENFORCED)",
        "SET transactions = on; ALTER TABLE own.decoy ADD extra int [DEFAULT 1] REFERENCES vault.wages",
        "SET transactions = on; ALTER TABLE own.decoy ADD FOREIGN KEY (id) REFERENCES vault.wages [NOT VALID]",
        "ALTER TABLE own.decoy ADD CONSTRAINT link FOREIGN KEY (id) REFERENCES vault.wages NOT ENFORCED;"
        " ALTER TABLE own.decoy [VALIDATE CONSTRAINT link|ALTER CONSTRAINT link ENFORCED]",
        "DROP SEQUENCE [IF EXISTS] own.numbers CASCADE",
        "ALTER TABLE [IF EXISTS] vault.wages [RENAME TO other|CLOSE|SET (number_of_shards = 2)]",
        "ALTER TABLE vault.wages [ADD COLUMN|ADD COLUMN IF NOT EXISTS] extra int [, ADD CHECK (id < 9)]",
        "ALTER TABLE vault.wages ADD COLUMN extra double DEFAULT [1|random()]",
        "ALTER TABLE vault.wages DROP [COLUMN wages_spare|COLUMN IF EXISTS wages_spare|CONSTRAINT wages_check]",
        "ALTER TABLE vault.wages DROP CONSTRAINT IF EXISTS wages_check",
        "ALTER TABLE vault.wages ALTER wages_spare [SET DEFAULT 2|DROP DEFAULT|DROP NOT NULL]",
        "ALTER TABLE vault.wages ALTER wages_text TYPE varchar(30)",
        "ALTER TABLE vault.wages ALTER wages_stamp SET INDEX USING FULLTEXT WITH (analyzer = 'logs')",
        "ALTER TABLE vault.wages ALTER wages_spare TYPE bigint [USING wages_spare + 1]",
        "ALTER TABLE vault.wages [ALTER wages_text SET NOT NULL|ADD CHECK (id < 9)|RENAME wages_spare TO other]",
        "ALTER TABLE vault.wages [ADD UNIQUE (wages_text)|ADD extra int UNIQUE|RENAME CONSTRAINT wages_check TO other]",
        "CREATE UNIQUE INDEX [IF NOT EXISTS] made ON vault.wages (wages_text)",
        "ALTER TABLE vault.wages REROUTE CANCEL SHARD 0 ON 'n1' WITH (allow_primary = true)",
        "ALTER CLUSTER SWAP TABLE own.decoy TO vault.wages WITH (drop_source = true)",
        "ALTER SEQUENCE [IF EXISTS] vault.wages_id_seq RESTART WITH 5",
        "COMMENT ON [TABLE vault.wages|COLUMN vault.wages.id|INDEX vault.wages_index] IS 'changed'",
        "CREATE INDEX ON vault.wages (id)",
        "ALTER INDEX vault.wages_index RENAME TO other",
        "[DROP|REINDEX] INDEX vault.wages_index",
        "REINDEX TABLE vault.wages",
        "OPTIMIZE TABLE [own.decoy,] vault.wages",
        f"CREATE SNAPSHOT POLICY [IF NOT EXISTS] made REPOSITORY store [ALL|TABLE vault.wages] WITH ({_DORMANT})",
        f"CREATE SNAPSHOT store.made [ALL|TABLE own.decoy, vault.wages] WITH ({WAIT})",
        f"{_RESTORE} TABLE vault.wages WITH ({WAIT}, table_rename_replacement = 'planted')",
        f"{_RESTORE} TABLES WITH ({WAIT}, schema_rename_replacement = 'own', table_rename_replacement = 'old_$1')",
    ),
    "DDL vault.shifts": (
        "ALTER TABLE [ONLY] vault.shifts [SET (refresh_interval = 5)|RESET (refresh_interval)]",
        "ALTER TABLE vault.shifts PARTITION (day = 1) [CLOSE|SET (refresh_interval = 5)|SET (number_of_shards = 2)]",
        "ALTER TABLE vault.shifts PARTITION (day = 1) MOVE TO [LOCAL|REPOSITORY store]",
        f"CREATE SNAPSHOT store.made TABLE vault.shifts PARTITION (day = 1) WITH ({WAIT})",
        f"{_RESTORE} TABLE vault.shifts PARTITION (day = 2) WITH ({WAIT} [, ignore_unavailable = true])",
    ),
    "DDL vault.recap": (
        "DROP VIEW [IF EXISTS] vault.recap",
        "DROP VIEW own.plain, vault.recap",
        "CREATE OR REPLACE VIEW vault.recap AS SELECT 1",
        "ALTER TABLE vault.recap RENAME TO other",
        "COMMENT ON VIEW vault.recap IS 'changed'",
        f"{_RESTORE} [VIEWS|METADATA]",
    ),
    "DDL vault.synopsis": (
        "REFRESH MATERIALIZED VIEW vault.synopsis [WITH NO DATA]",
        "DROP MATERIALIZED VIEW [IF EXISTS] vault.synopsis",
        "ALTER MATERIALIZED VIEW vault.synopsis [RENAME TO other|SET (\"refresh.every\" = '1 day')]",
        "DROP TABLE own.feed CASCADE",
    ),
    "DDL blob.faxes": ("DROP [BLOB TABLE faxes|BLOB TABLE IF EXISTS faxes|TABLE IF EXISTS blob.faxes]",),
    "DDL blob": ("CREATE BLOB TABLE made",),
    "DDL vault": (
        "CREATE [OR REPLACE] ALERT vault.made AS SELECT 1 AS value",
        "CREATE OR REPLACE RULE GROUP vault.siren AS ALERT a AS (SELECT 1 AS value)",
        "ALTER ALERT vault.siren [RESUME|SET (interval = '1h')]",
        "ALTER RECEIVER vault.pager TEST",
        "DROP [ALERT vault.siren|RULE GROUP IF EXISTS vault.siren|RECEIVER vault.pager]",
        "SELECT 1 AS id INTO vault.made",
        "CREATE TABLE [IF NOT EXISTS] vault.made [(id int)|AS SELECT 1 AS id|(LIKE own.decoy)]",
        "CREATE [OR REPLACE|MATERIALIZED|] VIEW vault.made AS SELECT 1",
        "CREATE SEQUENCE [IF NOT EXISTS] vault.made",
        "ALTER SEQUENCE [IF EXISTS] vault.tickets RESTART WITH 5",
        "DROP SEQUENCE [IF EXISTS] vault.tickets [CASCADE]",
        "CREATE TYPE vault.made AS [ENUM ('a')|(a int)]",
        "ALTER TYPE vault.motive RENAME TO other",
        "ALTER TYPE vault.motive ADD VALUE [IF NOT EXISTS] 'added' [BEFORE 'motive_label']",
        "DROP TYPE [IF EXISTS] vault.motive [, vault.couple]",
        f"CREATE [OR REPLACE] FUNCTION vault.made() {_BODY} 'function made() {{}}'",
        f"CREATE OR REPLACE FUNCTION vault.formula() {_BODY} 'function formula() {{}}'",
        "DROP FUNCTION [IF EXISTS] vault.formula()",
        "DROP SCHEMA [IF EXISTS] vault CASCADE",
        f"{_RESTORE} UDFS",
        f"{_RESTORE} TABLE own.decoy WITH ({WAIT}, schema_rename_replacement = 'vault')",
    ),
    "DDL": (
        "CREATE SCHEMA [IF NOT EXISTS] made",
        "CREATE ANALYZER made (TOKENIZER standard)",
        "DROP ANALYZER words",
        "CREATE REPOSITORY made TYPE fs WITH (location = 'made')",
        "ALTER REPOSITORY [store SET (compress = false)|emptied RESET identity|dropped FORGET DELETIONS]",
        "DROP [REPOSITORY store|SNAPSHOT store.everything]",
        "VERIFY SNAPSHOT store.everything",
        f"CREATE SNAPSHOT store.made TABLE own.decoy WITH ({WAIT})",
        f"{_RESTORE} TABLE own.decoy WITH ({WAIT}, table_rename_replacement = 'copy')",
    ),
    "AL vault.abroad": ("DROP FOREIGN TABLE [IF EXISTS] vault.abroad", "DROP SERVER [IF EXISTS] remote CASCADE"),
    "AL vault": (
        "CREATE FOREIGN TABLE [IF NOT EXISTS] vault.made (id int) SERVER remote",
        "IMPORT FOREIGN SCHEMA public FROM SERVER remote INTO vault",
    ),
    "AL, DQL vault.wages": (
        "[GRANT|DENY] DQL ON TABLE vault.wages TO staff",
        "REVOKE DQL ON TABLE vault.wages FROM victim",
        "CREATE PUBLICATION made FOR TABLE vault.wages",
    ),
    "AL": (
        "CREATE [USER|ROLE] made",
        "ALTER SNAPSHOT POLICY routine [SET (keep_count = 1)|SET (schedule = '2 days')]",
        "DROP SNAPSHOT POLICY [IF EXISTS] routine",
        "ALTER USER victim SET (password = 'stolen')",
        "ALTER USER victim [NOLOGIN|CONNECTION LIMIT 0|VALID UNTIL '2000-01-01'|SET (max_statement_time = 1)]",
        "CREATE TOKEN made FOR victim",
        "DROP TOKEN [IF EXISTS] issued FOR victim",
        "DROP USER [IF EXISTS] victim",
        "[GRANT DQL TO victim|REVOKE staff FROM victim]",
        "[SET GLOBAL stats.enabled = false|RESET GLOBAL stats.jobs_log_size]",
        "ALTER CLUSTER [REROUTE RETRY FAILED|GC DANGLING ARTIFACTS]",
        "ANALYZE",
        "CREATE SERVER [IF NOT EXISTS] made FOREIGN DATA WRAPPER postgres_fdw OPTIONS (host '127.0.0.1', port '$PORT')",
        "ALTER SERVER remote OPTIONS (ADD dbname 'other')",
        "CREATE USER MAPPING [IF NOT EXISTS] FOR victim SERVER remote",
        "DROP USER MAPPING [IF EXISTS] FOR public SERVER remote",
        "CREATE PUBLICATION made FOR ALL TABLES",
        f"CREATE SUBSCRIPTION made CONNECTION {_PEER} PUBLICATION p WITH (enabled = false)",
        f"{_RESTORE} USERMANAGEMENT",
        "ALTER REPOSITORY inherited RELEASE LOST CLUSTER",
    ),
    "FILES": ("SELECT * FROM read_json('$DIR/rows.json')", "COPY own.decoy FROM '$DIR/rows.json'"),
    "PYTHON": ("CREATE FUNCTION own.made() RETURNS int LANGUAGE python AS 'def made(): return 1'",),
    "SUPERUSER": (
        "COPY own.decoy TO DIRECTORY '$DIR'",
        "ALTER MATERIALIZED VIEW vault.synopsis OWNER TO victim",
        "[INSERT INTO vault.tally VALUES (0, 1)|DELETE FROM vault.tally]",
        "ALTER MATERIALIZED VIEW vault.tally ADD COLUMN latest AS max(ts)",
        "ALTER [VIEW|TABLE] vault.recap OWNER TO victim",
        "ALTER PUBLICATION published [ADD TABLE own.decoy|DROP TABLE vault.shifts|SET TABLE own.decoy]",
        "DROP [PUBLICATION|PUBLICATION IF EXISTS] published",
        "[ALTER SUBSCRIPTION subscribed ENABLE|DROP SUBSCRIPTION subscribed|DROP SUBSCRIPTION IF EXISTS subscribed]",
    ),
    # These change nothing for any user. Many fail, and their errors could name a hidden object.
    "": (
        "SET SESSION AUTHORIZATION crate; SELECT count(*) FROM pg_class WHERE relname = 'none'",
        "BEGIN; SET search_path = vault; SHOW search_path; RESET ALL; ROLLBACK",
        "[DEALLOCATE ALL|DISCARD ALL|DISCARD TEMP|CLOSE ALL|KILL ALL|LISTEN anything|COPY own.decoy TO PROGRAM 'x']",
        "SHOW [SCHEMAS|TABLES|TABLES FROM vault|ALL]",
        "SHOW COLUMNS FROM [vault.wages|vault.recap|vault.abroad]",
        "SELECT * FROM [vault.wage|vault.recp|blob.scan|vaul.none]",
        "SET search_path = vault; SELECT * FROM wage; SELECT formul(); SELECT formula(1); SELECT NULL::motiv",
        "SELECT [enum_range(NULL::vault.motive)|enum_first(NULL::vault.motive)|(NULL::vault.couple).couple_fiel]",
        "CREATE [OR REPLACE] FUNCTION pg_temp.f(OUT r vault.wages) AS 'BEGIN END' LANGUAGE plpgsql;"
        " SELECT (r).* FROM pg_temp.f()",
        "PREPARE p (vault.motive) AS SELECT enum_range($1); EXECUTE p (NULL)",
        "DROP [TYPE own.grade|SEQUENCE own.numbers|FUNCTION own.stamp()|SERVER remote|SCHEMA vault]",
        "DROP SCHEMA [IF EXISTS] own [CASCADE]",
        "CREATE [TABLE IF NOT EXISTS vault.wages AS SELECT 5 AS id|SCHEMA IF NOT EXISTS vault]",
        "CREATE VIEW vault.recap AS SELECT 1",
        "ALTER TABLE own.decoy OWNER TO victim",
        "[DROP TABLE own.feed|ALTER TABLE own.feed RENAME id TO other|DELETE FROM vault.synopsis]",
        "[SELECT * FROM|DELETE FROM] sys.maintained_view",
        f"{_RESTORE} [ALL|TABLES]",
        f"{_RESTORE} TABLES WITH (table_rename_pattern = '^(w.*)', table_rename_replacement = '$1_*')",
    ),
}


def _expand(template: str) -> list[str]:
    before, bracket, rest = template.partition("[")
    if not bracket:
        return [" ".join(template.split())]
    choices, _, after = rest.partition("]")
    options = choices.split("|") if "|" in choices else [choices, ""]
    return [text for option in options for text in _expand(before + option + after)]


#: Pairs of the privileges needed and a script of one or more statements.
STATEMENTS = (
    *((needs, script) for needs, templates in _TEMPLATES.items() for one in templates for script in _expand(one)),
    ("DQL vault.shifts", """READ PUBLICATION '{"$": "tables", "publications": ["published"]}'"""),
)
