"""Kills the node of a migration, and runs the migration again on another one."""

import psycopg

from harness.processes import Cluster

MIGRATION = (
    "BEGIN",
    "CREATE TABLE shelves (id int PRIMARY KEY, name text) WITH (number_of_replicas = 1)",
    "INSERT INTO shelves VALUES (1, 'top')",
    "ALTER TABLE versions ADD COLUMN note text",
    "INSERT INTO versions VALUES (1, 'shelves')",
)


def migrate(node):
    session = psycopg.connect(node.dsn, autocommit=True, options="-c profile=postgres")
    for statement in MIGRATION:
        session.execute(statement)
    return session


def test_a_migration_can_be_repeated_at_once_after_its_node_was_killed(tmp_path):
    with Cluster(tmp_path, size=3) as cluster:
        victim = cluster.master()  # The next master has to undo the DDL.
        victim.sql("CREATE TABLE versions (n int PRIMARY KEY) CLUSTERED INTO 1 SHARDS WITH (number_of_replicas = 2)")
        victim.wait_for_copies(60)
        lost = migrate(victim)
        victim.kill()
        lost.close()
        with migrate(next(node for node in cluster.nodes if node is not victim)) as session:
            session.execute("COMMIT")
            assert session.execute("SELECT * FROM versions, shelves").fetchall() == [(1, "shelves", 1, "top")]
        cluster.discard()
