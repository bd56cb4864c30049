CREATE TABLE v (id INT PRIMARY KEY, b BYTEA, t TIME, a INET, bs BYTEA[], ts TIME[])
INSERT INTO v VALUES (1, '\xDEad00', '4:05:06.50', '10.0.0.2', '{"\\x00"}', '{10:00}'), (2, 'a\\b\001', '12:30 AM', '::1', NULL, NULL), (3, '', '23:59:59.999999', '9.0.0.1', '{}', '{}'), (4, NULL, NULL, NULL, NULL, NULL)
--> INSERT 0 4
SELECT * FROM v WHERE id = 1
--> [(1, b'\xde\xad\x00', datetime.time(4, 5, 6, 500000), IPv4Address('10.0.0.2'), [b'\x00'], [datetime.time(10, 0)])]
SELECT * FROM v ORDER BY id
--> [(1, b'\xde\xad\x00', datetime.time(4, 5, 6, 500000), IPv4Address('10.0.0.2'), [b'\x00'], [datetime.time(10, 0)]), (2, b'a\\b\x01', datetime.time(0, 30), IPv6Address('::1'), None, None), (3, b'', datetime.time(23, 59, 59, 999999), IPv4Address('9.0.0.1'), [], []), (4, None, None, None, None, None)]
SELECT id FROM v ORDER BY b
--> [(3,), (2,), (1,), (4,)]
SELECT id FROM v ORDER BY t DESC
--> [(4,), (3,), (1,), (2,)]
SELECT id FROM v WHERE a = '10.0.0.2' OR a < '9.1.0.0' AND id > 2 ORDER BY a
--> [(3,), (1,)]
SELECT id FROM v WHERE b = '\xDEAD00' OR t > '23:00' ORDER BY 1
--> [(1,), (3,)]
SELECT id FROM v WHERE t IN ('04:05:06.5', '00:30') AND b > '\x00' ORDER BY 1
--> [(1,), (2,)]
SELECT min(t), max(t), count(DISTINCT b) FROM v
--> [(datetime.time(0, 30), datetime.time(23, 59, 59, 999999), 3)]
SELECT b, count(*) FROM v GROUP BY b ORDER BY 1
--> [(b'', 1), (b'a\\b\x01', 1), (b'\xde\xad\x00', 1), (None, 1)]
SELECT length(b), octet_length(b), encode(b, 'hex'), encode(b, 'base64'), encode(b, 'escape'), md5(b), b || '\xff', substring(b FROM 2 FOR 1), b::text FROM v ORDER BY id
--> [(3, 3, 'dead00', '3q0A', '\\336\\255\\000', 'f57f7ffd3b8203fd8dc9b99396cc1004', b'\xde\xad\x00\xff', b'\xad', '\\xdead00'), (4, 4, '615c6201', 'YVxiAQ==', 'a\\\\b\x01', 'ddf1264fe0e6c947b7c6d9a9c6968aba', b'a\\b\x01\xff', b'\\', '\\x615c6201'), (0, 0, '', '', '', 'd41d8cd98f00b204e9800998ecf8427e', b'\xff', b'', '\\x'), (None, None, None, None, None, None, None, None, None)]
SELECT get_byte('\x0102'::bytea, 1), convert_from('\xc3a4'::bytea, 'UTF8'), convert_to('ä', 'LATIN1'), sha256('a'::bytea)
--> [(2, 'ä', b'\xe4', b'\xca\x97\x81\x12\xca\x1b\xbd\xca\xfa\xc21\xb3\x9a#\xdcM\xa7\x86\xef\xf8\x14|Nr\xb9\x80w\x85\xaf\xeeH\xbb')]
SELECT t + INTERVAL '20 hours', t - INTERVAL '5 hours', t - TIME '01:00', DATE '2024-01-02' + t, extract(hour FROM t)::int, t::text FROM v WHERE id < 3 ORDER BY id
--> [(datetime.time(0, 5, 6, 500000), datetime.time(23, 5, 6, 500000), datetime.timedelta(seconds=11106, microseconds=500000), datetime.datetime(2024, 1, 2, 4, 5, 6, 500000), 4, '04:05:06.5'), (datetime.time(20, 30), datetime.time(19, 30), datetime.timedelta(days=-1, seconds=84600), datetime.datetime(2024, 1, 2, 0, 30), 0, '00:30:00')]
SELECT TIMESTAMP '1969-12-31 10:20:30.4'::time, '10:00:00+02'::time, '10:00:10'::time(3), '24:00'::time::text
--> [(datetime.time(10, 20, 30, 400000), datetime.time(10, 0), datetime.time(10, 0, 10), '24:00:00')]
SELECT '25:00'::time
--> ERROR
SELECT '10:61'::time
--> ERROR
SELECT '\xzz'::bytea
--> ERROR
SELECT 'a\b'::bytea
--> ERROR
SELECT convert_from('\xff'::bytea, 'UTF8')
--> ERROR
INSERT INTO v (id, t) VALUES (9, 'noon')
--> ERROR
UPDATE v SET b = decode('ff00', 'hex'), t = '1:2' WHERE id = 4 RETURNING b, t
--> [(b'\xff\x00', datetime.time(1, 2))]
CREATE TABLE keyed (b BYTEA, t TIME, a INET, PRIMARY KEY (b, t, a))
INSERT INTO keyed VALUES ('a', '1:00', '::1')
--> INSERT 0 1
INSERT INTO keyed VALUES ('\x61', '01:00:00.0', '0::1')
--> ERROR
SELECT * FROM keyed WHERE b = '\141' AND t = '01:00 AM' AND a = '::1'
--> [(b'a', datetime.time(1, 0), IPv6Address('::1'))]
SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'v'::regclass AND attnum > 0 ORDER BY attnum
--> [('integer',), ('bytea',), ('time without time zone',), ('inet',), ('bytea[]',), ('time without time zone[]',)]
SELECT ARRAY[1, 2, 3] @> ARRAY[3, 1], ARRAY[1] <@ '{2}', ARRAY[NULL, 1] @> ARRAY[NULL::int], ARRAY['a'] @> '{}'
--> [(True, False, False, True)]
