"""Tests that the rows of an ended transaction are freed, without a garbage collection."""

import gc
import weakref
from contextlib import suppress

import trio

from cratepy.storage.drafts.draft import Draft
from tests.shards.transactions.bank import begin, run_bank
from tests.simulation.nodes.protocol_clients import Refused


def test_nothing_keeps_the_rows_of_an_ended_transaction(monkeypatch):
    kept, budgets, drop = [], [], Draft.drop

    def watch(draft):
        # A buffer takes no weak reference, but its array of versions does.
        kept.extend(map(weakref.ref, (draft, *(part.versions for part in draft.buffer._chunks.row_versions))))
        budgets.append(draft._budget)
        drop(draft)

    async def script(node):
        for end in ("COMMIT", "ROLLBACK", "INSERT INTO a (id) SELECT g FROM generate_series(1, 300) g"):
            client = await begin(
                node,
                "DELETE FROM a WHERE id >= 100",
                "INSERT INTO a (id, v) SELECT g, g FROM generate_series(100, 500) g",
                "SELECT sum(v) FROM a WHERE v > 7",
            )
            with suppress(Refused):
                await client.query(end)
            await trio.sleep(12)
            assert kept
            assert not [held() for held in kept if held() is not None], end
            assert not any(budget.size_bytes for budget in budgets)

    monkeypatch.setattr(Draft, "drop", watch)
    gc.disable()
    try:
        run_bank(script)
    finally:
        gc.enable()
