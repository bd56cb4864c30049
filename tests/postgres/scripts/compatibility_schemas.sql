-- Migration tools compare these answers with their models.
CREATE TYPE level AS ENUM ('low', 'high')
CREATE EXTENSION IF NOT EXISTS "uuid-ossp"
CREATE SEQUENCE numbers
CREATE TABLE "Notes" (id serial PRIMARY KEY, n int DEFAULT nextval('numbers'), m int GENERATED ALWAYS AS IDENTITY (START 5), a timestamp, b timestamptz(3), c timestamp(6), d timestamptz[], level level DEFAULT 'low'::level, levels level[])
SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = '"Notes"'::regclass AND adnum < 3 ORDER BY adnum
--> [('nextval(\'"Notes_id_seq"\'::regclass)',), ("nextval('numbers'::regclass)",)]
SELECT pg_get_serial_sequence('"Notes"', 'id')::regclass, 'pg_class'::regclass -- as sent
--> ['"Notes_id_seq"', 'pg_class']
SELECT column_default, is_identity, identity_start, identity_increment, identity_minimum, identity_maximum FROM information_schema.columns WHERE table_name = 'Notes' AND ordinal_position < 4 ORDER BY ordinal_position
--> [('nextval(\'"Notes_id_seq"\'::regclass)', 'NO', None, None, None, None), ("nextval('numbers'::regclass)", 'NO', None, None, None, None), (None, 'YES', '5', '1', '1', '2147483647')]
SET search_path = public
SELECT column_default FROM information_schema.columns WHERE table_name = 'Notes' AND column_name = 'id'
--> [('nextval(\'scripted."Notes_id_seq"\'::regclass)',)]
RESET search_path
SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = '"Notes"'::regclass AND attnum BETWEEN 4 AND 7 ORDER BY attnum
--> [('timestamp without time zone',), ('timestamp(3) with time zone',), ('timestamp(6) without time zone',), ('timestamp with time zone[]',)]
ALTER TABLE "Notes" ALTER a TYPE timestamp(6), ALTER c TYPE timestamp
SELECT atttypmod FROM pg_attribute WHERE attrelid = '"Notes"'::regclass AND attnum IN (4, 6) ORDER BY attnum
--> [(6,), (-1,)]
SELECT (udt_schema || '.' || udt_name)::regtype::text FROM information_schema.columns WHERE table_name = 'Notes' AND column_name = 'levels'
--> [('level[]',)]
CREATE INDEX by_level ON "Notes" (level)
SELECT indexrelname, conname FROM pg_stat_user_indexes LEFT JOIN pg_constraint ON conindid = indexrelid WHERE relname = 'Notes' ORDER BY conname
--> [('Notes_pkey', 'Notes_pkey'), ('by_level', None)]
-- This is how TypeORM changes an enum.
CREATE TYPE pair AS (level level, n int)
INSERT INTO "Notes" (levels) VALUES ('{high}')
--> INSERT 0 1
ALTER TYPE level RENAME TO pair
--> ERROR
ALTER TYPE level RENAME TO old_level
ALTER TYPE level RENAME TO other
--> ERROR
CREATE TYPE level AS ENUM ('high', 'middle', 'low')
INSERT INTO "Notes" DEFAULT VALUES
--> INSERT 0 1
SELECT pg_typeof(level)::text, pg_typeof((NULL::pair).level)::text FROM "Notes" WHERE level = 'low'
--> [('old_level', 'old_level'), ('old_level', 'old_level')]
DROP TYPE pair
DROP TYPE old_level
--> ERROR
ALTER TABLE "Notes" ALTER level DROP DEFAULT
ALTER TABLE "Notes" ALTER level TYPE level USING level::text::level, ALTER levels TYPE level[] USING levels::text::level[]
DROP TYPE old_level
SELECT level > 'middle', levels::text FROM "Notes" ORDER BY id
--> [(True, '{high}'), (True, None)]
-- drizzle-kit builds the default that it expects, and Sequelize finds comments by this view.
SELECT 'of ' || relid::regclass || '.', concat(relid::regclass), format('%s', relid::regclass) FROM pg_statio_all_tables WHERE relname = 'Notes'
--> [('of "Notes".', '"Notes"', '"Notes"')]
SELECT count(*) FROM pg_partition_ancestors('"Notes"'::regclass)
--> [(0,)]
-- A unique index goes on working when the enum of its condition changes.
CREATE UNIQUE INDEX one_low ON "Notes" (n) WHERE level > 'middle'
ALTER TYPE level ADD VALUE 'lowest'
INSERT INTO "Notes" (n, level) VALUES (1, 'lowest'), (2, 'low'), (9, 'lowest') ON CONFLICT DO NOTHING
--> INSERT 0 1
ALTER TYPE level RENAME TO grade
INSERT INTO "Notes" (n, level) VALUES (9, 'low'), (1, 'high') ON CONFLICT (n) WHERE level > 'middle' DO NOTHING
--> INSERT 0 1
CREATE TABLE spelled (a timestamptz DEFAULT NOW(), b timestamptz DEFAULT current_timestamp, c bool DEFAULT FALSE, d int DEFAULT NULL)
SELECT column_default, atthasdef FROM information_schema.columns JOIN pg_attribute ON attname = column_name AND attrelid = 'spelled'::regclass WHERE table_name = 'spelled' ORDER BY attnum
--> [('now()', True), ('CURRENT_TIMESTAMP', True), ('false', True), (None, False)]
