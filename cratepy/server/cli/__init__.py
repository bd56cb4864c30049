"""The ``cratepy`` command: parses the command line and runs its subcommand. Start reading at :func:`main`.

``cratepy start`` runs a server in the foreground and ``cratepy node`` repairs a stopped one. The other commands
are in ``commands``. ``-C key=value`` (or ``-Ckey=value``) may be repeated and overrides ``crate.yml``. The
exit status is 0 after SIGTERM or SIGINT, 1 if the node could not start or had to stop, and 2 for an invalid command
line.

This module imports neither Arrow nor NumPy. They read their environment variables when they are loaded, and they start
threads, which a supervisor must not have when it forks.
"""

from __future__ import annotations

import argparse
import contextlib
import faulthandler
import gc
import logging
import os
import signal
import sys
import threading
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from cratepy import CRATEDB_VERSION, __version__, limits
from cratepy.errors import CrateError
from cratepy.model.settings.node_settings import NodeConfig, load_config
from cratepy.resources import machine
from cratepy.runtime import portability
from cratepy.runtime.clock import SystemClock
from cratepy.server.cli.import_order import import_packages_first
from cratepy.server.cli.unused_imports import hide_pandas
from cratepy.server.monitoring.logs import configure_logging, escape_unprintable
from cratepy.server.node_names import random_node_name
from cratepy.server.processes import layout
from cratepy.server.processes.systemd import ServiceManager, take_service_manager

if TYPE_CHECKING:
    from cratepy.server.cli.commands.client import NodeClient
    from cratepy.server.processes.supervisor import Assignment

log = logging.getLogger("cratepy.node")

#: The rows that ``cratepy import-postgres`` copies and compares at a time.
POSTGRES_IMPORT_BATCH_ROWS: Final = 250_000
#: The most rows that ``cratepy import-cratedb`` reads and inserts at a time.
CRATEDB_IMPORT_BATCH_ROWS: Final = 20_000
#: New containers that start a garbage collection. At Python's 700, the rows of each bulk request are traversed and
#: promoted although they die with it.
GC_YOUNG_OBJECTS: Final = 10_000
#: The thresholds of the older generations. With Python's 10 and 10, one pause traverses the survivors of eleven
#: collections, which takes a third of a dashboard's time. Here they are three, and full collections are as rare.
_GC_OLDER_THRESHOLDS: Final = (2, 32)
#: How long ``cratepy rules`` waits for the answer to one statement.
RULE_FILE_TIMEOUT_S: Final = 120.0
#: The C library's allocator gets an arena for each thread that can compute, but at least this many.
MALLOC_ARENAS_MIN: Final = 2
#: A node with at most this much memory returns freed memory immediately, which slows large aggregations and joins.
TIGHT_MEMORY_BYTES: Final = 4_096 * limits.MIB
_FIRST_STEPS = """first steps:
  cratepy start                    one node, with its data in ./data
  http://127.0.0.1:4200            its console, in a browser
  psql -h 127.0.0.1 -U crate doc   or cratepy shell, or any PostgreSQL client"""
