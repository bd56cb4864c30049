"""Tests that earlier versions are kept from a cluster state in which a column has a missing value."""

from __future__ import annotations

from msgspec.structs import replace

from cratepy.cluster.metadata.commands import apply
from cratepy.cluster.state.diff import diff
from cratepy.cluster.state.features import find_reader_level, find_unknown_feature
from cratepy.model.catalog.schema import ColumnDefinition
from cratepy.model.cluster.commands import AddColumns
from cratepy.protocols.node.capabilities import Capability
from cratepy.types.data_types import BIGINT
from tests.sql.analyze.helpers import with_tables


def test_the_change_that_adds_a_missing_value_needs_a_reader_that_knows_it() -> None:
    before = with_tables("CREATE TABLE t (k INT)")
    (uuid,) = before.tables
    plain = ColumnDefinition(oid=0, name="v", type=BIGINT)
    for column, level in ((plain, 0), (replace(plain, missing_value=b"7"), Capability.MISSING_VALUES)):
        after = apply(before, AddColumns(table_uuid=uuid, columns=(column,)))
        assert find_reader_level(diff(before, after)) == find_reader_level(after) == level
        assert (find_unknown_feature(after, Capability.MISSING_VALUES - 1) is not None) == bool(level)
