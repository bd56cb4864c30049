"""Runs the examples of the reference on a node."""

import json
import re
from contextlib import closing, contextmanager
from http.client import HTTPConnection


class Session:
    """One HTTP session on a node. The examples' directory ``/srv`` is replaced with one next to the node's data."""

    def __init__(self, connection, directory):
        self._connection, self._directory = connection, directory

    def run(self, statement):
        """Run a statement and return its rows."""
        body = json.dumps({"stmt": statement.replace("'/srv/", f"'{self._directory}/")})
        self._connection.request("POST", "/_sql", body, {"Content-Type": "application/json"})
        reply = json.load(self._connection.getresponse())
        assert "error" not in reply, f"{statement}: {reply['error']}"
        return reply["rows"]

    def format_example(self, expression):
        """Run ``SELECT expression``, and return Markdown that shows the expression and its result."""
        rows = [[json.dumps(value, ensure_ascii=False) for value in row] for row in self.run(f"SELECT {expression}")]
        assert rows, f"{expression} returns no rows"
        result = ", ".join(row[0] if len(row) == 1 else f"({', '.join(row)})" for row in rows)
        # The last digits depend on the machine's math library.
        return "`{}` → `{}`".format(expression, re.sub(r"(\.\d{4})\d{6,}", r"\1…", result))


@contextmanager
def open_session(node):
    (node.data.parent / "export").mkdir(exist_ok=True)
    with closing(HTTPConnection("127.0.0.1", node.http_port, timeout=120)) as connection:
        yield Session(connection, node.data.parent)
