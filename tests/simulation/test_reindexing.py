"""Tests that a full-text index keeps the version of its analyzer until REINDEX, and that all copies follow that."""

from __future__ import annotations

from pathlib import Path
from unittest import mock

import pytest
import trio
from msgspec.structs import replace

from cratepy.cluster.metadata import analyzer_versions
from cratepy.cluster.state.features import find_unknown_feature
from cratepy.errors import UnsupportedFeature
from cratepy.execution.multi_step import collect_rows
from cratepy.execution.writes.write_service import WriteService
from cratepy.functions.analysis import word_offsets
from cratepy.functions.analysis.analyzers import extend_builtin, find_analyzer
from cratepy.functions.analysis.snippets import highlight
from cratepy.model.catalog.full_text import AnalyzerDefinition
from cratepy.protocols.node.capabilities import Capability
from cratepy.shards.mirroring.subscriber import Subscriber
from cratepy.sql.analyze.ddl import text_analyzers
from cratepy.statements.session.session import Session
from cratepy.storage.maintenance.merger import ShardMerger
from cratepy.storage.text.formats import META, decode_meta
from tests.simulation.cold.archive import CREATE_REPOSITORY, WAIT, Archive
from tests.simulation.nodes.node import Process
from tests.simulation.nodes.scenarios import (
    find_master,
    find_table,
    run_scenario,
    wait_all_started,
    wait_members,
    wait_until,
)
from tests.simulation.nodes.scripts import LocalNode, fetch, run_local_script
from tests.simulation.nodes.world import World
from tests.simulation.test_standbys import ForgetfulPublisher

ENGLISH = "INDEX USING FULLTEXT WITH (analyzer = 'english')"
TABLE = f"CREATE TABLE t (day INT, body TEXT {ENGLISH}) CLUSTERED INTO 1 SHARDS"
FILL = "INSERT INTO t (day, body) VALUES ({}, 'Women\u2019s shoes')"
CHECK = "SELECT passed, description FROM sys.checks WHERE id = 128"
NODE_CHECK = "SELECT description FROM sys.node_checks WHERE id = 230 AND NOT passed"
OLDER = Capability.ANALYZER_VERSION_2 - 1


