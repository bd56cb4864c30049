CREATE TYPE place AS (street VARCHAR(12), number INT, tags TEXT[])
CREATE TYPE visit AS (place place, day DATE, fee NUMERIC(5, 2), paid BOOLEAN)
CREATE TYPE twice AS (a INT, a INT)
--> ERROR
CREATE TABLE visits (id INT PRIMARY KEY, p place, v visit)
INSERT INTO visits VALUES (1, ROW('Main St', 10, ARRAY['a b', NULL, 'null']), ROW(ROW('"\', 1, NULL), '2020-01-02', 1.5, true))
--> INSERT 0 1
INSERT INTO visits VALUES (2, '("Main St", 9,{})', NULL), (3, '("",,)', '(,,,)'), (4, '(a\,b"c""d",-1,)', NULL)
--> INSERT 0 3
INSERT INTO visits (id, p) VALUES (5, '(a,1)')
--> ERROR
INSERT INTO visits (id, p) VALUES (5, '(a,1,,)')
--> ERROR
INSERT INTO visits (id, p) VALUES (5, '(a,b,)')
--> ERROR
INSERT INTO visits (id, p) VALUES (5, '(far too long a street,1,)')
--> ERROR
INSERT INTO visits (id, p) VALUES (5, ROW('a', 1))
--> ERROR
SELECT p::text, v::text FROM visits ORDER BY id
--> [('("Main St",10,"{""a b"",NULL,""null""}")', '("(""""""\\\\\\\\"",1,)",2020-01-02,1.50,t)'), ('("Main St",9,{})', None), ('("",,)', '(,,,)'), ('("a,bc""d",-1,)', None)]
SELECT (p).street, (p).number + 1, (p).tags, ((v).place).street, (v).day, (v).fee FROM visits ORDER BY id
--> [('Main St', 11, ['a b', None, 'null'], '"\\', datetime.date(2020, 1, 2), Decimal('1.50')), ('Main St', 10, [], None, None, None), ('', None, None, None, None, None), ('a,bc"d', 0, None, None, None, None)]
SELECT (p).nothing FROM visits
--> ERROR
SELECT id FROM visits WHERE id < 4 ORDER BY p
--> [(3,), (2,), (1,)]
SELECT id FROM visits WHERE p = ROW('Main St', 9, '{}')::place
--> [(2,)]
SELECT p IS NULL, p IS NOT NULL, v IS NULL FROM visits ORDER BY id
--> [(False, True, False), (False, True, True), (False, False, True), (False, False, True)]
SELECT to_json(v) FROM visits WHERE id = 1
--> [({'place': {'street': '"\\', 'number': 1, 'tags': None}, 'day': '2020-01-02', 'fee': 1.5, 'paid': True},)]
SELECT ROW(1, 'a', NULL)::text, (1, (2, 'b c'))::text, ROW()::text, row_to_json(ROW(1, 'x'))
--> [('(1,a,)', '(1,"(2,""b c"")")', '()', {'f1': 1, 'f2': 'x'})]
SELECT count(DISTINCT ((p).street, id > 2)) FROM visits
--> [(3,)]
DROP TYPE place
--> ERROR
