"""Lists the statements of the workers. Each is correct under PostgreSQL's READ COMMITTED, and changes at most one row.

``{table}`` has the key ``id`` and a copy of it in ``ref``, by which only a scan finds the row. ``{amounts}`` never
changes, and has each amount in both ``k`` and ``v``. ``$name`` is a value, which is sent as a literal or a parameter.
"""

from typing import Final

COLUMNS: Final = "(id INTEGER PRIMARY KEY, ref INTEGER, n INTEGER, words TEXT)"
AMOUNT_COLUMNS: Final = "(k INTEGER PRIMARY KEY, v INTEGER)"
AMOUNTS: Final = range(1, 30)
#: The value of ``ref`` in all jobs of the queue.
QUEUE: Final = -1

INSERTS: Final = {
    "insert": "INSERT INTO {table} VALUES ($key, $ref, $n, '')",
    "insert from a query": "INSERT INTO {table} SELECT $key::int, $ref::int, $n::int, '' FROM {amounts} WHERE v = 1",
    "insert by MERGE": (
        "MERGE INTO {table} w USING (SELECT $key::int AS k) s ON w.id = s.k "
        "WHEN NOT MATCHED THEN INSERT VALUES (s.k, $ref, $n, '')"
    ),
}

_APPEND: Final = "words = w.words || $word::text"
_SET: Final = "SET n = {value}, " + _APPEND
_UPDATE: Final = "UPDATE {table} w " + _SET
_MERGE: Final = "MERGE INTO {table} w USING (SELECT $key::int AS k, $amount::int AS v) s"
_ON_CONFLICT: Final = "ON CONFLICT (id) DO UPDATE " + _SET + " WHERE {guard}"
_LOOKUP: Final = "(SELECT v FROM {amounts} WHERE k = $amount)"

#: Each sets ``n`` to a rule's ``{value}`` if its ``{guard}`` holds, and comes with the expression that gives the rule
#: its amount. ``{by}`` is ``id`` or ``ref``.
CHANGES: Final = {
    "update": (_UPDATE + " WHERE {by} = $key AND {guard}", "$amount"),
    "update that returns": (_UPDATE + " WHERE {by} = $key AND {guard} RETURNING n, words", "$amount"),
    "amount from a subquery": (_UPDATE + " WHERE {by} = $key AND {guard}", _LOOKUP),
    "row from a subquery": (
        _UPDATE + " WHERE id = (SELECT id FROM {table} WHERE {by} = $key) AND {guard} RETURNING n, words",
        "$amount",
    ),
    "row in a subquery": (_UPDATE + " WHERE {by} IN (SELECT id FROM {table} WHERE ref = $key) AND {guard}", "$amount"),
    "correlated subqueries": (
        "UPDATE {table} w SET n = (SELECT {value} FROM {amounts} s WHERE k = $amount), "
        + _APPEND
        + " WHERE {by} = $key AND EXISTS (SELECT 1 FROM {amounts} s WHERE k = $amount AND {guard})",
        "s.v",
    ),
    "update from a table": (_UPDATE + " FROM {amounts} s WHERE s.k = $amount AND {by} = $key AND {guard}", "s.v"),
    "update from VALUES": (
        _UPDATE + " FROM (VALUES ($key::int, $amount::int)) s (k, v) WHERE {by} = s.k AND {guard} RETURNING n, words",
        "s.v",
    ),
    "update in WITH": (
        "WITH changed AS (" + _UPDATE + " WHERE {by} = $key AND {guard} RETURNING n, words) SELECT * FROM changed",
        _LOOKUP,
    ),
    "merge": (_MERGE + " ON w.{by} = s.k WHEN MATCHED AND {guard} THEN UPDATE " + _SET, "s.v"),
    # A concurrent change can make another WHEN the one that fits.
    "merge with several branches": (
        _MERGE + " ON w.{by} = s.k WHEN MATCHED AND NOT ({guard}) THEN DO NOTHING "
        f"WHEN MATCHED AND mod(w.n, 2) = 0 THEN UPDATE {_SET} WHEN MATCHED AND mod(w.n, 2) = 1 THEN UPDATE {_SET}",
        "s.v",
    ),
    "upsert": ("INSERT INTO {table} AS w VALUES ($key, 0, $amount, '') " + _ON_CONFLICT, "excluded.n"),
    "upsert with a subquery": ("INSERT INTO {table} AS w VALUES ($key, 0, 0, '') " + _ON_CONFLICT, _LOOKUP),
    "upsert from a query": (
        "INSERT INTO {table} AS w SELECT $key::int, 0, v, '' FROM {amounts} WHERE v = $amount " + _ON_CONFLICT,
        "excluded.n",
    ),
}

_READ: Final = "SELECT n, words FROM {table}"
#: Each returns ``n`` and ``words`` of one row, with every write that was acknowledged before it began.
READS: Final = {
    "read": _READ + " WHERE id = $key",
    "aggregate": "SELECT max(n), max(words) FROM {table} WHERE id = $key HAVING count(*) = 1",
    "distinct": "SELECT DISTINCT n, words FROM {table} WHERE id = $key",
    "join": _READ + " JOIN {amounts} ON k = 1 WHERE id = $key",
    "union": f"{_READ} WHERE id = $key UNION {_READ} WHERE id = 0",
    "exists": _READ + " WHERE id = $key AND EXISTS (SELECT 1 FROM {table} WHERE id = $key)",
    "key from a subquery": _READ + " WHERE id = (SELECT $key::int * v FROM {amounts} WHERE k = 1)",
    "key in a subquery": _READ + " WHERE id IN (SELECT $key::int * v FROM {amounts} WHERE k = 1)",
    "key from VALUES": _READ + " JOIN (VALUES ($key::int)) s (k) ON id = k",
    "copy": "INSERT INTO {table} SELECT $copy::int, 0, n, words FROM {table} WHERE {by} = $key RETURNING n, words",
}

_NEXT_JOB: Final = f"(SELECT id FROM {{table}} WHERE ref = {QUEUE} AND n = 0 ORDER BY id LIMIT 1)"
_CLAIM: Final = "UPDATE {table} w SET n = $claim"
#: Each takes the first free job of the queue, and returns its key. It returns nothing if another worker was faster.
CLAIMS: Final = {
    "claim by a subquery": f"{_CLAIM} WHERE n = 0 AND id = {_NEXT_JOB} RETURNING id",
    "claim by IN": f"{_CLAIM} WHERE n = 0 AND id IN {_NEXT_JOB} RETURNING id",
    "claim by FROM": f"{_CLAIM} FROM {_NEXT_JOB} s WHERE n = 0 AND w.id = s.id RETURNING w.id",
    "claim by WITH": f"WITH s AS {_NEXT_JOB} {_CLAIM} FROM s WHERE n = 0 AND w.id = s.id RETURNING w.id",
    "removal by a subquery": f"DELETE FROM {{table}} WHERE n = 0 AND id = {_NEXT_JOB} RETURNING id",
    "removal by USING": f"DELETE FROM {{table}} w USING {_NEXT_JOB} s WHERE n = 0 AND w.id = s.id RETURNING w.id",
    "removal in WITH": (
        f"WITH taken AS (DELETE FROM {{table}} WHERE n = 0 AND id IN {_NEXT_JOB} RETURNING id) SELECT id FROM taken"
    ),
}

SHAPES: Final = (*INSERTS, *CHANGES, *READS, *CLAIMS)
