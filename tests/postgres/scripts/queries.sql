CREATE TABLE r (sensor TEXT, at INT, value INT, tags TEXT[])
INSERT INTO r VALUES ('a', 1, 10, '{x,y}'), ('a', 2, 5, '{}'), ('b', 1, 7, NULL), (NULL, 3, 1, '{y,NULL}'), (NULL, 4, NULL, '{z}')
--> INSERT 0 5
SELECT DISTINCT ON (sensor) sensor, value FROM r ORDER BY sensor, at DESC
--> [('a', 5), ('b', 7), (None, None)]
SELECT DISTINCT ON (1) at % 2 AS odd, value FROM r ORDER BY odd DESC, value LIMIT 1
--> [(1, 1)]
SELECT DISTINCT ON (sensor) at, count(*) OVER () FROM r ORDER BY sensor, at
--> [(1, 5), (1, 5), (3, 5)]
SELECT DISTINCT ON (count(*)) count(*), sensor FROM r GROUP BY sensor ORDER BY count(*), sensor
--> [(1, 'b'), (2, 'a')]
SELECT * FROM (SELECT DISTINCT ON (sensor) sensor, value FROM r ORDER BY sensor, at DESC) x WHERE value > 6
--> [('b', 7)]
SELECT count(*) FROM (SELECT DISTINCT ON (sensor) * FROM r) x
--> [(3,)]
SELECT DISTINCT ON (sensor) value FROM r ORDER BY at
--> ERROR
SELECT tag, count(*) FROM r, unnest(tags) AS tag GROUP BY 1 ORDER BY 1
--> [('x', 1), ('y', 2), ('z', 1), (None, 1)]
SELECT at, u.* FROM r JOIN LATERAL unnest(r.tags) WITH ORDINALITY u ON true ORDER BY 1, 3
--> [(1, 'x', 1), (1, 'y', 2), (3, 'y', 1), (3, None, 2), (4, 'z', 1)]
SELECT sum(n) FROM r, generate_series(1, r.at) n, r AS other WHERE other.at = n
--> [(26,)]
SELECT (sensor, at) > ('a', 1), (sensor, at) <= ('a', 2), (sensor, at) = ('b', 1), (sensor, at) <> ('a', 3) FROM r ORDER BY value
--> [(None, None, False, None), (True, True, False, True), (True, False, True, True), (False, True, False, True), (None, None, False, True)]
SELECT (1, 2) = (1, 2, 3)
--> ERROR
SELECT ARRAY(SELECT t FROM unnest(tags) WITH ORDINALITY u(t, n) ORDER BY n DESC) FROM r ORDER BY value
--> [([None, 'y'],), ([],), ([],), (['y', 'x'],), (['z'],)]
SELECT u.* FROM r, unnest(tags, ARRAY[at]) WITH ORDINALITY u(a, b, n) ORDER BY value, n
--> [('y', 3, 1), (None, None, 2), (None, 2, 1), (None, 1, 1), ('x', 1, 1), ('y', None, 2), ('z', 4, 1)]
