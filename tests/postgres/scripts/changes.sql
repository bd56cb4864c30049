CREATE TABLE stock (id INT PRIMARY KEY, n INT DEFAULT 7, note TEXT, o JSONB)
CREATE TABLE moves (id INT, n INT DEFAULT 3, note TEXT)
INSERT INTO stock (id, n) VALUES (1, 10), (2, 20), (3, 30), (4, 40)
--> INSERT 0 4
INSERT INTO moves VALUES (1, 1, 'a'), (1, 1, 'a'), (2, 2, 'b'), (9, 9, 'c')
--> INSERT 0 4
INSERT INTO moves DEFAULT VALUES RETURNING *
--> [(None, 3, None)]
-- A row with two partners is changed once.
UPDATE stock s SET n = s.n + m.n, note = m.note FROM moves m WHERE m.id = s.id
--> UPDATE 2
UPDATE stock SET (n, o) = (v.n, to_jsonb(v.t)) FROM (VALUES (3, 33, 'x'), (8, 0, 'y')) v(id, n, t) WHERE v.id = stock.id RETURNING stock.*
--> [(3, 33, None, 'x')]
UPDATE stock SET n = other.n + (SELECT max(n) FROM moves) FROM stock other JOIN moves m ON m.id = other.id WHERE stock.id = 4 AND m.n = 2
--> UPDATE 1
UPDATE stock SET n = n FROM moves
--> ERROR
SELECT * FROM stock ORDER BY id
--> [(1, 11, 'a', None), (2, 22, 'b', None), (3, 33, None, 'x'), (4, 31, None, None)]
DELETE FROM moves m USING stock WHERE stock.id = m.id AND stock.n = 22 RETURNING m.note
--> [('b',)]
INSERT INTO stock AS s (id, n) VALUES (1, 5), (2, 50), (5, 5) ON CONFLICT (id) DO UPDATE SET n = excluded.n WHERE s.n < excluded.n RETURNING s.id, n
--> [(2, 50), (5, 5)]
INSERT INTO stock (id, n) VALUES (1, 5) ON CONFLICT ON CONSTRAINT stock_pkey DO UPDATE SET n = 0 WHERE stock.n < 0
--> INSERT 0 0
INSERT INTO stock (id) VALUES (1) ON CONFLICT ON CONSTRAINT other DO NOTHING
--> ERROR
WITH low AS (SELECT id FROM stock WHERE n < 10) UPDATE stock SET note = 'low' WHERE id IN (SELECT id FROM low)
--> UPDATE 1
WITH RECURSIVE c(i) AS (SELECT 6 UNION ALL SELECT i + 1 FROM c WHERE i < 7) INSERT INTO stock (id) SELECT i FROM c
--> INSERT 0 2
WITH kept AS (INSERT INTO moves (id, n) SELECT id, n FROM stock WHERE id > 5 RETURNING id) DELETE FROM stock USING kept WHERE kept.id = stock.id
--> DELETE 2
WITH u(k) AS (UPDATE stock SET n = n + 1 WHERE id = 3 RETURNING id, o), i AS (INSERT INTO moves VALUES (3, 0, 'w')) SELECT * FROM u
--> [(3, 'x')]
WITH none AS (DELETE FROM stock WHERE false RETURNING *) SELECT count(*) FROM none
--> [(0,)]
WITH i AS (INSERT INTO moves VALUES (0, 0, 'never')) SELECT * FROM i
--> ERROR
SELECT * FROM moves ORDER BY id
--> [(1, 1, 'a'), (1, 1, 'a'), (3, 0, 'w'), (6, 7, None), (7, 7, None), (9, 9, 'c'), (None, 3, None)]
MERGE INTO stock s USING moves m ON s.id = m.id WHEN MATCHED THEN UPDATE SET n = 0
--> ERROR
MERGE INTO stock s USING (SELECT id, sum(n) AS n FROM moves GROUP BY id) m ON s.id = m.id WHEN MATCHED AND m.n = 0 THEN DELETE WHEN MATCHED THEN UPDATE SET n = s.n + m.n WHEN NOT MATCHED AND m.id IS NULL THEN DO NOTHING WHEN NOT MATCHED AND m.id = 9 THEN INSERT VALUES (m.id, DEFAULT) WHEN NOT MATCHED THEN INSERT (id, n, o) VALUES (id, -n, '[]')
--> MERGE 5
WITH v AS (SELECT 2 AS id) MERGE INTO stock USING v ON stock.id = v.id WHEN MATCHED THEN DO NOTHING
--> MERGE 0
SELECT * FROM stock ORDER BY id
--> [(1, 13, 'a', None), (2, 50, 'b', None), (4, 31, None, None), (5, 5, 'low', None), (6, -7, None, []), (7, -7, None, []), (9, 7, None, None)]
