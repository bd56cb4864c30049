CREATE TABLE r (dev TEXT, site TEXT, at TIMESTAMP, v DOUBLE PRECISION, n INT, tags TEXT[])
INSERT INTO r VALUES ('a', 'x', '2026-01-01 00:00', 1, 1, '{p,q}'), ('a', 'x', '2026-01-01 00:20', 2, 1, '{}'), ('a', 'y', '2026-01-01 00:50', 2, NULL, NULL), ('b', 'y', '2026-01-01 01:10', 4, 3, '{q}'), ('b', NULL, '2026-01-01 02:10', 9, 7, NULL), (NULL, 'y', NULL, NULL, 3, NULL)
--> INSERT 0 6
CREATE TABLE d (dev TEXT, lim INT)
INSERT INTO d VALUES ('a', 1), ('b', 5), ('c', 0), (NULL, NULL)
--> INSERT 0 4
-- LATERAL
SELECT d.dev, l.v FROM d, LATERAL (SELECT v FROM r WHERE r.dev = d.dev ORDER BY at DESC LIMIT 2) l ORDER BY 1, 2
--> [('a', 2.0), ('a', 2.0), ('b', 4.0), ('b', 9.0)]
SELECT d.dev, l.* FROM d LEFT JOIN LATERAL (SELECT v, 1 AS one FROM r WHERE r.dev = d.dev ORDER BY at LIMIT 1 OFFSET 2) l ON true ORDER BY 1
--> [('a', 2.0, 1), ('b', None, None), ('c', None, None), (None, None, None)]
SELECT d.dev, l.* FROM d CROSS JOIN LATERAL (SELECT count(*), max(v) FROM r WHERE r.dev = d.dev AND v > lim) l ORDER BY 1
--> [('a', 2, 2.0), ('b', 1, 9.0), ('c', 0, None), (None, 0, None)]
SELECT d.dev, l.v FROM d LEFT JOIN LATERAL (SELECT v FROM r WHERE v > lim) l ON l.v < 4 ORDER BY 1, 2
--> [('a', 2.0), ('a', 2.0), ('b', None), ('c', 1.0), ('c', 2.0), ('c', 2.0), (None, None)]
SELECT dev, twice, more FROM d, LATERAL (SELECT lim * 2 AS twice) a, LATERAL (SELECT twice + 1 AS more) b ORDER BY 1
--> [('a', 2, 3), ('b', 10, 11), ('c', 0, 1), (None, None, None)]
SELECT dev, twice FROM d LEFT JOIN LATERAL (SELECT lim * 2 AS twice) a ON twice > 2 ORDER BY 1
--> [('a', None), ('b', 10), ('c', None), (None, None)]
SELECT dev, x FROM d, LATERAL (VALUES (lim), (-lim)) l (x) ORDER BY 1, 2
--> [('a', -1), ('a', 1), ('b', -5), ('b', 5), ('c', 0), ('c', 0), (None, None), (None, None)]
SELECT dev, x FROM d, LATERAL (SELECT lim UNION ALL SELECT n FROM r WHERE r.dev = d.dev) l (x) ORDER BY 1, 2
--> [('a', 1), ('a', 1), ('a', 1), ('a', None), ('b', 3), ('b', 5), ('b', 7), ('c', 0), (None, None)]
SELECT d.dev, e.dev, l.c FROM d, d e JOIN LATERAL (SELECT count(*) AS c FROM r WHERE v BETWEEN d.lim AND e.lim) l ON l.c > 3 ORDER BY 1, 2
--> [('a', 'b', 4), ('c', 'b', 4)]
SELECT dev, (SELECT sum(c) FROM r, LATERAL (SELECT count(*) AS c FROM r s WHERE s.v > r.v + d.lim) l)::int FROM d ORDER BY 1
--> [('a', 7), ('b', 3), ('c', 9), (None, 0)]
SELECT v, tag FROM r LEFT JOIN LATERAL unnest(tags) tag ON true WHERE dev = 'a' ORDER BY at, tag
--> [(1.0, 'p'), (1.0, 'q'), (2.0, None), (2.0, None)]
SELECT count(*) FROM (SELECT random() AS x FROM r) s, LATERAL (SELECT count(*) FROM d WHERE lim > x) l
--> [(6,)]
SELECT d.dev, l.v FROM d JOIN LATERAL (SELECT v FROM r WHERE r.dev = d.dev LIMIT 9) l ON l.v IN (SELECT n FROM r) ORDER BY 1, 2
--> [('a', 1.0)]
SELECT v, lim, tag FROM r, d CROSS JOIN unnest(r.tags) tag WHERE lim = 5 ORDER BY 1, 3
--> [(1.0, 5, 'p'), (1.0, 5, 'q'), (4.0, 5, 'q')]
SELECT dev, l.* FROM d, LATERAL (SELECT count(*), count(s.v) FROM (SELECT * FROM r WHERE r.dev = d.dev) s FULL JOIN d e ON e.lim = s.n) l ORDER BY 1
--> [('a', 6, 3), ('b', 6, 2), ('c', 4, 0), (None, 4, 0)]
SELECT dev, (SELECT count(s.v) FROM r s RIGHT JOIN d e ON e.lim = s.n AND s.v > d.lim) FROM d ORDER BY 1
--> [('a', 1), ('b', 0), ('c', 2), (None, 0)]
SELECT * FROM LATERAL (SELECT 1) l
--> [(1,)]
SELECT * FROM d, (SELECT d.lim) l
--> ERROR
SELECT * FROM d RIGHT JOIN LATERAL (SELECT d.lim) l ON true
--> ERROR
-- Ordered sets
SELECT percentile_cont(0.3) WITHIN GROUP (ORDER BY v), percentile_cont(0.125) WITHIN GROUP (ORDER BY v DESC), percentile_disc(0.4) WITHIN GROUP (ORDER BY n DESC) FROM r
--> [(2.0, 6.5, 3)]
SELECT dev, percentile_cont(ARRAY[0, 0.25, NULL, 1]) WITHIN GROUP (ORDER BY v), percentile_disc(ARRAY[0, 0.5, 1]) WITHIN GROUP (ORDER BY site) FROM r GROUP BY 1 ORDER BY 1
--> [('a', [1.0, 1.5, None, 2.0], ['x', 'x', 'y']), ('b', [4.0, 5.25, None, 9.0], ['y', 'y', 'y']), (None, None, ['y', 'y', 'y'])]
SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY at), percentile_cont(0.5) WITHIN GROUP (ORDER BY at - '2026-01-01'::timestamp) FILTER (WHERE v > 1), percentile_disc(0.5) WITHIN GROUP (ORDER BY n::numeric(4, 1)) FROM r
--> [(datetime.datetime(2026, 1, 1, 0, 50), datetime.timedelta(seconds=3600), Decimal('3.0'))]
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY v), percentile_disc(ARRAY[0.5]) WITHIN GROUP (ORDER BY dev), mode() WITHIN GROUP (ORDER BY n) FROM r WHERE n > 9
--> [(None, None, None)]
SELECT percentile_cont(NULL::float8) WITHIN GROUP (ORDER BY v) FROM r
--> [(None,)]
SELECT q, percentile_disc(q) WITHIN GROUP (ORDER BY v) FROM r, (VALUES (0.2::float8), (0.8::float8)) f (q) GROUP BY q ORDER BY q
--> [(0.2, 1.0), (0.8, 4.0)]
SELECT mode() WITHIN GROUP (ORDER BY n), mode() WITHIN GROUP (ORDER BY n DESC), mode() WITHIN GROUP (ORDER BY site), mode() WITHIN GROUP (ORDER BY v > 2), mode() WITHIN GROUP (ORDER BY at - at) FROM r
--> [(1, 3, 'y', False, datetime.timedelta(0))]
SELECT percentile_cont(1.5) WITHIN GROUP (ORDER BY v) FROM r
--> ERROR
SELECT percentile_cont(v) WITHIN GROUP (ORDER BY v) FROM r
--> ERROR
SELECT percentile_cont(0.5) FROM r
--> ERROR
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY v, n) FROM r
--> ERROR
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY v) OVER () FROM r
--> ERROR
SELECT sum(v) WITHIN GROUP (ORDER BY v) FROM r
--> ERROR
-- Statistics of pairs
SELECT regr_count(v, n), regr_avgx(v, n), regr_avgy(v, n), regr_sxx(v, n)::real, regr_syy(v, n)::real, regr_sxy(v, n)::real FROM r
--> [(4, 3.0, 4.0, 24.0, 38.0, 30.0)]
SELECT dev, regr_slope(v, n)::real, regr_intercept(v, n)::real, regr_r2(v, n)::real, corr(v, n)::real, covar_pop(v, n)::real, covar_samp(v, n)::real FROM r GROUP BY 1 ORDER BY 1
--> [('a', None, None, None, None, 0.0, 0.0), ('b', 1.25, 0.25, 1.0, 1.0, 5.0, 10.0), (None, None, None, None, None, None, None)]
SELECT regr_slope(5, v), regr_r2(5, v), corr(5, v), regr_slope(v, 5), regr_count(v, n) FILTER (WHERE v > 1) FROM r
--> [(0.0, 1.0, None, None, 3)]
SELECT regr_slope(v, v + 1e9)::numeric(6, 5), corr(v, 1e9 - v)::numeric(6, 5) FROM r
--> [(Decimal('1.00000'), Decimal('-1.00000'))]
SELECT regr_slope(v, n) OVER (ORDER BY at ROWS 1 PRECEDING)::real FROM r ORDER BY at
--> [(None,), (None,), (None,), (None,), (1.25,), (None,)]
-- width_bucket
SELECT width_bucket(v, 1, 9, 4), width_bucket(v, 9, 2, 7), width_bucket(v, ARRAY[2, 4.5]::float8[]), width_bucket(dev, ARRAY['b']) FROM r ORDER BY at
--> [(1, 8, 0, 0), (1, 8, 1, 0), (1, 8, 1, 0), (2, 6, 1, 1), (5, 1, 2, 1), (None, None, None, None)]
SELECT width_bucket(0.3::numeric, 0::numeric, 0.9::numeric, 3), width_bucket('Infinity'::float8, 0, 1, 3)
--> [(2, 4)]
SELECT width_bucket(v, 1, 1, 4) FROM r
--> ERROR
SELECT width_bucket(v, 1, 2, 0) FROM r
--> ERROR
SELECT width_bucket(v, 1, 'NaN'::float8, 2) FROM r
--> ERROR
-- Grouping sets
SELECT dev, site, grouping(dev, site), count(*), sum(v) FROM r GROUP BY ROLLUP (dev, site) ORDER BY 3, 1, 2
--> [('a', 'x', 0, 2, 3.0), ('a', 'y', 0, 1, 2.0), ('b', 'y', 0, 1, 4.0), ('b', None, 0, 1, 9.0), (None, 'y', 0, 1, None), ('a', None, 1, 3, 5.0), ('b', None, 1, 2, 13.0), (None, None, 1, 1, None), (None, None, 3, 6, 18.0)]
SELECT dev, site, count(DISTINCT n) FROM r GROUP BY CUBE (1, 2) HAVING grouping(dev) = 1 ORDER BY grouping(site), 2
--> [(None, 'x', 1), (None, 'y', 1), (None, None, 1), (None, None, 3)]
SELECT dev, n, avg(v) FROM r GROUP BY dev, GROUPING SETS ((), n, ()) HAVING dev = 'b' ORDER BY 2
--> [('b', 3, 4.0), ('b', 7, 9.0), ('b', None, 6.5), ('b', None, 6.5)]
SELECT dev, count(*) FROM r GROUP BY DISTINCT ROLLUP (dev), ROLLUP (dev) ORDER BY 1, 2
--> [('a', 3), ('b', 2), (None, 1), (None, 6)]
SELECT dev, count(*), max(v), grouping(dev) FROM r WHERE n > 9 GROUP BY ROLLUP (dev)
--> [(None, 0, None, 1)]
SELECT count(*) FROM r GROUP BY GROUPING SETS ((), ())
--> [(6,), (6,)]
SELECT count(*) FROM r GROUP BY ()
--> [(6,)]
SELECT dev, site, grouping(site) FROM r GROUP BY (dev, site) ORDER BY 1, 2
--> [('a', 'x', 0), ('a', 'y', 0), ('b', 'y', 0), ('b', None, 0), (None, 'y', 0)]
SELECT upper(dev), count(dev), rank() OVER (ORDER BY count(*)) FROM r GROUP BY ROLLUP (upper(dev)) ORDER BY 3
--> [(None, 0, 1), ('B', 2, 2), ('A', 3, 3), (None, 5, 4)]
SELECT dev, (SELECT lim FROM d WHERE d.dev = r.dev) FROM r GROUP BY ROLLUP (dev) ORDER BY 1
--> [('a', 1), ('b', 5), (None, None), (None, None)]
SELECT * FROM (SELECT dev, count(*) FROM r GROUP BY ROLLUP (dev)) s WHERE dev IS NULL ORDER BY 2
--> [(None, 1), (None, 6)]
SELECT dev, (SELECT max(c) FROM (SELECT count(*) AS c FROM r WHERE r.dev = d.dev GROUP BY ROLLUP (site)) s) FROM d ORDER BY 1
--> [('a', 3), ('b', 2), ('c', 0), (None, 0)]
SELECT grouping(site) FROM r GROUP BY ROLLUP (dev)
--> ERROR
SELECT site FROM r GROUP BY ROLLUP (dev)
--> ERROR
SELECT count(*) FROM r GROUP BY CUBE (n, n, n, n, n, n, n), CUBE (n, n, n, n, n, n)
--> ERROR
-- Rows in subqueries
SELECT v FROM r WHERE (dev, at) IN (SELECT dev, max(at) FROM r GROUP BY dev) ORDER BY 1
--> [(2.0,), (9.0,)]
SELECT dev, n, (dev, n) IN (SELECT dev, lim FROM d WHERE lim > 0), (dev, n) NOT IN (SELECT dev, lim FROM d), (dev, n) IN (SELECT dev, lim FROM d WHERE false) FROM r ORDER BY at
--> [('a', 1, True, False, False), ('a', 1, True, False, False), ('a', None, None, None, False), ('b', 3, False, None, False), ('b', 7, False, None, False), (None, 3, False, None, False)]
SELECT v FROM r WHERE (dev, v) NOT IN (SELECT dev, lim FROM d WHERE dev IS NOT NULL) ORDER BY 1
--> [(2.0,), (2.0,), (4.0,), (9.0,)]
SELECT v FROM r WHERE (dev, v) <> ALL (VALUES ('a', NULL), ('b', 4)) ORDER BY 1
--> [(9.0,)]
SELECT dev FROM r GROUP BY dev HAVING (dev, min(v)) = ANY (SELECT dev, lim FROM d)
--> [('a',)]
SELECT (1, NULL) IN (SELECT lim, dev FROM d WHERE lim < 9), (2, NULL) IN (SELECT lim, dev FROM d WHERE lim < 9)
--> [(None, False)]
SELECT dev, (dev, 1) IN (SELECT dev, n FROM r WHERE v >= lim) FROM d ORDER BY 1
--> [('a', True), ('b', False), ('c', False), (None, False)]
SELECT 1 FROM r WHERE (dev, v) IN (SELECT dev, lim, 1 FROM d)
--> ERROR
-- RANGE frames
SELECT sum(v) OVER (ORDER BY at RANGE BETWEEN '30 minutes' PRECEDING AND INTERVAL '1 hour' FOLLOWING) FROM r ORDER BY at
--> [(5.0,), (9.0,), (8.0,), (15.0,), (9.0,), (None,)]
SELECT sum(v) OVER (ORDER BY at RANGE INTERVAL '-1 hour' PRECEDING) FROM r
--> ERROR
-- INTERSECT ALL and EXCEPT ALL
SELECT dev FROM r INTERSECT ALL SELECT dev FROM r WHERE v IS DISTINCT FROM 1 INTERSECT ALL SELECT dev FROM r WHERE n IS DISTINCT FROM 7 ORDER BY 1
--> [('a',), ('a',), ('b',), (None,)]
SELECT dev FROM r EXCEPT ALL SELECT dev FROM d EXCEPT ALL SELECT 'b' ORDER BY 1
--> [('a',), ('a',)]
SELECT v FROM r EXCEPT ALL SELECT n FROM r ORDER BY 1
--> [(2.0,), (2.0,), (4.0,), (9.0,)]
SELECT count(*) FROM (SELECT dev, site FROM r EXCEPT ALL SELECT 'a', 'x') s
--> [(5,)]
-- TABLESAMPLE
SELECT (SELECT count(*) FROM r TABLESAMPLE SYSTEM (100)), (SELECT count(*) FROM r s TABLESAMPLE BERNOULLI (0)), (SELECT count(*) FROM r TABLESAMPLE BERNOULLI (100) REPEATABLE (1))
--> [(6, 0, 6)]
SELECT * FROM r TABLESAMPLE BERNOULLI (101)
--> ERROR
SELECT * FROM r TABLESAMPLE BERNOULLI (NULL)
--> ERROR
SELECT * FROM r TABLESAMPLE BERNOULLI (1) REPEATABLE (NULL)
--> ERROR
SELECT * FROM r TABLESAMPLE nosuch (1)
--> ERROR
-- Views
CREATE VIEW newest AS SELECT d.dev, percentile_disc(0.5) WITHIN GROUP (ORDER BY v) FROM d, LATERAL (SELECT v FROM r WHERE r.dev = d.dev ORDER BY at DESC LIMIT 1) l GROUP BY ROLLUP (d.dev)
SELECT * FROM newest ORDER BY 1
--> [('a', 2.0), ('b', 9.0), (None, 2.0)]
SELECT * FROM newest TABLESAMPLE SYSTEM (1)
--> ERROR
