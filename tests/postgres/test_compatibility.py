"""Tests how a session gets its ``compatibility``, and what depends on it outside of a single statement."""

import psycopg
import pytest

AS_POSTGRES = "-c compatibility=postgres"


def one(session, query, *parameters, **options):
    return session.execute(query, parameters or None, **options).fetchone()[0]


def test_the_connection_overrides_the_user_and_the_user_overrides_the_cluster(connect):
    admin = connect()
    admin.execute("CREATE USER conservative WITH (compatibility = 'CrateDB', password = 'secret')")
    admin.execute("SET GLOBAL compatibility = 'postgres'")
    try:
        assert one(admin, "SHOW compatibility") == "cratedb"
        assert one(connect(), "SHOW compatibility") == "postgres"
        login = {"user": "conservative", "password": "secret"}
        assert one(connect(**login), "SHOW compatibility") == "cratedb"
        assert one(connect(**login, options=AS_POSTGRES), "SHOW compatibility") == "postgres"
    finally:
        admin.execute("DROP USER conservative")
        admin.execute("RESET GLOBAL compatibility")


def test_reset_returns_to_the_compatibility_of_the_connection(connect):
    session = connect(options=AS_POSTGRES)
    session.execute("SET compatibility = cratedb")
    assert one(session, "SHOW catalog_types") == "crate"
    session.execute("RESET ALL")
    assert one(session, "SELECT current_setting('compatibility')") == "postgres"
    assert one(session, "SHOW catalog_types") == "postgres"


@pytest.mark.parametrize("prefix", ["SET", "SET GLOBAL", "CREATE USER curious WITH"])
def test_an_unknown_compatibility_is_refused(connect, prefix):
    setting = "(compatibility = 'oracle')" if "USER" in prefix else "compatibility = 'oracle'"
    with pytest.raises(psycopg.Error, match=r"oracle.*cratedb"):
        connect().execute(f"{prefix} {setting}")


@pytest.mark.parametrize(("options", "zone"), [("", "UTC"), (AS_POSTGRES, "Asia/Tokyo")])
def test_the_time_zone_of_the_startup_packet_counts_for_postgres(connect, monkeypatch, options, zone):
    monkeypatch.setenv("PGTZ", "Asia/Tokyo")
    assert one(connect(options=options), "SHOW timezone") == zone
