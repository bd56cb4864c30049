"""Every field of the cluster state and of the catalog is restored, or is listed here with the reason why it is not.

If a new field fails a test, let a snapshot save it and use it in ``whole_cluster.py``. If users make it and it must
stay behind, add it to ``cratepy.shards.snapshots.omissions`` and to NAMED. Otherwise add it to NOT_RESTORED.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, get_args

import msgspec
import pytest

from cratepy.model.catalog.catalog_objects import CatalogObject
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.shard_growth import ShardChoice, ShardGrowth
from cratepy.model.cluster.commands import AdjustShards, CreateSubscription
from cratepy.model.cluster.publications import PublisherAddress, Subscription
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.statements.session.session import Session
from tests.archives import unpack
from tests.shards.whole_cluster import SNAPSHOT, STATEMENTS
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script

FIXTURES = Path(__file__).parent / "fixtures"

#: What stays behind on purpose, with the reason, and with what the restore's result has to say about it.
NAMED = {
    "ClusterState.repositories": ("They have secrets.", "offsite. Run CREATE REPOSITORY"),
    "ClusterState.snapshot_policies": (
        "A drill must not drop snapshots.",
        "hourly. Unless this is a drill, run CREATE",
    ),
    "ClusterState.settings_transient": ("They were not meant to last.", "stats.enabled. Run SET GLOBAL"),
    "ClusterState.publications": ("Subscribers follow no other cluster.", "feed. Run CREATE PUBLICATION"),
    "ClusterState.subscriptions": ("They have a password.", "subscriptions: upstream."),
    "Receiver": ("It has secrets, and would page.", "doc.pager. Unless this is a drill, run CREATE RECEIVER"),
    "ForeignServer": ("Its address may have a password.", "shop. Run CREATE SERVER"),
    "UserMapping": ("It has a password.", "ann on shop. Run CREATE USER MAPPING"),
    "ForeignTable": ("It needs its server.", "doc.prices. Run CREATE FOREIGN TABLE"),
}

#: The fields that a restored cluster has values of its own for, by the reason.
NOT_RESTORED = {
    "It describes the nodes and their coordination.": (
        "ClusterState: cluster_name version coordination master_id nodes done full_disks dropped",
        "TableState: routing",
    ),
    "A restored object is a new one, and may stand beside its original.": (
        "ClusterState: next_oid",
        "TableDefinition: uuid oid version formerly rewritten_from",
        "Partition: table_uuid",
        "ViewDefinition: oid",
        "SequenceDefinition: oid",
        "RuleGroup: id",
        "Role: id",
    ),
    "It is the progress of work that ends with its cluster.": (
        "ClusterState: snapshots restores retention unfilled_tables dump_holds transactional_tables",
        "ClusterState: undo_logs undo_steps",
        "TableDefinition: resize rewrite is_staging replacement_uuid unverified",
        "MaterializedView: claim",
    ),
    "A database comes back as a schema, which may be merged with one that DROP DATABASE must not delete.": (
        "ClusterState: databases",
    ),
    "The restore sets it.": (
        "TableDefinition: restored_from",
        "Counter: is_restored",
        "RuleGroup: is_paused_by_restore",
    ),
    "It says how well this very cluster is backed up.": ("ClusterState: backups data_since_ms",),
    "It guards against older snapshots, and the saved users lack what it lists.": ("ClusterState: revocations",),
    "Each cluster holds cold files in its own name, and chooses tiers by the table's policy.": (
        "ClusterState: cold_releases cold_owners former_repositories",
        "TableDefinition: cold stays_local",
    ),
    "It belongs to a publication or a subscription.": ("TableDefinition: is_published mirror_of",),
    "The boundary is kept and the seal is not, which the model of the whole database checks.": (
        "TableDefinition: expiry",
    ),
}


def _list_excused_fields() -> Iterator[str]:
    for lines in NOT_RESTORED.values():
        for line in lines:
            owner, fields = line.split(": ")
            yield from (f"{owner}.{field}" for field in fields.split())


LISTED = {*NAMED, *_list_excused_fields()}


class Recovery(NamedTuple):
    original: ClusterState
    restored: ClusterState
    warnings: str
    repository: Path


async def _restore(node: LocalNode) -> str:
    """Restore everything, and return the warnings."""
    await node.sql("CREATE REPOSITORY r TYPE fs WITH (location = 'r', readonly = true)")
    session = Session(node.statements.for_sessions, user="crate", aborts_transactions=False)
    result = await session.execute(await session.compile("RESTORE SNAPSHOT r.s ALL WITH (wait_for_completion = true)"))
    return "\n".join(result.warnings)


@pytest.fixture(scope="module")
def recovery(tmp_path_factory: pytest.TempPathFactory) -> Recovery:
    folder = tmp_path_factory.mktemp("recovery")
    outcomes = []

    async def script(old: LocalNode, new: LocalNode) -> None:
        for statement in STATEMENTS:
            await old.sql(statement)
        address = PublisherAddress(hosts=(), user="ann", password="top-secret", sslmode="disable")
        subscription = Subscription(
            id="1", name="upstream", owner="crate", address=address, publications=("feed",), is_enabled=False
        )
        await old.cluster.submit(CreateSubscription(subscription=subscription))
        await old.sql("CREATE TABLE grown (day INT, v INT) PARTITIONED BY (day) WITH (auto_shards = true)")
        (grown,) = [table.definition for table in old.cluster.state.tables.values() if table.definition.has_auto_shards]
        growth = ShardGrowth(choice=ShardChoice(shards=2, reason="many rows", chosen_ms=1), id_layouts=grown.id_layouts)
        await old.cluster.submit(AdjustShards(table_uuid=grown.uuid, version=grown.version, growth=growth))
        await old.sql(SNAPSHOT)
        copy = shutil.copytree(folder / "old" / "repositories", folder / "new" / "repositories", dirs_exist_ok=True)
        warnings = await _restore(new)
        outcomes.append(Recovery(old.cluster.state, new.cluster.state, warnings, copy))

    run_local_script(script, folder / "old", folder / "new")
    return outcomes[0]


def _key_by_names(state: ClusterState) -> ClusterState:
    """Return the state with names in place of the ids that are keys, and without the objects that stay behind."""
    sequence_names = {sequence.key: sequence.name for sequence in state.all_sequences()}
    tables = {}
    for table in state.tables.values():
        partition = table.definition.partition
        tables[table.definition.name, partition and partition.values] = table
    return msgspec.structs.replace(
        state,
        tables=tables,
        sequences={sequence_names[key]: sequence for key, sequence in state.sequences.items()},
        counters={sequence_names[key]: counter for key, counter in state.counters.items()},
        objects={key: known for key, known in state.objects.items() if type(known).__name__ not in NAMED},
    )


def _compare(original: Any, restored: Any, place: str, exercised: set[str]) -> None:
    """Assert that two values differ only in listed fields. Collect the classes, and the fields with a given value."""
    if isinstance(original, msgspec.Struct):
        assert type(restored) is type(original), place
        exercised.add(type(original).__name__)
        for field in msgspec.structs.fields(original):
            name = f"{type(original).__name__}.{field.name}"
            value = getattr(original, field.name)
            if name not in LISTED:
                if value not in (field.default, {}):
                    exercised.add(name)
                _compare(value, getattr(restored, field.name), name, exercised)
    elif isinstance(original, dict):
        assert restored.keys() == original.keys(), place
        for key, value in original.items():
            _compare(value, restored[key], place, exercised)
    else:
        assert restored == original, place


def test_every_field_is_restored_or_listed(recovery: Recovery) -> None:
    exercised: set[str] = set()
    _compare(_key_by_names(recovery.original), _key_by_names(recovery.restored), "the state", exercised)
    # A snapshot picks from these fields, so equal defaults would prove nothing. It saves all other records whole.
    picked = (ClusterState, TableState, TableDefinition)
    required = {f"{kind.__name__}.{field}" for kind in picked for field in kind.__struct_fields__}
    required |= {kind.__name__ for kind in get_args(CatalogObject)}
    assert required - exercised - LISTED == set()
    prefixes = tuple(f"{kind.__name__}." for kind in picked)
    assert {name for name in LISTED if name.startswith(prefixes)} <= required


def test_the_result_names_what_stays_behind_and_the_snapshot_has_none_of_its_secrets(recovery: Recovery) -> None:
    for _reason, text in NAMED.values():
        assert text in recovery.warnings
    assert "repositories: r. Unless this is a drill, run ALTER REPOSITORY" in recovery.warnings
    (contents,) = recovery.repository.glob("r/contents/*")
    assert b"pager" in contents.read_bytes()
    assert b"top-secret" not in contents.read_bytes()


@pytest.mark.parametrize("fixture", ["snapshot-0.4.0", "snapshot-with-sequences"])
def test_a_stored_snapshot_is_restored_and_takes_the_next_order(fixture: str, tmp_path: Path) -> None:
    unpack(FIXTURES / f"{fixture}.tar.gz", tmp_path / "repositories")

    async def script(node: LocalNode) -> None:
        warnings = await _restore(node)
        assert await fetch(node, "SELECT item, n FROM items, totals") == [("tea", 1)]
        assert await fetch(node, "SELECT name, enabled FROM sys.rules") == [("many_orders", True)]
        assert node.cluster.state.setting("stats.jobs_log_size") == 5
        assert "ann" in node.cluster.state.roles
        insert = "INSERT INTO orders (item, extra) VALUES ('jam', {size = 3}) RETURNING id, invoice"
        if fixture == "snapshot-0.4.0":
            assert "made by an earlier version" in warnings
            await node.sql("CREATE SEQUENCE invoices START WITH 2000")
            assert await fetch(node, insert) == [(2, 2000)]
        else:
            assert "doc.pager" in warnings
            assert node.cluster.state.schemas == ("empty",)
            ((order, invoice),) = await node.sql(insert)
            assert order > 2
            assert invoice > 1001

    run_local_script(script, tmp_path)
