SET DateStyle = SQL, MDY
SELECT '1997-12-07'::date, '1997-12-07 07:37:10.5'::timestamp, '1960-01-17 07:30:00Z'::timestamptz -- as sent
--> ['12/07/1997', '12/07/1997 07:37:10.5', '01/17/1960 07:30:00 UTC']
SET DateStyle = Postgres
SELECT '1997-12-07'::date, '1997-12-07 07:37:10.5'::timestamp, '1960-01-17 07:30:00Z'::timestamptz -- as sent
--> ['12-07-1997', 'Sun Dec 07 07:37:10.5 1997', 'Sun Jan 17 07:30:00 1960 UTC']
SET DateStyle = DMY
SELECT '1997-12-07'::date, '1997-12-07 07:37:10.5'::timestamp, '1960-01-17 07:30:00Z'::timestamptz -- as sent
--> ['07-12-1997', 'Sun 07 Dec 07:37:10.5 1997', 'Sun 17 Jan 07:30:00 1960 UTC']
SET DateStyle = SQL
SELECT '1997-12-07'::date, '1997-12-07 07:37:10.5'::timestamp, '1960-01-17 07:30:00Z'::timestamptz -- as sent
--> ['07/12/1997', '07/12/1997 07:37:10.5', '17/01/1960 07:30:00 UTC']
SET DateStyle = German
SELECT '1997-12-07'::date, '1997-12-07 07:37:10.5'::timestamp, '1960-01-17 07:30:00Z'::timestamptz -- as sent
--> ['07.12.1997', '07.12.1997 07:37:10.5', '17.01.1960 07:30:00 UTC']
SET DateStyle = Roman
--> ERROR
SET IntervalStyle = iso_8601
SELECT interval '0 days', interval '1 year 2 months', interval '3 days 04:05:06', interval '-1 year -2 months +3 days -4 hours', interval '-1.5 seconds', interval '1 month 1 second', interval '-10 minutes' -- as sent
--> ['PT0S', 'P1Y2M', 'P3DT4H5M6S', 'P-1Y-2M3DT-4H', 'PT-1.5S', 'P1MT1S', 'PT-10M']
SET IntervalStyle = sql_standard
SELECT interval '0 days', interval '1 year 2 months', interval '3 days 04:05:06', interval '-1 year -2 months +3 days -4 hours', interval '-1.5 seconds', interval '1 month 1 second', interval '-10 minutes' -- as sent
--> ['0', '1-2', '3 4:05:06', '-1-2 +3 -4:00:00', '-0:00:01.5', '+0-1 +0 +0:00:01', '-0:10:00']
SET IntervalStyle = postgres_verbose
SELECT interval '0 days', interval '1 year 2 months', interval '3 days 04:05:06', interval '-1 year -2 months +3 days -4 hours', interval '-1.5 seconds', interval '1 month 1 second', interval '-10 minutes' -- as sent
--> ['@ 0', '@ 1 year 2 mons', '@ 3 days 4 hours 5 mins 6 secs', '@ 1 year 2 mons -3 days 4 hours ago', '@ 1.5 secs ago', '@ 1 mon 1 sec', '@ 10 mins ago']
SET IntervalStyle = short
--> ERROR
SELECT '[0:1]={1,2}'::int[], '{{1,2},{3,4}}'::int[], '{1}'::_int4
--> [([1, 2], [[1, 2], [3, 4]], [1])]
