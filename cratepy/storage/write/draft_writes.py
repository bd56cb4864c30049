"""Checks a decided write against the locks of transactions, and adds the write of a transaction to its draft.

A write is *decided* once it is known which of its rows are accepted, and why the others fail. A *draft* is a
transaction's private rows and locks on the shard. An insert whose id is in another draft, for example, is neither
accepted nor refused: :func:`check_locks` raises RowLocked, and the statement waits and decides again. At the commit,
:func:`decide_committed` selects the draft's changes that the shard still has to write.

The caller holds the write lock.

A decision's ``failures`` pair each refused row with its reason: "missing" if its id has no row, "conflict" if the row
no longer has the version that the statement read, "duplicate" if its id exists, or a ``KeyRefusal`` if another row, the
*owner*, has its key in a unique index. A batch of the kind "index" replaces rows, as an UPDATE does.

``core.drafts`` has all drafts of the shard, and ``writer`` is the write's own, or None outside a transaction. A draft's
``bases`` are the committed versions of the ids that it has written, and its *claims* are the unique keys that it has
taken. A RowLocked carries a ``Blocker``, which says what to wait for.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.errors import StaleRouting
from cratepy.model.plan.transactions import LockMode
from cratepy.storage.core.shard_core import ShardCore
from cratepy.storage.drafts.changes import DraftChanges
from cratepy.storage.drafts.draft import BaseVersion, Draft, DraftWrite
from cratepy.storage.drafts.locks import Blocker, RowLocked
from cratepy.storage.index.unique_keys import list_unique_keys
from cratepy.storage.operations import KeyRefusal, WriteBatch
from cratepy.storage.read.lookup import RowLocation, RowLocations, row_version_info, seq_nos_of
from cratepy.storage.rows.ids import ids_at
from cratepy.storage.rows.versions import VersionArray
from cratepy.storage.segment.blocks import Layout
from cratepy.storage.unique.checks import UniqueCheck
from cratepy.storage.write.decisions import Decision, decide, decide_distinct

#: No row has this sequence number and term, so an insert that expects them is refused.
_NO_VERSION: Final = (0, -1)


def refuse_reinserted(core: ShardCore, batch: WriteBatch, decision: Decision) -> Decision:
    """Report a row as missing, and not as changed, if a commit has deleted it and given its id to another."""
    if batch.expected is None or not decision.failures:
        return decision
    failures = list(decision.failures)
    for index, (row, reason) in enumerate(failures):
        seen = batch.expected[row]
        if reason == "conflict" and seen is not None and core.drafts.is_deleted(batch.ids[row], seen[0]):
            failures[index] = row, "missing"
    return replace(decision, failures=failures)


def check_locks(
    core: ShardCore,
    batch: WriteBatch,
    decision: Decision,
    unique: UniqueCheck | None,
    writer: Draft | None,
    mode: LockMode,
) -> None:
    """Raise RowLocked if the outcome of any row depends on another transaction."""
    drafts = core.drafts
    if drafts.is_recovering:
        # A new primary must first apply the commits that its predecessor may have missed.
        raise RowLocked(Blocker())
    ids = list(batch.ids)
    if batch.kind == "insert":
        # The arbiters are the unique indexes that ON CONFLICT names. A row that one of them has refused will not be
        # inserted, so it need not wait for a transaction that has written its id.
        arbiters = () if batch.rule is None else batch.rule.arbiters or ()
        met = {row for row, reason in decision.failures if isinstance(reason, KeyRefusal) and reason.number in arbiters}
        drafts.check_keys([row_id for row, row_id in enumerate(ids) if row not in met] if met else ids, writer)
    else:
        # As in PostgreSQL, a row that is not committed yet does not exist for an UPDATE or a DELETE.
        missing = {row for row, reason in decision.failures if reason == "missing"}
        if missing:
            # But once the other transaction has begun to commit, the statement may have seen its row, and must wait.
            for draft in drafts.list_committing([ids[row] for row in missing]):
                raise RowLocked(Blocker(None, draft.transaction_id, draft.revision))
            ids = [row_id for row, row_id in enumerate(ids) if row not in missing]
        drafts.check_rows(ids, mode, writer)
    if batch.kind == "delete":
        # A delete waits while a new primary could still repeat the commit that inserted the row.
        drafts.check_deletes(ids)
    if unique is not None:
        owners = [reason.owner for _, reason in decision.failures if isinstance(reason, KeyRefusal)]
        drafts.check_keys([*owners, *unique.list_claims(decision.accepted)], writer)


def add_to_draft(
    core: ShardCore,
    batch: WriteBatch,
    decision: Decision,
    unique: UniqueCheck | None,
    locations: Mapping[str, RowLocation] | RowLocations,
    mode: LockMode,
) -> None:
    """Add the accepted rows of a batch to the draft of its transaction. Raises the errors of :meth:`Draft.add`."""
    assert batch.transaction is not None
    draft, step = core.drafts.get_open(batch.transaction), batch.transaction.step
    ids, rows, versions = list(batch.ids), batch.rows, decision.versions
    if decision.accepted is not None:
        if batch.kind != "insert":
            # The statement reads the changed rows again. They are locked now, so that they cannot change a second time.
            draft.add(step, [ids[row] for row, reason in decision.failures if reason == "conflict"], mode)
        if not decision.accepted:
            return
        ids = [ids[row] for row in decision.accepted]
        versions = [versions[row] for row in decision.accepted]
        if isinstance(rows, pa.RecordBatch):
            rows = rows.take(pa.array(decision.accepted, pa.int32()))
    found = _list_versions(batch.ids, locations)
    write = DraftWrite(
        rows=rows,
        first_seq_no=core.drafts.next_seq_no,
        primary_term=batch.primary_term,
        versions=versions,
        is_truncation=batch.transaction.is_truncating,
        bases={row_id: found.get(row_id) for row_id in ids if row_id not in draft.bases},
        claims=() if unique is None else unique.list_claims(decision.accepted),
        earlier_checked_keys=draft.checked_keys,
    )
    draft.add(step, ids, mode, write)
    core.drafts.next_seq_no += len(ids)
    if rows is not None:
        # For ``check_new_rules``, remember the unique indexes against which every row of the draft was checked.
        signatures = {key.signature for key in list_unique_keys(core.layout)}
        draft.checked_keys = signatures if draft.checked_keys is None else signatures & draft.checked_keys
        draft.first_layout = draft.first_layout or core.layout
    if unique is not None:
        unique.record_written(decision.accepted)


def check_new_rules(draft: Draft, layout: Layout) -> None:
    """Raise StaleRouting if a draft cannot commit because its table has been altered since it was written."""
    table = layout.definition
    if not layout.is_synchronous:  # A crash could lose this shard's part of the commit.
        raise StaleRouting(f"the translog.durability of {table.name} has become ASYNC")
    if draft.checked_keys is None or draft.first_layout is None:
        return
    if any(key.signature not in draft.checked_keys for key in list_unique_keys(layout)):
        raise StaleRouting(f"{table.name} has got another unique index")
    # Only an empty table can get such a column, but the rows of drafts are not counted.
    known = {column.oid for column in draft.first_layout.definition.columns}
    for column in table.columns:
        if column.oid not in known and (column.generated_sql or column.identity):
            raise StaleRouting(f"{table.name} has got the generated column {column.name}")


def _list_versions(ids: Sequence[str], locations: Mapping[str, RowLocation] | RowLocations) -> dict[str, BaseVersion]:
    """Return the version of each id of a batch that has a row."""
    if not isinstance(locations, RowLocations):
        return {row_id: row_version_info(location)[:2] for row_id, location in locations.items()}
    found: dict[str, BaseVersion] = {}
    for number, holder in enumerate(locations.holders):
        positions, rows = locations.in_holder(number)
        found.update(zip(ids_at(ids, positions), VersionArray(np.column_stack(seq_nos_of(holder, rows))), strict=True))
    return found


def decide_committed(
    batch: WriteBatch, changes: DraftChanges, locations: Mapping[str, RowLocation] | RowLocations
) -> Decision:
    """Accept the changes that the shard does not have yet: those whose rows are as the transaction has found them."""
    ids, bases = changes.deleted_ids if batch.rows is None else changes.ids, changes.bases
    # A change expects the version that it replaces. An insert has none, and is skipped if its id has a row by now.
    if isinstance(locations, RowLocations):
        pairs = zip(ids, (locations.holder_of >= 0).tolist(), strict=True)
        expected = [bases[row_id] or (_NO_VERSION if exists else None) for row_id, exists in pairs]
        decision = decide_distinct(replace(batch, expected=expected), locations)
    else:
        expected = [bases[row_id] or (_NO_VERSION if row_id in locations else None) for row_id in ids]
        decision = decide(replace(batch, expected=expected), locations, 0)
    if batch.rows is None:
        return decision
    # Each update in the transaction counts. A row that replaces another must not have version 1, which means "new".
    return replace(decision, versions=[max(pair) for pair in zip(decision.versions, changes.versions, strict=True)])


def choose_mode(batch: WriteBatch, unique: UniqueCheck | None) -> LockMode:
    """Return the lock that a write takes. An UPDATE passes FOR KEY SHARE unless it changes the value of a key."""
    keeps_keys = batch.kind == "index" and (unique is None or not unique.changes_keys(batch.ids))
    return LockMode.NO_KEY_UPDATE if keeps_keys else LockMode.UPDATE
