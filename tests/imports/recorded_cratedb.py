"""Plays back what a real CrateDB 6.4.3 answered over HTTP for 35 tables, as recorded in ``cratedb_answers.jsonl``.

The recording has at most four rows of a table, so the played server has only those. Numbers keep their spelling.
"""

import contextlib
import json
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import msgspec

_LINES = (Path(__file__).parent / "cratedb_answers.jsonl").read_text().splitlines()
_RECORDS = [json.loads(line, parse_float=lambda text: msgspec.Raw(text.encode())) for line in _LINES]
_TABLE = re.compile(r'"[^"]+"\."[^"]+"|app\.metrics')


def _find_kind(statement):
    """Return a statement without its names and numbers, and without what only narrows its result."""
    statement = re.sub(r" (WHERE table_schema|AND schema_name) IN \([^)]*\)$| _raw,| LIMIT \d+$", "", statement)
    return re.sub(r"\d+", "1", _TABLE.sub("t", statement))


def _find_key(statement):
    return _find_kind(statement), *_TABLE.findall(statement)


_ANSWERS = {_find_key(record["stmt"]): record["http"] for record in _RECORDS}
#: The columns and rows of each table, beginning with ``_id`` and ``_raw``, by its quoted name.
PAGES = {key[1]: answer for key, answer in _ANSWERS.items() if key[0].startswith("SELECT _id")}


def is_recorded_kind(path, body):
    request = json.loads(body)
    kind = _find_kind(request.pop("stmt"))
    has_its_id = [type(argument) for argument in request.pop("args", [])] == [str] * kind.count("_id > ?")
    return path == "/_sql?types" and has_its_id and not request and any(kind == key[0] for key in _ANSWERS)


class _Session(BaseHTTPRequestHandler):
    """One connection. As in CrateDB, a cursor belongs to it."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        answer = self._answer(request["stmt"], *request.get("args", ()))
        body = self.server.change_answer(request["stmt"], msgspec.json.encode(answer).decode()).encode()
        self.send_response(400 if body.startswith(b'{"error"') else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def _answer(self, statement, last_id=None):
        kind, *tables = _find_key(statement)
        page = PAGES[tables[0]] if tables else None
        if kind.startswith("SELECT count"):
            return {"cols": ["count"], "rows": [[len(page["rows"])]]}
        if kind.startswith("SELECT _id"):
            rows = [[row[0], *row[2:]] for row in page["rows"] if row[0] > last_id]
            return {"cols": ["_id", *page["cols"][2:]], "rows": rows[: int(statement.split()[-1])]}
        if kind.startswith("DECLARE"):
            self.columns, self.rows = page["cols"][2:], [row[2:] for row in page["rows"]]
        if kind.startswith("FETCH"):
            count = int(statement.split()[1])
            fetched, self.rows = self.rows[:count], self.rows[count:]
            return {"cols": self.columns, "rows": fetched}
        if "current_setting" in kind:
            return {"cols": ["current_setting"], "rows": [[None]]}
        return _ANSWERS.get((kind, *tables)) or _ANSWERS[kind, "app.metrics"]

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def play_cratedb(change_answer=lambda _statement, answer: answer):
    """Yield the port of the server. ``change_answer`` may edit the JSON text of each reply."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Session) as server:
        server.change_answer = change_answer
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
