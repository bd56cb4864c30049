"""Sends the steps of a program over the PostgreSQL protocol or HTTP. The rows of an outcome are in no order."""

import http.client
import json

import psycopg

from tests.programs.clients import Outcome


class PostgresSession:
    """A connection that belongs to no pool, because ``name`` is its own ``application_name``."""

    def __init__(self, dsn, name, options=""):
        self._connection = psycopg.connect(
            dsn, application_name=name, options=options, autocommit=True, cursor_factory=psycopg.RawCursor
        )

    def send(self, step):
        outcome, cursor = Outcome(), self._connection.cursor()
        try:
            if len(step.items) == 1:
                cursor.execute(step.text, step.items[0])
            else:
                cursor.executemany(step.text, step.items, returning=True)
        except psycopg.Error as error:
            return Outcome(sqlstates=[f"{error.sqlstate} {error}"])
        while True:
            outcome.rows += cursor.fetchall() if step.returns_rows else ()
            outcome.count += cursor.rowcount
            if not cursor.nextset():
                return outcome

    def close(self):
        self._connection.close()


class HttpSession:
    def __init__(self, node):
        self._connection = http.client.HTTPConnection(node.host, node.http_port)

    def send(self, step):
        if len(step.items) > 1 and not step.returns_rows:
            reply = self._post(stmt=step.text, bulk_args=step.items)
            replies = reply.get("results", [reply])
        else:
            replies = [self._post(stmt=step.text, args=item) for item in step.items]
        outcome = Outcome()
        for reply in replies:
            if "error" not in reply:
                outcome.rows += map(tuple, reply["rows"]) if step.returns_rows else ()
                outcome.count += reply["rowcount"]
            elif "document missing" not in reply["error"]["message"]:  # CrateDB's answer for an absent key
                outcome.sqlstates.append(reply["error"]["message"])
        return outcome

    def close(self):
        self._connection.close()

    def _post(self, **body):
        self._connection.request("POST", "/_sql", json.dumps(body).encode(), {"Content-Type": "application/json"})
        return json.load(self._connection.getresponse())
