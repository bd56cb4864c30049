CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy', 'it''s "so", so')
CREATE TYPE mood AS ENUM ('a')
--> ERROR
CREATE TYPE twice AS ENUM ('a', 'a')
--> ERROR
CREATE TYPE "Size" AS ENUM ('s', 'm', 'l')
CREATE TABLE people (id INT PRIMARY KEY, m mood DEFAULT 'ok'::mood CHECK (m <> 'it''s "so", so'::scripted.mood), ms mood[], s "Size")
INSERT INTO people VALUES (1, 'happy', '{sad,ok}', 's'), (2, 'sad', ARRAY['happy']::mood[], 'l'), (3, NULL, NULL, 'm')
--> INSERT 0 3
INSERT INTO people (id) VALUES (4) RETURNING m::text
--> [('ok',)]
INSERT INTO people (id, m) VALUES (5, 'angry')
--> ERROR
INSERT INTO people (id, ms) VALUES (5, '{angry}')
--> ERROR
INSERT INTO people (id, m) VALUES (5, 's'::"Size")
--> ERROR
UPDATE people SET m = 'angry' WHERE id = 1
--> ERROR
SELECT id FROM people ORDER BY m
--> [(2,), (4,), (1,), (3,)]
SELECT id FROM people ORDER BY m DESC NULLS LAST LIMIT 1
--> [(1,)]
SELECT id FROM people WHERE id IN (1, 2, 4) ORDER BY m
--> [(2,), (4,), (1,)]
SELECT id FROM people WHERE m > 'sad' ORDER BY id
--> [(1,), (4,)]
SELECT id FROM people WHERE m BETWEEN 'sad' AND 'ok' ORDER BY id
--> [(2,), (4,)]
SELECT id FROM people WHERE m IN ('ok', 'happy') OR 'happy' = ANY (ms) ORDER BY id
--> [(1,), (2,), (4,)]
SELECT id FROM people WHERE m < ANY (ms)
--> [(2,)]
SELECT id FROM people WHERE m >= ALL (SELECT m FROM people WHERE m IS NOT NULL)
--> [(1,)]
SELECT id FROM people WHERE m = 'angry'
--> ERROR
SELECT id FROM people WHERE m = s
--> ERROR
SELECT min(m)::text, max(m)::text, count(DISTINCT m), array_agg(id ORDER BY m) FROM people
--> [('sad', 'happy', 3, [2, 4, 1, 3])]
SELECT m::text AS label, count(*) FROM people GROUP BY m ORDER BY m
--> [('sad', 1), ('ok', 1), ('happy', 1), (None, 1)]
SELECT id, rank() OVER (ORDER BY m), (max(m) OVER (ORDER BY id))::text FROM people ORDER BY id
--> [(1, 3, 'happy'), (2, 1, 'happy'), (3, 4, 'happy'), (4, 2, 'happy')]
SELECT a.id, b.id FROM people a JOIN people b ON a.m < b.m ORDER BY 1, 2
--> [(2, 1), (2, 4), (4, 1)]
SELECT greatest(m, 'ok')::text, coalesce(m, 'sad') || '!' FROM people ORDER BY id
--> [('happy', 'happy!'), ('ok', 'sad!'), ('ok', 'sad!'), ('ok', 'ok!')]
SELECT enum_range(NULL::mood)::text[], enum_first(NULL::mood)::text, enum_last('s'::"Size")::text, enum_range(NULL, 'ok'::mood)::text[]
--> [(['sad', 'ok', 'happy', 'it\'s "so", so'], 'sad', 'l', ['sad', 'ok'])]
ALTER TYPE mood ADD VALUE 'angry' BEFORE 'sad'
ALTER TYPE mood ADD VALUE 'angry'
--> ERROR
ALTER TYPE mood ADD VALUE IF NOT EXISTS 'angry'
ALTER TYPE mood ADD VALUE 'x' AFTER 'nothing'
--> ERROR
INSERT INTO people (id, m, ms) VALUES (5, 'angry', '{angry}')
--> INSERT 0 1
SELECT id, to_json(m) FROM people ORDER BY m LIMIT 2
--> [(5, 'angry'), (2, 'sad')]
SELECT enumlabel::text FROM pg_enum WHERE enumtypid = 'mood'::regtype ORDER BY enumsortorder
--> [('angry',), ('sad',), ('ok',), ('happy',), ('it\'s "so", so',)]
SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'people'::regclass AND attnum > 0 ORDER BY attnum
--> [('integer',), ('mood',), ('mood[]',), ('"Size"',)]
SET search_path = elsewhere
INSERT INTO scripted.people (id) VALUES (6) RETURNING m::text
--> [('ok',)]
SELECT 'ok'::mood
--> ERROR
SET search_path = scripted
CREATE TABLE by_mood (m mood PRIMARY KEY, n INT)
INSERT INTO by_mood SELECT m, count(*) FROM people WHERE m IS NOT NULL GROUP BY m
--> INSERT 0 4
SELECT n FROM by_mood WHERE m = 'ok'
--> [(2,)]
DROP TYPE mood
--> ERROR
DROP TABLE people, by_mood
DROP TYPE mood
DROP TYPE mood
--> ERROR
DROP TYPE IF EXISTS mood
