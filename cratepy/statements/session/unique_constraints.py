"""Adds a unique index to a table that may have rows, while writers go on.

1. If the table has to shrink, a query looks for duplicates, so that the usual failure copies no rows.
2. The index is published with a verification, and the shards build its files. In the same change of the cluster
   state, the master begins to shrink the table if the index needs one shard.
3. After both, the index becomes *ready*, and primaries refuse new duplicates.
4. Once the earlier writes have ended, the primaries search their rows for duplicates
   (:mod:`cratepy.execution.commands.duplicates`). If equal keys may be on several shards, a query compares those too.
   Only then does the index become valid.

If the statement ends in any other way, the master removes the index and gives the table its former number of shards.

To *shrink* a table is to give it one shard, on which all equal keys meet. That is unnecessary if the index *follows the
routing*, so that its keys decide a row's shard. An index is *scattered* if equal keys may be on several shards. A
*verification* is an entry in the table's ``unverified`` list, which says that the older rows are still being checked.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import trio
from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import (
    CircuitBreaking,
    CrateError,
    DuplicateKey,
    JobKilled,
    RequestTimeout,
    ResizeFailed,
    SQLParseError,
    TooManyRequests,
    UnsupportedFeature,
    VersionConflict,
)
from cratepy.execution.commands.duplicates import duplicate_error
from cratepy.execution.commands.resizes import wait_for_shrinking
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.results import Result
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.index_text import IndexPrinter
from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.catalog.unique_placement import (
    can_enforce,
    check_shrinkable,
    describe_scattering,
    describe_single_shard,
    follows_routing,
    is_too_large_to_shrink,
    list_scattered_indexes,
    may_scatter,
)
from cratepy.model.cluster.commands import ChangeTable
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import CommandPlan, CompiledStatement, UniquePlan
from cratepy.shards.transactions.undo_logs import REGROW_WAIT_S
from cratepy.statements.session.nested_statements import run_text
from cratepy.storage.index.unique_keys import SHOWN_VALUE_CHARS_MAX

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session

#: How long a statement without a timeout waits for another one that is adding the same index.
OTHER_ADDITION_WAIT_S: Final = 600.0
#: The temporary errors among those with an HTTP status below 500. They say nothing about the table or its rows.
_PASSING_ERRORS: Final = (CircuitBreaking, JobKilled, RequestTimeout, TooManyRequests, VersionConflict)


async def add_unique(session: Session, compiled: CompiledStatement, _parameters: Sequence[Any]) -> Result:
    """Add a unique index if no two rows have equal keys. Otherwise raise DuplicateKey, or record it as not enforced."""
    assert isinstance(compiled.plan, UniquePlan)
    try:
        return await _add(session, compiled.text, is_enforced=True)
    except CrateError as error:
        # After a failure of the cluster, the client has to try again rather than go on without its constraint.
        is_lasting = error.http_status < 500 or isinstance(error, ResizeFailed)
        if not compiled.plan.accepts_unenforced or not is_lasting or isinstance(error, _PASSING_ERRORS):
            raise
        result = await _add(session, compiled.text, is_enforced=False)
        reason = ": ".join(filter(None, (error.message, error.detail)))
        result.notices += (WarningText(f"UNIQUE is not enforced: {reason}"),)
        return result


async def _check_beforehand(session: Session, table: TableDefinition) -> bool:
    """Return True if a table may be shrunk for its last index, and False if it keeps its shards.

    Raise an error if the user may not read the table, or if the index cannot be added.
    """
    index = table.sorted_indexes[-1]
    await _refresh(session, table)  # This takes DQL, and whether there are duplicates tells something about the rows.
    if table.partitioned_by:
        return False
    if can_enforce(table, index):
        return True
    rows = await session.services.execution.count_rows(table.uuid, table.name)
    if may_scatter(table, index) and is_too_large_to_shrink(rows):
        return False
    check_shrinkable(table, index, rows=rows)
    if rows > 1:
        # This is only an early check (step 1). If its query cannot run, the search of step 4 still finds duplicates.
        with contextlib.suppress(CircuitBreaking, SQLParseError, UnsupportedFeature):
            await _compare_shards(session, table, index)
    return True


async def _compare_shards(session: Session, table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Raise DuplicateKey if two queries find the same duplicate. Return False if each finds another one."""
    seen = None
    for _ in range(limits.ROUTING_RETRIES_MAX):
        if (duplicate := await _query_duplicate(session, table, index)) is None:
            return True
        # Shards are read at different moments, so one query can see a value before and after it moved to another row.
        if duplicate == seen:
            raise duplicate_error(index, _describe_key(session, index, duplicate[1:]))
        seen = duplicate
        await _refresh(session, table)
    return False


