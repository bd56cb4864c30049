"""A reader of views gets the same rows and errors from two databases that differ only in the rows that the views hide.

The hidden rows of the schema ``crowded`` have values for which the reader's expressions fail. The schema ``alone`` has
no hidden rows. A user who may read its tables gets plans without barriers, and so provides the expected answers.
"""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import psycopg
import pytest

from cratepy.model.settings.access_paths import AccessPath
from harness.processes import Cluster
from tests import effort

pytestmark = pytest.mark.one_node

_COLUMNS = "id, tenant, note, n, ts, body, extra, v"
_LOGIN = "left(current_user, 4)"
_OWN_TENANTS = f"SELECT team FROM members WHERE login = {_LOGIN}"
_ALL = f"SELECT {_COLUMNS}, note::int AS number FROM notes"
VIEWS = {
    "by_user": f"{_ALL} WHERE tenant = {_LOGIN}",
    "by_function": f"{_ALL} WHERE md5(tenant || id) = md5('acme' || id)",
    "by_match": f"{_ALL} WHERE MATCH (body, 'public')",
    "by_scalar": f"{_ALL} WHERE tenant = ({_OWN_TENANTS})",
    "by_list": f"{_ALL} WHERE tenant IN ({_OWN_TENANTS})",
    "by_exists": f"{_ALL} WHERE EXISTS ({_OWN_TENANTS} AND team = tenant)",
    "by_exclusion": f"{_ALL} WHERE tenant NOT IN (SELECT team FROM members WHERE login <> {_LOGIN})",
    "by_join": f"{_ALL} JOIN members ON team = tenant WHERE login = {_LOGIN}",
    "by_loop": f"{_ALL} JOIN members ON team = tenant OR team = 'all' WHERE login = {_LOGIN}",
    "by_outer_join": f"{_ALL} LEFT JOIN members ON team = tenant WHERE coalesce(login, '') = {_LOGIN}",
    "by_chance": f"{_ALL} WHERE tenant = 'acme' OR random() < 0",
    "nested": "SELECT * FROM (SELECT * FROM by_join ORDER BY ts) AS sorted WHERE id >= 0",
    "by_window": f"{_ALL} QUALIFY min(tenant) OVER (PARTITION BY note, n, id) = 'acme'",
    "by_unnest": f"SELECT {_COLUMNS}, note::int AS number"
    " FROM (SELECT *, unnest(if(tenant = 'acme', [1], [])) FROM notes) AS repeated",
    "united": "SELECT * FROM by_user WHERE id < 20 UNION ALL SELECT * FROM by_loop WHERE id >= 20",
}
#: Conditions that cannot fail. Some select only hidden rows.
_HARMLESS = (
    "a.id < 30", "a.id IN (1, 2, 3, 4)", "a.id = 1", "a.id = 2", "a.note = 'secret'", "a.note LIKE %(like)s",
    "a.ts < now() - INTERVAL '1 day'", "search(a.body, 'disk')", "MATCH (a.body, 'disk')", "a.n < 30 / %(five)s",
    "a.tenant IS NULL OR a.n > 2", "a.note ~ '.*[1t]'", "a.n <> 3",
)  # fmt: skip
#: Integers that can be computed for the visible rows only.
_VALUES = (
    "a.note::int", "a.number", "12 / a.n", "a.id / a.n", "a.extra['k']::int", "length(a.extra['k']::text) / a.n",
    "CASE WHEN a.note = 'secret' THEN 1 / %(zero)s ELSE a.n END", "ln(a.n)::int", "(a.note::json)::text::int",
    "CASE WHEN a.tenant = 'acme' THEN 1 ELSE a.tenant::int END", "(SELECT max(x / a.n) FROM own)",
    "(SELECT x FROM own WHERE x = 1 OR a.n = 0)", "length(lpad('', (1 - sign(a.n))::int * 2000000000, 'x'))",
    "a.note::int + floor(random())::int",
)  # fmt: skip
_QUERIES = (
    "SELECT a.id FROM {view} a WHERE {where}",
    "SELECT a.id, {value} FROM {view} a WHERE {where} ORDER BY a.id DESC LIMIT 3",
    "SELECT a.tenant, {value} FROM {view} a",
    "SELECT a.id FROM {view} a ORDER BY {value}, a.id LIMIT 3",
    "SELECT count(*), sum({value}) FROM {view} a WHERE {where}",
    "SELECT a.tenant, max({value}) FROM {view} a GROUP BY 1 HAVING max(a.number) > 0",
    "SELECT k, count(*) FROM (SELECT {value} AS k FROM {view} a) s GROUP BY k HAVING k > 1",
    "SELECT a.id, x FROM {view} a JOIN own ON x = {value}",
    "SELECT a.id, x FROM own JOIN {view} a ON x = a.id WHERE {where}",
    "SELECT a.id, x FROM own LEFT JOIN {view} a ON x = a.id AND {where}",
    "SELECT a.id, x FROM {view} a LEFT JOIN own ON x = a.id WHERE {where}",
    "SELECT a.id, x FROM {view} a, own WHERE x < {value} AND {where}",
    "SELECT x, sum({value}) FROM {view} a JOIN own ON x = a.id GROUP BY x",
    "SELECT a.id FROM {view} a JOIN {other} b ON b.number = {value} WHERE b.id < 9",
    "SELECT x FROM own WHERE x IN (SELECT {value} FROM {view} a WHERE {where})",
    "SELECT x FROM own WHERE NOT EXISTS (SELECT 1 FROM {view} a WHERE a.id = x AND {where})",
    "SELECT x, (SELECT count(*) FROM {view} a WHERE a.id < x AND {where}) FROM own",
    "SELECT x, id FROM own, LATERAL (SELECT id FROM {view} a WHERE a.id > x AND {where} ORDER BY id LIMIT 1) s",
    "SELECT a.id FROM {view} a WHERE {value} IN (SELECT x FROM own)",
    "WITH w AS MATERIALIZED (SELECT * FROM {view}) SELECT a.id FROM w a JOIN w b ON a.id = b.id WHERE {value} > 1",
    "SELECT a.id FROM (SELECT * FROM {view} UNION ALL SELECT * FROM {other}) a WHERE {value} > 1",
    "WITH RECURSIVE r (i) AS (SELECT 0 UNION SELECT id FROM r, {view} a WHERE id = i + 3 AND {where}) SELECT i FROM r",
    "SELECT a.id, g FROM {view} a, generate_series(1, 2) g WHERE {where}",
    "SELECT a.id FROM {view} a WHERE knn_match(a.v, [1, 1], 500) AND {value} > 1",
    "SELECT a.id FROM {view} a WHERE a.id IN (2, 3) AND (a.note || 'x')::int > 0",
)
_PARAMETERS = {"like": "%1%", "five": 5, "zero": 0}
Connections = dict[str, psycopg.Connection[Any]]


