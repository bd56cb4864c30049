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
    with pytest.raises(SqlError, match="cannot be NULL"):
        node.sql("ALTER TABLE resorted SET (sort_key = NULL)")
    with pytest.raises(SqlError, match="does not have"):
        node.sql("ALTER TABLE resorted SET (sort_key = 'device')")
    with pytest.raises(SqlError, match="applies to a whole table"):
        node.sql("ALTER TABLE resorted PARTITION (day = 1) SET (sort_key = 'n')")


def test_a_table_can_be_created_again_after_parts_of_its_sort_key_became_unsuitable(cluster):
    node = cluster.nodes[0]
    node.sql(
        "CREATE TABLE unsuited (o OBJECT, s TEXT, n INT) CLUSTERED INTO 1 SHARDS "
        "WITH (sort_key = 'o[''list''], o[''flat''][''x''], s, o[''later''], n')"
    )
    node.sql("INSERT INTO unsuited VALUES ({list = [1], flat = 1, later = NULL}, '1.5', 1)")
    node.sql("ALTER TABLE unsuited ALTER COLUMN s TYPE NUMERIC USING s::NUMERIC")
    assert shown_key(node, "unsuited") == "o[''later''], n"
    node.sql("INSERT INTO unsuited (o) VALUES ({later = 1})")
    node.sql(node.sql("SHOW CREATE TABLE unsuited")["rows"][0][0].replace("unsuited", "unsuited_again"))
    settings = node.sql("SELECT settings FROM information_schema.tables WHERE table_name = 'unsuited_again'")["rows"]
    assert settings[0][0]["sort_key"] == "o['later'], n"
