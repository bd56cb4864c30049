"""Makes a statement the owner of the indexes of expressions that it adds or repairs.

Each node builds such an index in the background, and an expression may make that very costly. Being the *owner* means
two things. Cancelling ``CREATE INDEX ON t (lower(name))`` stops the builds, and the statement warns if a build has
exceeded its *allowance*, which is the limit on its work (:mod:`cratepy.storage.index.allowances`).
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING

import trio

from cratepy.errors import NoMaster, PublicationTimeout
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.cluster.state import ClusterState
from cratepy.storage.index.allowances import CANCELLED, fail_index, find_failure, open_allowance

if TYPE_CHECKING:
    from cratepy.cluster.service import ClusterService


@contextlib.contextmanager
def owning_builds(before: ClusterState, table: TableDefinition) -> Iterator[None]:
    """Make the new indexes of expressions invalid if the block is cancelled, which stops their builds on all nodes."""
    try:
        yield
    except* trio.Cancelled:
        for index in _list_built(before, table):
            if (allowance := open_allowance(table, index)) is not None:
                fail_index(allowance, CANCELLED)
        raise


async def warn_of_invalid(cluster: ClusterService, before: ClusterState, table: TableDefinition) -> tuple[str, ...]:
    """Return a warning for each new index that has exceeded its limits on any node."""
    if not (numbers := {index.number for index in _list_built(before, table)}):
        return ()
    with contextlib.suppress(NoMaster, PublicationTimeout):
        await cluster.catch_up()
    if (entry := cluster.state.current(table.uuid)) is None:
        return ()
    return tuple(
        f'The index "{index.name}" is invalid, because {failure}. Queries do not use it. Drop it, or run REINDEX'
        for index in entry.definition.sorted_indexes
        if index.number in numbers and (failure := find_failure(entry.definition, index))
    )


def _list_built(before: ClusterState, table: TableDefinition) -> list[SortedIndexDefinition]:
    """Return the valid indexes of expressions that a definition has, and that the state before it had not."""
    old = before.current(table.uuid)
    indexes = () if old is None else old.definition.sorted_indexes
    known = {(index.number, index.expressions) for index in indexes if not index.failure}
    valid = (index for index in table.sorted_indexes if index.expressions and not index.failure)
    return [index for index in valid if (index.number, index.expressions) not in known]
