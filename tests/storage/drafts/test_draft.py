"""Compares drafts with dictionaries, and counts what savepoints cost."""

import random
from decimal import Decimal
from pathlib import Path

import pytest

from cratepy.model.catalog.sorted_indexes import IndexKey, SortedIndexDefinition
from cratepy.storage.drafts.locks import RowLocked
from cratepy.storage.operations import WriteBatch
from cratepy.storage.rows.tuple_rows import TupleRow
from cratepy.types import data_types as types
from tests import effort
from tests.storage.drafts.blocks import Block
from tests.storage.shards import delete, insert, open_shard, rows, scanned, table
from tests.storage.simulated_disk import SimulatedDisk

UNIQUE = SortedIndexDefinition(name="number", number=1, keys=(IndexKey(sql='"n"', source="c1"),), is_unique=True)
#: A type for each stored form, with the value that stands for a number.
TYPES = {
    types.BOOLEAN: lambda n: n % 2 == 0,
    types.SMALLINT: int,
    types.INTEGER: int,
    types.REAL: lambda n: n / 2,
    types.DOUBLE: lambda n: n / 3,
    types.TEXT: lambda n: "é" * n,
    types.BYTEA: bytes,
    types.TIMESTAMPTZ: int,
    types.numeric(9, 2): lambda n: Decimal(n) / 4,
    types.OBJECT: lambda n: f'{{"a":{n}}}',
    types.array_of(types.TEXT): lambda n: [str(n), None],
    types.array_of(types.array_of(types.BIGINT)): lambda n: [[n], []],
}
VALUES = (None, 0, 1, 30)
IDS = [str(number) for number in range(260)]


def create(definition=None):
    return open_shard(Path("/shard"), definition=definition, files=SimulatedDisk())


