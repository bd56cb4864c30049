-- cratepy runs this script with compatibility = postgres.
CREATE TABLE m (id INT PRIMARY KEY, n INT, b BIGINT, f FLOAT, r REAL, d NUMERIC(8, 2), s TEXT, ok BOOLEAN, at TIMESTAMP, z TIMESTAMPTZ, day DATE, pause INTERVAL)
INSERT INTO m VALUES (1, 2.5, 9223372036854775807, 0.1234567891, 0.5, 2.5, 'foobar', true, '2024-01-07 01:02:03.123789', '2024-01-07 13:00Z', '20240107', '36 hours'), (2, -2.5, 9223372036854775807, 2.5, 1.5, -0.25, 'a b', false, '2023-01-15', '2024-06-01 00:00:00.5Z', '2024-01-01', '1 day')
--> INSERT 0 2
INSERT INTO m (id, n, f, s) SELECT 3, 3.5::float, -2.5, 1 = 1
--> INSERT 0 1
SELECT id, n, f, s, at, day FROM m ORDER BY id
--> [(1, 3, 0.1234567891, 'foobar', datetime.datetime(2024, 1, 7, 1, 2, 3, 123789), datetime.date(2024, 1, 7)), (2, -3, 2.5, 'a b', datetime.datetime(2023, 1, 15, 0, 0), datetime.date(2024, 1, 1)), (3, 4, -2.5, 'true', None, None)]
-- Numbers
SELECT 0.1 + 0.2, 0.1 + 0.2 = 0.3, 1 / 3.0, 100000 / 0.7, 1e3, -0.0, 0.1234567891::float, 1e-7 / 3
--> [(Decimal('0.3'), True, Decimal('0.33333333333333333333'), Decimal('142857.142857142857'), Decimal('1000'), Decimal('0'), 0.1234567891, Decimal('0.000000033333333333333333'))]
SELECT 2.7::int, (-2.5)::int, 2.5::float::int, 3.5::real::bigint, round(-2.5), round(2.5::float), floor(5.5) / 2, floor(5) / 2
--> [(3, -3, 2, 4, Decimal('-3'), 2.0, Decimal('2.5'), 2.5)]
SELECT f::int, d::int, round(f), floor(f), ceil(f), trunc(f), round(d), n::boolean FROM m ORDER BY id
--> [(0, 3, 0.0, 0.0, 1.0, 0.0, Decimal('3'), True), (2, 0, 2.0, 2.0, 3.0, 2.0, Decimal('0'), True), (-2, None, -2.0, -3.0, -2.0, -2.0, None, True)]
SELECT f * 0.5, f + d, r + 1, r / r, d / 3, n * 1.5, coalesce(f, 0.5), CASE WHEN ok THEN d ELSE f END, sin(0.0) FROM m ORDER BY id
--> [(0.06172839455, 2.6234567891, 1.5, 1.0, Decimal('0.83333333333333333333'), Decimal('4.5'), 0.1234567891, 2.5, 0.0), (1.25, 2.25, 2.5, 1.0, Decimal('-0.08333333333333333333'), Decimal('-4.5'), 2.5, 2.5, 0.0), (-1.25, None, None, None, None, Decimal('6'), -2.5, -2.5, 0.0)]
SELECT id, lag(f, 1, 0.5) OVER (ORDER BY id), f = ANY (ARRAY[2.5, 1.5]), f IN (2.5, 1), f > (SELECT min(d) FROM m) FROM m ORDER BY id
--> [(1, 0.5, False, False, True), (2, 0.1234567891, True, True, True), (3, 2.5, False, False, False)]
SELECT f FROM m UNION SELECT 2.5 ORDER BY 1
--> [(-2.5,), (0.1234567891,), (2.5,)]
SELECT 'NaN'::float * 0.5, floor('Infinity'::float), 'NaN'::float / 0, NULL::float / 0
--> [(nan, inf, nan, None)]
SELECT f / (n - n) FROM m
--> ERROR
SELECT 1.0 / 0
--> ERROR
SELECT log(2, 8), log(10, 1000), log(100)
--> [(Decimal('3'), Decimal('3'), 2.0)]
SELECT sum(b), sum(b) / 4, avg(b), avg(n), avg(d), round(avg(id) FILTER (WHERE id > 1)), avg(DISTINCT b), variance(f::int)::float, var_pop(id)::numeric(4, 3) FROM m
--> [(Decimal('18446744073709551614'), Decimal('4611686018427387904'), Decimal('9223372036854775807'), Decimal('1.3333333333333333'), Decimal('1.125'), Decimal('3'), Decimal('9223372036854775807'), 4.0, Decimal('0.667'))]
SELECT id, avg(n) OVER w, sum(b) OVER w, array_agg(id) FILTER (WHERE id > 1) OVER w FROM m WINDOW w AS (ORDER BY id) ORDER BY id
--> [(1, Decimal('3'), Decimal('9223372036854775807'), None), (2, Decimal('0'), Decimal('18446744073709551614'), [2]), (3, Decimal('1.3333333333333333'), Decimal('18446744073709551614'), [2, 3])]
SELECT array_agg(id), sum(b), avg(n) FROM m WHERE id > 3
--> [(None, None, None)]
SELECT 1 FROM m WHERE false GROUP BY ()
--> [(1,)]
SELECT 1 FROM m WHERE false HAVING true
--> [(1,)]
SELECT 1 FROM m HAVING true
--> [(1,)]
SELECT 1e7::float, 1e15::float, 1e-5::float, 0.0001::float, 1::float, -0.0::float, 1e6::real, 0.1::real -- as sent
--> ['10000000', '1e+15', '1e-05', '0.0001', '1', '-0', '1e+06', '0.1']
SELECT 1e7::float::text, 1e15::float::text, f::text, (f * 4)::text, r::text || ok, concat(ok, f), 'x' || n::float FROM m ORDER BY id
--> [('10000000', '1e+15', '0.1234567891', '0.4938271564', '0.5true', 't0.1234567891', 'x3'), ('10000000', '1e+15', '2.5', '10', '1.5false', 'f2.5', 'x-3'), ('10000000', '1e+15', '-2.5', '-10', None, '-2.5', 'x4')]
-- Strings
SELECT s ~ 'oba', s ~* 'OBA', s !~ '^a', s ~ '\ybar', s ~ '\mb\M', s ~ s, s ~ '[[:space:]$]', s ~ '(?i)FOO' FROM m ORDER BY id
--> [(True, True, True, False, False, True, False, True), (False, False, False, False, True, True, True, False), (False, False, True, False, False, True, False, False)]
SELECT E'a\n' ~ 'a$', E'a\nb' ~ 'a.b', E'a\nb' ~* 'A.B', E'a\nb' ~ '(?n)a$', 'aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa' ~ '(a*)*b', NULL ~ 'a'
--> [(False, True, True, True, False, None)]
SELECT regexp_replace(s, '(o)(b)', '[\2\11]'), regexp_replace(s, '\b', '-', 'g'), regexp_replace(s, '[AO]', '$\&\\', 'gi'), regexp_count(s, '\y') FROM m ORDER BY id
--> [('fo[bo1]ar', 'foobar', 'f$o\\$o\\b$a\\r', 2), ('a b', 'a b', '$a\\ b', 4), ('true', 'true', 'true', 2)]
SELECT regexp_matches(E'a\nb', '^(.)$', 'gn'), substring('foobar' FROM '\yf(o+)')
--> [(['a'], 'oo'), (['b'], 'oo')]
SELECT * FROM regexp_matches('a b', '\y\w', 'g')
--> [(['a'],), (['b'],)]
SELECT substr('hello', 0, 3), substr('hello', -5, 3), substring('hello' FROM -1), substr(s, n, 4), true::text FROM m ORDER BY id
--> [('he', '', 'hello', 'obar', 'true'), ('he', '', 'hello', '', 'true'), ('he', '', 'hello', 'e', 'true')]
SELECT substr(s, 0, -1) FROM m
--> ERROR
SELECT regexp_match(s, '\y(.)(x)?'), regexp_match(s, 'O+', 'i'), decode('YWI=', 'base64'), format('%s|%s', NULL::text, ok) FROM m ORDER BY id
--> [(['f', None], ['oo'], b'ab', '|t'), (['a', None], None, b'ab', '|f'), (['t', None], None, b'ab', '|')]
SELECT jsonb_build_object('a', 1.5, 'd', d, 'day', day, 's', s), json_build_object('n', NULL) ->> 'n', jsonb_build_object('a', 1) || '{"b": 2}' FROM m ORDER BY id
--> [({'a': 1.5, 'd': 2.5, 's': 'foobar', 'day': '2024-01-07'}, None, {'a': 1, 'b': 2}), ({'a': 1.5, 'd': -0.25, 's': 'a b', 'day': '2024-01-01'}, None, {'a': 1, 'b': 2}), ({'a': 1.5, 'd': None, 's': 'true', 'day': None}, None, {'a': 1, 'b': 2})]
SELECT a || a, a || ARRAY[1], a || NULL::int, 0 || a FROM (SELECT CASE WHEN id = 1 THEN ARRAY[n] END AS a, id FROM m WHERE id < 3) t ORDER BY id
--> [([3, 3], [3, 1], [3, None], [0, 3]), (None, [1], [None], [0])]
-- Dates and times
SELECT date(at), date(z), date('2024-01-07') FROM m ORDER BY id
--> [(datetime.date(2024, 1, 7), datetime.date(2024, 1, 7), datetime.date(2024, 1, 7)), (datetime.date(2023, 1, 15), datetime.date(2024, 6, 1), datetime.date(2024, 1, 7)), (None, None, datetime.date(2024, 1, 7))]
SELECT extract(dow FROM day)::int, date_part('dow', at), date_part('second', at), date_part('century', day), extract(year FROM day) / 1000 > 2 FROM m ORDER BY id
--> [(0, 0.0, 3.123789, 21.0, True), (1, 0.0, 0.0, 21.0, True), (None, None, None, None, None)]
SELECT date_part('century', date '2000-12-31'), date_part('second', time '01:02:03.25'), date_part('second', interval '61.5 seconds'), date_part('day', pause) FROM m ORDER BY id
--> [(20.0, 3.25, 1.5, 0.0), (20.0, 3.25, 1.5, 1.0), (20.0, 3.25, 1.5, None)]
SELECT day - date '2023-12-25', day - '2024-01-02', day - 1, '20240107'::date, to_char(at, 'YYYYMMDD')::date FROM m ORDER BY id
--> [(13, 5, datetime.date(2024, 1, 6), datetime.date(2024, 1, 7), datetime.date(2024, 1, 7)), (7, -1, datetime.date(2023, 12, 31), datetime.date(2024, 1, 7), datetime.date(2023, 1, 15)), (None, None, None, datetime.date(2024, 1, 7), None)]
SELECT age(timestamp '2024-03-01', timestamp '2023-01-15'), age(timestamp '2023-01-31 12:00', timestamp '2024-03-01'), pause, pause + pause, pause * 2, interval '1.5 seconds', interval '0' FROM m WHERE id = 1 -- as sent
--> ['1 year 1 mon 17 days', '-1 years -1 mons -12:00:00', '36:00:00', '72:00:00', '72:00:00', '00:00:01.5', '00:00:00']
SELECT z, z::timestamptz(3), at, z AT TIME ZONE '+02:00', z AT TIME ZONE 'UTC-3', z AT TIME ZONE INTERVAL '+02:00', date_trunc('day', at), coalesce(at, z) FROM m WHERE id = 2 -- as sent
--> ['2024-06-01 00:00:00.5+00', '2024-06-01 00:00:00.5+00', '2023-01-15 00:00:00', '2024-05-31 22:00:00.5', '2024-06-01 03:00:00.5', '2024-06-01 02:00:00.5', '2023-01-15 00:00:00', '2023-01-15 00:00:00+00']
SELECT z::text, at::text, pause::text, '36 hours'::interval::text FROM m ORDER BY id
--> [('2024-01-07 13:00:00+00', '2024-01-07 01:02:03.123789', '36:00:00', '36:00:00'), ('2024-06-01 00:00:00.5+00', '2023-01-15 00:00:00', '1 day', '36:00:00'), (None, None, None, '36:00:00')]
SELECT 'today'::date = current_date, 'tomorrow'::date - 'yesterday'::date, ' NOW '::timestamptz = now(), timestamp 'today' = current_date, count(*) FROM m WHERE at < 'yesterday'
--> [(True, 2, True, True, 2)]
INSERT INTO m (id, day) VALUES (4, 'tomorrow'), (5, '2024-01-01')
--> INSERT 0 2
SELECT id FROM m WHERE day > current_date
--> [(4,)]
-- Names and types of columns
SELECT 1, 'a'::text, n::bigint, s, s::varchar(3), 1::float, 1.5, CASE WHEN ok THEN 1 END, CASE WHEN ok THEN 1 ELSE n END, ARRAY[s], (ARRAY[s])[1], EXISTS (SELECT 1), (SELECT max(n) FROM m), s || s, day - day FROM m -- as described
--> [('?column?', 23), ('text', 25), ('n', 20), ('s', 25), ('s', 1043), ('float8', 701), ('?column?', 1700), ('case', 23), ('n', 23), ('array', 1009), ('array', 25), ('exists', 16), ('max', 23), ('?column?', 25), ('?column?', 23)]
SELECT * FROM (SELECT 1, 2, n::text FROM m WHERE id = 1) q, (VALUES (1)) v WHERE column1 = 1 AND n = '3'
--> [(1, 2, '3', 1)]
SELECT pg_typeof(ARRAY[1])::text, pg_typeof(s)::text, pg_typeof(1.5)::text, pg_typeof(f)::text FROM m WHERE id = 1
--> [('integer[]', 'text', 'numeric', 'double precision')]
-- Stored SQL
CREATE TABLE k (id INT PRIMARY KEY, s TEXT CHECK (s ~ 'b'), n INT DEFAULT 2.5, f FLOAT, whole INT GENERATED ALWAYS AS (f) STORED)
INSERT INTO k (id, s, f) VALUES (1, 'abc', 1.5)
--> INSERT 0 1
INSERT INTO k (id, s) VALUES (2, 'xyz')
--> ERROR
CREATE VIEW v AS SELECT id, s ~ 'c' AS found, n / 2.0 AS half, whole FROM k
SELECT * FROM v
--> [(1, True, Decimal('1.5'), 2)]
SELECT column_name::text, data_type::text, udt_schema::text, udt_name::text FROM information_schema.columns WHERE table_name = 'm' AND table_schema = 'scripted' ORDER BY ordinal_position
--> [('id', 'integer', 'pg_catalog', 'int4'), ('n', 'integer', 'pg_catalog', 'int4'), ('b', 'bigint', 'pg_catalog', 'int8'), ('f', 'double precision', 'pg_catalog', 'float8'), ('r', 'real', 'pg_catalog', 'float4'), ('d', 'numeric', 'pg_catalog', 'numeric'), ('s', 'text', 'pg_catalog', 'text'), ('ok', 'boolean', 'pg_catalog', 'bool'), ('at', 'timestamp without time zone', 'pg_catalog', 'timestamp'), ('z', 'timestamp with time zone', 'pg_catalog', 'timestamptz'), ('day', 'date', 'pg_catalog', 'date'), ('pause', 'interval', 'pg_catalog', 'interval')]
SELECT format_type(atttypid, NULL), column_default::text FROM pg_attribute, information_schema.columns WHERE attrelid = 'k'::regclass AND attname IN ('s', 'n') AND table_name = 'k' AND table_schema = 'scripted' AND column_name = attname::text ORDER BY attnum
--> [('text', None), ('integer', '2.5')]

