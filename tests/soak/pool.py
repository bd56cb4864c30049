"""Connects the applications to their pool, and tolerates the errors that docs/reference/errors.md says to retry."""

import contextlib

import psycopg

from tests.soak.nodes import PASSWORD

#: The last one is PgBouncer's, for a connection to the server that broke or could not be made.
_RETRIED_SQLSTATES = ("40001", "53300", "57P01", "57P03", "58000", "40003", "08P01")


def try_with_connection(dsn, work):
    """Call a function with a new connection. Return False after an error that may be retried, and raise any other."""
    try:
        # PgBouncer before 1.21 cannot keep prepared statements in transaction mode.
        connection = psycopg.connect(dsn, autocommit=True, prepare_threshold=None)
    except psycopg.OperationalError:
        return False
    with contextlib.closing(connection):
        try:
            work(connection)
        except psycopg.Error as error:
            if not connection.broken and error.sqlstate not in _RETRIED_SQLSTATES:
                raise
            return False
    return True


def make_node_dsn(node, *, user):
    return f"postgresql://{user}:{PASSWORD}@{node.host}:{node.psql_port}/app"


def connect_to_node(node, *, user):
    """Return a connection that bypasses the pool, for a judge that tolerates no error."""
    return psycopg.connect(make_node_dsn(node, user=user), autocommit=True, options="-c statement_timeout=120s")
