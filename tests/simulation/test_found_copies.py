"""Runs random histories of one shard with replica ranges and with nodes that report the copies on their disks."""

from __future__ import annotations

from cratepy.cluster.allocation.shard_copies import FOUND
from cratepy.model.cluster.commands import AlterTableSettings, CopiesFound, FoundCopy
from tests.simulation.replication import UUID, World


class _ReportingWorld(World):
    """Nodes report any copy at any time, late and twice, which is more than real nodes do."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._actions += [self._report_found] * 8 + [self._crash] * 2
        self.promotions = 0

    def _resize(self) -> None:
        name = self.state.tables[UUID].definition.name
        replicas = self._choice(("0-1", "0-all", "0-all", "1"))
        self._apply(AlterTableSettings(name=name, settings={"number_of_replicas": replicas}))

    def _report_found(self) -> None:
        node = self._any_node()
        if node.is_alive and node.disk:
            found = FoundCopy(table_uuid=UUID, shard=0, allocation_id=self._choice(list(node.disk)))
            self._ask(CopiesFound(node.id, (found,)))

    def _command(self) -> None:
        before = self.state.tables[UUID].routing[0]
        super()._command()
        after = self.state.tables[UUID].routing[0]
        self.promotions += after.primary_term > before.primary_term and after.copies[0].reason == FOUND
        nodes = [copy.node_id for copy in after.copies if copy.node_id is not None]
        assert len(nodes) == len(set(nodes))


def count_promotions(seeds: range) -> int:
    """Run the histories and return how often a found copy was promoted. Raises Violation."""
    promotions = 0
    for seed in seeds:
        world = _ReportingWorld(seed)
        world.run(600)
        promotions += world.promotions
    return promotions


def test_no_acknowledged_write_is_lost_when_found_copies_are_promoted() -> None:
    assert count_promotions(range(300)) > 0
