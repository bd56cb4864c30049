"""Implements ``cratepy shell``, which runs statements from a terminal, from ``-c`` or from standard input."""

from __future__ import annotations

import contextlib
import datetime
import getpass
import re
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from cratepy.server.cli.commands.terminal import Progress, print_records, print_table
from cratepy.server.monitoring.logs import escape_unprintable
from cratepy.statements.session.splitting import is_blank, split_statements

_PROMPTS: Final = ("cratepy> ", "     ... ")
_HELP: Final = r"""A statement ends with a semicolon and may span several lines.

  \dt        list the tables
  \d TABLE   show a table's CREATE TABLE statement
  \x         switch between tables and expanded output, which has one line per column
  \?, help   show this help
  \q, exit   leave the shell

  Tab        complete a keyword, table or column
  Up, Down   go through the history
  Ctrl-R     search the history
  Ctrl-C     cancel the running statement, or discard the input
  Ctrl-D     leave the shell"""
_COMMANDS: Final = ("\\dt", "\\d", "\\x", "\\?", "\\q")
_COMMAND_WORDS: Final = {"help": "\\?", "exit": "\\q", "quit": "\\q"}
#: CrateDB's ids of the time types.
_TIMESTAMPTZ_ID, _TIMESTAMP_ID, _DATE_ID = 11, 15, 24
_TABLES_QUERY: Final = (
    "SELECT table_schema, table_name FROM information_schema.tables "
    "WHERE table_schema NOT IN ('sys', 'information_schema', 'pg_catalog') ORDER BY 1, 2"
)
_CATALOG_QUERY: Final = (
    "SELECT quote_ident(table_schema), quote_ident(table_name), table_schema = current_schema, "
    "array_agg(quote_ident(column_name)) FROM information_schema.columns WHERE column_name NOT LIKE '%[%' "
    "GROUP BY 1, 2, 3"
)
_COPY_PROGRESS_QUERY: Final = (
    "SELECT sum(progress['bytes']), sum(progress['bytes_total']) FROM sys.jobs WHERE username = current_user"
)
_to_json: Final = msgspec.json.Encoder(decimal_format="number").encode


class Shell:
    """Runs statements and backslash commands in one session, and prints their results."""

    def __init__(self, client: NodeClient, *, is_json: bool, is_expanded: bool) -> None:
        self._client, self._is_json, self._is_expanded = client, is_json, is_expanded
        #: The names for completion, or None if they have not been loaded since the last statement.
        self._catalog: dict[str, list[str]] | None = None

    def run(self, script: str | None) -> None:
        """Run the script or standard input up to the first error, or prompt for statements at a terminal."""
        self._log_in()
        with contextlib.suppress(EOFError):
            if script is None and sys.stdin.isatty():
                self._run_interactively()
            else:
                self._execute(sys.stdin.read() if script is None else script)

    def _log_in(self) -> None:
        """Contact the node and, on a terminal, prompt for a password if the node rejects the user."""
        try:
            self._client.request("/")
        except RequestFailed as error:
            if error.status != 401 or self._client.user is None or not sys.stdin.isatty():
                raise
            self._client.password = getpass.getpass()
            self._client.request("/")

    def _run_interactively(self) -> None:
        read = self._create_prompt()
        print("Type help for help. End a statement with a semicolon.")
        while True:
            try:
                self._execute(read())
            except KeyboardInterrupt:
                print()
            except RequestFailed as error:
                print(escape_unprintable(str(error)), file=sys.stderr)

    def _create_prompt(self) -> Callable[[], str]:
        """Return the function that reads the next input, with line editing if the output is a terminal."""
        if not sys.stdout.isatty():
            return _read_lines
        from cratepy.server.cli.commands.line_editor import SqlCompleter, create_prompt

        completer = SqlCompleter(_COMMANDS, self._load_catalog)
        return create_prompt(_PROMPTS, is_complete=_is_complete, completer=completer)

    def _load_catalog(self) -> dict[str, list[str]]:
        """Return the columns of each table by its qualified name, and in the current schema by its bare name too.

        The result is cached until the next statement runs. It is empty if the query fails.
        """
        if self._catalog is None:
            self._catalog = {}
            with contextlib.suppress(RequestFailed):  # Keywords are still completed.
                for schema, table, is_current, columns in self._client.sql(_CATALOG_QUERY)["rows"]:
                    self._catalog[f"{schema}.{table}"] = columns
                    if is_current:
                        self._catalog[table] = columns
        return self._catalog

    def _execute(self, text: str) -> None:
        """Run a backslash command or the statements of a script. Raise EOFError if the command is to quit."""
        match _parse_command(text):
            case None:
                for _, statement in split_statements(text, do_comments_nest=_do_comments_nest(text)):
                    self._run_statement(statement)
            case ("\\dt" | "\\d", ""):
                self._run_statement(_TABLES_QUERY)
            case ("\\d", table):
                self._run_statement(f"SHOW CREATE TABLE {table}")
            case ("\\x", ""):
                self._is_expanded = not self._is_expanded
                print(f"Expanded output is {'on' if self._is_expanded else 'off'}.")
            case ("\\?", ""):
                print(_HELP)
            case ("\\q", ""):
                raise EOFError
            case _:
                raise RequestFailed(f"unknown command {text.strip()}; type help for the list of commands")

    def _run_statement(self, statement: str) -> None:
        """Execute one statement and print its warnings and result."""
        self._catalog = None
        with _show_progress(self._client, statement):
            reply = self._client.sql(statement)
        for warning in reply.get("warnings", ()):
            print(escape_unprintable(str(warning)), file=sys.stderr)
        if self._is_json:
            print(_to_json(reply).decode())
            return
        if reply["cols"]:
            rows = [list(map(_format_value, row, reply["col_types"])) for row in reply["rows"]]
            (print_records if self._is_expanded else print_table)(reply["cols"], rows)
        count = reply["rowcount"]
        print(f"{count:,} row{'s' * (count != 1)}" if count >= 0 else "done", f"in {reply['duration']:,.0f} ms")


