"""Parses and matches the host-based authentication rules (``auth.host_based.*``), which select a method by user,
address and protocol.

The first matching rule applies, and a client that matches no rule is rejected. The default is CrateDB's shipped
configuration: ``crate`` is trusted on this machine and every other client needs a password. Unlike in CrateDB, an
address on loopback stands only for the node's system user and root. Source: CrateDB's docs, "Host-Based
Authentication".
"""

from __future__ import annotations

import ipaddress
import itertools
import re
import socket
from collections.abc import Mapping, Sequence
from typing import Any, Final

from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.settings.node_settings import ConfigError
from cratepy.support.records import dataclass

#: The authentication methods. ``jwt`` always fails over the PostgreSQL protocol.
_METHODS: Final = ("trust", "password", "cert", "jwt")
_PROTOCOLS: Final = ("http", "pg", "transport")
_LOCAL: Final = "_local_"
_FIELDS: Final = ("user", "address", "method", "protocol", "ssl")
#: An address reserved for documentation (RFC 5737), which stands for an arbitrary remote client.
_REMOTE_ADDRESS: Final = "203.0.113.1"
_RULE: Final = re.compile(r"auth\.host_based\.config\.([^.]+)\.([^.]+)")


@dataclass(frozen=True, slots=True, kw_only=True)
class Client:
    """The properties of a client that rules match on. ``address`` is empty only for a Unix socket."""

    user: str
    address: str
    protocol: str
    is_encrypted: bool = False
    #: True if the client's system user was checked, and is not known to be the node's own or root.
    is_other_user: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """One host-based authentication rule. An empty field matches every client."""

    user: str = ""
    address: str = ""
    protocol: str = ""
    method: str = "trust"
    #: ``on`` matches connections with TLS, ``off`` those without.
    ssl: str = "optional"

    def matches(self, client: Client) -> bool:
        """Return True if the rule applies to the client.

        This does a blocking DNS lookup if the rule's address is a host name (:attr:`needs_dns_lookup`). Call it on a
        worker thread in that case.
        """
        return (
            self.user in ("", client.user)
            and self.protocol in ("", client.protocol)
            and self.ssl in ("optional", "on" if client.is_encrypted else "off")
            and (not self.address or _matches_address(self.address, client.address))
        )

    @property
    def is_for_every_address(self) -> bool:
        """Return True if the rule has no address, or a network such as ``0.0.0.0/0``."""
        network = _parse_network(self.address)
        return not self.address or (network is not None and network.prefixlen == 0)

    @property
    def needs_dns_lookup(self) -> bool:
        """Return True if the rule's address is a host name, as opposed to an IP address, a network or ``_local_``."""
        return bool(self.address) and self.address != _LOCAL and _parse_network(self.address) is None


#: The rules that apply when none are configured.
DEFAULT_RULES: Final = (Rule(user=SUPERUSER, address=_LOCAL), Rule(method="password"))


def read_rules(given: Mapping[str, Any]) -> tuple[Rule, ...] | None:
    """Parse the host-based authentication rules from the settings, ordered by their keys.

    Return None if host-based authentication is disabled, so that all existing users are trusted. If no rule is
    configured, return the default rules, or no rules if it is explicitly enabled. Raises ConfigError.
    """
    enabled = str(given.get("auth.host_based.enabled", "")).lower()
    if enabled not in ("", "true", "false"):
        raise ConfigError(f"setting [auth.host_based.enabled] must be true or false, got [{enabled}]")
    if enabled == "false":
        return None
    entries: dict[str, dict[str, str]] = {}
    for name, value in given.items():
        match = _RULE.fullmatch(name)
        if match is not None:
            if match[2] not in _FIELDS:
                raise ConfigError(f"unknown setting [{name}]; a rule has {', '.join(_FIELDS)}")
            text = {True: "on", False: "off"}.get(value) if isinstance(value, bool) else str(value)
            entries.setdefault(match[1], {})[match[2]] = str(text)
    if not entries:
        return () if enabled == "true" else DEFAULT_RULES
    return tuple(_parse_rule(key, entries[key]) for key in sorted(entries, key=_rule_sort_key))


