-- What pg_dump wrote when the hints in comments were introduced. Later versions must restore it as it is.
SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;

CREATE SCHEMA kept;

CREATE FUNCTION kept.total(INTEGER) RETURNS INTEGER /* cratepy aggregate: yes */
    LANGUAGE javascript
    AS $$function total(all) { return all.length; }$$;

SET default_tablespace = '';

SET default_table_access_method = heap;

CREATE TABLE kept.events (
    id integer /* cratepy table: (PRIMARY KEY ("id", "month")) CLUSTERED BY ("id") INTO 1 SHARDS PARTITIONED BY ("month") WITH (column_policy = 'dynamic', number_of_replicas = '0-1') */ NOT NULL,
    ts timestamp(3) with time zone,
    month timestamp(3) with time zone /* cratepy column: TIMESTAMP(3) WITH TIME ZONE GENERATED ALWAYS AS (/%2A compatibility=cratedb %2A/ date_trunc('month', "ts")) */ NOT NULL,
    name character varying,
    note text /* cratepy column: TEXT INDEX USING FULLTEXT WITH (
      analyzer = 'english'
   ) */,
    body json /* cratepy column: OBJECT(DYNAMIC) AS (
      "a%2A/b" TEXT,
      "n" BIGINT
   ) */ /* cratepy guessed: [["n"]] */,
    tiny smallint /* cratepy column: BYTE */,
    amount numeric,
    extra bigint /* cratepy guessed: [[]] */,
    CONSTRAINT kept_events_name_check_6c57abd7924b CHECK ((/* compatibility=cratedb */ "name" ~ 'a.'))
);

CREATE MATERIALIZED VIEW kept.daily AS
 /* cratepy table: ("day", "n") CLUSTERED INTO 1 SHARDS WITH (column_policy = 'strict', number_of_replicas = '0-1') */ SELECT /* compatibility=cratedb */ date_trunc('day', ts) AS day, count(*) AS n FROM "kept"."events" GROUP BY 1
  WITH NO DATA;

CREATE SEQUENCE kept.events_id_seq
    AS integer
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;

ALTER SEQUENCE kept.events_id_seq OWNED BY kept.events.id;

CREATE VIEW kept.matching AS
 SELECT /* compatibility=cratedb */ name ~ 'b' AS is_whole FROM kept.events;

ALTER TABLE ONLY kept.events ALTER COLUMN id SET DEFAULT nextval('kept.events_id_seq'::regclass);

COPY kept.events (id, ts, month, name, note, body, tiny, amount, extra) FROM stdin;
1	2024-01-05 00:00:00.000+00	2024-01-01 00:00:00.000+00	ab	Running foxes	{"a*/b":"x","n":1}	-5	0.25	7
\.

SELECT pg_catalog.setval('kept.events_id_seq', 33, true);

ALTER TABLE ONLY kept.events
    ADD CONSTRAINT events_pkey PRIMARY KEY (id, month);

REFRESH MATERIALIZED VIEW kept.daily;
