CREATE TABLE a (id INT, name TEXT, price NUMERIC(8, 2) DEFAULT 1 CONSTRAINT cheap CHECK (price < 1000), seen TIMESTAMP, tags INT[], n SERIAL)
INSERT INTO a (id, name, price, seen, tags) VALUES (1, '10', 2.5, '2024-03-01', '{1,2}'), (2, '010', 30, NULL, NULL), (NULL, 'x', NULL, '2024-03-02', '{}')
--> INSERT 0 3
ALTER TABLE ONLY a ADD CONSTRAINT a_key PRIMARY KEY (id)
--> ERROR
UPDATE a SET id = 2 WHERE id IS NULL
--> UPDATE 1
ALTER TABLE ONLY a ADD CONSTRAINT a_key PRIMARY KEY (id)
--> ERROR
UPDATE a SET id = 3 WHERE name = 'x'
--> UPDATE 1
ALTER TABLE a ADD PRIMARY KEY (nothing)
--> ERROR
ALTER TABLE ONLY a ADD CONSTRAINT a_key PRIMARY KEY (id)
ALTER TABLE a ADD PRIMARY KEY (name)
--> ERROR
INSERT INTO a (id) VALUES (3)
--> ERROR
SELECT conname, contype::text FROM pg_constraint WHERE conrelid = 'a'::regclass ORDER BY 1
--> [('a_key', 'p'), ('cheap', 'c')]
ALTER TABLE a ALTER name TYPE INT
--> ERROR
ALTER TABLE a ALTER name TYPE INT USING name::INT
--> ERROR
ALTER TABLE a ALTER name TYPE VARCHAR(2)
--> ERROR
ALTER TABLE a ALTER price TYPE NUMERIC(3, 2)
--> ERROR
ALTER TABLE a ALTER price TYPE INT USING (price * 100)::INT
--> ERROR
ALTER TABLE a ALTER id TYPE INT USING id / 2
--> ERROR
ALTER TABLE a ALTER id TYPE INT USING nullif(id, 1)
--> ERROR
ALTER TABLE a ALTER name TYPE INT USING nullif(name, 'x')::INT + id
ALTER TABLE a ALTER id SET DATA TYPE VARCHAR, ALTER price TYPE DOUBLE PRECISION, ALTER seen TYPE DATE, ALTER tags TYPE BIGINT[], ALTER n TYPE BIGINT
INSERT INTO a (id) VALUES ('four')
--> INSERT 0 1
SELECT id, name, price, seen, tags, n < 4 FROM a ORDER BY id
--> [('1', 11, 2.5, datetime.date(2024, 3, 1), [1, 2], True), ('2', 12, 30.0, None, None, True), ('3', None, None, datetime.date(2024, 3, 2), [], True), ('four', None, 1.0, None, None, False)]
SELECT name FROM a WHERE id = '2'
--> [(12,)]
SELECT attname, format_type(atttypid, atttypmod), attnotnull FROM pg_attribute WHERE attrelid = 'a'::regclass AND attnum > 0 ORDER BY attnum
--> [('id', 'character varying', True), ('name', 'integer', False), ('price', 'double precision', False), ('seen', 'date', False), ('tags', 'bigint[]', False), ('n', 'bigint', True)]
ALTER TABLE a ALTER name SET NOT NULL
--> ERROR
ALTER TABLE a ALTER id DROP NOT NULL
--> ERROR
