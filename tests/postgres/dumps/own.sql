-- What only cratepy has. The names sort against the order in which the objects depend on each other.
CREATE TABLE events (
    id BIGINT, ts TIMESTAMPTZ, month TIMESTAMPTZ GENERATED ALWAYS AS date_trunc('month', ts),
    body OBJECT AS ("a*/b" TEXT, at TIMESTAMP, title TEXT INDEX USING FULLTEXT, kind TEXT DEFAULT 'plain' NOT NULL),
    note TEXT INDEX USING FULLTEXT WITH (analyzer = 'english'), tiny BYTE, address IP, place GEO_POINT, area GEO_SHAPE,
    vector FLOAT_VECTOR(2) INDEX USING hnsw WITH (similarity = 'cosine'),
    grid ARRAY(ARRAY(INT)), parts ARRAY(OBJECT(STRICT) AS (n INT)), "user" VARCHAR(5) INDEX OFF,
    ratio FLOAT, code TEXT CHECK (code ~ 'a.'), twice BIGINT GENERATED ALWAYS AS id * 2,
    PRIMARY KEY (id, month), INDEX words USING FULLTEXT (note, code)
) CLUSTERED BY (id) INTO 2 SHARDS PARTITIONED BY (month) WITH (refresh_interval = 0, column_policy = 'dynamic');
INSERT INTO events (id, ts, body, note, tiny, address, place, area, vector, grid, parts, "user", ratio, code, extra) VALUES
    (1, '2024-01-05', {"a*/b" = 'x', at = '2024-01-01', title = 'Red fox', n = 1, none = []}, 'Running foxes', -5, '::1', [9.5, 47.25],
    'POINT (1 2)', [0.5, 1.5], [[1, 2], [3, 4]], [{n = 1}], 'ada', 0.1, 'ab', 7);
INSERT INTO events (id, ts, body) VALUES (2, '2024-02-05', {});
CREATE TABLE keyed (o OBJECT AS (id INT PRIMARY KEY), written TIMESTAMPTZ GENERATED ALWAYS AS now()) CLUSTERED INTO 1 SHARDS;
INSERT INTO keyed (o) VALUES ({id = 1});
CREATE TYPE z_level AS ENUM ('low', 'high');
CREATE TYPE a_pair AS (level z_level, n INT);
CREATE TABLE numbered (id SERIAL PRIMARY KEY, n INT GENERATED ALWAYS AS IDENTITY, pair a_pair) CLUSTERED INTO 1 SHARDS;
INSERT INTO numbered (pair) VALUES ('(low,1)');
CREATE FUNCTION twice(x INT) RETURNS INT LANGUAGE javascript AS 'function twice(x) { return 2 * x; }';
CREATE VIEW z_inner AS WITH keyed AS (SELECT id FROM events) SELECT id, 'low'::z_level AS z_level, 'abc' ~ 'b' AS is_whole FROM keyed;
CREATE VIEW a_outer AS SELECT * FROM z_inner;
CREATE AGGREGATE total(INT) RETURNS INT LANGUAGE javascript AS 'function total(all) { return all.length; }';
REFRESH TABLE events;
CREATE MATERIALIZED VIEW b_stored (number) CLUSTERED INTO 1 SHARDS AS SELECT id, is_whole FROM a_outer;
CREATE MATERIALIZED VIEW a_stored CLUSTERED INTO 1 SHARDS AS SELECT number FROM b_stored;
CREATE MATERIALIZED VIEW daily CLUSTERED INTO 1 SHARDS AS SELECT date_trunc('day', ts) AS day, avg(id) FROM events GROUP BY 1;