class History:
    """Random writes of a transaction and of a writer beside it. The models map an id to its key, value and width."""

    def __init__(self, seed):
        self.pick = random.Random(seed)
        self.indexes = (UNIQUE,) if seed % 2 else ()
        self.columns = [("n", types.BIGINT), *((f"v{at}", kind) for at, kind in enumerate(TYPES) if at % 3 == seed % 3)]
        self.width = len(self.columns)
        # A shard without drafts says how each value looks in a scan and in a read by key.
        twin = create(table(self.columns))
        twin.write(self.make_batch("insert", [(str(value), (0, value)) for value in VALUES]))
        twin.refresh()
        self.scanned_forms = {row[0]: row[2:] for row in scanned(twin, self.sources)}
        self.read_forms = {row[0]: row[2:] for row in twin.get(list(map(str, VALUES)), self.sources)}
        self.width = 2
        self.shard = create(table(self.columns[:2], sorted_indexes=self.indexes))
        self.committed = {}
        self.begin()

    @property
    def sources(self):
        return ["_id", *(f"c{oid + 1}" for oid in range(self.width))]

    def begin(self):
        self.block, self.drafted = Block(self.shard), {}
        self.savepoints = [(0, {})]

    def make_batch(self, kind, written):
        ids, columns = [row_id for row_id, _ in written], self.columns[: self.width]
        if kind == "delete":
            return delete(*ids)
        values = [
            (row[0], *(None if row[1] is None else TYPES[column](row[1]) for _, column in columns[1:]))
            for _, row in written
        ]
        batch = rows(values, columns)
        if len(ids) == 1 and self.width == 2 and self.pick.random() < 0.7:
            batch = TupleRow(batch.schema, values[0])
        return WriteBatch(kind=kind, ids=ids, rows=batch, primary_term=1)

    def choose_write(self, model):
        """Return a batch, the positions of the rows that have to be refused, and the effect of the others."""
        pick, effect, refused = self.pick, {}, []
        kind, count = pick.choice(("insert", "index", "index", "delete")), pick.choice((1, 1, 1, 3, 3, 40, 200))
        written = [
            (row_id, (pick.randrange(12 + 3 * count), pick.choice(VALUES), self.width))
            for row_id in pick.choice((pick.choices, pick.sample))(IDS[: 6 + count], k=count)
        ]
        model = dict(model)
        for position, (row_id, row) in enumerate(written):
            if kind == "delete":
                is_refused = not model.get(row_id)
            else:
                holders = (key for key, other in model.items() if other and other[0] == row[0] and key != row_id)
                is_refused = (kind == "insert" and model.get(row_id)) or (self.indexes and any(holders))
            if is_refused:
                refused.append(position)
            else:
                model[row_id] = effect[row_id] = None if kind == "delete" else row
        return self.make_batch(kind, written), refused, effect

    def write_inside(self):
        batch, refused, effect = self.choose_write(self.committed | self.drafted)
        assert [row for row, _ in self.block.write(batch).failures] == refused
        self.drafted |= effect

    def write_beside(self):
        batch, refused, effect = self.choose_write(self.committed)
        try:
            assert [row for row, _ in self.shard.write(batch).failures] == refused
        except RowLocked:
            assert self.drafted.keys() & batch.ids or (self.indexes and self.drafted)
        else:
            assert not effect.keys() & self.drafted
            self.committed |= effect

    def set_savepoint(self):
        self.savepoints.append((self.block.set_savepoint(), dict(self.drafted)))

    def roll_back_to(self):
        del self.savepoints[max(1, len(self.savepoints) - self.pick.randrange(2)) :]
        step, drafted = self.savepoints[-1]
        self.block.roll_back_to(step)
        self.drafted = dict(drafted)

    def maintain(self):
        self.pick.choice((self.shard.build_segment, self.shard.flush, lambda: self.shard.optimize(1)))()

    def add_column(self):
        self.width = min(self.width + 1, len(self.columns))
        self.shard.update_definition(table(self.columns[: self.width], sorted_indexes=self.indexes, version=self.width))

    def commit(self):
        self.shard.show_rows()
        changes, earlier, lagging = self.block.prepare(), self.shard.pin_rows(), self.shard.pin_rows()
        seq_no = self.shard.apply_changes(changes, primary_term=1)
        self.pick.choice((self.maintain, self.shard.show_rows))()
        assert self.shard.apply_changes(changes, primary_term=1) == seq_no
        self.block.end()
        self.compare(earlier, self.committed)
        self.committed |= self.drafted
        for view in (lagging, self.shard.pin_rows()):
            self.compare(view.add_drafts([self.block.draft], None), self.committed)
        keys = [row[0] for row in self.committed.values() if row]
        assert not self.indexes or len(set(keys)) == len(keys)
        self.begin()

    def check(self):
        inside = self.committed | self.drafted
        self.compare_by_key(self.shard.for_transaction(self.block.name), inside)
        self.compare(self.block.open_view(), inside)
        self.compare(self.shard, self.committed)
        assert self.block.draft.locks.keys() == self.drafted.keys()

    def render(self, model, forms):
        return {
            row_id: (row_id, row[0], *forms[str(row[1])][: row[2] - 1], *[None] * (self.width - row[2]))
            for row_id, row in model.items()
            if row
        }

    def compare(self, view, model):
        expected = self.render(model, self.scanned_forms)
        assert sorted(scanned(view, self.sources), key=lambda row: row[0]) == sorted(expected.values())
        assert view.row_count() == len(expected)
        self.compare_by_key(view, model)

    def compare_by_key(self, view, model):
        ids = IDS[: self.pick.choice((10, 10, 100))]
        assert view.get(ids, self.sources) == list(map(self.render(model, self.read_forms).get, ids))


@pytest.mark.parametrize("seed", effort.seeds(short=6, long=120))
def test_a_draft_behaves_like_a_private_dictionary(seed):
    history = History(seed)
    weights = {
        history.write_inside: 14,
        history.write_beside: 5,
        history.set_savepoint: 6,
        history.roll_back_to: 5,
        history.check: 7,
        history.maintain: 1,
        history.add_column: 1,
        history.commit: 1,
    }
    for step in history.pick.choices(list(weights), list(weights.values()), k=200):
        step()
    history.commit()
    history.check()


def test_rollbacks_to_savepoints_take_linear_time_and_bounded_memory():
    block, rebuilt_rows = Block(create()), 0
    for number in range(2_000):
        if number < 300:
            block.write(insert({str(number): (number, "kept")}))
        savepoint, buffer = block.set_savepoint(), block.draft.buffer
        block.write(insert({"0": (number, "undone")}, kind="index"))
        block.roll_back_to(savepoint)
        rebuilt_rows += 0 if block.draft.buffer is buffer else block.draft.buffer.row_count
        assert block.draft.buffer.row_count < 1_000
    assert rebuilt_rows < 10_000
    assert sorted(scanned(block.open_view(), ("c1", "c2"))) == [(number, "kept") for number in range(300)]
    block.end()
