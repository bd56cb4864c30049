"""Tests that every kind of statement is allowed with exactly its privileges, and refused without any one of them."""

from __future__ import annotations

import itertools
import typing

import msgspec
import pytest

from cratepy.cluster.metadata.commands import apply
from cratepy.errors import CrateError, MissingPrivilege, RelationUnknown, SchemaUnknown
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import PERMISSIONS, Access, Privilege, Role, Securable
from cratepy.model.catalog.schema import ViewDefinition
from cratepy.model.cluster.commands import ChangePrivileges, CreateRole
from cratepy.model.cluster.publications import Subscription, parse_publisher_address
from cratepy.model.cluster.repositories import Repository
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.authorization import authorize_plan
from cratepy.sql.parse import statement_tree
from cratepy.sql.parse.parser import parse
from cratepy.sql.session_view import SessionView
from tests.sql.analyze.helpers import TABLES, analysis, with_tables

USER = "eve"
VIEW = ViewDefinition(name=RelationName("doc", "v"), oid=9, sql="SELECT id FROM t", owner="crate")
_WITH_ANALYZER = with_tables(
    "CREATE ANALYZER a (TOKENIZER standard)",
    "CREATE TYPE e AS ENUM ()",
    "CREATE MATERIALIZED VIEW m AS SELECT 1 AS n",
    state=TABLES,
)
REPOSITORY = Repository(name="r", type="fs", settings={"location": "r"})
SUBSCRIPTION = Subscription(
    id="1", name="s", owner=USER, address=parse_publisher_address("crate://localhost?user=u"), publications=("p",)
)
STATE = apply(
    msgspec.structs.replace(
        _WITH_ANALYZER, views={"doc.v": VIEW}, repositories={"r": REPOSITORY}, subscriptions={"s": SUBSCRIPTION}
    ),
    CreateRole(Role(name=USER, is_user=True)),
)
STATE = with_tables(
    "CREATE SNAPSHOT POLICY own REPOSITORY r ALL WITH (schedule = '1 hour', keep_count = 1)", state=STATE
)
STATE = msgspec.structs.replace(
    STATE, snapshot_policies={"own": msgspec.structs.replace(STATE.snapshot_policies["own"], owner=USER)}
)
#: The privileges that each statement needs, as permission and object. ``crate`` means that it needs the superuser.
NEEDS = {
    "SELECT 1": "",
    "SELECT * FROM t": "DQL doc.t",
    "SELECT * FROM t JOIN u ON t.id = u.id": "DQL doc.t, DQL doc.u",
    "SELECT (SELECT max(id) FROM u) FROM t": "DQL doc.t, DQL doc.u",
    "SELECT * FROM v": "DQL doc.v",
    "SELECT * FROM sys.nodes": "DQL sys",
    "COPY t FROM STDIN": "DML doc.t",
    "SELECT * FROM information_schema.tables": "",
    "CREATE TABLE n (a int)": "DDL doc",
    "CREATE TABLE n AS SELECT * FROM t": "DDL doc, DQL doc.t",
    "CREATE TABLE n (LIKE t)": "DDL doc, DQL doc.t",
    "CREATE VIEW n AS SELECT * FROM t": "DDL doc, DQL doc.t",
    "CREATE ALERT n AS SELECT count(*) AS value FROM t": "DDL doc, DQL doc.t",
    "CREATE SCHEMA n": "DDL",
    "DROP TABLE t": "DDL doc.t",
    "CREATE MATERIALIZED VIEW n AS SELECT id FROM t": "DDL doc, DQL doc.t",
    "REFRESH MATERIALIZED VIEW m": "DDL doc.m",
    "DROP VIEW v": "DDL doc.v",
    "DROP SCHEMA IF EXISTS n": "DDL n",
    "CREATE DATABASE n": "DDL n",
    "DROP DATABASE n": "DDL n",
    "CREATE ANALYZER a (TOKENIZER standard)": "DDL",
    "DROP ANALYZER a": "DDL",
    "ALTER TABLE t ADD COLUMN z int": "DDL doc.t",
    "ALTER TABLE t RENAME TO z": "DDL doc.t",
    "ALTER TABLE t REROUTE PROMOTE REPLICA SHARD 0 ON 'n' WITH (accept_data_loss = true)": "DDL doc.t",
    "INSERT INTO t (id) VALUES (1)": "DML doc.t",
    "INSERT INTO t (id) (SELECT id FROM u)": "DML doc.t, DQL doc.u",
    "UPDATE t SET a = 'x'": "DML doc.t",
    "DELETE FROM t": "DML doc.t",
    "UPDATE t SET a = 'x' FROM u WHERE u.id = t.id": "DML doc.t, DQL doc.u",
    "MERGE INTO t USING u ON u.id = t.id WHEN MATCHED THEN DELETE": "DML doc.t, DQL doc.t, DQL doc.u",
    "WITH gone AS (DELETE FROM t) SELECT * FROM u": "DML doc.t, DQL doc.u",
    # Without DDL, these two give a notice. tests/privileges checks that they then change nothing.
    "CREATE INDEX ON t (id)": "",
    "DROP INDEX i": "",
    "COMMENT ON TABLE t IS 'x'": "DDL doc.t",
    "COMMENT ON VIEW v IS 'x'": "DDL doc.v",
    "CREATE SEQUENCE n": "DDL doc",
    "CREATE TYPE n AS (e e)": "DDL doc",
    "ALTER TYPE e ADD VALUE 'a'": "DDL doc",
    "ALTER TYPE e RENAME TO n": "DDL doc",
    "DROP TYPE e": "DDL doc",
    "SELECT pg_table_size(1)": "",
    # The session compiles and checks their inner statements: see tests/postgres/test_differences.py.
    "DROP TABLE t, u": "",
    "PREPARE p AS DELETE FROM t": "",
    "EXECUTE p": "",
    "DO 'BEGIN DELETE FROM t; END'": "",
    "DROP INDEX IF EXISTS a, b": "",
    "DELETE FROM t WHERE id IN (SELECT id FROM u)": "DML doc.t, DQL doc.u",
    "COPY t FROM '/x'": "crate",
    "COPY t TO DIRECTORY '/x'": "crate",
    "REFRESH TABLE t": "DQL doc.t",
    "OPTIMIZE TABLE t": "DDL doc.t",
    "SET search_path = 'a'": "",
    "SET GLOBAL stats.enabled = true": "AL",
    "RESET search_path": "",
    "RESET GLOBAL stats.enabled": "AL",
    "SHOW TABLES": "",
    "SHOW CREATE TABLE t": "DQL doc.t",
    "BEGIN": "",
    "KILL ALL": "",
    "ALTER CLUSTER REROUTE RETRY FAILED": "AL",
    "ALTER CLUSTER SWAP TABLE t TO u": "DDL doc.t, DDL doc.u",
    "DEALLOCATE ALL": "",
    "DECLARE c CURSOR FOR SELECT * FROM t": "DQL doc.t",
    "FETCH c": "",
    "CLOSE c": "",
    "EXPLAIN SELECT * FROM t": "DQL doc.t",
    "ANALYZE": "AL",
    "LISTEN x": "",
    "DROP SERVER IF EXISTS s": "AL",
    "CREATE BLOB TABLE b": "DDL blob",
    "CREATE FUNCTION f() RETURNS int LANGUAGE javascript AS ''": "DDL doc",
    "CREATE FUNCTION f() RETURNS int LANGUAGE python AS ''": "crate",
    "CREATE PUBLICATION p FOR ALL TABLES": "AL",
    "CREATE PUBLICATION p FOR TABLE t": "AL, DQL doc.t, DML doc.t, DDL doc.t",
    "DROP PUBLICATION IF EXISTS p": "AL",
    "CREATE SUBSCRIPTION n CONNECTION 'crate://localhost?user=u' PUBLICATION p": "AL",
    "ALTER SUBSCRIPTION s DISABLE": "AL",
    "DROP SUBSCRIPTION s": "AL",
    "READ PUBLICATION '{}'": "",
    "ALTER TABLE t SET (number_of_shards = 8)": "DDL doc.t",
    "CREATE USER n": "AL",
    "ALTER USER n SET (password = 'x')": "AL",
    "ALTER USER eve SET (password = 'x')": "",
    "DROP USER n": "AL",
    "CREATE TOKEN t FOR n": "AL",
    "DROP TOKEN t FOR n": "AL",
    "CREATE REPOSITORY n TYPE fs WITH (location = 'n')": "DDL",
    "ALTER REPOSITORY r SET (compress = false)": "DDL",
    "DROP REPOSITORY r": "DDL",
    "CREATE SNAPSHOT r.s ALL": "DDL",
    "CREATE SNAPSHOT r.s TABLE t": "DDL",
    "DROP SNAPSHOT r.s": "DDL",
    "VERIFY SNAPSHOT r.s": "DDL",
    "CREATE SNAPSHOT POLICY p REPOSITORY r ALL WITH (schedule = '1 hour', keep_count = 1)": "DDL",
    "ALTER SNAPSHOT POLICY own RUN": "DDL",
    "DROP SNAPSHOT POLICY own": "DDL",
    "RESTORE SNAPSHOT r.s TABLE t": "DDL",
    "RESTORE SNAPSHOT r.s TABLES, VIEWS": "DDL",
    "RESTORE SNAPSHOT r.s ALL": "DDL, AL",
    "RESTORE SNAPSHOT r.s USERMANAGEMENT": "DDL, AL",
    "GRANT n TO m": "AL",
    "GRANT DQL ON TABLE t TO n": "AL, DQL doc.t",
}
#: Refused for every user.
NOT_THERE = {statement_tree.UnsupportedCopyNode}


