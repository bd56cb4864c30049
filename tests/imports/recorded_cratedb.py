"""Plays back what a real CrateDB 6.4.3 answered over HTTP for 35 tables, as recorded in ``cratedb_answers.jsonl``.

The recording has at most four rows of a table, so the played server has only those. Numbers keep their spelling.
``cratedb_unusual_answers.jsonl`` is from a second cluster, with views, an empty schema and unusual values.
"""

import contextlib
import json
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import msgspec


def _read_records(name):
    lines = (Path(__file__).parent / name).read_text().splitlines()
    return [json.loads(line, parse_float=lambda text: msgspec.Raw(text.encode())) for line in lines]


def _encode(answer):
    """Return JSON in which half of a surrogate pair stays an escape, as in CrateDB's."""
    text = json.dumps(answer, separators=(",", ":"), default=lambda number: f"<<{bytes(number).decode()}>>")
    return re.sub(r'"<<(.*?)>>"', r"\1", text)


_TABLE = re.compile(r'"[^"]+"\."[^"]+"|app\.metrics')


def _find_kind(statement):
    """Return a statement without its names and numbers, and without what only narrows its result."""
    statement = re.sub(r" (WHERE table_schema|AND schema_name) IN \([^)]*\)$| _raw,| LIMIT \d+$", "", statement)
    statement = statement.partition(" WHERE schema_name = ")[0]
    return re.sub(r"\d+", "1", _TABLE.sub("t", statement))


def _find_key(statement):
    return _find_kind(statement), *_TABLE.findall(statement)


_ANSWERS = {_find_key(record["stmt"]): record["http"] for record in _read_records("cratedb_answers.jsonl")}
UNUSUAL_ANSWERS = {
    _find_key(record["stmt"]): record["http"] for record in _read_records("cratedb_unusual_answers.jsonl")
}
#: The columns and rows of each table, beginning with ``_id`` and ``_raw``, by its quoted name.
PAGES = {key[1]: answer for key, answer in _ANSWERS.items() if key[0].startswith("SELECT _id")}
_KINDS = {key[0] for key in _ANSWERS | UNUSUAL_ANSWERS}


def is_recorded_kind(path, body):
    request = json.loads(body)
    kind = _find_kind(request.pop("stmt"))
    has_its_id = [type(argument) for argument in request.pop("args", [])] == [str] * kind.count("_id > ?")
    return path == "/_sql?types" and has_its_id and not request and kind in _KINDS


class _Session(BaseHTTPRequestHandler):
    """One connection. As in CrateDB, a cursor belongs to it."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        answer = self._answer(request["stmt"], *request.get("args", ()))
        body = self.server.change_answer(request["stmt"], _encode(answer)).encode()
        self.send_response(400 if body.startswith(b'{"error"') else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def _answer(self, statement, last_id=None):
        kind, *tables = _find_key(statement)
        if kind == "SELECT * FROM t":
            return {"error": {"message": "The rows of this view are not recorded", "code": 4041}}
        if kind.endswith("schemata"):
            return {"cols": ["schema_name"], "rows": [["app"], ["blob"], ["doc"], ["sys"], ["ta"], ["tb"]]}
        page = self._find_page(tables[0]) if tables else None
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

    def _find_page(self, table):
        return PAGES[table]

    def log_message(self, *_):
        pass


class UnusualSession(_Session):
    """A connection to the second cluster. Its list of tables and its ``_id`` are not recorded, and are filled in."""

    def _answer(self, statement, last_id=None):
        key = _find_key(statement)
        if key[0].endswith("information_schema.tables"):
            listed = _ANSWERS[key]
            model = dict(zip(listed["cols"], listed["rows"][0], strict=True))
            rows = []
            for _, name in (key for key in UNUSUAL_ANSWERS if key[0] == "SELECT * FROM t"):
                kind = "BASE TABLE" if ("SHOW CREATE TABLE t", name) in UNUSUAL_ANSWERS else "VIEW"
                _, schema, _, table, _ = name.split('"')
                rows.append([*(model | {"table_schema": schema, "table_name": table, "table_type": kind}).values()])
            return {"cols": listed["cols"], "rows": rows}
        if key[0].endswith(("table_partitions", "sys.users", "sys.roles", "sys.privileges", "IS NOT NULL")):
            return {**_ANSWERS[key], "rows": []}
        return UNUSUAL_ANSWERS.get(key) or super()._answer(statement, last_id)

    def _find_page(self, table):
        page = UNUSUAL_ANSWERS["SELECT * FROM t", table]
        return {"cols": ["_id", "_raw", *page["cols"]], "rows": [[str(row[0]), "", *row] for row in page["rows"]]}


@contextlib.contextmanager
def play_cratedb(change_answer=lambda _statement, answer: answer, session=_Session):
    """Yield the port of the server. ``change_answer`` may edit the JSON text of each reply."""
    with ThreadingHTTPServer(("127.0.0.1", 0), session) as server:
        server.change_answer = change_answer
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()
