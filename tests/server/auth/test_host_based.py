"""Tests that rules are read from the settings in order, and that they match like an independent model."""

from __future__ import annotations

import ipaddress
import itertools

import pytest

from cratepy.model.settings.node_settings import ConfigError, load_config
from cratepy.server.auth.host_based import DEFAULT_RULES, Client, Rule, get_exposure_warning, is_local, read_rules


def rules(*settings: str) -> tuple[Rule, ...] | None:
    return read_rules(load_config(settings).auth)


def test_rules_are_read_in_the_order_of_their_numbers() -> None:
    given = [
        "auth.host_based.config.10.method=password",
        "auth.host_based.config.9.user=crate",
        "auth.host_based.config.9.address=10.0.0.0/8",
        "auth.host_based.config.a.protocol=pg",
    ]
    assert rules(*given) == (Rule(user="crate", address="10.0.0.0/8"), Rule(method="password"), Rule(protocol="pg"))


def test_without_rules() -> None:
    assert rules() == DEFAULT_RULES
    assert rules("auth.host_based.enabled=true") == ()
    assert rules("auth.host_based.enabled=false", "auth.host_based.config.1.user=x") is None


@pytest.mark.parametrize(
    ("setting", "error"),
    [
        ("auth.host_based.enabled=perhaps", "must be true or false"),
        ("auth.host_based.config.1.method=guess", "must be one of trust, password"),
        ("auth.host_based.config.1.port=5", "unknown setting"),
        ("auth.host_based.config.1.address=10.0.0.0/99", "not a valid address or network"),
        ("auth.host_based.config.1.address=10.0.0.1:5432", "not a valid address or network"),
        ("auth.host_based.config.1.ssl=maybe", "must be one of on, off, optional"),
    ],
)
def test_an_invalid_rule_is_rejected(setting: str, error: str) -> None:
    with pytest.raises(ConfigError, match=error):
        rules(setting)


@pytest.mark.parametrize(
    ("settings", "has_passwords", "said"),
    [
        ([], False, "no user has a password"),
        ([], True, ""),
        (["auth.host_based.enabled=true"], False, "there is no rule"),
        (["auth.host_based.enabled=false"], True, "any client that reaches"),
        (["auth.host_based.config.1.user=crate"], True, "any client that reaches"),
        (["auth.host_based.config.1.user=crate", "auth.host_based.config.1.address=_local_"], True, ""),
        (["auth.host_based.config.1.method=password", "auth.host_based.config.2.method=trust"], True, ""),
        (["auth.host_based.config.1.ssl=on", "auth.host_based.config.1.method=cert"], False, ""),
        (["auth.host_based.config.1.protocol=pg", "auth.host_based.config.1.address=10.0.0.0/8"], True, ""),
        (
            ["auth.host_based.config.1.method=password", "auth.host_based.config.0.protocol=http"],
            True,
            "any client that reaches",
        ),
    ],
)
def test_rules_that_admit_every_client_or_none_cause_a_warning(
    settings: list[str], has_passwords: bool, said: str
) -> None:
    found = get_exposure_warning(rules(*settings), has_passwords=has_passwords)
    assert said in found
    assert bool(said) == bool(found)


def _matches(rule: Rule, client: Client) -> bool:
    """An independent implementation of rule matching."""
    if rule.address == "_local_":
        is_there = client.address in ("127.0.0.1", "::1", "::ffff:127.0.0.1", "")
    elif rule.address:
        address = client.address.removeprefix("::ffff:")
        is_there = bool(address) and ipaddress.ip_address(address) in ipaddress.ip_network(rule.address)
    else:
        is_there = True
    return (
        is_there
        and rule.user in ("", client.user)
        and rule.protocol in ("", client.protocol)
        and rule.ssl != ("off" if client.is_encrypted else "on")
    )


def test_every_combination_of_rule_and_client_matches_like_the_model() -> None:
    cells = 0
    for user, address, protocol, ssl in itertools.product(
        ("", "crate", "ann"),
        ("", "_local_", "10.1.0.0/16", "192.168.0.7", "::1"),
        ("", "http", "pg"),
        ("on", "off", "optional"),
    ):
        rule = Rule(user=user, address=address, protocol=protocol, ssl=ssl)
        assert not rule.needs_dns_lookup
        for who, where, how, is_encrypted in itertools.product(
            ("crate", "ann"),
            ("", "127.0.0.1", "::1", "::ffff:127.0.0.1", "10.1.2.3", "::ffff:10.1.2.3", "192.168.0.7", "fe80::1"),
            ("http", "pg"),
            (True, False),
        ):
            client = Client(user=who, address=where, protocol=how, is_encrypted=is_encrypted)
            assert rule.matches(client) is _matches(rule, client), (rule, client)
            cells += 1
    assert cells == 8_640


def test_a_host_is_looked_up() -> None:
    rule = Rule(address="localhost")
    assert rule.needs_dns_lookup
    assert rule.matches(Client(user="x", address="127.0.0.1", protocol="pg"))
    assert not rule.matches(Client(user="x", address="10.0.0.1", protocol="pg"))
    assert not Rule(address="no-such-host.invalid").matches(Client(user="x", address="127.0.0.1", protocol="pg"))
    assert not is_local("no address")