def _securable(text: str) -> Securable:
    schema, _, relation = text.partition(".")
    return Securable(schema, relation, relation == "v")


def _needed(text: str) -> list[Privilege]:
    parts = [part.split(" ") for part in text.split(", ") if part]
    return [Privilege(words[0], _securable("".join(words[1:])), False, "crate") for words in parts]  # type: ignore[arg-type]


def _is_allowed(text: str, privileges: typing.Sequence[Privilege]) -> bool:
    state: ClusterState = apply(STATE, ChangePrivileges(privileges=tuple(privileges), roles=(USER,)))
    try:
        analysis(text, state, session=SessionView(user=USER))
    except MissingPrivilege, SchemaUnknown, RelationUnknown:
        return False
    except CrateError as error:
        raise AssertionError(f"{text}: {error}") from error
    return True


@pytest.mark.parametrize("text", NEEDS)
def test_a_statement_needs_its_privileges_and_no_others(text: str) -> None:
    analysis(text, STATE)
    if NEEDS[text] == "crate":
        assert not _is_allowed(text, [Privilege(p, Securable(), False, "crate") for p in PERMISSIONS])
        return
    needed = _needed(NEEDS[text])
    assert _is_allowed(text, needed)
    objects = {privilege.on for privilege in needed}
    for missing in needed:
        others = [
            Privilege(permission, on, False, "crate")
            for permission, on in itertools.product(PERMISSIONS, objects)
            if (permission, on) != (missing.permission, missing.on)
            and not (permission == missing.permission and _covers(on, missing.on))
        ]
        assert not _is_allowed(text, others), f"without {missing}"