@pytest.fixture(autouse=True)
def _empty_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the node checks measure the simulated disk, whose path does not exist."""
    monkeypatch.setattr("psutil.disk_usage", lambda _path: mock.Mock(used=0, free=2**40, total=2**40))


async def create_old(node: Process | LocalNode, statement: str) -> None:
    with mock.patch.object(analyzer_versions, "_may_await_older_node", return_value=True):
        await node.sql(statement)


async def read_notices(node: Process, statement: str, user: str = "crate") -> str:
    session = Session(node.statements.for_sessions, user=user, aborts_transactions=False)
    return " ".join((await session.execute(await session.compile(statement))).notices)


def list_declared(node: Process, table: str = "t") -> list[int]:
    return [index.analyzer_version for index in find_table(node, table).definition.text_indexes]


def list_stored(*nodes: Process | LocalNode) -> set[int]:
    """Return the versions of the flushed local segments, without waking any copy."""
    cores = [shard._core for node in nodes for shard in node.statements.store.shards() if shard._core.cold is None]
    return {
        decode_meta(core.source.open(entry.number, file).read().to_pybytes(), META).fields[0].analyzer.version
        for core in cores
        for entry in core.manifest.segments
        for file in entry.files
        if file.name == META
    }


async def count_hits(node: Process | LocalNode) -> list[int]:
    """Count the hits of a word that both versions find, and of one that only the second finds."""
    await node.sql("REFRESH TABLE t")
    words = ("Women\u2019s", "women")
    return [len(await node.sql(f"SELECT day FROM t WHERE MATCH (body, '{word}')")) for word in words]


def test_an_index_keeps_its_version_until_a_rebuild_which_an_absent_node_makes_up_for() -> None:
    async def script(world: World) -> None:
        node = find_master(world)
        await create_old(node, f"{TABLE} WITH (number_of_replicas = 2)")
        await Archive(world).sql(
            FILL.format(1),
            "ALTER TABLE t SET (number_of_shards = 2)",
            "ALTER TABLE t ALTER COLUMN day TYPE bigint",
            CREATE_REPOSITORY,
            f"CREATE SNAPSHOT r.s ALL {WAIT}",
            "DROP TABLE t",
            f"RESTORE SNAPSHOT r.s ALL {WAIT}",
            FILL.format(2),
        )
        await wait_all_started(world)
        await node.sql("OPTIMIZE TABLE t WITH (max_num_segments = 1)")
        assert (list_stored(*world.living), await count_hits(node)) == ({1}, [2, 0])
        world.crash(node.name, is_power_cut=True)
        await wait_members(world, 2)
        await find_master(world).sql("REINDEX TABLE t")
        assert list_stored(*world.living) == {2}
        world.start(node.name)
        await wait_members(world, 3)
        await wait_all_started(world)
        await wait_until(lambda: list_stored(*world.living) == {2})
        assert [await count_hits(living) for living in world.living] == [[2, 2]] * 3

    run_scenario(script)


def test_idle_cold_and_restored_partitions_follow_their_table_without_the_statement() -> None:
    async def script(world: World) -> None:
        cluster = Archive(world)
        node = cluster.node
        await create_old(node, f"{TABLE} PARTITIONED BY (day)")
        await cluster.sql(CREATE_REPOSITORY, FILL.format(1), FILL.format(2), f"CREATE SNAPSHOT r.s ALL {WAIT}")
        await cluster.move(1)
        assert await count_hits(node) == [2, 0]
        await trio.sleep(900)
        assert all(shard.is_idle for shard in node.statements.store.shards())
        with mock.patch.object(WriteService, "update_indexes", return_value=()):
            assert "Cold partitions keep" in await read_notices(node, "REINDEX TABLE t")
        await wait_until(lambda: list_stored(node) == {2})
        assert await count_hits(node) == [2, 1]
        await trio.sleep(900)
        assert "Affected: doc.t (cold partition 1)." in str(await fetch(node, NODE_CHECK))
        await cluster.move(1, "LOCAL")
        await wait_until(lambda: list_stored(node) == {2})
        await cluster.move(1)
        assert (await fetch(node, NODE_CHECK), await count_hits(node)) == ([], [2, 2])
        ((shown,),) = await fetch(node, "SHOW CREATE TABLE t")
        await cluster.sql("DROP TABLE t", shown, f"RESTORE SNAPSHOT r.s TABLE t PARTITION (day = 2) {WAIT}")
        await wait_until(lambda: list_stored(node) == {2})

    run_scenario(script, nodes=1)


def test_a_node_reports_a_rebuild_until_it_is_done() -> None:
    async def script(world: World) -> None:
        cluster = Archive(world)
        node = cluster.node
        await create_old(node, TABLE)
        await cluster.sql(FILL.format(1), "OPTIMIZE TABLE t", "CREATE USER u", "GRANT DQL ON SCHEMA sys TO u")
        assert not await fetch(node, NODE_CHECK)
        with mock.patch.object(ShardMerger, "_missing_bytes", return_value=1):
            await node.sql("REINDEX TABLE t")
            await trio.sleep(900)
            assert "Affected: doc.t." in str(await fetch(node, NODE_CHECK))
            session = Session(node.statements.for_sessions, user="u", aborts_transactions=False)
            assert not await collect_rows(await session.execute(await session.compile(NODE_CHECK)))
        await wait_until(lambda: list_stored(node) == {2})
        assert not await fetch(node, NODE_CHECK)

    run_scenario(script, nodes=1)


def test_analyzers_that_older_nodes_lack_are_refused_even_if_the_master_would_not() -> None:
    async def script(world: World) -> None:
        (node,) = world.living
        await create_old(node, TABLE)
        irish = ENGLISH.replace("english", "irish")
        with mock.patch.object(node.statements.for_sessions.compiler, "protocol_level", return_value=OLDER):
            for statement in (
                f"CREATE TABLE u (body TEXT {irish})",
                "CREATE TABLE u (a TEXT, INDEX i USING FULLTEXT (a) WITH (analyzer = 'standard_html_strip'))",
                f"ALTER TABLE t ADD COLUMN a TEXT {irish}",
                f"ALTER TABLE t ALTER COLUMN body SET {irish}",
                "SELECT day FROM t WHERE MATCH (body, 'a') USING phrase WITH (analyzer = 'irish')",
            ):
                with pytest.raises(UnsupportedFeature, match="upgraded"):
                    await node.sql(statement)

    run_scenario(script, nodes=1)


def test_a_rebuild_warns_of_an_analyzer_whose_language_was_not_recorded() -> None:
    async def script(world: World) -> None:
        (node,) = world.living
        for base, is_unknown in (("thai", True), ("french", False)):
            stored = replace(extend_builtin("mine", base, {"stopwords": '["x"]'}), base=None)
            with mock.patch.object(text_analyzers, "extend_builtin", return_value=stored):
                await node.sql(f"CREATE ANALYZER mine EXTENDS {base} WITH (stopwords = ['x'])")
            await create_old(node, f"CREATE TABLE {base} (body TEXT {ENGLISH.replace('english', 'mine')})")
            assert ("mine counts as" in await read_notices(node, f"REINDEX TABLE {base}")) == is_unknown

    run_scenario(script, nodes=1)


def test_an_earlier_analyzer_that_lists_the_filters_of_a_language_keeps_its_stemmer() -> None:
    filters = (("lowercase", ()), ("stop", (("stopwords", "_german_"),)), ("stemmer", (("language", "german"),)))
    stored = AnalyzerDefinition(name="mine", token_filters=filters)
    assert find_analyzer("mine", [stored], 2) == replace(stored, version=2)


def test_the_terms_of_highlight_are_not_respelled_while_older_nodes_make_or_read_them() -> None:
    word = "Women\u2019s"
    assert highlight(word, 200, f'{{"terms": ["({word})"]}}') == f"<mark>{word}</mark>"

    async def script(world: World) -> None:
        (node,) = world.living
        await Archive(world).sql("CREATE TABLE t (day INT, body TEXT)", FILL.format(1), "REFRESH TABLE t")
        query = f"SELECT highlight(body) FROM t WHERE search(body, '{word}')"
        assert f"<mark>{word}</mark>" in str(await fetch(node, query))
        with (
            mock.patch.object(node.statements.for_sessions.compiler, "protocol_level", return_value=OLDER),
            mock.patch.object(word_offsets, "respell_traceably", side_effect=AssertionError),
        ):
            assert f"<mark>{word}</mark>" in str(await fetch(node, f"{query} AND day > 0"))

    run_scenario(script, nodes=1)


def test_logs_are_found_in_cold_segments_and_in_the_buffer_after_a_rebuild() -> None:
    async def script(world: World) -> None:
        cluster, words = Archive(world), ("புத்தகம்", "İstanbul", "cafe\u0301", "timeout")

        async def find_days(condition: str) -> list[int]:
            return [day for (day,) in await fetch(cluster.node, f"SELECT day FROM t WHERE {condition} ORDER BY day")]

        await create_old(cluster.node, f"{TABLE.replace('english', 'logs')} PARTITIONED BY (day)")
        line = " ".join(words)
        await cluster.sql(CREATE_REPOSITORY, f"INSERT INTO t VALUES (1, '{line}'), (1, 'other')")
        await cluster.move(1)
        await cluster.sql(f"INSERT INTO t VALUES (2, '{line}')", "REFRESH TABLE t")
        for matched in ([], [2]):
            assert [await find_days(f"search(body, '{word}')") for word in words] == [[1, 2]] * len(words)
            assert [await find_days(f"search(body, '-{word}')") for word in words] == [[1]] * len(words)
            assert await find_days("MATCH (body, 'புத்தகம்')") == matched
            with mock.patch.object(WriteService, "update_indexes", return_value=()):
                await cluster.sql("REINDEX TABLE t")

    run_scenario(script, nodes=1)


def test_new_indexes_get_the_newest_version_once_no_older_node_can_return() -> None:
    async def script(world: World) -> None:
        (node,) = world.living
        await create_old(node, TABLE)
        state, table = node.cluster.state, find_table(node, "t")
        mixed = replace(state, nodes={key: replace(info, protocol_level=OLDER) for key, info in state.nodes.items()})
        incomplete = replace(state, nodes={})
        inherited = {table.definition.uuid: replace(table, definition=replace(table.definition, has_named_shards=None))}
        for given, is_newest in ((mixed, False), (incomplete, True), (replace(incomplete, tables=inherited), False)):
            made = analyzer_versions.version_new_indexes(given, table.definition, None)
            assert made.has_newest_analyzers == is_newest
            assert analyzer_versions.limit_versions(given, table.definition.with_analyzer_version([2], 2)) == made
        with mock.patch.object(node.statements.for_sessions.compiler, "protocol_level", return_value=OLDER):
            assert "not upgraded" in await read_notices(node, "REINDEX TABLE t")
        assert find_unknown_feature(node.cluster.state, OLDER) is None
        await Archive(world).sql(
            FILL.format(1),
            "CREATE TABLE twin (LIKE t INCLUDING ALL)",
            f"ALTER TABLE t ADD COLUMN a TEXT {ENGLISH}",
            f"ALTER TABLE t ADD COLUMN b TEXT DEFAULT gen_random_text_uuid() {ENGLISH}",
            f"ALTER TABLE t ADD COLUMN c TEXT NOT NULL DEFAULT 'c' {ENGLISH}",
            f"ALTER TABLE t ADD COLUMN o OBJECT AS (k TEXT DEFAULT 'k' {ENGLISH})",
            "ALTER TABLE t ADD COLUMN d TEXT",
            f"ALTER TABLE t ALTER COLUMN d SET {ENGLISH}",
        )
        assert (list_declared(node), list_declared(node, "twin")) == ([1, 2, 2, 2, 2, 2], [2])
        assert find_unknown_feature(node.cluster.state, OLDER) is not None

    run_scenario(script, nodes=1)


def test_the_check_names_what_a_rebuild_changes_and_both_respect_privileges() -> None:
    async def script(world: World) -> None:
        (node,) = world.living
        await create_old(node, f'CREATE TABLE "T" (a TEXT {ENGLISH}, INDEX words USING FULLTEXT (a))')
        for name in ("keyword", "logs"):
            await create_old(node, f"CREATE TABLE {name} (a TEXT INDEX USING FULLTEXT WITH (analyzer = '{name}'))")
        ((has_passed, text),) = await fetch(node, CHECK)
        assert (has_passed, 'Run: REINDEX TABLE "doc"."T".' in text, "keyword" in text) == (False, True, False)
        await Archive(world).sql("CREATE USER u", "GRANT DQL ON SCHEMA sys TO u")
        session = Session(node.statements.for_sessions, user="u", aborts_transactions=False)
        assert not await collect_rows(await session.execute(await session.compile(CHECK)))
        assert "does not exist" in await read_notices(node, "REINDEX INDEX words", "u")
        await node.sql("GRANT DQL, DML TO u")
        for statement in ('REINDEX TABLE "T"', "REINDEX INDEX words"):
            assert "Missing 'DDL'" in await read_notices(node, statement, "u")
        await node.sql("REINDEX INDEX words")
        assert list_declared(node, "T") == [1, 2]
        await node.sql('REINDEX TABLE "T"')
        ((has_passed, text),) = await fetch(node, CHECK)
        assert (has_passed, 'REINDEX TABLE "doc"."logs"' in text) == (True, True)
        await node.sql("REINDEX TABLE logs")
        assert not await fetch(node, CHECK)

    run_scenario(script, nodes=1)


def test_a_subscriber_has_the_version_of_its_publisher(tmp_path: Path) -> None:
    async def script(publisher: LocalNode, standby: LocalNode) -> None:
        await create_old(publisher, TABLE)
        await publisher.sql(FILL.format(1))
        await publisher.sql("CREATE PUBLICATION p FOR TABLE t")
        client = ForgetfulPublisher(publisher)
        client.may_go_on.set()
        with mock.patch.object(Subscriber, "_new_client", mock.AsyncMock(return_value=client)):
            await standby.sql("CREATE SUBSCRIPTION s CONNECTION 'crate://127.0.0.1?user=crate' PUBLICATION p")
            await wait_until(lambda: (done := find_table(standby, "t").routing[0].mirrored) and done.caught_up == 0)
            assert (await count_hits(standby), await fetch(standby, CHECK)) == ([1, 0], [])
            await publisher.sql("REINDEX TABLE t")
            await wait_until(
                lambda: all(shard.definition.has_newest_analyzers for shard in standby.statements.store.shards())
            )
            await standby.sql("OPTIMIZE TABLE t")
            assert list_stored(standby) == {2}

    run_local_script(script, tmp_path / "publisher", tmp_path / "standby")
