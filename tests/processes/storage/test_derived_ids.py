"""Tests that the ids which statements give to rows are the ones that segments derive, for every kind of key."""

import pytest

pytestmark = pytest.mark.one_node

#: The type of each key column, and its value in row ``n``.
KEYS = {
    "boolean": "n % 2 = 0",
    "smallint": "-n % 3",
    "real": "[0.0, -0.0, 1e-9][n % 3 + 1]",
    "double precision": "['NaN', '-Infinity', '1e21'][n % 3 + 1]::double precision",
    "numeric(12, 3)": "n % 3 / 2.0",
    "numeric": "n % 3 * 10",
    "char(4)": "'a'",
    "varchar(9)": "'é'",
    "ip": "'::1'",
    "uuid": "'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11'",
    "bit(3)": "B'101'",
    "bytea": r"'\x00ff'",
    "date": "'1969-12-30'",
    "time": "'12:00:01'",
    "timestamptz(6)": "'2020-01-01 00:00:00.000001'",
}


def test_ids_of_every_key_type_take_no_space_and_still_find_their_rows(cluster):
    node = cluster.nodes[0]
    names = ", ".join(f"k{at}" for at in range(len(KEYS)))
    columns = ", ".join(f"k{at} {kind}" for at, kind in enumerate(KEYS))
    node.sql(
        f"CREATE TABLE keyed (n INT, day INT, o OBJECT AS (host TEXT), v INT, {columns}, "
        f"PRIMARY KEY (n, day, o['host'], {names})) CLUSTERED BY (o['host']) INTO 1 SHARDS PARTITIONED BY (day)"
    )
    fill = (
        f"INSERT INTO keyed (n, day, o, v, {names}) SELECT n, 7, {{host = 'h' || n % 5}}, 0, "
        f"{', '.join(KEYS.values())} FROM generate_series(1, 2000) AS t(n) ON CONFLICT DO NOTHING"
    )
    assert node.sql(fill)["rowcount"] == 2_000
    node.sql("REFRESH TABLE keyed")
    written = node.sql("SELECT _id, n FROM keyed ORDER BY n")["rows"]
    node.sql("OPTIMIZE TABLE keyed WITH (max_num_segments = 1)")
    ((size,),) = node.sql("SELECT size FROM sys.segments WHERE table_name = 'keyed' AND \"primary\"")["rows"]
    assert size < 8 * 2_000
    assert node.sql(fill)["rowcount"] == 0
    node.sql("ALTER TABLE keyed RENAME COLUMN o['host'] TO o['name']")
    assert node.sql("UPDATE keyed SET v = 1 WHERE n % 10 = 0")["rowcount"] == 200
    for _ in range(2):
        node.sql("REFRESH TABLE keyed")
        assert node.sql("SELECT _id, n FROM keyed ORDER BY n")["rows"] == written
        for row_id, n in written[8:11]:
            assert node.sql("SELECT n, v FROM keyed WHERE _id = ?", [row_id])["rows"] == [[n, int(n == 10)]]
        node.sql("OPTIMIZE TABLE keyed WITH (max_num_segments = 1)")
