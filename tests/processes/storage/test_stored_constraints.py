"""The constraints in a data directory of an earlier commit keep their definitions, and still refuse duplicates.

Commit 0aaca2a0 wrote the fixture with ``STATEMENTS``. It has each field of a constraint, and files with hashes of keys.
"""

import tarfile
from pathlib import Path

import msgspec
import psycopg
import pytest

from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from harness.processes import Cluster

pytestmark = pytest.mark.processes

FIXTURE = Path(__file__).parent / "constraints.tar.gz"
STATEMENTS = (
    "SET compatibility = postgres",
    "SET unenforced = notice",
    "CREATE TABLE t (id int PRIMARY KEY, email text, n int, up int REFERENCES t ON DELETE CASCADE, at timestamp(3))",
    "INSERT INTO t (id, email, n) SELECT g, 'User' || g, nullif(g, 1) FROM generate_series(1, 2100) AS s (g)",
    "ALTER TABLE t ADD UNIQUE NULLS NOT DISTINCT (n) DEFERRABLE",
    "CREATE UNIQUE INDEX by_email ON t (lower(email)) WHERE id > 0",
    "OPTIMIZE TABLE t",
    "CREATE TABLE spread (n int UNIQUE) CLUSTERED INTO 4 SHARDS",
)


def test_constraints_keep_their_clauses_and_refuse_the_keys_of_old_rows(tmp_path):
    with tarfile.open(FIXTURE) as archive:
        archive.extractall(tmp_path)
    with Cluster(tmp_path, size=1, name="constraints") as cluster:
        with psycopg.connect(cluster.nodes[0].dsn, autocommit=True, options="-c compatibility=postgres") as session:
            query = "SELECT pg_get_constraintdef(oid), conenforced FROM pg_constraint WHERE contype = %s ORDER BY 1"
            assert session.execute(query, ["u"]).fetchall() == [
                ("UNIQUE (n)", False),
                ("UNIQUE NULLS NOT DISTINCT (n) DEFERRABLE", True),
            ]
            assert "REFERENCES t(id) ON DELETE CASCADE" in session.execute(query, ["f"]).fetchone()[0]
            session.execute("SET catalog_spelling = postgres")
            shown = "SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 't'::regclass"
            assert ("timestamp(3) without time zone",) in session.execute(shown).fetchall()
            for values in ("'USER7', 5000", "'new', 7", "'new', NULL"):
                with pytest.raises(psycopg.errors.UniqueViolation):
                    session.execute(f"INSERT INTO t (id, email, n) VALUES (5000, {values})")
            session.execute("INSERT INTO t (id, email, n) VALUES (0, 'USER7', 5000)")
            session.execute("INSERT INTO spread VALUES (1), (1)")
            with pytest.raises(psycopg.errors.FeatureNotSupported, match="has 4 shards"):
                session.execute("CREATE UNIQUE INDEX ON spread (n)")
        cluster.discard()


def test_an_unfinished_index_is_read_as_unfinished():
    # These states pass too quickly for a data directory to capture them. The format is that of commit 02c717f3.
    stored = b"\xde\x00\x05\xa4name\xa1u\xa4keys\x90\xa9is_unique\xc3\xa8is_ready\xc2\xb3may_have_duplicates\xc3"
    index = msgspec.msgpack.decode(stored, type=SortedIndexDefinition)
    assert (index.is_unique, index.is_ready, index.may_have_duplicates) == (True, False, True)
    assert msgspec.msgpack.encode(index) == stored
