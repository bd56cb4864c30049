CREATE TABLE d (id INT PRIMARY KEY, b JSONB DEFAULT '{}', j JSON)
INSERT INTO d VALUES (1, '{"tags": ["x", "y"], "n": 1.50, "o": {"k": null, "é": "\u00e9\n"}, "n2": 1e2}', '{"z": 1,  "a": [true]}'), (2, '[1, "x", {"a": 2}]', '7'), (3, '"x"', 'null'), (4, NULL, NULL), (5, 'null', '""')
--> INSERT 0 5
INSERT INTO d (id) VALUES (6) RETURNING b
--> [({},)]
INSERT INTO d (id, b) VALUES (7, '{a}')
--> ERROR
INSERT INTO d (id, j) VALUES (7, '{a}')
--> ERROR
SELECT * FROM d ORDER BY id
--> [(1, {'n': 1.5, 'o': {'k': None, 'é': 'é\n'}, 'n2': 100, 'tags': ['x', 'y']}, {'z': 1, 'a': [True]}), (2, [1, 'x', {'a': 2}], 7), (3, 'x', None), (4, None, None), (5, None, ''), (6, {}, None)]
SELECT b::text, j::text FROM d WHERE id = 1
--> [('{"n": 1.50, "o": {"k": null, "é": "é\\n"}, "n2": 100, "tags": ["x", "y"]}', '{"z": 1,  "a": [true]}')]
SELECT b -> 'tags' -> 0, b ->> 'n', b -> 2, b #> '{o,k}' IS NULL, b #>> '{o,k}', b #>> '{-1,a}', j -> 'a' ->> 0, b ->> 'o' FROM d ORDER BY id
--> [('x', '1.50', None, False, None, None, 'true', '{"k": null, "é": "é\\n"}'), (None, None, {'a': 2}, True, None, '2', None, None), (None, None, None, True, None, None, None, None), (None, None, None, True, None, None, None, None), (None, None, None, True, None, None, None, None), (None, None, None, True, None, None, None, None)]
SELECT id FROM d WHERE 'y' = b -> 'tags' ->> -1 AND (b ->> 'n')::float8 > 1 AND (b -> 'n2')::int = 100
--> [(1,)]
SELECT id, b ? 'x', b ?| ARRAY['n', 'q'], b ?& '{n,q}', b @> '"x"', b @> '{"tags": ["y"], "n": 1.5}', b <@ '["x"]', jsonb_typeof(b) FROM d ORDER BY id
--> [(1, False, True, False, False, True, False, 'object'), (2, True, False, False, True, False, False, 'array'), (3, True, False, False, True, False, True, 'string'), (4, None, None, None, None, None, None, None), (5, False, False, False, False, False, False, 'null'), (6, False, False, False, False, False, False, 'object')]
SELECT '[1]'::jsonb @> '[true]', '[[1, 2]]'::jsonb @> '[1]', '{"a": [1]}'::jsonb @> '{"a": 1}', '{"a": 1.0, "b": 2}'::jsonb = '{"b": 2, "a": 1}'
--> [(False, False, False, True)]
SELECT id FROM d WHERE b = '[1.0,"x",{"a":2}]' OR b IN ('"x"', '{ }') ORDER BY 1
--> [(2,), (3,), (6,)]
SELECT id FROM d WHERE b = '[1.0,"x",{"a":2}]'
--> [(2,)]
SELECT b || '{"n": 2}', b - 'x', b - ARRAY['o', 'tags'], b['tags'][1] FROM d WHERE id < 3 ORDER BY id
--> [({'n': 2, 'o': {'k': None, 'é': 'é\n'}, 'n2': 100, 'tags': ['x', 'y']}, {'n': 1.5, 'o': {'k': None, 'é': 'é\n'}, 'n2': 100, 'tags': ['x', 'y']}, {'n': 1.5, 'n2': 100}, 'y'), ([1, 'x', {'a': 2}, {'n': 2}], [1, {'a': 2}], [1, 'x', {'a': 2}], None)]
SELECT '[1, 2]'::jsonb - -1, '{"a": [1, 2]}'::jsonb #- '{a,0}', '1'::jsonb || '2'::jsonb, NULL::jsonb || '1'
--> [([1], {'a': [2]}, [1, 2], None)]
SELECT '1'::jsonb - 'a'
--> ERROR
SELECT jsonb_set('{"a": [1]}', '{a,5}', '2'), jsonb_set('{"a": [1]}', '{a,-5}', '2'), jsonb_set('{}', '{a,b}', '2'), jsonb_set('{}', '{a}', '2', false), jsonb_insert('[1, 2]', '{-1}', '3', true)
--> [({'a': [1, 2]}, {'a': [2, 1]}, {}, {}, [1, 2, 3])]
SELECT jsonb_insert('{"a": 1}', '{a}', '2')
--> ERROR
SELECT jsonb_set('[1]', '{a}', '2')
--> ERROR
SELECT jsonb_strip_nulls(b), jsonb_pretty(b -> 'tags'), jsonb_array_length(b -> 'tags'), jsonb_extract_path_text(b, 'tags', '1') FROM d WHERE id = 1
--> [({'n': 1.5, 'o': {'é': 'é\n'}, 'n2': 100, 'tags': ['x', 'y']}, '[\n    "x",\n    "y"\n]', 2, 'y')]
SELECT jsonb_array_length('{}')
--> ERROR
SELECT to_jsonb('a'::text), to_json(ARRAY[1.5, NULL]), to_jsonb(TIMESTAMP '2024-01-02 03:04:10'), to_json(DATE '2024-01-02'), to_jsonb('NaN'::float8), json_build_array(1, NULL, 'a', '[]'::json), json_build_object('a', '[1]'::jsonb)
--> [('a', [1.5, None], '2024-01-02T03:04:10', '2024-01-02', 'NaN', [1, None, 'a', []], {'a': [1]})]
SELECT '123456789012345678901234567890.123456789012345678901'::jsonb::text, '[123456789012345678901234567890]'::jsonb ->> 0
--> [('123456789012345678901234567890.123456789012345678901', '123456789012345678901234567890')]
SELECT jsonb_agg(b -> 'tags' ORDER BY id DESC), json_object_agg(id, j ORDER BY id), json_agg(id) FILTER (WHERE id > 9) FROM d
--> [([None, None, None, None, None, ['x', 'y']], {'1': {'z': 1, 'a': [True]}, '2': 7, '3': None, '4': None, '5': '', '6': None}, None)]
SELECT json_agg(r ORDER BY id) FROM (SELECT id, j FROM d WHERE id < 3) r
--> [([{'id': 1, 'j': {'z': 1, 'a': [True]}}, {'id': 2, 'j': 7}],)]
SELECT row_to_json(d), to_jsonb(d.*) - 'b' FROM d WHERE id = 2
--> [({'id': 2, 'b': [1, 'x', {'a': 2}], 'j': 7}, {'j': 7, 'id': 2})]
SELECT * FROM jsonb_each('{"b": [1], "a": "x"}')
--> [('a', 'x'), ('b', [1])]
SELECT * FROM json_each_text('{"b": null, "a": "x"}')
--> [('b', None), ('a', 'x')]
SELECT jsonb_object_keys(b) AS k FROM d WHERE id = 1 ORDER BY 1
--> [('n',), ('n2',), ('o',), ('tags',)]
SELECT d.id, e.key, e.value FROM d, jsonb_each(d.b -> 'o') e ORDER BY 2
--> [(1, 'k', None), (1, 'é', 'é\n')]
SELECT id, tag, n FROM d CROSS JOIN LATERAL jsonb_array_elements_text(b -> 'tags') WITH ORDINALITY AS e(tag, n) ORDER BY n
--> [(1, 'x', 1), (1, 'y', 2)]
SELECT e ->> 'a', value FROM d, jsonb_array_elements(b) e WHERE id = 2 AND jsonb_typeof(e) = 'object'
--> [('2', {'a': 2})]
SELECT count(DISTINCT b), count(*) FROM (SELECT DISTINCT b FROM d) x
--> [(5, 6)]
UPDATE d SET b = jsonb_set(b, '{n}', to_jsonb(id + 1)) || jsonb_build_object('m', id) WHERE id = 6 RETURNING b
--> [({'m': 6, 'n': 7},)]
CREATE TABLE copied AS SELECT id, b, ARRAY[b] AS bs FROM d WHERE id = 3
SELECT b > '1', b <= '[2, 1, 0]', b -> 'n' >= '1.5', b < 'null' FROM d ORDER BY id
--> [(True, False, True, False), (True, True, None, False), (False, True, None, False), (None, None, None, None), (False, True, None, False), (True, False, True, False)]
UPDATE d SET j = 'x'::json WHERE id = 1
--> ERROR
