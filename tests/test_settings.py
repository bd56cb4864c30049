"""Tests that the declarations of the settings describe what the server does."""

from __future__ import annotations

from typing import Any

import pytest

from cratepy.cluster.allocation.gateway import GatewayOptions
from cratepy.cluster.coordination.settings import CoordinationSettings
from cratepy.errors import SQLParseError
from cratepy.execution.system.information_schema import table_settings
from cratepy.model.cluster.watermarks import LEVELS
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings import access_paths
from cratepy.model.settings.cluster_settings import CLUSTER_SETTINGS
from cratepy.model.settings.cluster_values import parse_cluster_value
from cratepy.model.settings.declarations import Setting, SettingScope
from cratepy.model.settings.no_effect import find_no_effect_warnings
from cratepy.model.settings.node_settings import NODE_SETTINGS, load_config
from cratepy.model.settings.table_settings import TABLE_SETTINGS
from cratepy.server.cli import main
from cratepy.server.cli.commands.settings_list import all_settings
from cratepy.sql.analyze.admin.settings import table_setting
from cratepy.statements.session.session_settings import SessionSettings
from tests.named_limits import limits


def with_default(scope: SettingScope) -> Any:
    found = [one for one in all_settings() if one.scope is scope and one.default is not None]
    return pytest.mark.parametrize("setting", found, ids=lambda one: one.name)


def test_every_setting_is_declared_once_and_has_a_description() -> None:
    settings = all_settings()
    assert len({(one.scope, one.name) for one in settings}) == len(settings)
    assert [one.name for one in settings if len(one.description.split()) < 4] == []


def effective_node_settings(*overrides: str) -> tuple[object, ...]:
    config = load_config(overrides)
    targets = [one.target for one in NODE_SETTINGS.values() if "." not in one.target]
    values = (getattr(config, target) for target in targets)
    return CoordinationSettings(**config.coordination), GatewayOptions(**config.gateway), *values


@with_default(SettingScope.NODE)
def test_giving_a_node_setting_its_stated_default_changes_nothing(setting: Setting) -> None:
    assert effective_node_settings(f"{setting.name}={setting.default}") == effective_node_settings()


def test_a_node_setting_without_a_stated_default_is_unset() -> None:
    config = load_config()
    holders = {"": config, "coordination": CoordinationSettings(), "gateway": GatewayOptions()}
    for name, setting in NODE_SETTINGS.items():
        holder, _, field = setting.target.rpartition(".")
        assert setting.declaration.default is not None or not getattr(holders[holder], field), name


@with_default(SettingScope.SESSION)
def test_a_session_accepts_the_stated_default_and_keeps_its_value(setting: Setting) -> None:
    session = SessionSettings()
    before = session.show(setting.name), session.search_path, session.statement_timeout_s, session.is_read_only
    assert session.set(setting.name, setting.default) is None
    assert (
        session.show(setting.name),
        session.search_path,
        session.statement_timeout_s,
        session.is_read_only,
    ) == before


@pytest.mark.parametrize(
    ("name", "value", "is_forced"),
    [
        ("force_optimizations", "on", True),
        ("force_optimizations", "off", False),
        ("closed_access_paths", "short_fragments", True),
        ("closed_access_paths", "few_rows", False),
    ],
)
def test_optimizations_are_forced_by_their_setting_and_by_the_older_switch(
    name: str, value: str, is_forced: bool
) -> None:
    session = SessionSettings()
    session.set(name, value)
    context = StatementContext(job_id="j", handler_id="n", user="u", text="", now_ms=0, settings=session.changed_values)
    assert access_paths.is_forced(context) is is_forced


def test_a_session_refuses_a_keyword_that_is_not_declared() -> None:
    with pytest.raises(SQLParseError, match='Valid values include: \\["on", "off"\\]'):
        SessionSettings().set("force_optimizations", "sometimes")


@with_default(SettingScope.CLUSTER)
def test_the_stated_default_of_a_cluster_setting_is_accepted(setting: Setting) -> None:
    value = parse_cluster_value(setting.name, setting.default)
    assert value == parse_cluster_value(setting.name, setting.default_value)


