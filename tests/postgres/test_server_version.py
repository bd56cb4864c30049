"""Tests the version of PostgreSQL that a session reports, and the tools that choose their catalog queries by it."""

import shutil

import pytest

from tests.postgres.test_dumps import DUMPS, restore, run, statements_of

needs_tools = pytest.mark.skipif(shutil.which("pg_dump") is None, reason="PostgreSQL is not installed")

WITH_PROFILE = "-c profile=postgres"
REPORTS = """
    SELECT current_setting('server_version'), current_setting('server_version_num'),
           (SELECT setting FROM pg_settings WHERE name = 'server_version_num'), version()"""
#: The commands of psql whose queries differ between the versions 14 and 15, and the usual ones.
DESCRIPTIONS = (
    r"\d+ shop.*", r"\d versioned.slots", r"\di+ versioned.*", r"\dn+ versioned", r"\dt+", r"\l", r"\dO", r"\dRp+",
    r"\dRs+", r"\dconfig server_version",
)  # fmt: skip


def assert_reports(session, major):
    text, number = f"{major}.0", f"{major}0000"
    assert session.info.server_version == int(number)
    assert session.execute("SHOW server_version").fetchone() == (text,)
    *settings, version = session.execute(REPORTS).fetchone()
    assert settings == [text, number, number]
    assert version.startswith(f"PostgreSQL {text} on ")
    assert version.endswith(f"PostgreSQL {text} compatible)")


def test_only_the_profile_reports_a_later_version_than_cratedb(connect):
    superuser = connect()
    assert_reports(superuser, 14)
    assert_reports(connect(options="-c compatibility=postgres -c transactions=on"), 14)
    assert_reports(connect(options=WITH_PROFILE), 15)

    superuser.execute("CREATE USER versioned WITH (password = 'secret', profile = 'postgres')")
    session = connect(1, user="versioned", password="secret")
    assert_reports(session, 15)
    session.execute("DISCARD ALL")
    assert_reports(session, 15)
    assert_reports(connect(user="versioned", password="secret", options="-c profile=crate"), 14)
    superuser.execute("DROP USER versioned")


@pytest.fixture
def filled_dsn(cluster, connect):
    """Yield the address of a node that has the shop, and the objects of which version 15 tells more."""
    session = connect(options=WITH_PROFILE)
    session.execute("DROP SCHEMA IF EXISTS shop CASCADE")
    restore(cluster.node(0).dsn, (DUMPS / "shop.sql").read_bytes(), options=WITH_PROFILE)
    session.execute("CREATE TABLE versioned.slots (id int PRIMARY KEY, a int, b int, UNIQUE NULLS NOT DISTINCT (a))")
    session.execute("CREATE UNIQUE INDEX by_b ON versioned.slots (b) NULLS NOT DISTINCT")
    session.execute("CREATE PUBLICATION slots FOR TABLE versioned.slots")
    yield cluster.node(0).dsn
    session.execute("DROP PUBLICATION slots")
    session.execute("DROP SCHEMA shop, versioned CASCADE")


@needs_tools
def test_pg_dump_writes_the_same_for_both_versions(filled_dsn):
    earlier, later = (run("pg_dump", filled_dsn, options=options).stdout.decode() for options in ("", WITH_PROFILE))
    assert "Dumped from database version 15.0" in later
    assert later.count("NULLS NOT DISTINCT") == 2
    assert statements_of(later) == statements_of(earlier)


@needs_tools
def test_psql_describes_objects_with_the_queries_for_version_15(filled_dsn):
    commands = [f"--command={command}" for command in DESCRIPTIONS]
    done = run("psql", "-X", "-v", "ON_ERROR_STOP=1", *commands, filled_dsn, options=WITH_PROFILE)
    assert b"ERROR" not in done.stderr
    assert b'"by_b" UNIQUE, btree (b) NULLS NOT DISTINCT' in done.stdout