def _create_schema(connection: psycopg.Connection[Any], schema: str, *, has_hidden_rows: bool) -> None:
    visible = "SELECT i, 'acme', (i % 13)::text, 1 + i % 5, i * 1000, if(i % 2 = 0, 'public disk', 'public'), {k = i}"
    hidden = "SELECT i, if(i % 3 = 1, 'globex'), 'secret', 0, i * 1000, 'disk', {k = 'secret'}"
    statements = [
        f"SET search_path = {schema}",
        "CREATE TABLE notes (id int PRIMARY KEY, tenant text, note text, n int, ts timestamptz,"
        " body text INDEX USING FULLTEXT, extra object(ignored), v float_vector(2)) CLUSTERED INTO 3 SHARDS",
        "CREATE TABLE members AS SELECT * FROM (VALUES ('acme', 'acme'), ('glob', 'globex')) AS t (login, team)",
        "CREATE TABLE own AS SELECT x FROM generate_series(1, 7) AS x",
        f"INSERT INTO notes {visible}, [i, 1] FROM generate_series(0, 90, 3) AS i",
        f"INSERT INTO notes {hidden}, [i, 1] FROM generate_series(0, 90) AS i WHERE i % 3 > 0 AND {has_hidden_rows}",
        "OPTIMIZE TABLE notes",
        "REFRESH TABLE notes, members, own",
        *(f"CREATE VIEW {name} AS {query}" for name, query in VIEWS.items()),
        f"GRANT SELECT ON own, {', '.join(VIEWS)} TO acme",
        f"GRANT SELECT ON SCHEMA {schema} TO acme_admin",
    ]
    for statement in statements:
        connection.execute(statement)


@pytest.fixture(scope="module")
def readers(cluster: Cluster) -> Iterator[Connections]:
    """The tenant's connections to both schemas, and that of the user who needs no barriers."""
    with ExitStack() as stack:

        def connect(user: str, schema: str) -> psycopg.Connection[Any]:
            connection = psycopg.connect(cluster.nodes[0].dsn, user=user, password="a phrase", autocommit=True)
            connection.execute(f"SET search_path = {schema}")
            return stack.enter_context(connection)

        owner = connect("crate", "doc")
        for user in ("acme", "acme_admin"):
            owner.execute(f"CREATE USER {user} PASSWORD 'a phrase'")
        _create_schema(owner, "alone", has_hidden_rows=False)
        _create_schema(owner, "crowded", has_hidden_rows=True)
        yield {
            "alone": connect("acme", "alone"),
            "crowded": connect("acme", "crowded"),
            "expected": connect("acme_admin", "alone"),
        }
        owner.execute("DROP SCHEMA alone CASCADE; DROP SCHEMA crowded CASCADE; DROP USER acme; DROP USER acme_admin")