def get_exposure_warning(rules: Sequence[Rule] | None, *, has_passwords: bool) -> str:
    """Return the warning for a node on a network address whose rules are too open or too strict, or else "".

    They are too open if any remote client is trusted as the superuser. They are too strict if there is no rule, or if
    no user has a password and remote clients have no other way to log in.
    """
    if rules is not None and not rules:
        return (
            "no client can log in: auth.host_based.enabled is true, and there is no rule below auth.host_based.config"
        )
    methods = {user: _find_remote_methods(rules, user) for user in (SUPERUSER, "")}
    if "trust" in methods[SUPERUSER]:
        return (
            "any client that reaches this node's ports can act as the superuser: "
            f"auth.host_based trusts {SUPERUSER} from everywhere"
        )
    if not has_passwords and methods[""] <= {"password"}:
        return (
            "only clients on this machine can log in, because no user has a password. On this machine, as root or "
            "the node's system user, run: CREATE USER admin WITH (password = '…'); GRANT ALL TO admin"
        )
    return ""


def _find_remote_methods(rules: Sequence[Rule] | None, user: str) -> set[str]:
    """Return the authentication methods that apply to the user at a remote address that no rule names."""
    if rules is None:
        return {"trust"}
    found = set()
    for protocol, is_encrypted in itertools.product(("http", "pg"), (True, False)):
        client = Client(user=user, address=_REMOTE_ADDRESS, protocol=protocol, is_encrypted=is_encrypted)
        found.update([rule.method for rule in rules if not rule.needs_dns_lookup and rule.matches(client)][:1])
    return found


def _rule_sort_key(key: str) -> tuple[int, int, str]:
    """Return a sort key that puts numeric rule keys first, in numeric order, and the others alphabetically."""
    return (0, int(key), "") if key.isdecimal() else (1, 0, key)


def _parse_rule(key: str, fields: Mapping[str, str]) -> Rule:
    for field, allowed in (
        ("method", _METHODS),
        ("protocol", _PROTOCOLS),
        ("ssl", ("on", "off", "optional")),
    ):
        if field in fields and fields[field] not in allowed:
            raise ConfigError(
                f"setting [auth.host_based.config.{key}.{field}] must be one of {', '.join(allowed)}, "
                f"got [{fields[field]}]"
            )
    address = fields.get("address", "")
    if ("/" in address or ":" in address) and _parse_network(
        address
    ) is None:  # these characters cannot occur in a host name
        raise ConfigError(
            f"setting [auth.host_based.config.{key}.address] is not a valid address or network: [{address}]"
        )
    return Rule(**fields)


def _parse_network(address: str) -> ipaddress.IPv4Network | ipaddress.IPv6Network | None:
    """Parse an IP address or CIDR network, or return None if it is neither."""
    try:
        return ipaddress.ip_network(address, strict=False)
    except ValueError:
        return None


def _matches_address(wanted: str, address: str) -> bool:
    """Return True if a client's address matches ``wanted``: ``_local_``, an address, a network or a host name."""
    if wanted == _LOCAL:
        return not address or is_local(address)
    found = _parse_address(address)
    network = _parse_network(wanted)
    if found is None:
        return False
    if network is not None:
        return found.version == network.version and found in network
    return _matches_host_name(wanted, str(found))


def _matches_host_name(wanted: str, address: str) -> bool:
    """Return True if the host name ``wanted`` resolves to the address.

    For a suffix such as ``.example.com``, the address's reverse lookup must end in it and resolve back to the address.
    """
    try:
        name = socket.gethostbyaddr(address)[0] if wanted.startswith(".") else wanted
        if not name.lower().endswith(wanted.lower()):
            return False
        return any(info[4][0] == address for info in socket.getaddrinfo(name, None))
    except OSError:
        return False


def _parse_address(address: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Parse an IP address, and convert an IPv4-mapped IPv6 address to IPv4. Return None if it is invalid."""
    try:
        found = ipaddress.ip_address(address.partition("%")[0])
    except ValueError:
        return None
    mapped = found.ipv4_mapped if isinstance(found, ipaddress.IPv6Address) else None
    return mapped or found


def is_local(address: str) -> bool:
    """Return True if the address is a loopback address."""
    found = _parse_address(address)
    return found is not None and found.is_loopback
