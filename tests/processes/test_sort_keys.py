"""Tests that a declared sort key follows the changes of its table."""

import re

import pytest

from harness.processes import SqlError

pytestmark = pytest.mark.one_node


def shown_key(node, table):
    found = re.search(r"sort_key = '(.*)'", node.sql(f"SHOW CREATE TABLE {table}")["rows"][0][0])
    return found and found[1]


def test_a_sort_key_follows_renamed_and_dropped_columns(cluster):
    node = cluster.nodes[0]
    node.sql(
        "CREATE TABLE resorted (day INT, device TEXT, tags OBJECT, n INT) CLUSTERED INTO 1 SHARDS PARTITIONED BY (day) "
        "WITH (sort_key = 'Device, tags[''rack''], n')"
    )
    node.sql("INSERT INTO resorted VALUES (1, 'b', {rack = 1}, 1), (1, 'a', {rack = 2}, 2)")
    for change, key in [
        ('RENAME COLUMN device TO "Host"', """"Host", tags[''rack''], n"""),
        ("RENAME COLUMN tags['rack'] TO tags['row']", """"Host", tags[''row''], n"""),
        ('DROP COLUMN "Host"', "tags[''row''], n"),
        ("DROP COLUMN tags['row']", "n"),
        ("SET (sort_key = '')", ""),
        ("RESET (sort_key)", None),
        ("SET (sort_key = 'n')", "n"),
    ]:
        node.sql(f"ALTER TABLE resorted {change}")
        assert shown_key(node, "resorted") == key
        node.sql("OPTIMIZE TABLE resorted WITH (max_num_segments = 1)")
        assert node.sql("SELECT n FROM resorted ORDER BY n")["rows"] == [[1], [2]]
    node.sql("CREATE TABLE resorted_copy (LIKE resorted INCLUDING ALL)")
    node.sql("CREATE TABLE resorted_plain (LIKE resorted)")
    assert (shown_key(node, "resorted_copy"), shown_key(node, "resorted_plain")) == ("n", None)
    with pytest.raises(SqlError, match="does not have"):
        node.sql("ALTER TABLE resorted SET (sort_key = 'device')")
    with pytest.raises(SqlError, match="applies to a whole table"):
        node.sql("ALTER TABLE resorted PARTITION (day = 1) SET (sort_key = 'n')")
