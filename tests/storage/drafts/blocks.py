"""Runs a transaction on one shard, without a node."""

from dataclasses import replace

from cratepy.model.plan.transactions import TransactionStamp
from cratepy.resources.user_shares import Portion
from cratepy.storage.drafts.changes import collect_changes, decode_changes, encode_changes
from cratepy.storage.drafts.draft import Draft, DraftBudget, make_draft_pool


class Block:
    """An open transaction."""

    def __init__(self, shard, name="first"):
        self.shard, self.name, self.step = shard, name, 0
        self.budget = DraftBudget(Portion(make_draft_pool(), "crate"))
        self.draft = Draft(name, self.budget, shard.cache)
        shard.drafts.add(self.draft)

    def write(self, batch):
        return self.shard.write(replace(batch, transaction=TransactionStamp(self.name, "node", 1, self.step, ())))

    def set_savepoint(self):
        self.step += 1
        return self.step

    def roll_back_to(self, savepoint):
        self.shard.undo_draft(self.draft, savepoint, self.set_savepoint())

    def open_view(self):
        self.shard.show_rows()
        return self.shard.pin_rows().add_drafts([], self.draft)

    def prepare(self):
        """Return the changes as the commit table would."""
        return decode_changes(encode_changes(collect_changes(self.draft, self.shard.layout)))

    def end(self):
        self.shard.drafts.remove(self.draft)
        assert self.budget.size_bytes == 0