-- Times are compared with all their digits, and rounded to a declared precision.
CREATE TABLE digits (id int PRIMARY KEY, s timestamp(0), ds timestamptz(1), cs timestamp(2), ms timestamptz(3), t4 timestamp(4), us timestamp, gap interval, said text)
INSERT INTO digits VALUES (1, '2026-01-01 00:00:00.123456', '2026-01-01 00:00:00.123456', '2026-01-01 00:00:00.123456', '2026-01-01 00:00:00.123456', '2026-01-01 00:00:00.123456', '2026-01-01 00:00:00.123456', '250 microseconds', '2026-01-01 00:00:00.123456')
--> INSERT 0 1
INSERT INTO digits VALUES (2, '2026-01-01 23:59:59.9996'::timestamp, '2026-01-01 23:59:59.9996'::timestamp, '2026-01-01 23:59:59.9996'::timestamp, '2026-01-01 23:59:59.9996'::timestamp, '2026-01-01 23:59:59.9996'::timestamp, '2026-01-01 23:59:59.9996'::timestamp, '250 microseconds', '2026-01-01 23:59:59.9996')
--> INSERT 0 1
INSERT INTO digits SELECT 3, '1969-12-31 23:59:59.5', '1969-12-31 23:59:59.5', '1969-12-31 23:59:59.5', '1969-12-31 23:59:59.5', '1969-12-31 23:59:59.5', '1969-12-31 23:59:59.5', '250 microseconds', '1969-12-31 23:59:59.5'
--> INSERT 0 1
INSERT INTO digits (id, s, ms) VALUES (4, '1999-12-31 23:59:59.5', '1999-12-31 23:59:59.1235'), (5, '2026-01-01 00:00:00.5', '2026-01-01 00:00:00.1235')
--> INSERT 0 2
INSERT INTO digits (id, s, ds, cs, ms) SELECT id + 10, us, us, us, us FROM digits WHERE id < 3
--> INSERT 0 2
SELECT id, s::text, ds::text, cs::text, ms::text, t4::text, us::text FROM digits ORDER BY id
--> [(1, '2026-01-01 00:00:00', '2026-01-01 00:00:00.1+00', '2026-01-01 00:00:00.12', '2026-01-01 00:00:00.123+00', '2026-01-01 00:00:00.1235', '2026-01-01 00:00:00.123456'), (2, '2026-01-02 00:00:00', '2026-01-02 00:00:00+00', '2026-01-02 00:00:00', '2026-01-02 00:00:00+00', '2026-01-01 23:59:59.9996', '2026-01-01 23:59:59.9996'), (3, '1969-12-31 23:59:59', '1969-12-31 23:59:59.5+00', '1969-12-31 23:59:59.5', '1969-12-31 23:59:59.5+00', '1969-12-31 23:59:59.5', '1969-12-31 23:59:59.5'), (4, '1999-12-31 23:59:59', None, None, '1999-12-31 23:59:59.123+00', None, None), (5, '2026-01-01 00:00:01', None, None, '2026-01-01 00:00:00.124+00', None, None), (11, '2026-01-01 00:00:00', '2026-01-01 00:00:00.1+00', '2026-01-01 00:00:00.12', '2026-01-01 00:00:00.123+00', None, None), (12, '2026-01-02 00:00:00', '2026-01-02 00:00:00+00', '2026-01-02 00:00:00', '2026-01-02 00:00:00+00', None, None)]
SELECT s, ds, cs, ms FROM digits WHERE id = 2
--> [(datetime.datetime(2026, 1, 2, 0, 0), datetime.datetime(2026, 1, 2, 0, 0, tzinfo=datetime.timezone.utc), datetime.datetime(2026, 1, 2, 0, 0), datetime.datetime(2026, 1, 2, 0, 0, tzinfo=datetime.timezone.utc))]
SELECT column_name, datetime_precision FROM information_schema.columns WHERE table_name = 'digits' AND data_type LIKE 'timestamp%' ORDER BY 1
--> [('cs', 2), ('ds', 1), ('ms', 3), ('s', 0), ('t4', 4), ('us', 6)]
SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'digits'::regclass AND attname IN ('s', 'ds') ORDER BY attnum
--> [('timestamp(0) without time zone',), ('timestamp(1) with time zone',)]
SELECT us::timestamp(0)::text, us::timestamptz(1)::text, us::timestamp(2)::text, us::timestamp(3)::text, ms::timestamptz(0)::text FROM digits ORDER BY id
--> [('2026-01-01 00:00:00', '2026-01-01 00:00:00.1+00', '2026-01-01 00:00:00.12', '2026-01-01 00:00:00.123', '2026-01-01 00:00:00+00'), ('2026-01-02 00:00:00', '2026-01-02 00:00:00+00', '2026-01-02 00:00:00', '2026-01-02 00:00:00', '2026-01-02 00:00:00+00'), ('1969-12-31 23:59:59', '1969-12-31 23:59:59.5+00', '1969-12-31 23:59:59.5', '1969-12-31 23:59:59.5', '1969-12-31 23:59:59+00'), (None, None, None, None, '1999-12-31 23:59:59+00'), (None, None, None, None, '2026-01-01 00:00:00+00'), (None, None, None, None, '2026-01-01 00:00:00+00'), (None, None, None, None, '2026-01-02 00:00:00+00')]
SELECT said::timestamp(0)::text, said::timestamptz(3)::text FROM digits WHERE said IS NOT NULL ORDER BY id
--> [('2026-01-01 00:00:00', '2026-01-01 00:00:00.123+00'), ('2026-01-02 00:00:00', '2026-01-02 00:00:00+00'), ('1969-12-31 23:59:59', '1969-12-31 23:59:59.5+00')]
SELECT '2026-01-01 00:00:00.6'::timestamp(0)::text, '2026-01-01 00:00:00.1236'::timestamp(3)::text, '2026-01-01 00:00:00.0004999'::timestamp(3)::text
--> [('2026-01-01 00:00:01', '2026-01-01 00:00:00.124', '2026-01-01 00:00:00.001')]
SELECT '{"2026-01-01 00:00:00.6"}'::timestamp(0)[], '{"2026-01-01 00:00:00.1236"}'::timestamp(3)[]
--> [([datetime.datetime(2026, 1, 1, 0, 0, 1)], [datetime.datetime(2026, 1, 1, 0, 0, 0, 124000)])]
SELECT '2026-01-01 00:00:00.1236'::timestamp(3) = '2026-01-01 00:00:00.124'::timestamp
--> [(True,)]
SELECT id FROM digits WHERE us::timestamp(0) = '2026-01-01' ORDER BY id
--> [(1,)]
SELECT id FROM digits WHERE ms::timestamptz(0) <= '2026-01-01' ORDER BY id
--> [(1,), (3,), (4,), (5,), (11,)]
SELECT id FROM digits WHERE us::timestamp(3) = '2026-01-02' ORDER BY id
--> [(2,)]
SELECT id, ms = '2026-01-01 00:00:00.123456', ms <> '2026-01-01 00:00:00.123456', ms < '2026-01-01 00:00:00.123456', ms <= '2026-01-01 00:00:00.123456', ms > '2026-01-01 00:00:00.123456', ms >= '2026-01-01 00:00:00.123456', '2026-01-01 00:00:00.123456' > ms, '2026-01-01 00:00:00.123456' <= ms FROM digits ORDER BY id
--> [(1, False, True, True, True, False, False, True, False), (2, False, True, False, False, True, True, False, True), (3, False, True, True, True, False, False, True, False), (4, False, True, True, True, False, False, True, False), (5, False, True, False, False, True, True, False, True), (11, False, True, True, True, False, False, True, False), (12, False, True, False, False, True, True, False, True)]
SELECT id, ms < '1969-12-31 23:59:59.500001', ms >= '1969-12-31 23:59:59.499999', ms > '1969-12-31 23:59:59.499999' FROM digits ORDER BY id
--> [(1, False, True, True), (2, False, True, True), (3, True, True, True), (4, False, True, True), (5, False, True, True), (11, False, True, True), (12, False, True, True)]
SELECT id, s = '2026-01-01 00:00:00.123456', s >= '2026-01-01 00:00:00.123456', t4 = '2026-01-01 00:00:00.123456', t4 > '2026-01-01 00:00:00.123456', ms >= '2026-01-01 00:00:00.123456'::timestamp, ms < '2026-01-01 00:00:00.123'::timestamp, ms = '2026-01-01 00:00:00.123'::timestamp FROM digits ORDER BY id
--> [(1, False, False, False, True, False, False, True), (2, False, True, False, True, True, False, False), (3, False, False, False, False, False, True, False), (4, False, False, None, None, False, True, False), (5, False, True, None, None, True, False, False), (11, False, False, None, None, False, False, True), (12, False, True, None, None, True, False, False)]
SELECT id, ms IN ('2026-01-01 00:00:00.123456', '2026-01-02'), ms NOT IN ('2026-01-01 00:00:00.123456'), ms = ANY('{"2026-01-01 00:00:00.123456"}'), ms >= ALL(ARRAY['2026-01-01 00:00:00.123456'::timestamp]) FROM digits ORDER BY id
--> [(1, False, True, False, False), (2, True, True, False, True), (3, False, True, False, False), (4, False, True, False, False), (5, False, True, False, True), (11, False, True, False, False), (12, True, True, False, True)]
SELECT id, ms BETWEEN '2026-01-01 00:00:00.123456' AND '2026-01-02', ms BETWEEN SYMMETRIC '2026-01-01 00:00:00.123456' AND '2026-01-01 00:00:00.123', ms IS DISTINCT FROM '2026-01-01 00:00:00.123456', (ms, id) >= ('2026-01-01 00:00:00.123456', 0) FROM digits ORDER BY id
--> [(1, False, True, True, False), (2, True, False, True, True), (3, False, False, True, False), (4, False, False, True, False), (5, True, False, True, True), (11, False, True, True, False), (12, True, False, True, True)]
SELECT '2026-01-01 00:00:00.123456' IN (SELECT ms FROM digits), '2026-01-01 00:00:00.123' IN (SELECT ms FROM digits)
--> [(False, True)]
SELECT a.id, b.id FROM digits a JOIN digits b ON a.ms = b.us OR a.s = b.ms ORDER BY 1, 2
--> [(2, 2), (2, 12), (3, 3), (12, 2), (12, 12)]
SELECT a.id, b.id FROM digits a JOIN digits b ON a.s = b.ms ORDER BY 1, 2
--> [(2, 2), (2, 12), (12, 2), (12, 12)]
SELECT greatest(ms, '2026-01-01 00:00:00.123456')::text, nullif(ms, '2026-01-01 00:00:00.123456')::text, CASE ms WHEN '2026-01-01 00:00:00.123456' THEN 1 END, coalesce(NULL, '2026-01-01 00:00:00.123456', ms)::text, (ms - '2026-01-01 00:00:00.123456')::text FROM digits WHERE id = 1
--> [('2026-01-01 00:00:00.123456+00', '2026-01-01 00:00:00.123+00', None, '2026-01-01 00:00:00.123456+00', '-00:00:00.000456')]
SELECT (ms + gap)::text, (s - gap)::text, (s + interval '1 second' / 3)::text, (ms::date + gap)::text, (s + '250 microseconds'::interval)::text FROM digits WHERE id = 1
--> [('2026-01-01 00:00:00.12325+00', '2025-12-31 23:59:59.99975', '2026-01-01 00:00:00.333333', '2026-01-01 00:00:00.00025', '2026-01-01 00:00:00.00025')]
SELECT (ms + '250 microseconds')::text FROM digits WHERE id = 1
--> [('2026-01-01 00:00:00.12325+00',)]
SELECT t::text FROM (SELECT ms AS t FROM digits WHERE id = 1 UNION SELECT '2026-01-01 00:00:00.123456') u ORDER BY 1
--> [('2026-01-01 00:00:00.123+00',), ('2026-01-01 00:00:00.123456+00',)]
SELECT s::text, count(*), max(ds)::text FROM digits GROUP BY s ORDER BY s
--> [('1969-12-31 23:59:59', 1, '1969-12-31 23:59:59.5+00'), ('1999-12-31 23:59:59', 1, None), ('2026-01-01 00:00:00', 2, '2026-01-01 00:00:00.1+00'), ('2026-01-01 00:00:01', 1, None), ('2026-01-02 00:00:00', 2, '2026-01-02 00:00:00+00')]
UPDATE digits SET s = us + interval '0.4 seconds', ms = '2026-01-01 00:00:00.0005' WHERE id = 1 RETURNING s::text, ms::text
--> [('2026-01-01 00:00:01', '2026-01-01 00:00:00.001+00')]
DELETE FROM digits WHERE ms = '2026-01-01 00:00:00.001001'
--> DELETE 0
SELECT '10:00:00.6'::time(0)::text, '23:59:59.96'::time(1)::text, '-1.25 s'::interval(1)::text, '25:00:00.5'::interval(0)::text
--> [('10:00:01', '24:00:00', '-00:00:01.3', '25:00:01')]
SELECT us::time(2)::text, gap::interval(4)::text FROM digits ORDER BY id
--> [('00:00:00.12', '00:00:00.0003'), ('24:00:00', '00:00:00.0003'), ('23:59:59.5', '00:00:00.0003'), (None, None), (None, None), (None, None), (None, None)]
SET TIME ZONE 'Asia/Kathmandu'
SELECT id, ms >= '2026-01-01 05:45:00.001001', us::timestamptz(3)::text, ms::timestamp(0)::text, said::timestamptz(3)::text FROM digits ORDER BY id
--> [(1, False, '2026-01-01 00:00:00.123+05:45', '2026-01-01 05:45:00', '2026-01-01 00:00:00.123+05:45'), (2, True, '2026-01-02 00:00:00+05:45', '2026-01-02 05:45:00', '2026-01-02 00:00:00+05:45'), (3, False, '1969-12-31 23:59:59.5+05:30', '1970-01-01 05:29:59', '1969-12-31 23:59:59.5+05:30'), (4, False, None, '2000-01-01 05:44:59', None), (5, True, None, '2026-01-01 05:45:00', None), (11, True, None, '2026-01-01 05:45:00', None), (12, True, None, '2026-01-02 05:45:00', None)]
SET TIME ZONE 'UTC'
SELECT s = ANY('{"2026-01-02 00:00:00.2"}'), s <> ALL('{"2026-01-02 00:00:00.2"}'), ms < '294276-12-31 23:59:59.999999' FROM digits WHERE id = 2
--> [(False, True, True)]
SELECT json_build_object('day', ms::date, 'gap', gap) ->> 'day' FROM digits WHERE id = 1
--> [('2026-01-01',)]
SELECT (ms::date + time '00:00:00.0001')::text, (s + time '01:00')::text, (time '01:00' + ms)::text, (ms - time '00:00:00.0005')::text FROM digits WHERE id = 1
--> [('2026-01-01 00:00:00.0001', '2026-01-01 01:00:01', '2026-01-01 01:00:00.001+00', '2026-01-01 00:00:00.0005+00')]
SELECT (lag(ms, 1, '2026-01-01 00:00:00.250100') OVER (ORDER BY id))::text FROM digits WHERE id < 3 ORDER BY id
--> [('2026-01-01 00:00:00.2501+00',), ('2026-01-01 00:00:00.001+00',)]
