"""The example on the compiler's architecture page shows what each stage really produces."""

from __future__ import annotations

import re
from pathlib import Path

from msgspec.structs import replace

from cratepy.execution.engine.constants import fold
from cratepy.model.plan.plans import ExplainPlan
from cratepy.model.settings.access_paths import CLOSED_PATHS, normalize_closed_paths
from cratepy.sql.compiler import compile_text
from cratepy.sql.parse.parser import parse
from cratepy.sql.session_view import SessionView
from tests.sql.analyze.helpers import with_tables
from tests.sql.plan.building import state

PAGE = Path(__file__).parents[2] / "docs/architecture/compiler.md"
ROWS = {"devices": 100, "readings": 1_000_000}


def _explain(query: str, definitions: list[str]) -> dict[str, str]:
    """Return the trees of EXPLAIN VERBOSE by step, for tables that have one shard on each of three nodes."""
    cluster = state(nodes=3, shards=3)
    sample = cluster.tables["uuid-ta"]
    tables = {
        uuid: replace(sample, definition=replace(table.definition, shards=3, routing_shards=3))
        for uuid, table in with_tables(*definitions).tables.items()
    }
    (compiled,) = compile_text(
        f"EXPLAIN (VERBOSE, COSTS false) {query}",
        parameter_types=(),
        session=SessionView(settings={CLOSED_PATHS: normalize_closed_paths("lookup_joins")}),
        state=replace(cluster, tables=tables),
        handler_id="n1",
        fold=fold,
        new_id=lambda: "new",
        estimates={uuid: ROWS[table.definition.name.name] for uuid, table in tables.items()},
    )
    assert isinstance(compiled.plan, ExplainPlan)
    return {line[0]: line[1] for line in compiled.plan.lines}


def test_the_page_shows_the_output_of_each_stage() -> None:
    page = PAGE.read_text(encoding="utf-8")
    script, parsed, *trees = re.findall(r"^```\w+\n(.*?)\n```$", page, re.DOTALL | re.MULTILINE)
    *definitions, query = parse(script)
    assert re.sub(r"\s", "", parsed) in re.sub(r"\s", "", repr(query.tree))
    steps = _explain(query.text, [one.text for one in definitions])
    assert trees == [steps["Initial logical plan"], steps["Final logical plan"], steps["Phases"]]
    assert set(re.findall(r"`(\w+)`", page[page.index("In the example, ") : page.index(trees[1])])) <= set(steps)
