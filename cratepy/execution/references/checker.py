"""Checks the keys that a transaction has written, and runs the actions of foreign keys, at the end of a statement.

For the keys that parents have lost, it changes the children or makes sure that there are none. For the keys that
children have got, it locks the parents. An action is a statement too, whose writes join the end of a queue. That gives
PostgreSQL's order without any recursion.

A *parent* is a referenced row, and a *child* is a row that refers to it. Deleting a customer under ON DELETE CASCADE
runs a DELETE of its orders. Those writes join the queue, and handling them deletes the orders' lines. Start at
:meth:`KeyChecker.finish_statement`.

A *key* is a tuple of values, and a ``Reference`` is one foreign key with its two tables. The *action* is what it says
to do ON DELETE or ON UPDATE. Each write to a shard leaves an *entry* in ``transaction.keys``, whose ``changes`` have
the rows' ``ids``, and their ``old`` and ``new`` values by *source*, which is a column's name in storage. An update of a
key from 1 to 2 has ``old={"c3": [1]}`` and ``new={"c3": [2]}``. An insert has no old values, and a delete no new ones.

A row *moves* if an UPDATE gives it another id, which is written as a delete and an insert. A *deferred* check waits for
the commit. A transaction's *step* is a counter by which a savepoint says what to undo.
"""

from __future__ import annotations

import operator
from collections import deque
from collections.abc import Hashable, Iterable, Iterator, Sequence
from itertools import compress
from typing import Final, NamedTuple

import trio

from cratepy.cluster.service import ClusterService
from cratepy.errors import CrateError, ShardUnavailable, StaleRouting, StatementTooComplex
from cratepy.execution.references.key_statements import (
    STATEMENT_KEYS_MAX,
    KeySearch,
    KeyStatement,
    RunStatement,
    run_lookup,
)
from cratepy.execution.references.key_values import Key, KeySide, convert_keys, get_child_side, get_parent_side
from cratepy.execution.references.parents import ParentLocks
from cratepy.execution.references.violations import (
    explain_failed_action,
    hiding_table,
    make_orphan_error,
    make_referenced_error,
)
from cratepy.execution.scan.row_reader import RowReader
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import NO_ACTION
from cratepy.model.cluster.partitions import check_all_blocks, make_shard_key
from cratepy.model.cluster.references import Reference, find_references
from cratepy.model.plan.plans import StatementContext
from cratepy.shards.transactions.handler import Transaction
from cratepy.shards.transactions.pending_keys import WrittenKeys
from cratepy.shards.transactions.primaries import wait_for_state
from cratepy.storage.operations import KeyChanges

#: The length of the longest chain of rows that a cascade follows.
CASCADE_DEPTH_MAX: Final = 100_000
#: Handling a write takes at least as long as handling so many rows.
_ENTRY_ROWS: Final = 32


class _Statement(NamedTuple):
    """The writes of a client's statement, which has the depth 0, or of an action."""

    depth: int
    written: list[WrittenKeys]
    #: The new id of each moved row, by table and old id.
    moves: dict[str, dict[str, str]]