def _covers(on: Securable, other: Securable) -> bool:
    return not on.schema or (on.schema == other.schema and not on.relation)


@pytest.mark.parametrize("text", [text for text in NEEDS if " doc." in NEEDS[text]])
def test_a_privilege_on_the_schema_or_the_cluster_is_sufficient(text: str) -> None:
    for on in (Securable("doc"), Securable()):
        wider = [Privilege(p.permission, on if p.on.schema else p.on, False, "crate") for p in _needed(NEEDS[text])]
        assert _is_allowed(text, wider)


def test_every_kind_of_statement_is_covered() -> None:
    kinds = {type(parse(text)[0].tree) for text in NEEDS}
    assert kinds | NOT_THERE == set(typing.get_args(statement_tree.Statement))


def test_a_view_is_read_with_the_privileges_of_its_owner() -> None:
    own = msgspec.structs.replace(VIEW, owner="bob")
    state = apply(msgspec.structs.replace(STATE, views={"doc.v": own}), CreateRole(Role(name="bob", is_user=True)))
    reads = ChangePrivileges(privileges=tuple(_needed("DQL doc.v")), roles=(USER,))
    with pytest.raises(SchemaUnknown):
        analysis("SELECT * FROM v", apply(state, reads), session=SessionView(user=USER))
    owns = ChangePrivileges(privileges=tuple(_needed("DQL doc.t")), roles=("bob",))
    analysis("SELECT * FROM v", apply(apply(state, reads), owns), session=SessionView(user=USER))


def test_a_hidden_relation_is_not_suggested() -> None:
    state = apply(STATE, ChangePrivileges(privileges=tuple(_needed("DQL doc.u")), roles=(USER,)))
    with pytest.raises(RelationUnknown) as raised:
        analysis("SELECT * FROM tt", state, session=SessionView(user=USER))
    assert "'t'" not in raised.value.message


@pytest.mark.parametrize("text", ["ALTER SNAPSHOT POLICY own RUN", "DROP SNAPSHOT POLICY own"])
def test_the_policy_of_another_user_also_needs_al(text: str) -> None:
    plan, state = analysis(text, STATE).statement.plan, apply(STATE, CreateRole(Role(name="bob", is_user=True)))
    state = apply(state, ChangePrivileges(privileges=tuple(_needed("DDL")), roles=(USER, "bob")))
    authorize_plan(plan, state, Access(state.roles, USER))
    with pytest.raises(MissingPrivilege, match="AL"):
        authorize_plan(plan, state, Access(state.roles, "bob"))
