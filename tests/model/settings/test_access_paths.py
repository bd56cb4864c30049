"""The setting ``closed_access_paths`` validates its names, and the runner obeys it and notes what each path does."""

from __future__ import annotations

import pytest
import trio

from cratepy.errors import SQLParseError
from cratepy.execution.job_metrics import PathCounts
from cratepy.model.settings.access_paths import (
    CLOSED,
    CLOSED_PATHS,
    FORMER_NAMES,
    GROUPS,
    TAKEN,
    AccessPath,
    Declined,
    PlanningScope,
    add_former_names,
    add_notes,
    may_try,
    normalize_closed_paths,
    note_path,
    pays,
    run_path,
    run_path_async,
    take_notes,
    take_path,
)
from cratepy.statements.session.session_settings import SessionSettings
from tests.named_limits import limits
from tests.reference.access_paths import PAGE, build_page


def test_all_paths_are_open_unless_the_session_names_them() -> None:
    settings = SessionSettings()
    assert all(may_try(path, PlanningScope(settings.changed_values)) for path in AccessPath)
    settings.set(CLOSED_PATHS, "top_k,  FEW_ROWS, few_rows")
    assert settings.show(CLOSED_PATHS) == "few_rows, leading_rows"
    closed = {path for path in AccessPath if not may_try(path, PlanningScope(settings.changed_values))}
    assert closed == {AccessPath.FEW_ROWS, AccessPath.LEADING_ROWS}
    settings.set(CLOSED_PATHS, "")
    assert all(may_try(path, PlanningScope(settings.changed_values)) for path in AccessPath)


def test_all_closes_every_path() -> None:
    closed = {CLOSED_PATHS: normalize_closed_paths("ALL")}
    assert not any(may_try(path, PlanningScope(closed)) for path in AccessPath)


def test_an_unknown_name_is_refused_with_a_list_of_the_known_ones() -> None:
    with pytest.raises(SQLParseError, match=r'Unknown access path "few". Known are: all, event_loop, key_reads, .*'):
        normalize_closed_paths("top_k, few")


def test_the_table_in_the_manual_is_generated_from_the_records() -> None:
    assert PAGE.read_text(encoding="utf-8") == build_page(), "run `python -m tests.reference.access_paths`"


def _scope(*, is_profiled: bool = False, **settings: str) -> PlanningScope:
    return PlanningScope(settings, is_profiled=is_profiled)


def test_the_runner_notes_each_outcome_once() -> None:
    scope, path = _scope(), AccessPath.ROLLUPS
    assert run_path(path, scope, lambda: None) is None
    assert not scope.path_notes
    assert run_path(path, scope, Declined, "it is small") is None
    assert [run_path(path, scope, list) for _ in range(2)] == [[], []]
    assert not take_path(path, scope, unless="it is late")
    assert list(scope.path_notes) == [(path, "it is small"), (path, TAKEN), (path, "it is late")]


def test_a_closed_path_is_not_tried() -> None:
    scope = _scope(closed_access_paths="rollups")
    assert run_path(AccessPath.ROLLUPS, scope, pytest.fail) is None
    assert trio.run(run_path_async, AccessPath.ROLLUPS, scope, pytest.fail) is None
    assert not take_path(AccessPath.ROLLUPS, scope)
    assert list(scope.path_notes) == [("rollups", CLOSED)]


def test_forcing_overrides_an_estimate() -> None:
    assert pays(_scope(), is_worthwhile=True)
    assert not pays(_scope(), is_worthwhile=False)
    assert pays(_scope(force_optimizations="on"), is_worthwhile=False)
    assert pays(_scope(closed_access_paths=normalize_closed_paths("short_fragments")), is_worthwhile=False)


def test_the_work_of_a_measured_path_is_summed_over_attempts_and_nodes() -> None:
    here, there, path = _scope(is_profiled=True), _scope(is_profiled=True), AccessPath.BLOCK_STATISTICS
    for scope in (here, here, there):
        assert run_path(path, scope, lambda scope=scope: note_path(path, scope, rows=5) or True)
    add_notes(here.path_notes, take_notes(there.path_notes))
    (work,) = here.path_notes.values()
    assert work is not None
    assert (work.rows, work.blocks, work.seconds is None) == (15, None, False)
    assert not there.path_notes


#: The names that releases have accepted.
RELEASED = """
event_loop key_reads key_texts plan_templates row_counts constant_rows unnested_arrays few_rows small_batches
short_fragments top_k text_index vector_index object_parts block_statistics column_index row_selection leading_rows
code_filters code_groups late_reading join_filters undeclared_keys shared_groups subtotals rollups whole_scans in_memory
files_in_engine table_sizes replica_reads shard_pruning colocation skewed_keys top_groups small_queries single_writes
known_objects direct_kernels id_pools combined_inserts literal_rows"""


@pytest.mark.parametrize("name", RELEASED.split())
def test_a_released_name_closes_its_path_on_nodes_of_both_versions(name: str) -> None:
    path = FORMER_NAMES[name] if name in FORMER_NAMES else AccessPath(name)
    assert normalize_closed_paths(name) == (path or "")
    # An earlier version sends the name as it is, and looks for it in the text that it receives.
    closed = {other for other in AccessPath if not may_try(other, _scope(closed_access_paths=name))}
    assert closed == (set() if path is None else {path, *GROUPS.get(path, ())})
    sent = add_former_names({CLOSED_PATHS: normalize_closed_paths(name if path else "all")})
    assert name in str(sent[CLOSED_PATHS]).split(", ")


@pytest.mark.parametrize("path", [path for members in GROUPS.values() for path in members])
def test_a_member_of_a_group_is_closed_alone(path: AccessPath) -> None:
    sent = add_former_names({CLOSED_PATHS: normalize_closed_paths(path)})
    assert [other for other in AccessPath if not may_try(other, PlanningScope(sent))] == [path]


def test_statements_are_counted_beyond_the_limit_of_combinations() -> None:
    counts, many = PathCounts(), 2 * limits.PATH_COMBINATIONS_MAX + 1
    for number in range(many):
        counts.add({("rollups", f"reason {number}"): None, ("key_reads", "no key"): None, ("key_reads", TAKEN): None})
    assert counts.totals() == {("rollups", "declined"): many, ("key_reads", "taken"): many}