#: The values that the server uses for cluster settings that are not set.
CLUSTER_FALLBACKS = {
    "audit.slow_statement_threshold": limits.AUDIT_SLOW_MS,
    "stats.jobs_log_size": limits.JOBS_LOG_SIZE,
    "cluster.auto_shrink_voting_configuration": CoordinationSettings().auto_shrink,
    "cluster.graceful_stop.timeout": limits.GRACEFUL_STOP_S * 1000,
    "cluster.max_partitions_per_table": limits.TABLE_PARTITIONS_MAX,
    "cluster.max_shards_per_node": limits.SHARDS_PER_NODE_MAX,
    "cluster.materialized_views.refresh_timeout": limits.VIEW_REFRESH_TIMEOUT_MS,
    "cluster.retention.interval": limits.RETENTION_INTERVAL_MS,
    "cluster.backups.warn_after": limits.NO_BACKUP_WARNING_MS,
    "cluster.retention.max_dump_wait": limits.RETENTION_DUMP_WAIT_MS,
    "cluster.routing.allocation.node_concurrent_recoveries": limits.RECOVERIES_MAX,
    "indices.recovery.max_bytes_per_sec": limits.RECOVERY_BYTES_PER_S,
    **{name: f"{percent}%" for name, percent, _ in LEVELS.values()},
}
#: The same for table settings.
TABLE_FALLBACKS = {
    "allocation.max_retries": limits.ALLOCATION_RETRIES_MAX,
    "mapping.total_fields.limit": limits.TABLE_COLUMNS_MAX,
    "merge.scheduler.max_thread_count": limits.MERGE_THREADS_MAX,
    "translog.flush_threshold_size": limits.TRANSLOG_FLUSH_BYTES,
    "translog.sync_interval": limits.TRANSLOG_SYNC_INTERVAL_MS,
    "unassigned.node_left.delayed_timeout": limits.NODE_LEFT_DELAY_MS,
}


def test_the_stated_defaults_are_the_values_used_for_unset_settings() -> None:
    cluster = {name: parse_cluster_value(name, CLUSTER_SETTINGS[name].default) for name in CLUSTER_FALLBACKS}
    assert cluster == CLUSTER_FALLBACKS
    assert {name: table_setting(name, TABLE_SETTINGS[name].default) for name in TABLE_FALLBACKS} == TABLE_FALLBACKS


@with_default(SettingScope.TABLE)
def test_the_stated_default_of_a_table_setting_is_accepted_and_shown(setting: Setting) -> None:
    value = table_setting(setting.name, setting.default)
    shown: Any = table_settings({})
    for part in setting.name.split("."):
        shown = shown and shown.get(part)
    assert shown is None or shown == value
    assert find_no_effect_warnings({setting.name: value}, of_cluster=False) == ()


def test_a_setting_without_effect_gives_a_warning() -> None:
    given = {"store.type": "niofs", "codec": "best_compression", "max_ngram_diff": None}
    assert find_no_effect_warnings(given, of_cluster=False) == ('Setting "store.type" has no effect in this version',)
    assert find_no_effect_warnings({"routing.allocation.exclude._name": "n1"}, of_cluster=False) == ()
    assert find_no_effect_warnings({"indices.breaker.policy": "x"}, of_cluster=True) == (
        'Setting "indices.breaker.policy" has no effect in this version',
    )


def test_the_config_command_prints_descriptions(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["config", "total_shards_per_node"]) == 0
    header, _, cluster, table = capsys.readouterr().out.splitlines()
    assert header.split() == ["scope", "name", "type", "default", "unit", "description"]
    assert cluster.endswith(CLUSTER_SETTINGS["cluster.routing.allocation.total_shards_per_node"].description)
    assert table.split()[:4] == ["table", "routing.allocation.total_shards_per_node", "integer", "-1"]


def test_a_long_list_of_choices_does_not_widen_the_config_commands_table(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["config"]) == 0
    header, *lines = capsys.readouterr().out.splitlines()
    start, end = header.index("type"), header.index("default")
    assert end - start < 30
    assert "snowflake, spark, sqlite" in " ".join(line[start:end].strip() for line in lines)
