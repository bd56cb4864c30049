DO 'BEGIN CREATE TYPE level AS ENUM (''low''); EXCEPTION WHEN duplicate_object THEN null; END'
DO 'BEGIN CREATE TYPE level AS ENUM (''high''); EXCEPTION WHEN duplicate_object THEN null; END'
DO $$ BEGIN CREATE TYPE level AS ENUM ('high'); EXCEPTION WHEN duplicate_table THEN null; END $$
--> ERROR
DO LANGUAGE plpgsql $$ BEGIN CREATE TABLE "Notes" (id int PRIMARY KEY, body text, level level DEFAULT 'low', data jsonb); INSERT INTO "Notes" (id, body) VALUES (1, 'a; END'); END; $$
DO $$ BEGIN IF NULL THEN DELETE FROM missing; ELSIF EXISTS (SELECT FROM "Notes") THEN INSERT INTO "Notes" (id) VALUES (2); ELSE DELETE FROM "Notes"; END IF; END $$
DO $$ BEGIN IF false THEN NULL; ELSE BEGIN PERFORM 1 / (id - id) FROM "Notes"; EXCEPTION WHEN unique_violation THEN NULL; WHEN undefined_table OR SQLSTATE '22000' THEN INSERT INTO "Notes" (id) VALUES (3); END; END IF; END $$
DO $$ BEGIN BEGIN DELETE FROM missing; EXCEPTION WHEN others THEN DELETE FROM missing; END; EXCEPTION WHEN undefined_table THEN INSERT INTO "Notes" (id) VALUES (4); END $$
-- A syntax error is found before the first step runs.
DO $$ BEGIN DELETE FROM "Notes"; DELETE FROM; END $$
--> ERROR
DO $$ BEGIN DELETE FROM "Notes"; $$
--> ERROR
DO $$ BEGIN DELETE FROM "Notes"; END; END $$
--> ERROR
DO $$ BEGIN SELECT 1 INTO other; END $$
--> ERROR
DO ''
--> ERROR
SELECT id, body FROM "Notes" ORDER BY id
--> [(1, 'a; END'), (2, None), (3, None), (4, None)]
-- This is how Sequelize's findOrCreate inserts a row.
BEGIN
CREATE OR REPLACE FUNCTION pg_temp.f(OUT made "Notes", OUT caught text) RETURNS RECORD AS $f$ BEGIN INSERT INTO "Notes" (id, data) VALUES (5, '{"a": 1}') RETURNING * INTO made; EXCEPTION WHEN unique_violation THEN GET STACKED DIAGNOSTICS caught = PG_EXCEPTION_DETAIL; END $f$ LANGUAGE plpgsql
SELECT (f.made).id, (f.made).data, f.caught FROM pg_temp.f()
--> [(5, {'a': 1}, None)]
SELECT (made).*, caught FROM pg_temp.f()
--> [(None, None, None, None, 'Key (id)=(5) already exists.')]
SELECT (g.made).data AS shown, caught FROM pg_temp.f() AS g -- as described
--> [('shown', 3802), ('caught', 25)]
COMMIT
SELECT (made).other FROM pg_temp.f()
--> ERROR
CREATE FUNCTION pg_temp.f(OUT n int) AS 'BEGIN END' LANGUAGE plpgsql
--> ERROR
DROP FUNCTION IF EXISTS pg_temp.f()
SELECT (made).*, caught FROM pg_temp.f()
--> ERROR
CREATE FUNCTION pg_temp.f(OUT n text, OUT state text) LANGUAGE plpgsql AS 'BEGIN SELECT count(*) INTO n FROM "Notes"; DELETE FROM missing; EXCEPTION WHEN others THEN GET STACKED DIAGNOSTICS state := RETURNED_SQLSTATE; END'
SELECT * FROM pg_temp.f()
--> [('5', '42P01')]
DISCARD TEMP
SELECT * FROM pg_temp.f()
--> ERROR
-- Migrations skip the columns and checks that exist already.
CREATE TABLE repeated (n int CONSTRAINT positive CHECK (n > 0))
DO 'BEGIN ALTER TABLE repeated ADD n int; EXCEPTION WHEN duplicate_column THEN NULL; END'
DO 'BEGIN ALTER TABLE repeated ADD CONSTRAINT positive CHECK (n > 0); EXCEPTION WHEN duplicate_object THEN NULL; END'