class KeyChecker:
    """The checks at the end of one statement, or at a commit. Its methods raise CrateError."""

    def __init__(
        self,
        transaction: Transaction,
        context: StatementContext,
        *,
        cluster: ClusterService,
        reader: RowReader,
        parents: ParentLocks,
        run: RunStatement,
    ) -> None:
        self._transaction = transaction
        self._pending = transaction.keys
        self._context = context
        self._cluster = cluster
        self._reader = reader
        self._parents = parents
        self._run = run
        #: True once nothing may be deferred any more.
        self._is_final = False
        self._rows_since_yield = 0
        self._queue = deque[_Statement]()
        #: The depth of the statement that is being handled. The client's own is queued one deeper than this, at 0.
        self._depth = -1
        #: If this is set, it gets the error of each child without a parent by its id, in place of raising the first.
        self.orphans: dict[str, CrateError] | None = None

    async def finish_statement(self) -> None:
        """Handle the writes of the statement and of its cascades, apart from the checks that are deferred."""
        self._queue_writes()
        while self._queue:
            self._depth, written, moves = self._queue.popleft()
            await self._wait_for_keys(max(entry.changes.state_version for entry in written))
            for table_uuid, entries in self._group_by_table(written).items():
                if table_uuid in moves:
                    entries = await trio.to_thread.run_sync(_join_moves, entries, moves[table_uuid])
                if await self._handle(table_uuid, entries, has_acted=False):
                    self._pending.deferred += entries
        # This transaction exists only for this statement, so it commits next.
        if self._pending.ends_with_statement:
            await self._check_deferred(is_final=True)

    def _queue_writes(self) -> None:
        """Move the writes of the statement that has just ended to the queue."""
        pending = self._pending
        if pending.written and self._depth >= CASCADE_DEPTH_MAX:
            raise StatementTooComplex(f"The actions of foreign keys follow a chain of at most {CASCADE_DEPTH_MAX} rows")
        if pending.written:
            self._queue.append(_Statement(self._depth + 1, pending.written, pending.moves))
            pending.written, pending.moves = [], {}

    async def check_deferred(self, *, is_final: bool) -> None:
        """Run the deferred checks that SET CONSTRAINTS has made immediate, or with ``is_final`` all of them."""
        await self.finish_statement()
        await self._check_deferred(is_final=is_final)

    async def _check_deferred(self, *, is_final: bool) -> None:
        self._is_final = is_final
        for table_uuid, entries in self._group_by_table(self._pending.deferred).items():
            await self._handle(table_uuid, entries, has_acted=True)
        if is_final:
            self._pending.deferred = []

    async def check_earlier_rows(self, reference: Reference) -> None:
        """Lock the parents of the rows that the transaction has written before it added a foreign key."""
        child = get_child_side(reference)
        keys = await self._run(KeySearch(child, child.types).list_uncommitted(), self._context)
        if violating := await self._list_violating(reference, keys):
            raise make_orphan_error(reference, violating[0], self._make_access())

    async def _wait_for_keys(self, state_version: int) -> None:
        """Wait for the cluster state under which the rows were written, so that no new foreign key is missed."""
        try:
            await wait_for_state(self._cluster, state_version)
        except StaleRouting as stale:
            raise ShardUnavailable(f"The foreign keys cannot be checked, because {stale}") from stale

    def _group_by_table(self, written: Iterable[WrittenKeys]) -> dict[str, list[WrittenKeys]]:
        """Return the writes by their table's uuid. Those to a partition count for its partitioned table."""
        tables, groups = self._cluster.state.tables, dict[str, list[WrittenKeys]]()
        for entry in written:
            # A shard is the uuid of its table or partition, and its number.
            if (table := tables.get(entry.shard[0])) is None:
                raise self._transaction.fail("one of its tables has been replaced or dropped")
            partition = table.definition.partition
            groups.setdefault(entry.shard[0] if partition is None else partition.table_uuid, []).append(entry)
        return groups

    async def _handle(self, table_uuid: str, entries: Sequence[WrittenKeys], *, has_acted: bool) -> bool:
        """Handle the writes to one table, and return True if a check of them has been deferred.

        ``has_acted`` is True for deferred writes, whose actions have run already, so that only their checks remain.
        """
        references = find_references(self._cluster.state, table_uuid)
        has_deferred = False
        # First treat the rows as parents, for each foreign key that refers to this table.
        for reference in references.from_children:
            for is_delete in (True, False):
                action = reference.key.on_delete if is_delete else reference.key.on_update
                # Only the check of NO ACTION can be deferred. All other actions ran at the end of their statement.
                if has_acted and action != NO_ACTION:
                    continue
                # A delete has only old values, an insert only new ones, and an update has both.
                of_kind = [entry for entry in entries if entry.changes.old and is_delete != bool(entry.changes.new)]
                if of_kind and action == NO_ACTION and self._is_deferred(reference):
                    has_deferred = True
                elif due := self._take_due(of_kind, reference, are_parents=True):
                    with hiding_table(reference.child, self._make_access):
                        await self._handle_parents(reference, due, action)
        # Then treat them as children. The entries that `_join_moves` has made have no ids, and so are left out.
        children = [entry for entry in entries if entry.changes.new and entry.changes.ids]
        for reference in references.to_parents if children else ():
            if self._is_deferred(reference):
                has_deferred = True
            elif due := self._take_due(children, reference, are_parents=False):
                with hiding_table(reference.parent, self._make_access):
                    await self._check_children(reference, due)
        return has_deferred

    def _is_deferred(self, reference: Reference) -> bool:
        return not self._is_final and self._pending.is_deferred(reference)

    def _take_due(self, entries: list[WrittenKeys], reference: Reference, *, are_parents: bool) -> list[WrittenKeys]:
        """Return the writes that a foreign key has not handled yet in this role, and mark them as handled.

        A mark records the current step, so that undoing the step also removes the mark.
        """
        name = (reference.child.oid, reference.key.name), are_parents
        due = [entry for entry in entries if name not in entry.checked]
        for entry in due:
            entry.checked[name] = self._transaction.step
        return due

    # --- parents that have lost their keys ---

    async def _handle_parents(self, reference: Reference, entries: Sequence[WrittenKeys], action: str) -> None:
        """Run the action for the keys that parents have lost, by deletes or by updates."""
        parent, child = get_parent_side(reference), get_child_side(reference)
        is_delete = not entries[0].changes.new
        old_keys: list[Key] = []
        new_keys: list[Key] = []
        for entry in entries:
            await self._yield_if_due(entry)
            old, new = parent.read_keys(entry.changes.old), parent.read_keys(entry.changes.new)
            # A key is lost if it has changed, unless it has a NULL, to which no child can refer. For a delete, empty
            # tuples stand in for the new keys, and differ from every old one.
            are_lost = [None not in key and key != kept for key, kept in zip(old, new or [()] * len(old), strict=True)]
            old_keys += compress(old, are_lost)
            new_keys += compress(new, are_lost)
        if not old_keys:
            return
        check_all_blocks(self._cluster.state, child.table, "READ")  # A query would leave out closed partitions.
        search = KeySearch(child, parent.types)
        if action == "CASCADE":
            statements = search.delete(old_keys) if is_delete else search.replace(old_keys, new_keys)
            await self._act(reference, statements)
        elif action.startswith("SET "):
            # ON DELETE SET NULL (a, b) can name the columns. Otherwise all columns of the key are set.
            listed = reference.key.reset_columns if is_delete else ()
            word = action.removeprefix("SET ")
            await self._act(reference, search.reset(old_keys, word, listed or reference.key.columns))
        # NO ACTION and RESTRICT refuse any remaining child. So does SET DEFAULT, because the default may be the very
        # key that is gone.
        if action not in ("CASCADE", "SET NULL"):
            for start in range(0, len(old_keys), STATEMENT_KEYS_MAX):
                keys = old_keys[start : start + STATEMENT_KEYS_MAX]
                await self._refuse_children(reference, keys, may_be_replaced=action != "RESTRICT")

    async def _act(self, reference: Reference, statements: Iterable[KeyStatement]) -> None:
        """Run the statements of an action, and queue their writes to be checked in turn."""
        for statement in statements:
            try:
                await self._run(statement, self._context)
            except CrateError as error:
                raise explain_failed_action(error, reference, self._make_access()) from None
            self._queue_writes()

    async def _refuse_children(self, reference: Reference, keys: Sequence[Key], *, may_be_replaced: bool) -> None:
        """Raise ForeignKeyViolation if a child has one of these keys, unless another parent may have it by now."""
        parent, child = get_parent_side(reference), get_child_side(reference)
        found = await self._find_child(KeySearch(child, parent.types), keys)
        if found is not None and may_be_replaced:
            # Another row may have taken over a key, as when an UPDATE swaps two. Search again for only the keys that
            # are really gone.
            exist = await self._parents.lock(parent, keys, self._context)
            if any(exist):
                lost = list(compress(keys, map(operator.not_, exist)))
                found = await self._find_child(KeySearch(child, parent.types), lost)
        if found is not None:
            # The message shows the key in the parent's types.
            (converted,) = convert_keys([found], child.types, parent.types)
            raise make_referenced_error(reference, converted or keys[0], self._make_access())

    async def _find_child(self, search: KeySearch, keys: Sequence[Key]) -> Key | None:
        """Return the key of some child that has one of these keys, or None."""
        # The lock makes this wait for a transaction that is deleting the child.
        for statement in search.lock(keys, is_one_enough=True):
            if rows := await run_lookup(self._run, statement, self._context):
                return rows[0]
        return None

    # --- children that have got keys ---

    async def _check_children(self, reference: Reference, entries: Sequence[WrittenKeys]) -> None:
        """Lock the parents of the children's new keys, and report each child that has none."""
        child = get_child_side(reference)
        distinct: dict[Hashable, Key] = {}
        for entry in entries:
            await self._yield_if_due(entry)
            _, new_keys = _list_new_keys(child, entry.changes)
            distinct.update(child.index_keys(new_keys))
        if not (violating := await self._list_violating(reference, list(distinct.values()))):
            return
        identities = set(child.identify(violating))
        for entry in entries:
            await self._yield_if_due(entry)
            for row_id, key in await self._list_orphans(child, entry, identities):
                error = make_orphan_error(reference, key, self._make_access())
                if self.orphans is None:
                    raise error
                self.orphans.setdefault(row_id, error)

    async def _list_violating(self, reference: Reference, keys: Sequence[Key]) -> list[Key]:
        """Lock the parents of some children's keys, and return the keys that are not allowed."""
        violating: list[Key] = []
        for start in range(0, len(keys), STATEMENT_KEYS_MAX):
            violating += await self._check_part(reference, keys[start : start + STATEMENT_KEYS_MAX])
        return violating

    async def _check_part(self, reference: Reference, keys: Sequence[Key]) -> list[Key]:
        """Do the work of ``_list_violating`` for as many keys as one statement takes."""
        parent, child = get_parent_side(reference), get_child_side(reference)
        # A key is refused if it is partly NULL under MATCH FULL, if the parent's types cannot hold it, or if it has no
        # parent.
        violating = [key for key in keys if 0 < key.count(None) < len(key)] if reference.key.is_full_match else []
        whole = [key for key in keys if None not in key]
        # This has None for each key that the parent's types cannot hold. `compress` uses it as a mask below.
        converted = convert_keys(whole, child.types, parent.types)
        violating += compress(whole, map(operator.not_, converted))
        if wanted := list(filter(None, converted)):
            exist = await self._parents.lock(parent, wanted, self._context)
            convertible = compress(whole, converted)
            violating += compress(convertible, map(operator.not_, exist))
        return violating

    async def _list_orphans(
        self, child: KeySide, entry: WrittenKeys, identities: set[Hashable]
    ) -> Iterator[tuple[str, Key]]:
        """Return the rows of a write that have one of some keys, and have not been changed or deleted since.

        ``identities`` are the violating keys in the hashable form that ``identify`` gives. The rows are read again,
        because the transaction may have corrected or deleted them after this write.
        """
        ids, keys = _list_new_keys(child, entry.changes)
        suspects = list(compress(ids, map(identities.__contains__, child.identify(keys))))
        uuid, shard_key = entry.shard
        # The reader takes the partitioned table, so the shard's number has to name its partition too.
        if child.table.partitioned_by and (partition := self._cluster.state.tables.get(uuid)) is not None:
            shard_key = make_shard_key(partition.definition.oid, shard_key)
        rows = await self._reader.read(child.table, suspects, [shard_key] * len(suspects), child.sources)
        # Raise if the transaction has failed meanwhile.
        self._transaction.check()
        # Each row that was read is its current key, or None if it has been deleted.
        present = list(filter(None, rows))
        pairs = zip(compress(suspects, rows), present, strict=True)
        return compress(pairs, map(identities.__contains__, child.identify(present)))

    async def _yield_if_due(self, entry: WrittenKeys) -> None:
        """Let other tasks run after every few thousand rows."""
        if self._rows_since_yield >= STATEMENT_KEYS_MAX:
            self._rows_since_yield = 0
            await trio.lowlevel.checkpoint()
        self._rows_since_yield += max(len(entry.changes.ids), _ENTRY_ROWS)

    def _make_access(self) -> Access:
        return Access(self._cluster.state.roles, self._context.user)


