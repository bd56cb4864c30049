SELECT * FROM missing
SELECT * FROM nowhere.missing
INSERT INTO nowhere.missing VALUES (1)
UPDATE nowhere.missing SET a = 1
DELETE FROM nowhere.missing
TRUNCATE missing
ALTER TABLE missing ADD b int
ALTER TABLE nowhere.missing ADD b int
DROP TABLE missing
DROP TABLE nowhere.missing
SELECT 'missing'::regclass
SELECT 'missing'::regtype
SELECT nextval('missing')
SELECT currval('s')
SELECT missing FROM t
SELECT x.id FROM t
SELECT t.missing FROM t
SELECT id FROM t, t AS other
SELECT 1 FROM t, t
SELECT missing(1)
SELECT lower(1, 2)
SELECT 1::missing
SELECT true + 1
SELECT name, count(*) FROM t
SELECT id FROM t WHERE count(*) > 1
SELECT sum(count(*)) FROM t
SELECT id FROM t WHERE row_number() OVER () = 1
SELECT id FROM t ORDER BY 5
SELECT id FROM t GROUP BY 5
SELECT DISTINCT id FROM t ORDER BY name
SELECT id FROM t UNION SELECT id, n FROM t
SELECT (SELECT id FROM t)
SELECT (SELECT id, n FROM t)
SELECT 1 / 0
SELECT n % 0 FROM t
SELECT 2147483647 + n FROM t
SELECT 'x'::int
SELECT name::int FROM t
SELECT '99999999999'::int
SELECT 99999::smallint
SELECT 'x'::numeric
SELECT 'x'::float8
SELECT 'x'::boolean
SELECT 'x'::uuid
SELECT '{'::jsonb
SELECT 'x'::date
SELECT 'x'::timestamptz
SELECT '2024-13-45'::date
SELECT 'x'::interval
SELECT 'x'::mood
SELECT 12345::numeric(3, 1)
SELECT id FROM t WHERE id = 'x'
SELECT 'a' ~ '('
SELECT sqrt(-1.0)
SELECT true::uuid
SELEC 1
SELECT current_setting('missing')
SHOW missing
SET statement_timeout = 'x'
SET timezone = 'Nowhere/Missing'
INSERT INTO t (id, name) VALUES (1, 'z')
INSERT INTO t (id, name) VALUES (9, 'a')
INSERT INTO t (id, name) VALUES (NULL, 'z')
INSERT INTO t (id, name) VALUES (9, NULL)
INSERT INTO t (id, name, n) VALUES (9, 'z', -1)
INSERT INTO t (id, name) VALUES (9, 'far too long')
INSERT INTO t (id, name) VALUES ('x', 'z')
INSERT INTO t (id, name) VALUES (99999999999, 'z')
INSERT INTO t (id, name) VALUES (gen_random_uuid(), 'z')
INSERT INTO t (id, missing) VALUES (9, 1)
INSERT INTO t (id, id) VALUES (9, 9)
INSERT INTO t (id, name) VALUES (9)
INSERT INTO t (id) VALUES (9, 'z')
INSERT INTO t (id, name, twice) VALUES (9, 'z', 1)
INSERT INTO t (id, name) VALUES (9, 'z') ON CONFLICT (n) DO NOTHING
INSERT INTO t (id, name) VALUES (9, 'z') ON CONFLICT ON CONSTRAINT missing DO NOTHING
INSERT INTO child (parent) VALUES (9)
INSERT INTO child (id, parent) VALUES (9, 1)
UPDATE t SET missing = 1
UPDATE t SET n = 1, n = 2
UPDATE t SET n = 'x'
UPDATE t SET n = gen_random_uuid()
UPDATE t SET n = -1
UPDATE t SET name = NULL
UPDATE t SET name = 'far too long' WHERE id = 1
UPDATE t SET name = 'a'
UPDATE t SET twice = 1
CREATE TABLE t (a int)
CREATE TABLE v (a int)
CREATE TABLE s (a int)
CREATE TABLE u (a int, a int)
CREATE TABLE u (a missing)
CREATE TABLE u (a int, PRIMARY KEY (missing))
CREATE TABLE u (a int, UNIQUE (missing))
CREATE TABLE u (a int CHECK (missing > 0))
CREATE TABLE u (a int DEFAULT 'x')
CREATE TABLE u (a int REFERENCES missing)
CREATE TABLE u (a int REFERENCES t (n))
CREATE TABLE u (a int REFERENCES t (missing))
CREATE TABLE u (a uuid REFERENCES t)
CREATE VIEW t AS SELECT 1
CREATE VIEW v AS SELECT 1
CREATE VIEW w AS SELECT 1 AS a, 2 AS a
CREATE INDEX by_n ON t (n)
CREATE INDEX t ON t (n)
CREATE INDEX ON t (missing)
CREATE INDEX ON missing (n)
CREATE UNIQUE INDEX ON t (n)
CREATE SEQUENCE s
CREATE SEQUENCE t
CREATE SEQUENCE q MINVALUE 5 MAXVALUE 1
CREATE SCHEMA applications
CREATE TYPE mood AS ENUM ('x')
ALTER TYPE mood ADD VALUE 'glad'
ALTER TYPE missing ADD VALUE 'glad'
ALTER SEQUENCE missing RESTART
ALTER INDEX by_n RENAME TO t
ALTER TABLE t ADD n int
ALTER TABLE t ADD b missing
ALTER TABLE t ADD b int NOT NULL
ALTER TABLE t DROP missing
ALTER TABLE t RENAME missing TO b
ALTER TABLE t RENAME n TO name
ALTER TABLE t RENAME TO child
ALTER TABLE t ALTER missing SET DEFAULT 1
ALTER TABLE t ALTER missing TYPE int
ALTER TABLE t ALTER name TYPE int
ALTER TABLE t ALTER note SET NOT NULL
ALTER TABLE t ALTER id DROP NOT NULL
ALTER TABLE t ALTER n DROP IDENTITY
ALTER TABLE t ADD CONSTRAINT positive CHECK (n > 0)
ALTER TABLE t ADD CONSTRAINT large CHECK (n > 100)
ALTER TABLE t ADD CONSTRAINT t_name_key UNIQUE (name)
ALTER TABLE t ADD UNIQUE (n)
ALTER TABLE t ADD PRIMARY KEY (n)
ALTER TABLE t DROP CONSTRAINT t_pkey
ALTER TABLE t RENAME CONSTRAINT missing TO other
ALTER TABLE t VALIDATE CONSTRAINT missing
ALTER TABLE child ADD CONSTRAINT child_parent_fkey FOREIGN KEY (parent) REFERENCES t
DROP TABLE t
DROP TABLE v
DROP VIEW missing
DROP MATERIALIZED VIEW missing
DROP INDEX t_name_key
DROP SEQUENCE missing
DROP TYPE missing
DROP TYPE mood
DROP SCHEMA missing
DROP SCHEMA applications
DROP FUNCTION missing(int)
DROP ROLE missing
GRANT SELECT ON t TO missing
SET ROLE missing
COMMENT ON TABLE missing IS 'x'
COMMENT ON COLUMN t.missing IS 'x'
EXECUTE missing
PREPARE p AS SELECT 1; PREPARE p AS SELECT 1
FETCH missing
CLOSE missing
DECLARE c CURSOR FOR SELECT 1; DECLARE c CURSOR FOR SELECT 1
ROLLBACK TO missing
SET TRANSACTION READ ONLY; DELETE FROM child
CREATE INDEX ON t (random())
CREATE INDEX ON t (n) WHERE random() > 0.5
