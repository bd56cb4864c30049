"""The statements that give a cluster one of everything. The snapshots in ``fixtures`` were taken after them."""

from __future__ import annotations

from typing import Final

STATEMENTS: Final = (
    "CREATE SCHEMA empty",
    "CREATE SEQUENCE invoices START WITH 1000",
    "CREATE TYPE mood AS ENUM ('glad', 'sad')",
    "CREATE FUNCTION twice(INT) RETURNS INT LANGUAGE javascript AS 'function twice(n) { return 2 * n; }'",
    "CREATE ANALYZER words (TOKENIZER whitespace)",
    """CREATE TABLE orders (
        id SERIAL, invoice BIGINT DEFAULT nextval('invoices'), item TEXT CHECK (item <> ''), mood mood,
        extra OBJECT AS (size INT NOT NULL, color TEXT DEFAULT 'red'), note TEXT,
        CONSTRAINT order_key PRIMARY KEY (id), INDEX item_words USING FULLTEXT (item) WITH (analyzer = 'words')
    ) CLUSTERED BY (id) INTO 1 SHARDS WITH (number_of_replicas = 0, column_policy = 'dynamic')""",
    "ALTER TABLE orders ADD COLUMN extra['weight'] INT",
    "COMMENT ON TABLE orders IS 'Open orders'",
    "CREATE INDEX ON orders (id)",
    "INSERT INTO orders (item, extra) VALUES ('tea', {size = 1}), ('milk', {size = 2})",
    "DELETE FROM orders WHERE id = 2",
    """CREATE TABLE events (day INT, v INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day)
    WITH (refresh_interval = 500, sort_key = 'v')""",
    "INSERT INTO events VALUES (1, 1), (2, 2)",
    "ALTER TABLE events PARTITION (day = 2) CLOSE",
    "CREATE VIEW items AS SELECT item FROM orders",
    "CREATE MATERIALIZED VIEW totals AS SELECT count(*) AS n FROM orders",
    "CREATE ALERT many_orders AS SELECT count(*) AS value FROM orders",
    "CREATE USER ann",
    "GRANT DQL ON TABLE orders TO ann",
    "SET GLOBAL PERSISTENT stats.jobs_log_size = 5",
    "SET GLOBAL TRANSIENT stats.enabled = false",
    "CREATE RECEIVER pager TYPE webhook WITH (url = 'http://hook.invalid/top-secret')",
    "CREATE SERVER shop FOREIGN DATA WRAPPER jdbc OPTIONS (url 'jdbc:postgresql://shop.invalid/top-secret')",
    "CREATE USER MAPPING FOR ann SERVER shop OPTIONS (\"user\" 'ann', password 'top-secret')",
    "CREATE FOREIGN TABLE prices (v INT) SERVER shop",
    "CREATE PUBLICATION feed FOR TABLE orders",
    "CREATE REPOSITORY offsite TYPE fs WITH (location = 'offsite')",
    "CREATE SNAPSHOT POLICY hourly REPOSITORY offsite ALL WITH (schedule = '1 hour', enabled = false)",
    "CREATE REPOSITORY r TYPE fs WITH (location = 'r', compress = false)",
)
SNAPSHOT: Final = "CREATE SNAPSHOT r.s ALL WITH (wait_for_completion = true)"