def _parse_command(text: str) -> tuple[str, str] | None:
    """Return the backslash command in the text and its argument, or None if the text is SQL."""
    text = text.strip().rstrip("; ")
    name, _, argument = _COMMAND_WORDS.get(text.lower(), text).partition(" ")
    return (name, argument.strip()) if name.startswith("\\") else None


def _do_comments_nest(text: str) -> bool:
    """Return whether block comments must nest for the text to be split into the statements that a node would find.

    Raise RequestFailed if nesting changes the statements and the text is invalid both with and without it.
    """
    if text.count("/*") < 2 or split_statements(text) == split_statements(text, do_comments_nest=False):
        return True
    from cratepy.sql.parse.parser import is_valid_without_nested_comments, parse

    try:
        if is_valid_without_nested_comments(text):
            return False
        parse(text)
    except CrateError as error:
        raise RequestFailed(str(error)) from error
    return True


def _read_lines() -> str:
    """Read one statement without line editing, for when the output is redirected."""
    text = input(_PROMPTS[0])
    while not _is_complete(text):
        text += "\n" + input(_PROMPTS[1])
    return text


def _is_complete(text: str) -> bool:
    """Return True if the text is a backslash command, or ends with a semicolon outside quotes and comments.

    The latter holds if an appended word would start a new statement, even a word that closes a quotation.
    """
    words = ("next", "next'", 'next"', "next$$")
    do_comments_nest = True
    with contextlib.suppress(RequestFailed):  # More lines may make the text valid.
        do_comments_nest = _do_comments_nest(text)
    return _parse_command(text) is not None or all(
        is_blank(last.removesuffix(word))
        for word in words
        for _, last in split_statements(f"{text}\n{word}", do_comments_nest=do_comments_nest)[-1:]
    )


def _format_value(value: Any, type_id: Any) -> str:
    if value is None:
        return "NULL"
    value = _format_times(value, type_id)
    return value if isinstance(value, str) else _to_json(value).decode()


def _format_times(value: Any, type_id: Any) -> Any:
    """Replace the milliseconds of a time value, or of those in an array, by text. Return other values unchanged."""
    if isinstance(type_id, list):
        return value and [_format_times(element, type_id[1]) for element in value]
    if value is None or type_id not in (_TIMESTAMPTZ_ID, _TIMESTAMP_ID, _DATE_ID):
        return value
    try:
        # Milliseconds with a fraction arrive as a Decimal, so the product is exact.
        time = datetime.datetime(1970, 1, 1) + datetime.timedelta(microseconds=int(value * 1000))
    except OverflowError:
        return value  # Outside the years 1 to 9999 the number is shown.
    if type_id == _DATE_ID:
        return str(time.date())
    text = str(time).removesuffix("000")
    return f"{text}+00" if type_id == _TIMESTAMPTZ_ID else text


@contextlib.contextmanager
def _show_progress(client: NodeClient, statement: str) -> Iterator[None]:
    """Display the progress of a COPY or RESTORE during the ``with`` block, using a second connection.

    Ctrl-C cancels the statement.
    """
    kind, is_over = re.search(r"^\s*(COPY|RESTORE)\b", statement.upper(), re.MULTILINE), threading.Event()

    def watch() -> None:
        other = NodeClient(client.url, client.user, client.password, limits.JOB_MESSAGE_TIMEOUT_S)
        # A user who may not read the sys schema gets no progress bar.
        with contextlib.closing(other), contextlib.closing(Progress()) as progress, contextlib.suppress(RequestFailed):
            while kind and not is_over.wait(limits.PROGRESS_INTERVAL_S):
                if kind[1] == "COPY":
                    ((done, total),) = other.sql(_COPY_PROGRESS_QUERY)["rows"]
                    progress.show(done, total, "bytes")
                else:
                    progress.show(*other.count_started_copies())

    watcher = threading.Thread(target=watch, daemon=True)
    watcher.start()
    try:
        yield
    except KeyboardInterrupt:
        client.close()
        print("\nCancelled.", file=sys.stderr)
        raise
    finally:
        is_over.set()
        watcher.join()