_NODE_TOOLS = {
    "unsafe-bootstrap": "make this node the master of a new cluster with its tables",
    "detach-cluster": "let this node join another cluster",
    "repurpose": "delete the data of a node that is no longer a data node (node.data=false)",
    "remove-settings": "remove persistent cluster settings that keep the node from starting",
    "override-version": "let this version start on data that a newer one wrote",
    "show-state": "print the node's id, terms, voters, nodes, tables and settings as JSON",
}


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the ``cratepy`` command and return its exit status."""
    parser = _build_parser()
    parsed = parser.parse_args(arguments)
    if parsed.command == "start":
        return _start(parsed)
    if parsed.command == "node":
        from cratepy.server.cli.node_tools import run_tool

        return run_tool(parsed, SystemClock())
    if parsed.command in ("config", "shell", "wait", "import-cratedb", "import-postgres", "import-prometheus", "rules"):
        try:
            status = _list_settings(parsed.word) if parsed.command == "config" else _run_client_command(parsed)
            sys.stdout.flush()
        except BrokenPipeError:
            # The reader has seen enough, as under `| head`. The rest is discarded, or Python would report it at exit.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            return 128 + signal.SIGPIPE
        return status
    parser.print_help()
    return 2


def _build_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="cratepy",
        epilog=_FIRST_STEPS,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    version = f"cratepy {__version__} (speaks CrateDB {CRATEDB_VERSION})"
    parser.add_argument("--version", "-v", action="version", version=version)
    title = "cratepy is a shared-nothing distributed SQL database with these commands"
    commands = parser.add_subparsers(title=title, dest="command", metavar="COMMAND")
    start = commands.add_parser(
        "start",
        help="run one node in the foreground",
        description="Run one node in the foreground. A single node needs no option at all; its data goes to ./data.",
    )
    start.add_argument(
        "-C", dest="settings", metavar="key=value", action="append", default=[], help="a setting; may be repeated"
    )
    start.add_argument("--data", type=Path, metavar="DIR", help="data directory (setting path.data; default ./data)")
    start.add_argument("--config", type=Path, metavar="FILE", help="settings file (crate.yml)")
    start.add_argument(
        "--processes",
        default="1",
        metavar="N|auto",
        help="run N nodes as one server, to use more processors; auto chooses N for this machine (default: 1)",
    )
    shell = commands.add_parser("shell", help="send SQL to a node")
    shell.add_argument("-c", dest="script", metavar="SQL", help="run this SQL and exit")
    shell.add_argument("--json", action="store_true", help="print each result as a line of JSON")
    shell.add_argument("--expanded", "-x", action="store_true", help="print one line for each column of a row")
    wait = commands.add_parser("wait", help="wait until a node is ready and has all shard copies")
    levels = ("joined", "master", "primaries", "green", "recovered")
    wait.add_argument("level", nargs="?", default="green", choices=levels, help="default: green")
    wait.add_argument("--timeout", type=float, default=3600, metavar="SECONDS", help="default: 3600")
    history = commands.add_parser("import-prometheus", help="copy the history of a Prometheus server into a node")
    history.add_argument("source", metavar="URL", help="the address of Prometheus, such as http://127.0.0.1:9090")
    history.add_argument(
        "--start", required=True, metavar="TIME", help="such as 2026-01-31; UTC unless it has an offset"
    )
    history.add_argument("--end", metavar="TIME", help="default: now")
    history.add_argument("--match", default="{}", metavar="SELECTOR", help="copy only these series")
    history.add_argument("--schema", help="default: prometheus")
    for client in (shell, wait, history, *_add_import_parsers(commands), _add_rules_parser(commands)):
        client.add_argument("--url", default="http://127.0.0.1:4200", help="default: %(default)s")
        client.add_argument("--user", "-U", help="the password is taken from CRATEPY_PASSWORD; the shell asks for it")
    config = commands.add_parser("config", help="list the settings with their defaults and meanings")
    config.add_argument("word", nargs="?", default="", help="only settings with this in their name")
    _add_node_parser(commands)
    start.add_argument("--verbose", action="store_true", help="log at level DEBUG")
    return parser


def _add_import_parsers(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> list[argparse.ArgumentParser]:
    """Add the subcommands ``import-cratedb`` and ``import-postgres``, and return their parsers."""
    steps = "compare the rows, and list what was left out. Stop its writers first. Run the command again to resume it."
    cratedb = commands.add_parser(
        "import-cratedb",
        help="copy a CrateDB cluster into a cluster",
        description=f"Copy the tables, views, analyzers, functions and users of a CrateDB cluster, {steps}",
    )
    cratedb.add_argument("source", metavar="URL", help="such as http://user@host:4200; the password may be in CRATEPW")
    postgres = commands.add_parser(
        "import-postgres",
        help="copy a PostgreSQL database into a cluster",
        description=f"Copy the tables, sequences and views of a PostgreSQL database, {steps}",
    )
    postgres.add_argument(
        "source", metavar="URL", help="such as postgresql://user@host/database; the password may be in PGPASSWORD"
    )
    for parser, batch_rows in ((cratedb, CRATEDB_IMPORT_BATCH_ROWS), (postgres, POSTGRES_IMPORT_BATCH_ROWS)):
        parser.add_argument("--schema", action="append", default=[], help="copy only this schema; may be repeated")
        parser.add_argument(
            "--exclude", action="append", default=[], metavar="PATTERN", help="such as 'shop.old_*'; may be repeated"
        )
        parser.add_argument("--dry-run", action="store_true", help="list what would be left out, and copy nothing")
        parser.add_argument(
            "--batch-rows",
            type=int,
            default=batch_rows,
            metavar="N",
            help="the rows that are copied at a time (default: %(default)s)",
        )
    return [cratedb, postgres]


def _add_rules_parser(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> argparse.ArgumentParser:
    """Add the ``rules`` subcommand to the argument parser, and return its parser."""
    rules = commands.add_parser(
        "rules",
        help="load the rule files of Prometheus",
        description="Load rule files of Prometheus, and remove the groups that they had before and no longer have.",
    )
    rules.add_argument("paths", type=Path, nargs="+", metavar="PATH", help="a rule file, or a directory of them")
    rules.add_argument("--schema", default="prometheus", help="the schema of the groups (default: %(default)s)")
    rules.add_argument("--set", metavar="NAME", help="these are all files of a named set, wherever they lie")
    rules.add_argument("--interval", metavar="DURATION", help="for the groups that have none (default: 1m)")
    for option, value, text in (("source", "SCHEMA", "read metrics from"), ("receiver", "NAME", "send alerts only to")):
        rules.add_argument(f"--{option}", action="append", metavar=value, help=f"{text} this one; may be repeated")
    rules.add_argument("--replace", action="store_true", help="take over groups of the same names from elsewhere")
    rules.add_argument("--check", action="store_true", help="check the files, and change nothing")
    return rules


def _add_node_parser(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    """Add the ``node`` subcommand and its tools to the argument parser."""
    node = commands.add_parser(
        "node",
        help="repair the data of a stopped node",
        description="Repairs for a node that is stopped: the last resort when a cluster has lost its quorum for ever.",
    )
    tools_of_node = node.add_subparsers(dest="tool", metavar="TOOL", required=True)
    for name, help_text in _NODE_TOOLS.items():
        tool = tools_of_node.add_parser(name, help=help_text, description=help_text)
        tool.add_argument(
            "-C", dest="settings", metavar="key=value", action="append", default=[], help="a setting, as for start"
        )
        tool.add_argument("--data", type=Path, metavar="DIR", help="data directory (setting path.data; default ./data)")
        tool.add_argument("--config", type=Path, metavar="FILE", help="settings file (crate.yml)")
        tool.add_argument("--yes", "-y", action="store_true", help="do not ask for confirmation")
        if name == "remove-settings":
            tool.add_argument("patterns", metavar="SETTING", nargs="+", help="a name, or a pattern with *")
    help_text = "print the rows of a kept shard copy as JSON lines; the node may be running"
    export = tools_of_node.add_parser("export-kept", help=help_text, description=help_text)
    export.add_argument("directory", type=Path, metavar="DIR", help="a directory in nodes/0/kept")


def _list_settings(word: str) -> int:
    """Print the settings whose names contain ``word``. Return the exit code: 1 if there are none."""
    from cratepy.server.cli.commands.settings_list import COLUMNS, all_settings, format_for_terminal
    from cratepy.server.cli.commands.terminal import print_table

    found = [format_for_terminal(setting) for setting in all_settings() if word in setting.name]
    print_table(COLUMNS, found)
    return 0 if found else 1


def _run_client_command(parsed: argparse.Namespace) -> int:
    """Run a command that talks to a running node, and return the exit status."""
    from cratepy.server.cli.commands.client import NodeClient, RequestFailed
    from cratepy.server.cli.commands.shell import Shell
    from cratepy.server.cli.commands.waiting import wait_until_ready

    login = parsed.url, parsed.user, os.environ.get("CRATEPY_PASSWORD", "")
    try:
        if parsed.command == "shell":
            Shell(NodeClient(*login), is_json=parsed.json, is_expanded=parsed.expanded).run(parsed.script)
        elif parsed.command == "import-prometheus":
            _import_prometheus(parsed, password=login[2])
        elif parsed.command in ("import-cratedb", "import-postgres"):
            from cratepy.server.cli.commands.database_import.command import run_import

            with contextlib.closing(NodeClient(*login)) as client:
                run_import(parsed, client)
        elif parsed.command == "rules":
            with contextlib.closing(NodeClient(*login, RULE_FILE_TIMEOUT_S)) as client:
                _load_rules(parsed, client)
        else:
            wait_until_ready(NodeClient(*login, limits.JOB_MESSAGE_TIMEOUT_S), parsed.level, parsed.timeout)
    except (RequestFailed, CrateError) as error:
        print(f"cratepy: {escape_unprintable(str(error))}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


def _load_rules(parsed: argparse.Namespace, client: NodeClient) -> None:
    from cratepy.server.cli.commands.rule_loading import RuleSource, load_rules

    options = {"interval": parsed.interval, "sources": parsed.source, "receivers": parsed.receiver}
    defaults = {name: value for name, value in options.items() if value is not None}
    source = RuleSource(parsed.paths, parsed.set, interval=parsed.interval)
    load_rules(client, source, schema=parsed.schema, defaults=defaults, replaces=parsed.replace, is_check=parsed.check)


def _import_prometheus(parsed: argparse.Namespace, *, password: str) -> None:
    from cratepy.server.cli.commands.prometheus_import import Endpoint, format_write_path, import_history

    source = Endpoint(parsed.source, "/api/v1/read")
    target = Endpoint(parsed.url, format_write_path(parsed.schema), user=parsed.user, password=password)
    with contextlib.closing(source), contextlib.closing(target):
        import_history(source, target, start=parsed.start, end=parsed.end, selector=parsed.match, clock=SystemClock())


def _start(parsed: argparse.Namespace) -> int:
    """Load the configuration, and run a node or a supervisor of several until it stops. Return the exit status."""
    if os.getpid() == 1:
        # The first process of a container ignores signals without a handler, and the node sets its own only later.
        signal.signal(signal.SIGTERM, lambda number, _frame: os._exit(128 + number))
    try:
        config = load_config(parsed.settings, file=parsed.config, data=parsed.data)
        count = layout.choose_process_count(
            "1" if parsed.processes == "auto" and not portability.IS_LINUX else parsed.processes,
            processors=machine.processors(),
            memory_bytes=machine.memory_bytes(limit=config.memory_limit),
        )
    except CrateError as error:
        print(f"cratepy: {error.message}", file=sys.stderr)
        return 2
    name = config.node_name or random_node_name(SystemClock())
    level = logging.DEBUG if parsed.verbose else logging.INFO
    configure_logging(name, level=level, is_json=config.log_format == "json")
    faulthandler.enable()  # print a traceback on a fatal signal, such as that of a truncated file or of a watchdog
    service_manager = take_service_manager(os.environ, pid=os.getpid())
    # The processes of an earlier start have shards, so they run until they have handed them over.
    surplus = [number for number in layout.find_further_processes(config.path_data) if number >= count]
    if count == 1 and not surplus:
        return _run_node(config, name, level, service_manager)
    if not portability.IS_LINUX:
        cause = f"--processes {count}" if count > 1 else "a data directory of several processes"
        print(f"cratepy: {cause} needs Linux. Start several nodes instead", file=sys.stderr)
        return 2
    from cratepy.server.processes.supervisor import Supervisor

    run_process = partial(_run_node, config, name, level, ServiceManager())
    return Supervisor(
        config.path_data,
        count=count,
        surplus=surplus,
        run_process=run_process,
        clock=SystemClock(),
        service_manager=service_manager,
    ).run()


def configure_allocators(memory_bytes: int) -> None:
    """Choose how much free memory the allocators keep, wherever the environment does not.

    Call this before threads are started, and before Arrow and the engine are loaded, which then read their settings.
    """
    portability.limit_malloc_arenas(max(MALLOC_ARENAS_MIN, machine.compute_threads()))
    if memory_bytes <= TIGHT_MEMORY_BYTES:
        os.environ.setdefault("MIMALLOC_PURGE_DELAY", "0")
        # The kernel would fill the returned parts of huge pages again, which takes 45 to 75 MiB under load.
        os.environ.setdefault("MIMALLOC_ALLOW_THP", "0")


def _run_node(
    config: NodeConfig, name: str, log_level: int, service_manager: ServiceManager, assignment: Assignment | None = None
) -> int:
    """Prepare the interpreter and the libraries, and run a node in this process. Return the exit status."""
    sys.setswitchinterval(limits.THREAD_SWITCH_S)
    threading.stack_size(limits.THREAD_STACK_BYTES)
    if assignment is not None:
        machine.divide_among(assignment.sharing)
        os.environ.setdefault("OMP_NUM_THREADS", str(machine.compute_threads()))  # The size of Arrow's thread pool.
    configure_allocators(machine.memory_bytes(limit=config.memory_limit))
    # Only small matrices are multiplied. NumPy's BLAS threads would compete with the imports and use memory.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    hide_pandas()
    gc.disable()  # imports create no garbage, and collecting takes a tenth of their time
    from cratepy.model.cluster.machines import format_process_name
    from cratepy.resources.memory import LEDGER
    from cratepy.server.node import run_node  # imported late, so that an invalid option is rejected quickly

    LEDGER.open(machine.memory_bytes(limit=config.memory_limit))
    import_packages_first()
    gc.freeze()
    gc.set_threshold(GC_YOUNG_OBJECTS, *_GC_OLDER_THRESHOLDS)
    gc.enable()
    if assignment is not None:
        own_name = format_process_name(name, assignment.number)
        configure_logging(own_name, level=log_level, is_json=config.log_format == "json")
    try:
        run_node(config, node_name=name, clock=SystemClock(), service_manager=service_manager, assignment=assignment)
    except CrateError as error:
        log.error("%s", error.message)
        return 1
    return 0
