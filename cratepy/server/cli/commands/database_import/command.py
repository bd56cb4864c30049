"""Runs ``import-postgres`` or ``import-cratedb`` with the options of the command line."""

from __future__ import annotations

import argparse
import contextlib
import os
import signal

from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from cratepy.server.cli.commands.database_import.cratedb.catalog import read_cluster
from cratepy.server.cli.commands.database_import.cratedb.move import CrateMove
from cratepy.server.cli.commands.database_import.cratedb.source import CrateSource
from cratepy.server.cli.commands.database_import.importing import import_database, print_plan
from cratepy.server.cli.commands.database_import.postgres.catalog import read_database
from cratepy.server.cli.commands.database_import.postgres.move import PostgresMove
from cratepy.server.cli.commands.database_import.postgres.source import open_source
from cratepy.server.cli.commands.database_import.target import Target


def run_import(options: argparse.Namespace, client: NodeClient) -> None:
    """Run the import. SIGTERM interrupts it like Ctrl-C, so that the source's password is removed from the cluster."""
    if options.batch_rows < 1:
        raise RequestFailed("--batch-rows must be at least 1")
    handler = signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        (_import_postgres if options.command == "import-postgres" else _import_cratedb)(options, client)
    finally:
        signal.signal(signal.SIGTERM, handler)


def _import_postgres(options: argparse.Namespace, client: NodeClient) -> None:
    with open_source(options.source, password=os.environ.get("PGPASSWORD", "")) as source:
        database = read_database(source, schemas=options.schema, excluded=options.exclude)
        if options.dry_run:
            print_plan(
                [*database.tables, *database.views, *database.counters.values()], database.omissions, database.failures
            )
            return
        target = Target(client, compatibility="postgres", failures=database.failures)
        target.omissions += database.omissions
        import_database(PostgresMove(database, source, target, batch_rows=options.batch_rows), target)


def _import_cratedb(options: argparse.Namespace, client: NodeClient) -> None:
    with contextlib.closing(CrateSource(options.source, password=os.environ.get("CRATEPW", ""))) as source:
        cluster = read_cluster(source, schemas=options.schema, excluded=options.exclude)
        if options.dry_run:
            unknown = [analyzer for analyzer in cluster.analyzers.values() if not isinstance(analyzer, str)]
            print_plan([*cluster.tables, *cluster.views], [*cluster.omissions, *unknown], cluster.failures)
            return
        source.require_other_than(client)
        target = Target(client, compatibility="cratedb", failures=cluster.failures)
        target.omissions += cluster.omissions
        import_database(CrateMove(cluster, source, target, batch_rows=options.batch_rows), target)
