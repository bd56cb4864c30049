"""No statement leaves a view that reads itself."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cratepy.errors import ViewCycle
from cratepy.sql.session_view import SessionView
from tests.sql.analyze.helpers import analysis, error_of, names_of, with_tables

VIEWS = with_tables(
    "CREATE TABLE t (a int)",
    "CREATE VIEW v AS SELECT a FROM t",
    "CREATE VIEW w AS SELECT a FROM v",
    "CREATE VIEW x AS SELECT a FROM w",
)


@pytest.mark.parametrize(
    "query",
    [
        "SELECT a FROM v",
        "SELECT a FROM x",
        "SELECT a FROM t UNION ALL SELECT a FROM doc.v",
        "SELECT (SELECT max(a) FROM w) AS a",
        "SELECT a FROM t WHERE EXISTS (SELECT 1 FROM v)",
        "WITH old AS (SELECT a FROM v) SELECT a FROM old",
    ],
)
def test_a_view_is_not_replaced_by_a_query_that_reads_it(query: str) -> None:
    with pytest.raises(ViewCycle, match=r"View 'doc\.v' .* itself") as raised:
        analysis(f"CREATE OR REPLACE VIEW v AS {query}", VIEWS)
    assert raised.value.sqlstate == "42P17"


@pytest.mark.parametrize(
    "query", ["WITH v AS (SELECT 1 AS a) SELECT a FROM v", "SELECT one.a FROM v one JOIN v other ON one.a = other.a"]
)
def test_a_repeated_name_is_not_a_cycle(query: str) -> None:
    name = "v" if query.startswith("WITH") else "w"
    assert names_of("SELECT * FROM x", with_tables(f"CREATE OR REPLACE VIEW {name} AS {query}", state=VIEWS)) == ["a"]


def test_a_new_view_may_not_hide_the_table_that_it_reads() -> None:
    with pytest.raises(ViewCycle):
        analysis("CREATE VIEW t AS SELECT a FROM t", VIEWS, session=SessionView(search_path=("front", "doc")))


@pytest.mark.parametrize("view", ["v", "x"])
def test_a_view_is_not_renamed_to_a_name_that_it_reads(view: str) -> None:
    broken = with_tables("DROP TABLE t", state=VIEWS)
    with pytest.raises(ViewCycle):
        analysis(f"ALTER TABLE {view} RENAME TO t", broken)
    assert "doc.other" in with_tables(f"ALTER TABLE {view} RENAME TO other", state=broken).views


def test_a_swap_cannot_give_a_view_the_name_of_its_table() -> None:
    assert "doesn't support or allow ALTER" in error_of("ALTER CLUSTER SWAP TABLE v TO t", VIEWS)


def test_a_stored_cycle_is_reported_and_can_be_repaired() -> None:
    """Earlier versions stored such views, and two concurrent statements still can."""
    cyclic = replace(VIEWS, views={**VIEWS.views, "doc.v": replace(VIEWS.views["doc.v"], sql="SELECT a FROM w")})
    with pytest.raises(ViewCycle):
        analysis("SELECT * FROM x", cyclic)
    assert names_of("SELECT * FROM x", with_tables("CREATE OR REPLACE VIEW v AS SELECT a FROM t", state=cyclic)) == [
        "a"
    ]
