-- The columns of joins with USING
SELECT * FROM (VALUES (10, 1, 5)) a (p, x, y) JOIN (VALUES (1, 20), (3, 21)) b (x, q) USING (x), (VALUES (30, 2)) c (r, x) JOIN (VALUES (2, 40), (4, 41)) d (x, s) USING (x)
--> [(1, 10, 5, 20, 2, 30, 40)]
SELECT * FROM (VALUES (10, 1, 5)) a (p, x, y) FULL JOIN (VALUES (1, 20), (3, 21)) b (x, q) USING (x) CROSS JOIN ((VALUES (30, 2)) c (r, x) RIGHT JOIN (VALUES (2, 40), (4, 41)) d (x, s) USING (x)) ORDER BY q, s
--> [(1, 10, 5, 20, 2, 30, 40), (1, 10, 5, 20, 4, None, 41), (3, None, None, 21, 2, 30, 40), (3, None, None, 21, 4, None, 41)]
SELECT * FROM ((VALUES (10, 1, 5)) a (p, x, y) JOIN (VALUES (1, 20), (3, 21)) b (x, q) USING (x)) FULL JOIN ((VALUES (30, 2)) c (r, x) JOIN (VALUES (2, 40), (4, 41)) d (x, s) USING (x)) USING (x) ORDER BY 1
--> [(1, 10, 5, 20, None, None), (2, None, None, None, 30, 40)]
SELECT * FROM (VALUES (10, 1, 5)) a (p, x, y) JOIN (VALUES (1, 20), (3, 21)) b (x, q) USING (x) JOIN (VALUES (50, 5)) e (t, y) USING (y)
--> [(5, 1, 10, 20, 50)]
SELECT * FROM (VALUES (50, 5)) e (t, y), (VALUES (30, 2)) c (r, x) JOIN (VALUES (2, 40), (4, 41)) d (x, s) USING (x)
--> [(50, 5, 2, 30, 40)]
SELECT * FROM (VALUES (10, 1, 5)) a (p, x, y) NATURAL JOIN (VALUES (1, 20), (3, 21)) b (x, q), (VALUES (30, 2)) c (r, x) JOIN (VALUES (2, 40), (4, 41)) d (x, s) USING (x)
--> [(1, 10, 5, 20, 2, 30, 40)]
SELECT * FROM (VALUES (10, 1, 5)) a (p, x, y) JOIN (VALUES (1, 20), (3, 21)) b (x, q) USING (x), (VALUES (30, 2)) c (r, x) JOIN (VALUES (50, 5)) e (t, y) ON x = 2
--> [(1, 10, 5, 20, 30, 2, 50, 5)]

-- The elements of arrays
SELECT ARRAY[2.7, -2.5, NULL]::int[], ARRAY[2.5, 3.5]::float8[]::bigint[], ARRAY[true]::text[], ARRAY[-1, 0]::bool[], ARRAY[1e7::float8]::text[]
--> [([3, -3, None], [2, 4], ['true'], [True, False], ['10000000'])]
SELECT ARRAY[[2.7], [0.5]]::int[][]::text, 3 = ANY (ARRAY[2.7]), 2 = ANY (ARRAY[2.7]), ARRAY[interval '1 day']::text[]
--> [('{{3},{1}}', False, False, ['1 day'])]
CREATE TABLE lists (id int, whole int[], reals real[], prices numeric(5, 2)[])
INSERT INTO lists VALUES (1, ARRAY[2.7], ARRAY[1.5, 2.5], ARRAY[999.5]), (2, ARRAY[0.6, 1], NULL, '{}')
--> INSERT 0 2
SELECT whole, reals::int[], prices::smallint[] FROM lists ORDER BY id
--> [([3], [2, 2], [1000]), ([1, 1], None, [])]
UPDATE lists SET whole = prices
--> UPDATE 2
SELECT whole, array_position(whole, 1000, 0), array_position(whole, 1000, id - 5) FROM lists ORDER BY id
--> [([1000], 1, 1), ([], None, None)]

