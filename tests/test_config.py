"""Tests for node settings: precedence, nesting, and errors that name the setting."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from cratepy.model.settings.cluster_settings import CLUSTER_SETTINGS
from cratepy.model.settings.node_settings import (
    KNOWN_WITHOUT_EFFECT,
    NODE_SETTINGS,
    ConfigError,
    PortRange,
    load_config,
)


def test_a_single_node_needs_no_option() -> None:
    config = load_config()
    assert config.path_data == Path("data")
    assert config.http_port == PortRange(4200, 4300)
    assert config.psql_port == PortRange(5432, 5532)
    assert config.transport_port == PortRange(4300, 4400)


def test_the_command_line_overrides_the_file_and_keys_may_nest_or_dot(tmp_path: Path) -> None:
    file = tmp_path / "crate.yml"
    file.write_text("cluster:\n  name: from-file\nnode.name: ${NODE}\nhttp.port: 4201\n")
    config = load_config(["cluster.name=mine"], file=file, environment={"NODE": "n7"})
    assert (config.cluster_name, config.node_name, config.http_port) == ("mine", "n7", PortRange(4201, 4201))


@pytest.mark.parametrize(
    ("override", "words"),
    [
        ("foo.bar=1", "unknown setting [foo.bar]"),
        ("http.port=many", "[http.port]"),
        ("http.port=99999", "65535"),
        ("discovery.type=magic", "zen or single-node"),
        ("cluster.name", "key=value"),
        ("node.master=maybe", "only true and false"),
        ("cluster.election.duration=soon", "[cluster.election.duration]"),
        ("cluster.publish.timeout=1m", "[cluster.follower_lag.timeout]"),
        ("cluster.election.initial_timeout=20s", "[cluster.election.max_timeout]"),
        ("cluster.fault_detection.leader_check.retry_count=0", "at least 1"),
        ("cluster.no_master_block=reads", "write or all"),
    ],
)
def test_an_invalid_setting_is_refused_with_its_name_in_the_error(override: str, words: str) -> None:
    with pytest.raises(ConfigError, match=words.replace("[", r"\[").replace("]", r"\]")):
        load_config([override])


def test_a_missing_environment_variable_is_refused(tmp_path: Path) -> None:
    file = tmp_path / "crate.yml"
    file.write_text("node.name: ${NOWHERE}\n")
    with pytest.raises(ConfigError, match="NOWHERE"):
        load_config(file=file, environment={})


def test_lists_are_written_with_commas_or_as_yaml(tmp_path: Path) -> None:
    file = tmp_path / "crate.yml"
    file.write_text("discovery.seed_hosts:\n  - a:4300\n  - b\n")
    config = load_config(["cluster.initial_master_nodes=n1, n2"], file=file)
    assert config.discovery_seed_hosts == ("a:4300", "b")
    assert config.cluster_initial_master_nodes == ("n1", "n2")


def test_settings_without_effect_are_accepted_and_named() -> None:
    assert load_config(["udc.enabled=false"]).without_effect == ("udc.enabled",)


def test_gateway_recovery_settings_are_parsed() -> None:
    given = ["gateway.expected_data_nodes=3", "gateway.recover_after_nodes=-1", "gateway.recover_after_time=0ms"]
    assert load_config(given).gateway == {
        "expected_data_nodes": 3,
        "recover_after_nodes": None,
        "recover_after_time_s": 0.0,
    }
    with pytest.raises(ConfigError, match=r"gateway\.recover_after_time"):
        load_config(["gateway.recover_after_time=soon"])


def test_coordination_timeouts_are_read_under_their_cratedb_names() -> None:
    given = ["cluster.fault_detection.follower_check.timeout=1500ms", "cluster.follower_lag.timeout=2m"]
    assert load_config(given).coordination == {"follower_check_timeout_s": 1.5, "lag_timeout_s": 120.0}


#: A valid value for each setting of the guide that does not accept ``1``.
_VALUES = {
    "discovery.type": "zen",
    "discovery.seed_providers": "file",
    "node.master": "true",
    "node.data": "true",
    "cluster.no_master_block": "all",
    "cluster.auto_shrink_voting_configuration": "false",
    "cluster.publish.timeout": "3s",
    "cluster.follower_lag.timeout": "20s",
    "transport.insecure": "true",
    "ssl.transport.mode": "off",
    "ssl.psql.enabled": "true",
    "ssl.http.enabled": "true",
    "network.tcp.reuse_port": "true",
    "cluster.bootstrap_wait_for_all": "true",
}


def _guide() -> dict[str, str]:
    """Return the effect that the reference documents for each setting."""
    text = (Path(__file__).parents[1] / "docs" / "reference" / "discovery-settings.md").read_text()
    rows = [line.split("|") for line in text.splitlines() if line.startswith("| `")]
    return {name: row[2].strip() for row in rows for name in re.findall(r"`([^`]+)`", row[1])}


@pytest.mark.parametrize(("name", "effect"), _guide().items(), ids=lambda text: str(text))
def test_the_guide_documents_the_actual_effect_of_each_setting(name: str, effect: str) -> None:
    value = _VALUES.get(name, "5s" if re.search("time|interval|duration|timeout", name) else "1")
    if effect == "refused":
        with pytest.raises(ConfigError, match=re.escape(f"unknown setting [{name}]")):
            load_config([f"{name}={value}"])
        return
    config = load_config([f"{name}={value}"])
    assert (name in config.without_effect) is (effect in ("no effect", "SQL only"))
    is_sql = name in CLUSTER_SETTINGS and not CLUSTER_SETTINGS[name].is_read_only
    assert is_sql is (effect in ("works, SQL too", "SQL only"))
    assert config != load_config()


def test_the_guide_lists_every_coordination_and_discovery_setting() -> None:
    ours = [*NODE_SETTINGS, *KNOWN_WITHOUT_EFFECT]
    relevant = [name for name in ours if re.match(r"discovery\.(?!.*\.$)|cluster\.(?!.*\.$)", name)]
    aliases = {"discovery.ec2.*", "discovery.zen.no_master_block", "cluster.max_shards_per_node"}
    assert set(relevant) - aliases <= set(_guide())
