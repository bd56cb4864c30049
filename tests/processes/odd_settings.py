"""Lists every setting that can be stored, from the registries, and odd values for them.

A setting that names a host only gets values that lead to a loopback port of the test, or that are no address at all.
"""

from __future__ import annotations

import functools
import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from cratepy.model.cluster.repositories import ADDRESS_SETTINGS, REPOSITORY_TYPES
from cratepy.model.cluster.snapshot_policies import PolicyOptions
from cratepy.model.settings.cluster_settings import CLUSTER_PREFIXES, CLUSTER_SETTINGS
from cratepy.model.settings.session_settings import (
    DEFINITIONS,
    MAX_STATEMENT_MEMORY,
    MAX_STATEMENT_TIME,
    USER_SQL_SETTINGS,
)
from cratepy.model.settings.table_settings import TABLE_PREFIXES, TABLE_SETTINGS
from cratepy.sql.analyze.ddl.foreign import OPTIONS

TEXTS = (
    *("", " ", "off", "ALL", "default", "-1", "--5", "0", "²", "٣", "1e400", "nan%", "0%", "100%", "-1b", "1b", "4gb"),
    *("1ms", "-1s", "1nanos", "2 hrs", "00:05:00", "1 second", "99999 years", "9" * 19 + "d", "9" * 30 + "tb"),
    *("9" * 400, "9" * 5000, "x" * 40_000, "a\0b", "a\nb", "€", "a,,b", '"', "[(*", "../..", "0-all", "0-" + "9" * 30),
    *("German", "LATIN1", "postgres", "10000-01-01", "294277-01-01", "0000-00-00", "-infinity", "0 0 30 2 *"),
)
NUMBERS = (0, 1, 2, -1, 0.5, 1e-9, 2**31 - 1, 2**31, 2**63 - 1, -(2**63), 1e19, 1e30, 1e308, -1e308)


def quote(text: str) -> str:
    return "E'" + text.replace("\0", "\\000").replace("\n", "\\n") + "'"


#: As SQL.
VALUES = (
    *map(quote, TEXTS),
    *map(str, NUMBERS),
    *("NULL", "true", "false", "'NaN'::DOUBLE", "'Infinity'::DOUBLE", "'-Infinity'::DOUBLE", "9" * 30, "1.5::NUMERIC"),
    *("INTERVAL '5 minutes'", "INTERVAL '-1 day'", "INTERVAL '100000 years'", "[1, 2]", "['a']", "[]", "{a = 1}"),
    "'9999-12-31'::TIMESTAMPTZ",
)
USER_SETTINGS = (
    *(name for name, one in DEFINITIONS.items() if not one.is_read_only),
    *("timezone", "compatibility", *sorted(USER_SQL_SETTINGS)),
)


@dataclass(frozen=True)
class Target:
    """One setting of one object. ``statement`` sets it, with ``$`` for the value."""

    kind: str
    name: str
    statement: str
    values: Sequence[str] = VALUES
    #: The statement that restores the setting.
    undo: str = ""


@functools.cache
def describe_repositories(endpoint: str) -> dict[str, dict[str, str]]:
    """Return the settings of a repository of each type. All remote ones are at the endpoint."""
    key = rsa.generate_private_key(public_exponent=65537, key_size=2048).private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    remote = {"endpoint": endpoint, "bucket": "bucket"}
    proxy = {"proxy_host": "127.0.0.1", "proxy_port": endpoint.rpartition(":")[2]}
    return {
        "fs": {"location": "odd"},
        "s3": {**remote, "access_key": "access", "secret_key": "secret"},
        "azure": {"endpoint": endpoint, "account": "account", "key": "c2VjcmV0", **proxy},
        "gcs": {**remote, "private_key_id": "i", "private_key": key.decode(), "client_id": "c", "client_email": "e"},
        "url": {"url": f"{endpoint}/"},
    }