-- The longest alternative
CREATE TABLE texts (id int, body text, pattern text)
INSERT INTO texts VALUES (1, 'a category of cats', 'cat|category'), (2, 'weeknights', '(week|wee)(night|knights)'), (3, '5ms 3m', '(\d+)(m|ms)'), (4, 'CATS', '(?i)cat|cats'), (5, '1.25 x', '\d+|\d+\.\d+'), (6, 'abab', 'a.*?(b|bab)'), (7, 'xay', '|a'), (8, 'a|b', 'a\|b|a')
--> INSERT 0 8
SELECT substring(body FROM pattern), regexp_match(body, pattern), regexp_replace(body, pattern, '<\&>'), regexp_substr(body, pattern), regexp_split_to_array(body, pattern), regexp_instr(body, pattern, 1, 1, 1) FROM texts ORDER BY id
--> [('category', ['category'], 'a <category> of cats', 'category', ['a ', ' of ', 's'], 11), ('wee', ['wee', 'knights'], '<weeknights>', 'weeknights', ['', ''], 11), ('5', ['5', 'ms'], '<5ms> 3m', '5ms', ['', ' ', ''], 4), ('CATS', ['CATS'], '<CATS>', 'CATS', ['', ''], 5), ('1.25', ['1.25'], '<1.25> x', '1.25', ['', ' x'], 5), ('b', ['b'], '<ab>ab', 'ab', ['', '', ''], 3), ('', [''], '<>xay', '', ['x', 'y'], 1), ('a|b', ['a|b'], '<a|b>', 'a|b', ['', ''], 4)]
SELECT substring(body FROM 'cat|category'), regexp_replace(body, 'CAT|cats', '-', 'gi'), regexp_count(body, 'e|ee'), regexp_replace(body, 'a|', '-', 'q') FROM texts ORDER BY id
--> [('category', 'a -egory of -', 1, 'a category of cats'), (None, 'weeknights', 1, 'weeknights'), (None, '5ms 3m', 0, '5ms 3m'), (None, '-', 0, 'CATS'), (None, '1.25 x', 0, '1.25 x'), (None, 'abab', 0, 'abab'), (None, 'xay', 0, 'xay'), (None, 'a|b', 0, '-b')]
SELECT regexp_matches('category cat', 'cat|category', 'g'), regexp_split_to_table('a, b', ',|, ')
--> [(['category'], 'a'), (['cat'], 'b')]
SELECT length(substring(repeat('word-', 200) || '!' FROM '^(?:\w+|-)+')), length(substring(repeat('a1', 200) || '!' FROM '(?:\w|\d)+'))
--> [(1000, 400)]

-- ROLLBACK undoes SET
BEGIN
SET statement_timeout = '5s'
SET TIME ZONE 'Asia/Tokyo'
SAVEPOINT early
SET search_path = elsewhere
RESET TIME ZONE
ROLLBACK TO early
SELECT count(*), current_setting('TimeZone') FROM texts
--> [(8, 'Asia/Tokyo')]
SELECT set_config('search_path', 'elsewhere', false)
--> [('elsewhere',)]
ROLLBACK
SELECT count(*), current_setting('TimeZone') FROM texts
--> [(8, 'UTC')]
BEGIN
SET search_path = elsewhere
SELECT 1 / 0
--> ERROR
COMMIT
SELECT count(*) FROM texts
--> [(8,)]

-- Defaults follow the zone of the session that writes. At any time, one of these zones has another date than UTC.
CREATE TABLE visits (id int PRIMARY KEY, moment timestamptz DEFAULT now(), seen timestamp DEFAULT now(), day date DEFAULT current_date, utc timestamp DEFAULT (now() AT TIME ZONE 'UTC'))
SELECT column_default FROM information_schema.columns WHERE table_name = 'visits' AND column_name = 'seen'
--> [('now()',)]
INSERT INTO visits (id) VALUES (1)
--> INSERT 0 1
BEGIN
SET TIME ZONE 'Etc/GMT-14'
COMMIT
INSERT INTO visits (id) VALUES (2)
--> INSERT 0 1
SET TIME ZONE 'Etc/GMT+12'
INSERT INTO visits (id) VALUES (3)
--> INSERT 0 1
INSERT INTO visits (id, seen) VALUES (4, DEFAULT)
--> INSERT 0 1
INSERT INTO visits (id) SELECT 5
--> INSERT 0 1
SELECT extract(epoch FROM seen - utc)::int / 3600, day = seen::date, utc = moment AT TIME ZONE 'UTC' FROM visits ORDER BY id
--> [(0, True, True), (14, True, True), (-12, True, True), (-12, True, True), (-12, True, True)]

