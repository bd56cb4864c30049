CREATE TABLE t (id INT PRIMARY KEY, price NUMERIC(30, 20), day DATE)
PREPARE put AS INSERT INTO t VALUES ($1, $2, $3)
EXECUTE put (1 + 1, 0.12345678901234567891, '2024-01-02')
--> INSERT 0 1
PREPARE get (bigint) AS SELECT * FROM t WHERE id = $1
EXECUTE get (2)
--> [(2, Decimal('0.12345678901234567891'), datetime.date(2024, 1, 2))]
EXECUTE get (NULL)
--> []
EXECUTE get
--> ERROR
EXECUTE get ('x')
--> ERROR
PREPARE get AS SELECT 1
--> ERROR
PREPARE wrong AS SELECT nothing FROM t
--> ERROR
DEALLOCATE put
EXECUTE put (3, 0, NULL)
--> ERROR

SET application_name = 'outer'
SET LOCAL application_name = 'no block'
BEGIN
SET LOCAL application_name = 'inner'
SELECT current_setting('application_name')
--> [('inner',)]
SELECT set_config('application_name', 'again', true)
--> [('again',)]
SHOW application_name
--> [('again',)]
SAVEPOINT a
SAVEPOINT b
SELECT 1 / 0
--> ERROR
SELECT 1
--> ERROR
ROLLBACK TO a
RELEASE b
--> ERROR
ROLLBACK TO a
COMMIT
SHOW application_name
--> [('outer',)]
BEGIN READ ONLY
DELETE FROM t WHERE id = 2
--> ERROR
ROLLBACK
SET SESSION CHARACTERISTICS AS TRANSACTION READ ONLY
DROP TABLE t
--> ERROR
BEGIN READ WRITE
UPDATE t SET day = NULL
--> UPDATE 1
COMMIT
SET default_transaction_read_only = off

-- A temporary table hides one of the same name.
CREATE TEMP TABLE t AS SELECT id + 1 AS id FROM t
CREATE TEMPORARY VIEW seen AS SELECT * FROM pg_temp.t
SELECT t.id, lasting.id, seen.id, current_schema() FROM t, scripted.t lasting, seen
--> [(3, 2, 3, 'scripted')]
SELECT relname, relpersistence FROM pg_class WHERE relnamespace = pg_my_temp_schema() ORDER BY 1
--> [('seen', 't'), ('t', 't')]
CREATE TEMP TABLE scripted.no (id INT)
--> ERROR
DISCARD TEMP
SELECT id FROM t
--> [(2,)]
