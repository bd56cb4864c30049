"""Runs pgcli's completion queries and backslash commands."""

import os

from pgcli.completion_refresher import CompletionRefresher
from pgcli.pgcompleter import PGCompleter
from pgcli.pgexecute import PGExecute
from pgspecial import PGSpecial
from prompt_toolkit.document import Document

executor, completer = PGExecute(dsn=os.environ["DSN"]), PGCompleter()
for refresh in CompletionRefresher.refreshers.values():
    refresh(completer, executor)
offered = completer.get_completions(Document("SELECT * FROM every_type WHERE a_bool"), None)
assert "a_boolean" in [completion.text for completion in offered]
for command, word in {
    r"\dt": "every_type",
    r"\d every_type": "int4range",
    r"\dT": "level",
    r"\dT+": "high",
    r"\dn": "doc",
    r"\du": "crate",
    r"\l": "crate",
    "SELECT * FROM every_type": "😀",
}.items():
    ((_, rows, *_),) = executor.run(command, PGSpecial())
    assert word in str(list(rows)), command
