SELECT '[1,5]'::int4range, '(1,2)'::int8range, '(1.5,2.5]'::numrange, '[2020-01-01,2020-01-31]'::daterange, '[,]'::int4range, ' EMPTY '::tsrange
--> [(Range(1, 6, '[)'), Range(empty=True), Range(Decimal('1.5'), Decimal('2.5'), '(]'), Range(datetime.date(2020, 1, 1), datetime.date(2020, 2, 1), '[)'), Range(None, None, '()'), Range(empty=True))]
SELECT tsrange('2020-01-01 10:00', NULL), tstzrange('2020-01-01 10:00+02', '2020-01-02', '[]'), int4range(1, 1), int8range(1, 1, '[]'), ARRAY[int4range(1, 3), NULL]
--> [(Range(datetime.datetime(2020, 1, 1, 10, 0), None, '[)'), Range(datetime.datetime(2020, 1, 1, 8, 0, tzinfo=datetime.timezone.utc), datetime.datetime(2020, 1, 2, 0, 0, tzinfo=datetime.timezone.utc), '[]'), Range(empty=True), Range(1, 2, '[)'), [Range(1, 3, '[)'), None])]
SELECT int4range(2, 1)
--> ERROR
SELECT int4range(1, 2, 'x')
--> ERROR
SELECT '[1,2147483647]'::int4range
--> ERROR
SELECT '[1,9223372036854775807]'::int8range
--> ERROR
SELECT '[1,2,3)'::int4range
--> ERROR
SELECT '1,2'::int4range
--> ERROR
SELECT int4range(1, 2) && numrange(1, 2)
--> ERROR
CREATE TABLE spans (id INT PRIMARY KEY, i INT4RANGE, n NUMRANGE)
INSERT INTO spans VALUES (0, 'empty', 'empty'), (1, '[1,5)', '[1,5)'), (2, '[5,9]', '[5,9]'), (3, '(,3]', '(,3]'), (4, '(2,4)', '(2,4)'), (5, '(,)', '(,)'), (6, '[-10,-9]', '[-10,-9]'), (7, '[10,100)', '[10,100)'), (8, NULL, NULL)
--> INSERT 0 9
SELECT id FROM spans ORDER BY i
--> [(0,), (3,), (5,), (6,), (1,), (4,), (2,), (7,), (8,)]
SELECT id FROM spans ORDER BY n DESC
--> [(8,), (7,), (2,), (4,), (1,), (6,), (5,), (3,), (0,)]
SELECT lower(i), upper(n), isempty(i), lower_inc(n), upper_inc(n), lower_inf(i), upper_inf(i) FROM spans ORDER BY id
--> [(None, None, True, False, False, False, False), (1, Decimal('5'), False, True, False, False, False), (5, Decimal('9'), False, True, True, False, False), (None, Decimal('3'), False, False, True, True, False), (3, Decimal('4'), False, False, False, False, False), (None, None, False, False, False, True, True), (-10, Decimal('-9'), False, True, True, False, False), (10, Decimal('100'), False, True, False, False, False), (None, None, None, None, None, None, None)]
SELECT i @> 4, n @> 2.5, 5 <@ i, i @> '[2,3)' FROM spans ORDER BY id
--> [(False, False, False, False), (True, True, False, True), (False, False, True, False), (False, True, False, True), (False, True, False, False), (True, True, True, True), (False, False, False, False), (False, False, False, False), (None, None, None, None)]
SELECT string_agg(a.id::text || b.id::text, ' ' ORDER BY a.id, b.id) FROM spans a, spans b WHERE a.n @> b.n
--> [('00 10 11 14 20 22 30 33 36 40 44 50 51 52 53 54 55 56 57 60 66 70 77',)]
SELECT string_agg(a.id::text || b.id::text, ' ' ORDER BY a.id, b.id) FROM spans a, spans b WHERE a.n && b.n
--> [('11 13 14 15 22 25 31 33 34 35 36 41 43 44 45 51 52 53 54 55 56 57 63 65 66 75 77',)]
SELECT string_agg(a.id::text || b.id::text, ' ' ORDER BY a.id, b.id) FROM spans a, spans b WHERE a.n << b.n
--> [('12 17 27 32 37 42 47 61 62 64 67',)]
SELECT string_agg(a.id::text || b.id::text, ' ' ORDER BY a.id, b.id) FROM spans a, spans b WHERE a.n >> b.n
--> [('16 21 23 24 26 46 71 72 73 74 76',)]
SELECT string_agg(a.id::text || b.id::text, ' ' ORDER BY a.id, b.id) FROM spans a, spans b WHERE a.n &< b.n
--> [('11 12 15 17 22 25 27 31 32 33 34 35 37 41 42 44 45 47 55 61 62 63 64 65 66 67 75 77',)]
SELECT string_agg(a.id::text || b.id::text, ' ' ORDER BY a.id, b.id) FROM spans a, spans b WHERE a.n &> b.n
--> [('11 13 15 16 21 22 23 24 25 26 33 35 41 43 44 45 46 53 55 63 65 66 71 72 73 74 75 76 77',)]
SELECT string_agg(a.id::text || b.id::text, ' ' ORDER BY a.id, b.id) FROM spans a, spans b WHERE a.n -|- b.n
--> [('12 21',)]
SELECT string_agg(a.id::text || b.id::text, ' ' ORDER BY a.id, b.id) FROM spans a, spans b WHERE a.n < b.n
--> [('01 02 03 04 05 06 07 12 14 17 27 31 32 34 35 36 37 42 47 51 52 54 56 57 61 62 64 67',)]
SELECT string_agg(a.id::text || b.id::text, ' ' ORDER BY a.id, b.id) FROM spans a, spans b WHERE a.n = b.n
--> [('00 11 22 33 44 55 66 77',)]
SELECT (n * '[3,6]')::text, range_merge(n, '[3,6]')::text, (i - '[3,)')::text, (n - '(,3)')::text FROM spans ORDER BY id
--> [('empty', '[3,6]', 'empty', 'empty'), ('[3,5)', '[1,6]', '[1,3)', '[3,5)'), ('[5,6]', '[3,9]', 'empty', '[5,9]'), ('[3,3]', '(,6]', '(,3)', '[3,3]'), ('[3,4)', '(2,6]', 'empty', '[3,4)'), ('[3,6]', '(,)', '(,3)', '[3,)'), ('empty', '[-10,6]', '[-10,-8)', 'empty'), ('empty', '[3,100)', 'empty', '[10,100)'), (None, None, None, None)]
SELECT int4range(1, 3) + int4range(3, 5), int4range(1, 2, '[]') -|- int4range(3, 5)
--> [(Range(1, 5, '[)'), True)]
SELECT int4range(1, 3) + int4range(4, 5)
--> ERROR
SELECT int4range(1, 9) - int4range(4, 5)
--> ERROR