def list_targets(endpoint: str, address: str, chance: random.Random) -> Iterator[Target]:
    """Yield the settings of the objects that ``test_odd_settings`` creates.

    ``endpoint`` is the test's object store, and ``address`` the PostgreSQL port of its node. ``chance`` picks
    the kind of table and the scope of a cluster setting.
    """
    for name in (*USER_SETTINGS, MAX_STATEMENT_TIME, MAX_STATEMENT_MEMORY, "jwt"):
        yield Target("user", name, f'ALTER USER ann SET ("{name}" = $)', undo=f'ALTER USER ann RESET "{name}"')
    for clause, usual in (("CONNECTION LIMIT", "-1"), ("VALID UNTIL", "'infinity'")):
        yield Target("login", clause, f"ALTER USER bob {clause} $", undo=f"ALTER USER bob {clause} {usual}")
    suffixes = ("_name", "zone", "zone.values")
    for name in (*TABLE_SETTINGS, *(prefix + suffix for prefix in TABLE_PREFIXES for suffix in suffixes)):
        table = chance.choice(("TABLE t", "TABLE parts", "TABLE parts PARTITION (p = 1)", "MATERIALIZED VIEW hourly"))
        yield Target("table", name, f'ALTER {table} SET ("{name}" = $)', undo=f'ALTER {table} RESET ("{name}")')
        create = f'CREATE TABLE made (ts TIMESTAMPTZ) CLUSTERED INTO 1 SHARDS WITH ("{name}" = $)'
        if not name.startswith(("routing.", "blocks.", "write.")):  # These may make CREATE wait, or refuse the DROP.
            yield Target("new table", name, create, undo="DROP TABLE IF EXISTS made")
    for name in (*CLUSTER_SETTINGS, *(prefix + suffix for prefix in CLUSTER_PREFIXES for suffix in suffixes), "logger"):
        scope = chance.choice(("PERSISTENT", "TRANSIENT"))
        yield Target("cluster", name, f'SET GLOBAL {scope} "{name}" = $', undo=f'RESET GLOBAL "{name}"')
    for name in PolicyOptions.__struct_fields__:
        undo = "SET (schedule = '0 0 * * *')" if name == "schedule" else f"RESET ({name})"
        alter = "ALTER SNAPSHOT POLICY nightly"
        yield Target("policy", name, f"{alter} SET ({name} = $)", undo=f"{alter} {undo}")
    yield from _list_repository_targets(endpoint)
    yield from _list_connection_targets(address)


def _list_repository_targets(endpoint: str) -> Iterator[Target]:
    # Beside an endpoint, these are not a part of the address.
    harmless = {"endpoint_suffix", "account", "region", "protocol", "proxy_type", "proxy_port"}
    paths = [quote(f"{endpoint}/{text}") for text in TEXTS]
    addresses = {"endpoint": paths, "url": [*paths, "'http://['", "'file:%00'"], "proxy_host": ["'127.0.0.1'", "NULL"]}
    assert harmless | addresses.keys() == ADDRESS_SETTINGS, "decide which values keep a new address on loopback"
    for kind, usual in describe_repositories(endpoint).items():
        for name in REPOSITORY_TYPES[kind]:
            settings = {**{key: quote(value) for key, value in usual.items()}, name: "$"}
            written = ", ".join(f'"{key}" = {value}' for key, value in settings.items())
            statement = f"CREATE REPOSITORY odd TYPE {kind} WITH ({written})"
            yield Target("repository", name, statement, addresses.get(name, VALUES), "DROP REPOSITORY odd")


def _list_connection_targets(address: str) -> Iterator[Target]:
    """Yield the options of foreign servers and subscriptions, all of which lead to the address."""
    host, port = address.split(":")
    texts = [f"'{text}'" for text in TEXTS]
    addresses = {
        "url": [f"'jdbc:postgresql://{address}/{text}'" for text in TEXTS],
        "host": [f"'{host}'"],
        "port": ["''", "'-1'", "'65536'", "'99999'", "'²'", f"'{port}'"],
    }
    usual = {"jdbc": {}, "postgres_fdw": {"host": f"'{host}'", "port": f"'{port}'"}}
    for kind, names in OPTIONS.items():
        for name in names:
            if kind in usual:
                written = ", ".join(f"{key} {value}" for key, value in {**usual[kind], name: "$"}.items())
                statement = f"CREATE SERVER odd FOREIGN DATA WRAPPER {kind} OPTIONS ({written})"
                yield Target("server", name, statement, addresses.get(name, texts), "DROP SERVER odd CASCADE")
            elif kind == "user mapping":
                statement = f'CREATE USER MAPPING FOR public SERVER remote OPTIONS ("{name}" $)'
                yield Target("mapping", name, statement, texts, "DROP USER MAPPING FOR public SERVER remote")
            else:
                # The server is this node, so the other option keeps the table from standing for itself.
                other = "table_name 't'" if name == "schema_name" else "schema_name 'absent'"
                statement = f"CREATE FOREIGN TABLE odd (v INTEGER) SERVER remote OPTIONS ({name} $, {other})"
                yield Target("foreign table", name, statement, texts, "DROP FOREIGN TABLE odd")
    create, undo = "CREATE SUBSCRIPTION odd CONNECTION", "DROP SUBSCRIPTION odd"
    statement = f"{create} 'crate://{address}?user=crate' PUBLICATION p WITH (enabled = $)"
    yield Target("subscription", "enabled", statement, undo=undo)
    for name in ("user", "password", "mode", "sslmode"):
        values = [quote(f"crate://{address}?user=crate&{name}={text}") for text in (*TEXTS, "%00", "%ff")]
        yield Target("subscription", name, f"{create} $ PUBLICATION p", values, undo)