async def _add(session: Session, text: str, *, is_enforced: bool) -> Result:
    """Compile the statement for the table as it is now, and add its index. Start again if the table changes."""
    is_checked = may_shrink = False
    for _ in range(limits.ROUTING_RETRIES_MAX):
        compiled = await session.compile(text)
        if not isinstance(compiled.plan, UniquePlan):
            return await session.execute(compiled)
        table = compiled.plan.command.definition
        if compiled.plan.is_waiting:
            await _wait_for_verifications(session, table)
            continue
        if is_enforced and not is_checked:
            may_shrink = await _check_beforehand(session, table)
            is_checked = True
            continue  # Writers may have added columns meanwhile.
        *others, index = table.sorted_indexes
        with contextlib.suppress(VersionConflict):
            if is_enforced:
                return await _add_and_verify(session, compiled, table, index, may_shrink=may_shrink)
            recorded = replace(table, sorted_indexes=(*others, replace(index, is_enforced=False)))
            return await _change_table(session, compiled, recorded)
    raise VersionConflict("The table was changed by other statements again and again")


async def _wait_for_verifications(session: Session, table: TableDefinition) -> None:
    """Wait until the statements that are adding constraints to a table have ended. Raises RequestTimeout."""

    def have_ended(state: ClusterState) -> bool:
        current = state.current(table.uuid)
        return current is None or set(table.unverified).isdisjoint(current.definition.unverified)

    await session.services.cluster.wait_for(
        have_ended, timeout_s=session.settings.statement_timeout_s or OTHER_ADDITION_WAIT_S
    )


async def _add_and_verify(
    session: Session,
    compiled: CompiledStatement,
    table: TableDefinition,
    index: SortedIndexDefinition,
    *,
    may_shrink: bool,
) -> Result:
    """Publish a definition with a new index, and check the rows once no writer can add a duplicate."""
    # Find the number of shards to return to after a failure. Another statement may have shrunk the table already. If
    # that one fails first, this one has to restore the number from before both.
    shards = max([(table.running_resize or table).shards, *(other.former_shards for other in table.unverified)])
    shrinks = may_shrink and max(shards, table.shards) > 1 and not follows_routing(table, index)
    verifications = session.services.execution.verifications
    try:
        async with verifications.verify(
            table.oid, index.constraint_id, former_shards=shards if shrinks else 0
        ) as verification:
            table = replace(table, unverified=(*table.unverified, verification))
            if shrinks and table.has_named_shards is None:
                table = replace(table, has_named_shards=False)  # These resizes must not pass for those of a user.
            result = await _change_table(session, compiled, _set_ready(table, index, is_ready=False))
            verifications.note_published(verification)
            await _enforce_and_search(session, compiled, table, index)
            if is_scattered := _is_scattered(session.services.cluster.state, table, index):
                await _refresh(session, table)
                if not await _compare_shards(session, table, index):
                    raise DuplicateKey(f'could not create unique index "{index.name}"', subject=index.name)
    except DuplicateKey:
        with trio.move_on_after(REGROW_WAIT_S):
            await wait_for_shrinking(session.services.cluster, table)
        raise
    if is_scattered and not table.partitioned_by:  # The analyzer has seen the shards of partitions, and has warned.
        result.notices += (WarningText(describe_scattering(table, index)),)
    elif shrinks:
        result.notices += (describe_single_shard(table, index),)
    return result


