"""Runs a program by each way into a server. Every function here returns one outcome for each step."""

import asyncio
import base64
import contextlib
import http.client
import json
import re
from dataclasses import dataclass, field

import asyncpg
import psycopg

from tests.programs.generator import DISCARD_ALL

#: An item of a bulk request has CrateDB's code, but no SQLSTATE.
_SQLSTATES = {4091: "23505", 4000: "23514"}


@dataclass
class Outcome:
    """What the client learns of all executions of a step. None stands for what its driver does not tell it."""

    rows: list | None = field(default_factory=list)
    count: int | None = 0
    sqlstates: list = field(default_factory=list)

    def add(self, step, rows, count):
        self.rows += map(tuple, rows)
        self.count += count if step.has_count else 0

    def agrees_with(self, expected):
        return (
            self.sqlstates == expected.sqlstates
            and self.rows in (None, expected.rows)
            and self.count in (None, expected.count)
        )


def _connect(port, program, **arguments):
    options = " ".join(f"-c {name}={value}" for name, value in program.options)
    dsn = f"host=127.0.0.1 port={port} dbname=shop user={program.user} sslmode=disable gssencmode=disable"
    return psycopg.connect(dsn, options=options, autocommit=True, cursor_factory=psycopg.RawCursor, **arguments)


def _add_result(outcome, step, cursor):
    outcome.add(step, cursor.fetchall() if step.returns_rows else (), cursor.rowcount)


def _describe_failure(error):
    """Return the outcome of a failed batch. If its replies come in two reads, psycopg raises a skipped item last."""
    while isinstance(error, psycopg.errors.PipelineAborted) and error.__context__ is not None:
        error = error.__context__
    return Outcome(None, None, [getattr(error, "sqlstate", None) or repr(error)])


def run_loop(port, program):
    """Call psycopg's ``execute`` for each item. Every other program writes its values into the text, like psycopg2."""
    outcomes = []
    with _connect(port, program, prepare_threshold=None) as connection:
        for step in program.steps:
            outcomes.append(outcome := Outcome())
            for item in step.items:
                arguments = (fill_in(step.text, item),) if program.seed % 2 else (step.text, item)
                try:
                    _add_result(outcome, step, connection.execute(*arguments))
                except psycopg.Error as error:
                    outcome.sqlstates.append(error.sqlstate)
                    if program.stops_at_error:
                        break
    return outcomes


def fill_in(text, item):
    """Return the text with the item's values in place of its parameters."""
    return re.sub(r"\$(\d+)", lambda number: repr(item[int(number[1]) - 1]), text)


def run_batches(port, program, *, reconnects=False, prepare_threshold=5):
    """Use psycopg's ``executemany`` and COPY. With ``reconnects``, the pool has to send each DISCARD ALL."""
    outcomes = []
    connection = _connect(port, program, prepare_threshold=prepare_threshold)
    try:
        for step in program.steps:
            if reconnects and step.text == DISCARD_ALL:
                connection.close()
                connection = _connect(port, program, prepare_threshold=prepare_threshold)
                outcomes.append(Outcome())
            else:
                outcomes.append(_run_batch(connection.cursor(), step))
    finally:
        connection.close()
    return outcomes


def _run_batch(cursor, step):
    outcome = Outcome()
    try:
        if step.copy_table:
            with cursor.copy(f"COPY {step.copy_table} FROM STDIN") as copy:
                for item in step.items:
                    copy.write_row(item)
        elif step.has_count:
            cursor.executemany(step.text, step.items, returning=step.returns_rows)
        else:
            cursor.execute(step.text, step.items[0])
    except psycopg.Error as error:
        return _describe_failure(error)
    _add_result(outcome, step, cursor)
    while cursor.nextset():
        _add_result(outcome, step, cursor)
    return outcome


