CREATE TABLE a (id INT PRIMARY KEY UNIQUE, name VARCHAR(2) NOT NULL, n INT, twice INT GENERATED ALWAYS AS (n * 2) STORED, UNIQUE (id, n))
CREATE UNLOGGED TABLE b (id INT)
CREATE VIEW v AS SELECT 1 AS one
CREATE INDEX IF NOT EXISTS by_name ON a USING btree (lower(name))
DROP INDEX by_name
VACUUM (ANALYZE) a
COMMENT ON TABLE a IS 'it''s a table'
COMMENT ON COLUMN scripted.a.name IS 'a name'
COMMENT ON COLUMN a.n IS 'gone'
COMMENT ON COLUMN a.n IS NULL
COMMENT ON COLUMN a.nothing IS 'x'
--> ERROR
COMMENT ON VIEW v IS 'a view'
ALTER VIEW v RENAME TO w
SELECT obj_description('a'::regclass), col_description('a'::regclass, 2), col_description('a'::regclass, 3), obj_description('w'::regclass, 'pg_class')
--> [("it's a table", 'a name', None, 'a view')]
SELECT objsubid, description FROM pg_description WHERE objoid = 'a'::regclass ORDER BY 1
--> [(0, "it's a table"), (2, 'a name')]
INSERT INTO a (id, name) VALUES (1, 'ab')
--> INSERT 0 1
ALTER TABLE a ALTER COLUMN name TYPE VARCHAR(5) USING name::VARCHAR(5), ALTER name DROP NOT NULL, ADD COLUMN IF NOT EXISTS n INT, ADD extra TEXT
INSERT INTO a (id, name, n) VALUES (2, 'abcde', 2), (3, NULL, 3)
--> INSERT 0 2
INSERT INTO a (id, name) VALUES (4, 'abcdef')
--> ERROR
ALTER TABLE a ALTER name TYPE VARCHAR(1)
--> ERROR
ALTER TABLE a ALTER id DROP NOT NULL
--> ERROR
ALTER TABLE a ALTER n SET NOT NULL
--> ERROR
ALTER TABLE a ADD CONSTRAINT small CHECK (n < 3)
--> ERROR
UPDATE a SET n = 4 WHERE id = 1
--> UPDATE 1
ALTER TABLE a ALTER n SET NOT NULL, ADD CONSTRAINT small CHECK (n < 5), DROP COLUMN extra CASCADE
INSERT INTO a (id) VALUES (5)
--> ERROR
INSERT INTO a (id, n) VALUES (5, 5)
--> ERROR
ALTER TABLE IF EXISTS nothing ADD x INT
DROP TABLE a, nothing
--> ERROR
SELECT * FROM a ORDER BY id
--> [(1, 'ab', 4, 8), (2, 'abcde', 2, 4), (3, None, 3, 6)]
TRUNCATE a, b
SELECT count(*) FROM a
--> [(0,)]
DROP TABLE IF EXISTS a, nothing, b CASCADE
SELECT * FROM b
--> ERROR
CREATE TABLE words (index INT, first TEXT, input TEXT, function TEXT)
INSERT INTO words (index, first, input) VALUES (1, 'a', 'b')
--> INSERT 0 1
SELECT index, words.first, input, function FROM words WHERE index = 1 ORDER BY first NULLS FIRST
--> [(1, 'a', 'b', None)]
SELECT pg_table_size('words') > 0, pg_relation_size('w'), pg_database_size(current_database()) >= pg_total_relation_size('words')
--> [(True, 0, True)]
SELECT relname FROM pg_class WHERE relname IN ('w', 'words') ORDER BY pg_total_relation_size(oid) DESC
--> [('words',), ('w',)]
SELECT relname, pg_table_size(relid) > 0 FROM pg_stat_user_tables WHERE schemaname = 'scripted'
--> [('words', True)]
