"""Tests that a new constraint stays only if one of the statements that verify it succeeds."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cratepy.cluster.metadata.commands import apply
from cratepy.errors import VersionConflict
from cratepy.model.catalog.schema import TableDefinition, Verification
from cratepy.model.cluster.commands import ChangeTable, EndVerification
from cratepy.model.cluster.state import ClusterState
from tests.cluster.states import THREE, created

NOT_NULL = 1
FIRST, SECOND = (Verification(id=name, node_id="a", constraint=NOT_NULL) for name in ("first", "second"))


def table_of(state: ClusterState) -> TableDefinition:
    return state.tables["uuid-t"].definition


def begin(state: ClusterState, verification: Verification) -> ClusterState:
    table = table_of(state)
    columns = (replace(table.columns[0], is_nullable=False), *table.columns[1:])
    changed = replace(table, columns=columns, unverified=(*table.unverified, verification))
    return apply(state, ChangeTable(definition=changed))


def end(state: ClusterState, verification: Verification, *, is_verified: bool) -> ClusterState:
    command = EndVerification(table_oid=table_of(state).oid, verification=verification, is_verified=is_verified)
    return apply(state, command)


@pytest.mark.parametrize("first", [False, True])
@pytest.mark.parametrize("second", [False, True])
def test_a_constraint_stays_if_any_statement_verifies_it(*, first: bool, second: bool) -> None:
    state = begin(begin(created(THREE), FIRST), SECOND)
    table = table_of(end(end(state, FIRST, is_verified=first), SECOND, is_verified=second))
    assert (table.has_constraint(NOT_NULL), table.unverified) == (first or second, ())


def test_a_check_does_not_count_if_its_constraint_was_dropped_meanwhile() -> None:
    state = begin(created(THREE), FIRST)
    dropped = apply(state, ChangeTable(definition=table_of(state).without_constraint(NOT_NULL)))
    for later in (dropped, begin(dropped, SECOND), end(state, FIRST, is_verified=False)):
        with pytest.raises(VersionConflict):
            end(later, FIRST, is_verified=True)


def test_snapshots_and_subscribers_get_only_verified_constraints() -> None:
    state = begin(created(THREE), FIRST)
    assert not table_of(state).make_standalone().has_constraint(NOT_NULL)
    assert table_of(end(state, FIRST, is_verified=True)).make_standalone().has_constraint(NOT_NULL)
