"""The setting ``closed_access_paths`` validates its names, and ``is_open`` reflects its value."""

from __future__ import annotations

import pytest

from cratepy.errors import SQLParseError
from cratepy.model.settings.access_paths import CLOSED_PATHS, AccessPath, is_open, normalize_closed_paths
from cratepy.server.session.session_settings import SessionSettings
from tests.reference.access_paths import PAGE, build_page


def test_all_paths_are_open_unless_the_session_names_them() -> None:
    settings = SessionSettings()
    assert all(is_open(path, settings.changed_values) for path in AccessPath)
    settings.set(CLOSED_PATHS, "top_k,  FEW_ROWS, few_rows")
    assert settings.show(CLOSED_PATHS) == "few_rows, top_k"
    closed = {path for path in AccessPath if not is_open(path, settings.changed_values)}
    assert closed == {AccessPath.FEW_ROWS, AccessPath.TOP_K}
    settings.set(CLOSED_PATHS, "")
    assert all(is_open(path, settings.changed_values) for path in AccessPath)


def test_all_closes_every_path() -> None:
    closed = {CLOSED_PATHS: normalize_closed_paths("ALL")}
    assert not any(is_open(path, closed) for path in AccessPath)


def test_an_unknown_name_is_refused_with_a_list_of_the_known_ones() -> None:
    with pytest.raises(SQLParseError, match=r'Unknown access path "few". Known are: all, event_loop, key_reads, .*'):
        normalize_closed_paths("top_k, few")


def test_the_table_in_the_manual_is_generated_from_the_records() -> None:
    assert PAGE.read_text(encoding="utf-8") == build_page(), "run `python -m tests.reference.access_paths`"
