-- A database with what a dump cannot bring over: domains, partitions, inheritance, functions and triggers.
CREATE EXTENSION citext;
CREATE SCHEMA rentals;
SET search_path = rentals, public;
CREATE TYPE rating AS ENUM ('G', 'PG-13', 'NC-17');
CREATE DOMAIN year AS integer NOT NULL DEFAULT 2000 CHECK (VALUE BETWEEN 1901 AND 2155);
CREATE SEQUENCE receipts START 1000 INCREMENT 10;
CREATE FUNCTION code() RETURNS text IMMUTABLE LANGUAGE sql AS $$SELECT 'x'$$;
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN NEW.changed = now(); RETURN NEW; END$$;

CREATE TABLE films (
    id serial PRIMARY KEY,
    title varchar(50) NOT NULL UNIQUE CHECK (title ~ 'ilm'),
    released year,
    rating rating DEFAULT 'G',
    price numeric(4, 2) DEFAULT 4.99,
    doubled numeric(5, 2) GENERATED ALWAYS AS (price * 2) STORED,
    features text[] DEFAULT '{}',
    code text DEFAULT code() CONSTRAINT coded CHECK (code = code()),
    changed timestamptz NOT NULL DEFAULT now()
);
COMMENT ON TABLE films IS 'What''s on offer';
CREATE TRIGGER touched BEFORE UPDATE ON films FOR EACH ROW EXECUTE FUNCTION touch();
INSERT INTO films (title, released, rating, features)
SELECT 'Film ' || n, 1990 + n, (enum_range(NULL::rating))[n % 3 + 1], ARRAY['a b', NULL] FROM generate_series(1, 30) n;
DELETE FROM films WHERE id > 25;

CREATE TABLE "Customers" (
    "Id" uuid DEFAULT gen_random_uuid() CONSTRAINT "PK_Customers" PRIMARY KEY,
    "order" bigint GENERATED ALWAYS AS IDENTITY (START 5 INCREMENT 5),
    email citext,
    words tsvector GENERATED ALWAYS AS (to_tsvector('simple', email::text)) STORED,
    valid_to date
);
INSERT INTO "Customers" (email, valid_to) SELECT 'Ann' || n || '@example.org', 'infinity' FROM generate_series(1, 150) n;

CREATE TABLE payments (
    receipt bigint DEFAULT nextval('receipts'), film integer REFERENCES films, paid timestamptz NOT NULL, amount numeric
) PARTITION BY RANGE (paid);
CREATE TABLE payments_early PARTITION OF payments FOR VALUES FROM (MINVALUE) TO ('2026-01-05');
CREATE TABLE payments_late PARTITION OF payments DEFAULT;
CREATE INDEX payments_paid ON payments (paid);
INSERT INTO payments (film, paid, amount)
SELECT n % 25 + 1, '2026-01-01'::timestamptz + n / 3 * interval '2:00:00.000007', n / 4.0 FROM generate_series(1, 250) n;

CREATE TABLE notes (id serial PRIMARY KEY, note text);
CREATE TABLE dated_notes (day date) INHERITS (notes);
INSERT INTO notes (note) VALUES ('first');
INSERT INTO dated_notes VALUES (1, 'same key', '2026-01-01'), (1, 'same key', '2026-01-01');

CREATE VIEW sales AS SELECT f.rating, sum(p.amount) AS total FROM payments p JOIN films f ON f.id = p.film
WHERE f.released > 1995::year GROUP BY 1;
CREATE VIEW best_sales AS SELECT * FROM sales WHERE rating > 'G';
CREATE MATERIALIZED VIEW film_counts AS SELECT rating, count(*) FROM films GROUP BY 1;
CREATE VIEW codes AS SELECT code();
RESET search_path;