def run_pipelines(port, program):
    """Send several steps before reading any reply, with one Sync at their end."""
    outcomes = []
    with _connect(port, program, prepare_threshold=None) as connection:
        for steps in _cut_into_pipelines(program.steps):
            sent, failure = [], []
            try:
                with connection.pipeline():
                    for step in steps:
                        sent.append((step, cursors := []))
                        cursors.extend(connection.execute(step.text, item) for item in step.items)
            except psycopg.Error as error:
                sent.pop()
                failure = [_describe_failure(error)]
            for step, cursors in sent:
                outcomes.append(outcome := Outcome())
                for cursor in cursors:
                    if cursor.pgresult is None:
                        outcome.sqlstates.append("no result")
                    else:
                        _add_result(outcome, step, cursor)
            outcomes += failure
    return outcomes


def _cut_into_pipelines(steps):
    """Group steps so that an error affects no other step. It would skip later ones, and undo an earlier SET ROLE."""
    pipelines = [[]]
    for step in steps:
        if step.may_fail and any(earlier.changes_session for earlier in pipelines[-1]):
            pipelines.append([])
        pipelines[-1].append(step)
        if step.may_fail:
            pipelines.append([])
    return filter(None, pipelines)


def run_asyncpg(port, program, *, is_batched):
    """Prepare each text once, so that its statement outlives changes of the role and the search path."""

    async def run_step(connection, prepared, step):
        if is_batched and step.copy_table:
            tag = await connection.copy_records_to_table(step.copy_table, records=step.items)
            return Outcome(count=int(tag.split()[-1]))
        if step.text not in prepared:
            prepared[step.text] = await connection.prepare(step.text)
        statement = prepared[step.text]
        if is_batched and step.has_count:
            rows = await (statement.fetchmany if step.returns_rows else statement.executemany)(step.items)
            return Outcome(list(map(tuple, rows or ())), None)
        outcome = Outcome()
        for item in step.items:
            rows = await statement.fetch(*item)
            outcome.add(step, rows, int(statement.get_statusmsg().split()[-1]) if step.has_count else 0)
        if step.text == DISCARD_ALL:
            prepared.clear()
        return outcome

    async def run():
        url = f"postgres://{program.user}@127.0.0.1:{port}/shop?sslmode=disable"
        connection = await asyncpg.connect(url, server_settings=dict(program.options))
        outcomes, prepared = [], {}
        for step in program.steps:
            try:
                outcomes.append(await run_step(connection, prepared, step))
            except asyncpg.PostgresError as error:
                outcomes.append(Outcome(None, None, [error.sqlstate]))
        await connection.close()
        return outcomes

    return asyncio.run(run())


def run_http(port, program, *, is_batched):
    """Send ``args`` for each item, or ``bulk_args``. The flag ``refresh`` is how HTTP reads its own writes."""
    login = base64.b64encode(f"{program.user}:".encode()).decode()
    headers = {"Authorization": f"Basic {login}", "Default-Schema": "shop", "Content-Type": "application/json"}

    def send(outcome, step, executions, **arguments):
        link.request("POST", "/_sql?refresh", json.dumps({"stmt": step.text, **arguments}).encode(), headers)
        response = link.getresponse()
        reply = json.load(response)
        if "results" in reply:
            for item in reply["results"]:
                error = item.get("error")
                outcome.count += max(item["rowcount"], 0)
                if error and "document missing" not in error["message"]:  # CrateDB's answer for an absent key
                    outcome.sqlstates.append(_SQLSTATES.get(error["code"], error))
        elif "error" in reply:
            outcome.sqlstates += [response.getheader("X-Cratepy-Sqlstate")] * executions
        else:
            outcome.add(step, reply["rows"] if step.returns_rows else (), reply["rowcount"])

    outcomes = []
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as link:
        for step in program.steps:
            outcomes.append(outcome := Outcome())
            if is_batched and step.has_count and not step.returns_rows:
                send(outcome, step, len(step.items), bulk_args=step.items)
            else:
                for item in step.items:
                    send(outcome, step, 1, args=item)
    return outcomes