-- Frames count days in the session's zone
SET TIME ZONE 'UTC'
CREATE TABLE ticks (n int, t timestamptz)
INSERT INTO ticks SELECT n, CASE WHEN n % 101 = 0 THEN NULL WHEN n < 400 THEN timestamptz '2026-03-27 00:00Z' ELSE timestamptz '2026-10-19 00:00Z' END + n * interval '15 minutes' FROM generate_series(1, 900) n
--> INSERT 0 900
CREATE VIEW daily AS SELECT count(*) OVER (ORDER BY t RANGE interval '1 day' PRECEDING) AS total FROM ticks
SELECT max(total) FROM daily
--> [(97,)]
SET TIME ZONE 'Europe/Berlin'
SELECT max(total) FROM daily
--> [(100,)]
SELECT md5(string_agg(v, ';' ORDER BY n)) FROM (SELECT n, concat_ws(',', count(*) OVER w, sum(n) OVER w, avg(n::float8) OVER w, min(n) FILTER (WHERE n % 3 = 0) OVER w, first_value(t) OVER w, cardinality(array_agg(n) OVER w), bool_or(n % 90 = 0) OVER w, length(string_agg('x', '') OVER w), rank() OVER w) AS v FROM ticks WINDOW w AS (PARTITION BY n % 2 ORDER BY t RANGE BETWEEN '1 day' PRECEDING AND CURRENT ROW)) framed
--> [('0a577b6a97dc532941094bcff30d56e7',)]
SELECT md5(string_agg(v, ';' ORDER BY n)) FROM (SELECT n, concat_ws(',', count(*) OVER w, sum(n) OVER w, avg(n::float8) OVER w, min(n) FILTER (WHERE n % 3 = 0) OVER w, first_value(t) OVER w, cardinality(array_agg(n) OVER w), bool_or(n % 90 = 0) OVER w, length(string_agg('x', '') OVER w), rank() OVER w) AS v FROM ticks WINDOW w AS (PARTITION BY n % 2 ORDER BY t DESC RANGE BETWEEN '1 day' PRECEDING AND '1 day 1 hour' FOLLOWING)) framed
--> [('3bf85cce4ec7058f8a98740dd8354197',)]
SELECT md5(string_agg(v, ';' ORDER BY n)) FROM (SELECT n, concat_ws(',', count(*) OVER w, sum(n) OVER w, avg(n::float8) OVER w, min(n) FILTER (WHERE n % 3 = 0) OVER w, first_value(t) OVER w, cardinality(array_agg(n) OVER w), bool_or(n % 90 = 0) OVER w, length(string_agg('x', '') OVER w), rank() OVER w) AS v FROM ticks WINDOW w AS (PARTITION BY n % 2 ORDER BY t NULLS FIRST RANGE BETWEEN '2 days' PRECEDING AND '1 day' PRECEDING)) framed
--> [('445d3ebad9b153e67a01721ae507e7fd',)]
SELECT md5(string_agg(v, ';' ORDER BY n)) FROM (SELECT n, concat_ws(',', count(*) OVER w, sum(n) OVER w, avg(n::float8) OVER w, min(n) FILTER (WHERE n % 3 = 0) OVER w, first_value(t) OVER w, cardinality(array_agg(n) OVER w), bool_or(n % 90 = 0) OVER w, length(string_agg('x', '') OVER w), rank() OVER w) AS v FROM ticks WINDOW w AS (PARTITION BY n % 2 ORDER BY t RANGE BETWEEN '1 day' FOLLOWING AND UNBOUNDED FOLLOWING)) framed
--> [('ca1b9dd0b31c63b4355ea357e2279d40',)]
SELECT md5(string_agg(v, ';' ORDER BY n)) FROM (SELECT n, concat_ws(',', count(*) OVER w, sum(n) OVER w, avg(n::float8) OVER w, min(n) FILTER (WHERE n % 3 = 0) OVER w, first_value(t) OVER w, cardinality(array_agg(n) OVER w), bool_or(n % 90 = 0) OVER w, length(string_agg('x', '') OVER w), rank() OVER w) AS v FROM ticks WINDOW w AS (PARTITION BY n % 2 ORDER BY t RANGE BETWEEN UNBOUNDED PRECEDING AND '7 months' PRECEDING)) framed
--> [('2f21e4d5f0f5e614f743f8418cb083a3',)]
SELECT md5(string_agg(v, ';' ORDER BY n)) FROM (SELECT n, concat_ws(',', count(*) OVER w, sum(n) OVER w, avg(n::float8) OVER w, min(n) FILTER (WHERE n % 3 = 0) OVER w, first_value(t) OVER w, cardinality(array_agg(n) OVER w), bool_or(n % 90 = 0) OVER w, length(string_agg('x', '') OVER w), rank() OVER w) AS v FROM ticks WINDOW w AS (PARTITION BY n % 2 ORDER BY t RANGE BETWEEN '1 day' PRECEDING AND '1 day' FOLLOWING EXCLUDE GROUP)) framed
--> [('535ec67034357e28a9ca8f0b1d763172',)]
SELECT md5(string_agg(v, ';' ORDER BY n)) FROM (SELECT n, concat_ws(',', count(*) OVER w, sum(n) OVER w, avg(n::float8) OVER w, min(n) FILTER (WHERE n % 3 = 0) OVER w, first_value(t) OVER w, cardinality(array_agg(n) OVER w), bool_or(n % 90 = 0) OVER w, length(string_agg('x', '') OVER w), rank() OVER w) AS v FROM ticks WINDOW w AS (PARTITION BY n % 2 ORDER BY t RANGE BETWEEN '24 hours' PRECEDING AND CURRENT ROW)) framed
--> [('112650b836e22735cb75416d286d7bb7',)]
SELECT md5(string_agg(v, ';' ORDER BY n)) FROM (SELECT n, concat_ws(',', count(*) OVER w, sum(n) OVER w, avg(n::float8) OVER w, min(n) FILTER (WHERE n % 3 = 0) OVER w, first_value(t) OVER w, cardinality(array_agg(n) OVER w), bool_or(n % 90 = 0) OVER w, length(string_agg('x', '') OVER w), rank() OVER w) AS v FROM ticks WINDOW w AS (PARTITION BY n % 2 ORDER BY t RANGE BETWEEN '-1 day' PRECEDING AND CURRENT ROW)) framed
--> ERROR
