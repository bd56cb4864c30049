"""Tests that every accepted setting is read by some code, or gives a warning that it has no effect."""

from __future__ import annotations

import importlib
import inspect
from pathlib import Path

import pytest

from cratepy import config
from cratepy.model.settings.cluster_settings import CLUSTER_SETTINGS
from cratepy.model.settings.setting_readers import (
    CLUSTER_READERS,
    TABLE_DEFAULTS,
    TABLE_READERS,
    find_no_effect_warnings,
)
from cratepy.sql.analyze.admin.settings import TABLE_SETTINGS


def test_every_table_setting_has_a_reader_or_a_warning() -> None:
    assert TABLE_SETTINGS.keys() == TABLE_READERS.keys() | TABLE_DEFAULTS.keys()
    assert not TABLE_READERS.keys() & TABLE_DEFAULTS.keys()
    assert CLUSTER_READERS.keys() <= CLUSTER_SETTINGS.keys()


@pytest.mark.parametrize(("name", "module"), sorted({**CLUSTER_READERS, **TABLE_READERS}.items()))
def test_the_module_that_reads_a_setting_mentions_its_name(name: str, module: str) -> None:
    assert f'"{name}"' in inspect.getsource(importlib.import_module(module))


def test_every_setting_of_a_node_is_read() -> None:
    source = "".join(path.read_text() for path in (Path(config.__file__).parent / "server").rglob("*.py"))
    fields = {target for target, _ in config._READERS.values()}
    unread = sorted(field for field in fields if f"config.{field}" not in source)
    assert unread == []


def test_a_setting_without_effect_gives_a_warning() -> None:
    given = {"store.type": "niofs", "codec": "best_compression", "max_ngram_diff": None}
    assert find_no_effect_warnings(given, of_cluster=False) == ('Setting "store.type" has no effect in this version',)
    assert find_no_effect_warnings({"store.type": "fs"}, of_cluster=False) == ()
    assert find_no_effect_warnings({"routing.allocation.exclude._name": "n1"}, of_cluster=False) == ()
    assert find_no_effect_warnings({"indices.breaker.policy": "x"}, of_cluster=True) == (
        'Setting "indices.breaker.policy" has no effect in this version',
    )