def _list_new_keys(child: KeySide, changes: KeyChanges) -> tuple[Sequence[str], Sequence[Key]]:
    """Return the ids and the keys of the rows that a write has given another key."""
    new, old = child.read_keys(changes.new), child.read_keys(changes.old)
    if not old:
        return changes.ids, new
    differ = list(map(operator.ne, old, new))
    return list(compress(changes.ids, differ)), list(compress(new, differ))


def _join_moves(entries: Sequence[WrittenKeys], moves: dict[str, str]) -> list[WrittenKeys]:
    """Return the writes of a table with the deletes of moved rows turned into updates.

    A moved parent must trigger ON UPDATE, and not ON DELETE. The inserts stay in the result, so that a moved child
    locks its parent like a new one. Otherwise another transaction could delete that parent, and its cascade, which
    has found the child under the old id, would miss it.
    """
    # ``moves`` has the new id for each old one. ``inserted`` finds the values that were written under a new id.
    inserted = {
        row_id: (entry.changes.new, row)
        for entry in entries
        if not entry.changes.old
        for row, row_id in enumerate(entry.changes.ids)
    }
    joined = []
    for entry in entries:
        changes = entry.changes
        are_moved = [not changes.new and moves.get(row_id) in inserted for row_id in changes.ids]
        if not any(are_moved):
            joined.append(entry)
            continue
        # For each moved row, the new values of its insert, and its index among them.
        new_rows = [inserted[moves[row_id]] for row_id in compress(changes.ids, are_moved)]
        sources = [source for source in changes.old if all(source in values for values, _ in new_rows)]
        old = {source: list(compress(changes.old[source], are_moved)) for source in sources}
        new = {source: [values[source][row] for values, row in new_rows] for source in sources}
        joined.append(WrittenKeys(entry.step, entry.shard, KeyChanges([], old, new, changes.state_version)))
        # The other rows of the entry remain deletes.
        if not all(are_moved):
            rest = {key: list(compress(values, map(operator.not_, are_moved))) for key, values in changes.old.items()}
            joined.append(WrittenKeys(entry.step, entry.shard, KeyChanges([], rest, {}, changes.state_version)))
    return joined
