CREATE TYPE level AS ENUM ('low', 'high');
CREATE TYPE pair AS (n INT, t TEXT);
CREATE TABLE every_type AS SELECT
    true AS a_boolean, 2::SMALLINT AS a_smallint, 3 AS an_integer, 9007199254740993 AS a_bigint,
    1.5::REAL AS a_real, 0.1::FLOAT8 AS a_double, '12.30'::NUMERIC(6, 2) AS a_numeric,
    'ä "😀"' AS a_text, 'ab'::CHAR(3) AS a_character, '\x00ff'::BYTEA AS a_bytea,
    '2024-02-29'::DATE AS a_date, '13:05:01'::TIME AS a_time,
    '2024-02-29 13:05:01.123'::TIMESTAMP AS a_timestamp, '2024-02-29 13:05:01.123+02'::TIMESTAMPTZ AS a_timestamptz,
    '00000000-0000-0000-0000-000000000001'::UUID AS a_uuid, '10.0.0.1'::INET AS an_inet,
    '{"a": [1, null]}'::JSONB AS a_jsonb, {a = 1} AS an_object, [1, 2] AS integers, ['a,b', '"'] AS texts,
    'high'::level AS an_enum, ROW(1, 'a b')::pair AS a_composite, int4range(1, 5) AS a_range;
REFRESH TABLE every_type;
