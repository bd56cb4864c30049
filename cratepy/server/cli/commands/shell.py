"""Implements ``cratepy shell``, which runs statements from a terminal, from ``-c`` or from standard input."""

from __future__ import annotations

import contextlib
import datetime
import getpass
import importlib.util
import re
import sys
import threading
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from cratepy.server.cli.commands.terminal import Progress, print_table
from cratepy.server.monitoring.logs import escape_unprintable
from cratepy.server.session.splitting import is_blank, split_statements

#: CrateDB's type ids of the two timestamp types and of date.
_TIME_TYPE_IDS: Final = (11, 15, 24)
_SHORTCUTS: Final = {
    "\\dt": "SELECT table_schema, table_name FROM information_schema.tables "
    "WHERE table_schema NOT IN ('sys', 'information_schema', 'pg_catalog') ORDER BY 1, 2;"
}
_COPY_PROGRESS_QUERY: Final = (
    "SELECT sum(progress['bytes']), sum(progress['bytes_total']) FROM sys.jobs WHERE username = current_user"
)
_json: Final = msgspec.json.Encoder(decimal_format="number").encode


def run_shell(client: NodeClient, script: str | None, *, is_json: bool) -> None:
    """Run ``script``, or else standard input, and stop at the first error.

    If there is no script and the input is a terminal, run interactively.
    """
    try:
        client.request("/")
    except RequestFailed as error:
        if error.status != 401 or client.user is None or not sys.stdin.isatty():
            raise
        client.password = getpass.getpass()
        client.request("/")
    if script is None and sys.stdin.isatty():
        _run_interactively(client, is_json)
    else:
        _run_script(client, sys.stdin.read() if script is None else script, is_json)


def _run_interactively(client: NodeClient, is_json: bool) -> None:
    if importlib.util.find_spec("readline"):
        importlib.import_module("readline")
    print("A semicolon ends a statement, Ctrl-C cancels it. \\dt lists tables, \\q quits.")
    while True:
        try:
            text = input("cratepy> ").strip()
            if text in ("\\q", "exit", "quit"):
                return
            text = _SHORTCUTS.get(text, text)
            while not _is_complete(text):
                text += "\n" + input("     ... ")
            _run_script(client, text, is_json)
        except EOFError:
            return
        except KeyboardInterrupt:
            print()
        except RequestFailed as error:
            print(escape_unprintable(str(error)), file=sys.stderr)


def _is_complete(text: str) -> bool:
    """Return True if the input ends with a complete statement, outside any quotes.

    It tests whether an appended word, with or without a closing quote, would start a new statement.
    """
    words = ("next", "next'", 'next"', "next$$")
    return all(
        is_blank(last.removesuffix(word)) for word in words for _, last in split_statements(f"{text}\n{word}")[-1:]
    )


def _run_script(client: NodeClient, script: str, is_json: bool) -> None:
    for _, statement in split_statements(script):
        with _show_progress(client, statement):
            answer = client.sql(statement)
        for warning in answer.get("warnings", ()):
            print(escape_unprintable(str(warning)), file=sys.stderr)
        if is_json:
            print(_json(answer).decode())
            continue
        if answer["cols"]:
            print_table(answer["cols"], [list(map(_format_cell, row, answer["col_types"])) for row in answer["rows"]])
        count = answer["rowcount"]
        print(f"{count:,} row{'s' * (count != 1)}" if count >= 0 else "done", f"in {answer['duration']:,.0f} ms")


def _format_cell(value: Any, type_id: Any) -> str:
    if value is None:
        return "NULL"
    if type_id in _TIME_TYPE_IDS:
        with contextlib.suppress(OverflowError):  # Beyond the year 9999, show the number.
            return str(datetime.datetime(1970, 1, 1) + datetime.timedelta(milliseconds=value))[
                : 10 if type_id == 24 else 23
            ]
    return value if isinstance(value, str) else _json(value).decode()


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
        print("\nCancelled. A new session starts, so earlier SET statements no longer apply.", file=sys.stderr)
        raise
    finally:
        is_over.set()
        watcher.join()
