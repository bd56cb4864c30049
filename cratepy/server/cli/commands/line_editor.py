"""Line editing, completion and history for ``cratepy shell``. Only an interactive shell imports this module."""

from __future__ import annotations

import contextlib
import json
import os
import re
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Final

from prompt_toolkit import PromptSession
from prompt_toolkit.completion import CompleteEvent, Completer, Completion
from prompt_toolkit.document import Document
from prompt_toolkit.enums import DEFAULT_BUFFER
from prompt_toolkit.filters import Condition, has_focus
from prompt_toolkit.history import History
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent

from cratepy.model.masking import mask_secrets

#: The number of statements in the shell's history.
SHELL_HISTORY_MAX: Final = 1_000

_KEYWORDS: Final = """
    ALL ALTER ANALYZE AND ARRAY AS ASC BETWEEN BIGINT BOOLEAN BY CASE CAST CLUSTER CLUSTERED COLUMN CONFLICT COPY CREATE
    DEFAULT DELETE DESC DISTINCT DOUBLE DROP ELSE END EXISTS EXPLAIN FROM FULLTEXT GLOBAL GRANT GROUP HAVING INDEX
    INSERT INTEGER INTERVAL INTO JOIN KEY KILL LEFT LIKE LIMIT MATCH NOT NULL OBJECT OFFSET OPTIMIZE ORDER OVER
    PARTITION PARTITIONED PRECISION PRIMARY REFRESH REPOSITORY RESTORE RETURNING REVOKE SELECT SET SHARDS SHOW SNAPSHOT
    TABLE TEXT THEN TIMESTAMP UNION UPDATE USER USING VALUES VIEW WHEN WHERE WITH
""".split()  # noqa: SIM905
_WORD: Final = re.compile(r'[\w."\\]+')
#: Returns the names of the user's tables, qualified and unqualified, each with the names of its columns.
LoadCatalog = Callable[[], dict[str, list[str]]]


class StatementHistory(History):
    """Keeps the latest statements in a file that only its owner can read, one JSON string per line.

    A statement that holds a secret is not written. If the file cannot be used, the history lasts for the session.
    """

    def __init__(self, path: Path) -> None:
        super().__init__()
        self._path = path

    def load_history_strings(self) -> list[str]:
        """Return the saved statements, newest first, and remove the oldest from the file if it exceeds the limit.

        Return an empty list if the file cannot be read or trimmed.
        """
        try:
            lines = self._path.read_bytes().splitlines(keepends=True)
            if len(lines) > SHELL_HISTORY_MAX:
                lines = lines[-SHELL_HISTORY_MAX:]
                self._path.write_bytes(b"".join(lines))
        except OSError:
            return []
        statements = []
        for line in reversed(lines):
            with contextlib.suppress(ValueError):
                statements.append(str(json.loads(line)))
        return statements

    def store_string(self, string: str) -> None:
        """Append a statement to the history file, unless it contains a secret. Write errors are ignored."""
        if mask_secrets(string) != string:
            return
        with contextlib.suppress(OSError):
            self._path.parent.mkdir(parents=True, exist_ok=True)
            with open(os.open(self._path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), "w") as file:
                file.write(json.dumps(string) + "\n")


class SqlCompleter(Completer):
    """Completes the shell's commands, table names, the columns of the tables in the statement, and keywords."""

    def __init__(self, commands: Collection[str], load_catalog: LoadCatalog) -> None:
        self._commands, self._load_catalog = commands, load_catalog

    def get_completions(self, document: Document, complete_event: CompleteEvent) -> Iterator[Completion]:
        """Yield the shell commands, columns, tables and keywords that complete the word before the cursor."""
        match = _WORD.match(document.text_before_cursor[::-1])
        word = match[0][::-1] if match else ""
        catalog = self._load_catalog()
        mentioned = set(_WORD.findall(document.text.lower())) | set(_WORD.findall(document.text))
        columns = sorted({column for table in mentioned & catalog.keys() for column in catalog[table]})
        keywords = [keyword.lower() if word.islower() else keyword for keyword in _KEYWORDS]
        commands = self._commands if word.startswith("\\") else ()
        for name in dict.fromkeys((*commands, *columns, *sorted(catalog), *keywords)):
            if name.lower().startswith(word.lower()):
                yield Completion(name, -len(word))
        if "." in word:  # The name before the dot may be an alias.
            prefix = word.rpartition(".")[2]
            if word.partition(".")[0] not in {table.partition(".")[0] for table in catalog if "." in table}:
                yield from (Completion(name, -len(prefix)) for name in columns if name.startswith(prefix.lower()))


def create_prompt(
    prompts: tuple[str, str], *, is_complete: Callable[[str], bool], completer: Completer
) -> Callable[[], str]:
    """Return a function that reads one statement, which may span lines. It raises EOFError and KeyboardInterrupt.

    ``prompts`` are shown before the first line and before the following lines.
    """
    bindings = KeyBindings()

    @bindings.add(
        "enter", filter=Condition(lambda: is_complete(session.default_buffer.text)) & has_focus(DEFAULT_BUFFER)
    )
    def submit(event: KeyPressEvent) -> None:
        event.current_buffer.validate_and_handle()

    state_home = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    session: PromptSession[str] = PromptSession(
        prompts[0],
        multiline=True,
        prompt_continuation=prompts[1],
        key_bindings=bindings,
        history=StatementHistory(Path(state_home, "cratepy", "history")),
        completer=completer,
        complete_while_typing=False,
    )
    return session.prompt
