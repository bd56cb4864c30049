"""Tests privileges where two features interact, and that users with the right privileges can still work."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable

import msgspec
import pytest
import trio.lowlevel

from cratepy.cluster.metadata.commands import apply
from cratepy.errors import CrateError, MissingPrivilege, SQLParseError, TypeUnknown
from cratepy.model.cluster.commands import CreateSubscription
from cratepy.model.cluster.publications import PublishedTables
from cratepy.protocols.http.requests import Request
from cratepy.server.http.blobs import handle_blob_request
from cratepy.server.http.uploads import upload
from tests.privileges.node import LocalNode, start_node
from tests.privileges.statements import WAIT

RESTORE = "RESTORE SNAPSHOT store.everything"


def with_node(*grants: str) -> Callable[[Callable[[LocalNode], Awaitable[None]]], Callable[[], None]]:
    """Decorate an async test to run against a node on which the user ``ann`` has these privileges."""

    def decorate(test: Callable[[LocalNode], Awaitable[None]]) -> Callable[[], None]:
        async def run() -> None:
            async with start_node() as node:
                await node.run("; ".join(("CREATE USER ann", *(f"{grant} TO ann" for grant in grants))))
                await test(node)

        return lambda: trio.run(run)

    return decorate


@with_node("GRANT ALL ON SCHEMA spare", "GRANT DDL ON SCHEMA vault", "DENY DDL ON TABLE vault.wages")
async def test_drop_follows_the_privileges_on_its_objects(node: LocalNode) -> None:
    await node.run("CREATE TABLE spare.t (a int) CLUSTERED INTO 1 SHARDS", "ann")
    await node.run("DROP SCHEMA spare CASCADE; DROP VIEW IF EXISTS vault.recap", "ann")
    await node.run("DROP TABLE IF EXISTS vault.wages; DROP TABLE IF EXISTS vault.none", "ann")
    assert await node.run(
        "SELECT table_name FROM information_schema.tables WHERE table_schema IN ('spare', 'vault') ORDER BY 1"
    ) == [("abroad",), ("shifts",), ("synopsis",), ("tally",), ("wages",)]


@with_node("GRANT DDL")
async def test_a_backup_user_needs_no_privilege_on_rows(node: LocalNode) -> None:
    await node.run(f"CREATE SNAPSHOT store.second ALL WITH ({WAIT}); DROP TABLE own.decoy", "ann")
    await node.run(f"{RESTORE} TABLE own.decoy WITH ({WAIT}); {RESTORE} VIEWS, UDFS", "ann")
    await node.run(f"{RESTORE} TABLE vault.wages WITH ({WAIT}, table_rename_replacement = 'copy')", "ann")
    await node.run("ALTER CLUSTER SWAP TABLE vault.copy TO own.decoy", "ann")
    assert await node.run("SELECT wages_text FROM own.decoy") == [("wages_value",)]


@with_node("GRANT DDL, DQL", "DENY DQL ON TABLE vault.wages")
async def test_a_deny_holds_for_the_snapshot_of_a_renamed_table(node: LocalNode) -> None:
    await node.run("ALTER TABLE vault.wages RENAME TO moved", "ann")
    with pytest.raises(MissingPrivilege):
        await node.run(f"{RESTORE} TABLE vault.wages WITH ({WAIT})", "ann")
    await node.run(f"{RESTORE} TABLE own.decoy WITH ({WAIT}, table_rename_replacement = 'copy')", "ann")
    assert await node.run("SELECT note FROM own.copy", "ann") == [("plain",)]


@with_node("GRANT DDL", "DENY DML ON TABLE vault.shifts")
async def test_a_restore_adds_no_partition_where_writing_is_denied(node: LocalNode) -> None:
    with pytest.raises(MissingPrivilege):
        await node.run(f"{RESTORE} TABLE vault.shifts PARTITION (day = 2) WITH ({WAIT})", "ann")


@with_node("GRANT DDL")
async def test_restoring_a_python_function_needs_the_python_privilege(node: LocalNode) -> None:
    await node.run(
        "CREATE FUNCTION own.one() RETURNS int LANGUAGE python AS 'def one(): return 1'; "
        f"CREATE SNAPSHOT store.second ALL WITH ({WAIT}); DROP FUNCTION own.one()"
    )
    with pytest.raises(MissingPrivilege, match="PYTHON"):
        await node.run("RESTORE SNAPSHOT store.second UDFS", "ann")


@with_node("GRANT ALL ON SCHEMA own")
async def test_a_hidden_type_is_usable_if_a_visible_object_has_it(node: LocalNode) -> None:
    labels = "SELECT enum_range(NULL::vault.motive)"
    await node.run(
        "CREATE TABLE own.notes (id int PRIMARY KEY, a text DEFAULT 'motive_label'::vault.motive::text,"
        " CHECK (a::vault.motive IS NOT NULL)) CLUSTERED INTO 1 SHARDS; "
        "CREATE VIEW own.motives AS SELECT 'motive_label'::vault.motive AS m"
    )
    assert await node.run("INSERT INTO own.notes (id) VALUES (1) RETURNING a", "ann") == [("motive_label",)]
    assert await node.run("SELECT 1 FROM own.motives WHERE m = 'motive_label'::vault.motive", "ann") == [(1,)]
    for script in (labels, f"CREATE TABLE own.trick (a text DEFAULT {labels.removeprefix('SELECT ')}::text)"):
        with pytest.raises(SQLParseError, match="Cannot find data type"):
            await node.run(script, "ann")
    motive = next(kind for kind in node.cluster.state.user_types() if kind.name == "motive")
    with pytest.raises(TypeUnknown):
        await node.open_session("ann").compile("SELECT enum_range($1)", (motive,))
    await node.run("ALTER TABLE own.notes ADD COLUMN m vault.motive")
    assert await node.run(labels, "ann") == [(["motive_label"],)]


@with_node("GRANT ALL ON SCHEMA own", "GRANT DQL ON TABLE vault.wages")
async def test_a_view_reveals_nothing_about_tables_that_its_reader_cannot_see(node: LocalNode) -> None:
    columns = "SELECT count(*) FROM information_schema.columns WHERE table_name = 'mine'"
    await node.run("CREATE VIEW own.mine AS SELECT * FROM vault.wages", "ann")
    assert await node.run(columns, "ann") == [(6,)]
    await node.run("REVOKE DQL ON TABLE vault.wages FROM ann")
    assert await node.run(columns, "ann") == [(0,)]
    await node.run("CREATE VIEW vault.wage AS SELECT 1; CREATE VIEW own.broken AS SELECT * FROM vault.wage")
    await node.run("DROP VIEW vault.wage")
    assert "'wages'" in await node.attempt("SELECT * FROM own.broken", "crate")
    assert "'wages'" not in await node.attempt("SELECT * FROM own.broken", "ann")


@with_node("GRANT ALL ON SCHEMA own")
async def test_a_revoke_stops_statements_that_were_prepared_or_bound(node: LocalNode) -> None:
    session = node.open_session("ann")
    await session.execute(await session.compile("PREPARE p AS SELECT note FROM own.decoy"))
    bound = [await session.compile(text) for text in ("DROP TABLE own.decoy", "DELETE FROM own.decoy")]
    await node.run("REVOKE DQL, DML, DDL ON SCHEMA own FROM ann")
    for compiled in bound:
        with pytest.raises(MissingPrivilege):
            await session.execute(compiled)
    with pytest.raises(MissingPrivilege):
        await session.execute(await session.compile("EXECUTE p"))
    assert await node.run("SELECT note FROM own.decoy") == [("plain",)]


@with_node("GRANT AL", "DENY DDL ON SCHEMA vault")
async def test_a_subscription_creates_no_table_in_a_denied_schema(node: LocalNode) -> None:
    state, replace = node.cluster.state, msgspec.structs.replace
    subscription = replace(state.subscriptions["subscribed"], name="second", owner="ann")
    decoy = next(table.definition for table in state.tables.values() if table.definition.name.name == "decoy")

    def subscribe(schema: str) -> int:
        tables = (replace(decoy, name=replace(decoy.name, schema=schema)),)
        published = PublishedTables(cluster_uuid="other", version=1, tables=tables)
        return len(apply(state, CreateSubscription(subscription=subscription, published=published)).tables)

    assert subscribe("elsewhere") == len(state.tables) + 1
    with pytest.raises(MissingPrivilege):
        subscribe("vault")


@with_node("GRANT ALL ON SCHEMA own", "GRANT DQL, DDL ON SCHEMA blob", "DENY ALL ON TABLE blob.faxes")
async def test_uploads_and_blob_requests_need_privileges(node: LocalNode) -> None:
    def request(method: str, path: str) -> Request:
        body = b"id\n5\n"
        path = path.format(hashlib.sha1(body).hexdigest())
        return Request(method=method, path=path, query="", headers={}, body=body, is_kept_alive=True, is_http_1_0=False)

    async def ask_blob(user: str, method: str) -> bytes:
        async def reserve(_size_bytes: int) -> None:
            pass

        asked = request(method, "/_blobs/faxes/{}")
        return (
            await handle_blob_request(
                node.services.for_sessions, user, asked, "", reserve=reserve, audit=lambda _: None
            )
        )[0][9:12]

    assert await ask_blob("crate", "PUT") == b"201"
    await node.run("GRANT DQL ON TABLE vault.shifts TO ann")
    state, data = node.read_state(), await node.read_data()
    assert {await ask_blob("ann", method) for method in ("GET", "HEAD", "PUT", "DELETE")} == {b"404"}
    for table in ("vault.wages", "vault.shifts", "vault.made", "blob.faxes"):
        with pytest.raises(CrateError):
            await upload(node.open_session("ann"), request("POST", f"/_upload/{table}"))
    assert (node.read_state(), await node.read_data()) == (state, data)
    assert await ask_blob("crate", "GET") == b"200"
    assert (await upload(node.open_session("ann"), request("POST", "/_upload/own.decoy"))).rowcount == 1


@with_node("GRANT DDL", "GRANT ALL ON SCHEMA own", "GRANT DQL ON VIEW vault.synopsis", "GRANT DQL ON SCHEMA sys")
async def test_a_materialized_view_lends_its_owners_privileges_only_to_its_own_rows(node: LocalNode) -> None:
    await node.run("DENY DQL ON TABLE own.feed TO ann")
    assert await node.run("REFRESH MATERIALIZED VIEW vault.synopsis; SELECT id FROM vault.synopsis", "ann") == [(1,)]
    await node.run(f"{RESTORE} TABLE vault.synopsis WITH ({WAIT}, schema_rename_replacement = 'own')", "ann")
    with pytest.raises(MissingPrivilege):
        await node.run("REFRESH MATERIALIZED VIEW own.synopsis", "ann")
    await node.run("CREATE USER bob; GRANT DQL TO bob")
    errors = "SELECT owner, last_error FROM sys.materialized_views WHERE table_schema = 'own'"
    assert await node.run(errors, "ann") == [("ann", "Missing 'DQL' privilege for user 'ann'")]
    assert "DQL" not in await node.attempt(errors, "bob")