def _is_scattered(state: ClusterState, table: TableDefinition, index: SortedIndexDefinition) -> bool:
    """Return True if equal keys of an index may be on several shards of a table as it is now."""
    current = state.current(table.uuid)
    if current is None:
        return False
    return any(known.number == index.number for known in list_scattered_indexes(current.definition))


async def _enforce_and_search(
    session: Session, compiled: CompiledStatement, table: TableDefinition, index: SortedIndexDefinition
) -> None:
    """Check all writes against a new index, and then the rows. Raise VersionConflict if other statements interfere."""
    for _ in range(limits.ROUTING_RETRIES_MAX):
        current = session.services.cluster.state.current(table.uuid)
        if current is None or not current.definition.has_constraint(index.constraint_id):
            break
        ready = _set_ready(current.definition, index, is_ready=True)
        with contextlib.suppress(VersionConflict):
            await _change_table(session, compiled, ready, searched_index=index.constraint_id)
            return
    raise VersionConflict(f"Relation '{table.name}' was changed by another statement at the same time")


def _set_ready(table: TableDefinition, index: SortedIndexDefinition, *, is_ready: bool) -> TableDefinition:
    indexes = (
        replace(known, is_ready=is_ready) if known.constraint_id == index.constraint_id else known
        for known in table.sorted_indexes
    )
    return replace(table, sorted_indexes=tuple(indexes))


async def _change_table(
    session: Session, compiled: CompiledStatement, table: TableDefinition, *, searched_index: str = ""
) -> Result:
    step = CommandPlan(
        command=ChangeTable(definition=table), awaits_writes_to=table.uuid, searched_index=searched_index
    )
    return await session.execute(replace(compiled, plan=step, may_recompile=False))


async def _refresh(session: Session, table: TableDefinition) -> None:
    await run_text(session, f"REFRESH TABLE {quoted_name(table.name.schema, table.name.name)}")


async def _query_duplicate(
    session: Session, table: TableDefinition, index: SortedIndexDefinition
) -> Sequence[Any] | None:
    """Find the key that has been duplicated for the longest time, or return None if all keys are unique.

    The result has the highest ``_seq_no`` of the rows with that key, followed by the key's values as texts.
    """
    name, printer = quoted_name(table.name.schema, table.name.name), IndexPrinter(session.settings.is_postgres)
    keys = {f"k{number}": printer.format_expression(key) for number, key in enumerate(index.keys)}
    condition = "true" if index.condition is None else printer.format_expression(index.condition)
    items = ", ".join(f"{sql} AS {key}" for key, sql in keys.items())
    # For an index on lower(email), the query groups by ``lower(email) AS k0`` and returns a group of several rows.
    rows = f"SELECT _seq_no AS seq_no, {items} FROM {name} WHERE {condition}"
    is_compared = "true" if index.nulls_are_equal else " AND ".join(f"{key} IS NOT NULL" for key in keys)
    query = (
        f"SELECT max(seq_no), {', '.join(f'{key}::text' for key in keys)} FROM ({rows}) AS indexed WHERE {is_compared} "
        f"GROUP BY {', '.join(f'indexed.{key}' for key in keys)} HAVING count(*) > 1 ORDER BY 1, 2 LIMIT 1"
    )
    with session.settings.in_utc():  # An index computes its expressions in UTC.
        found = await collect_rows(await run_text(session, query))
    return found[0] if found else None


def _describe_key(session: Session, index: SortedIndexDefinition, values: Sequence[str | None]) -> str:
    keys = ", ".join(map(IndexPrinter(session.settings.is_postgres, is_pretty=True).format_column, index.keys))
    return f"({keys})=({', '.join('null' if value is None else value[:SHOWN_VALUE_CHARS_MAX] for value in values)})"