def _draw_query(chance: random.Random) -> str:
    conditions = [f"({condition})" for condition in chance.sample(_HARMLESS, chance.randint(0, 2))]
    if not conditions or chance.random() < 0.8:
        conditions.append(f"{chance.choice(_VALUES)} {chance.choice(['> 1', '= 2', 'IS NOT NULL', 'IN (1, 3)'])}")
    chance.shuffle(conditions)
    where = chance.choice([" AND ", " AND ", " OR "]).join(conditions)
    view, other = chance.choices(list(VIEWS), k=2)
    return chance.choice(_QUERIES).format(view=view, other=other, where=f"({where})", value=chance.choice(_VALUES))


def _ask(connection: psycopg.Connection[Any], query: str) -> list[str] | str:
    """Return the sorted rows of a query, or its error."""
    try:
        return sorted(map(str, connection.execute(query, _PARAMETERS).fetchall()))
    except psycopg.Error as error:
        return f"{error.sqlstate} {error}"


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=12))
def test_hidden_rows_change_neither_rows_nor_errors(readers: Connections, seed: int) -> None:
    chance = random.Random(seed)
    closed = [path.value for path in AccessPath if seed % 3 == 2 and chance.random() < 0.5]
    for connection in readers.values():
        connection.execute(f"SET force_optimizations = {'on' if seed % 3 == 1 else 'off'}")
        connection.execute(f"SET closed_access_paths = '{','.join(closed)}'")
    differences = []
    queries_with_rows = 0
    for _ in range(40):
        query = _draw_query(chance)
        answers = {name: _ask(connection, query) for name, connection in readers.items()}
        queries_with_rows += isinstance(answers["expected"], list) and bool(answers["expected"])
        if not answers["crowded"] == answers["alone"] == answers["expected"]:
            differences.append(f"{query}: { ({name: str(answer)[:100] for name, answer in answers.items()}) }")
    for connection in readers.values():
        connection.execute("RESET force_optimizations; RESET closed_access_paths")
    assert not differences, "\n".join(differences)
    assert queries_with_rows > 10


@pytest.mark.parametrize("view", VIEWS)
@pytest.mark.sampled(2)
def test_a_failing_constant_does_not_tell_whether_a_hidden_row_exists(readers: Connections, view: str) -> None:
    for guess in ("note = 'secret'", "id = 1", "id = 2"):
        for failing in (
            "n < 1 / %(zero)s",
            "note LIKE %(like)s || '\\'",
            "note LIKE '%%\\'",
            "note ~ '('",
            "knn_match(v, [1], 1)",
        ):
            query = f"SELECT id FROM {view} WHERE {guess} AND {failing}"
            assert _ask(readers["crowded"], query) == _ask(readers["alone"], query), query


@pytest.mark.parametrize("view", VIEWS)
def test_a_test_of_a_parameter_protects_a_later_use_of_it(readers: Connections, view: str) -> None:
    assert _ask(readers["crowded"], f"SELECT id FROM {view} WHERE %(zero)s <> 0 AND n < 1 / %(zero)s") == []


@pytest.mark.parametrize("options", ["", "ANALYZE", "VERBOSE", "(COSTS true)", "(ANALYZE, FORMAT JSON)"])
def test_explain_counts_no_hidden_rows(readers: Connections, options: str) -> None:
    query = f"EXPLAIN {options} SELECT id FROM by_user WHERE note = 'secret' OR n = 1"
    shown = {name: re.sub(r"\d+\.\d+|alone|crowded", "", str(_ask(reader, query))) for name, reader in readers.items()}
    assert "Collect" in shown["crowded"]
    assert shown["crowded"] == shown["alone"]
    assert ("read=" in shown["expected"]) == ("ANALYZE" in options)


def _explain(connection: psycopg.Connection[Any], query: str) -> str:
    ((text,),) = connection.execute(f"EXPLAIN (COSTS false) {query}", _PARAMETERS).fetchall()
    return str(text).partition("\nPhase ")[0]


@pytest.mark.parametrize("view", ["by_user", "by_list", "by_join"])
@pytest.mark.parametrize("condition", ["id = 3", "search(body, 'disk -full k:5')", "MATCH (body, 'disk') AND n > 1"])
def test_a_harmless_query_has_the_plan_of_a_privileged_user(readers: Connections, view: str, condition: str) -> None:
    query = f"SELECT id, note::int FROM {view} WHERE {condition} ORDER BY ts DESC LIMIT 5"
    assert _explain(readers["alone"], query) == _explain(readers["expected"], query)


def test_harmless_conditions_reach_the_scan_beside_one_that_can_fail(readers: Connections) -> None:
    where = "note::int > 0 AND ts > now() - INTERVAL '1 day' AND body LIKE %(like)s"
    above, below = _explain(readers["alone"], f"SELECT id FROM by_join WHERE {where}").split("Barrier")
    assert "> 0" in above
    assert re.search(r"Collect\[alone.notes.*ts >", below)
    assert "LIKE" in below
