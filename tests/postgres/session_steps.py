"""Plays the steps of several sessions in a fixed order, and returns what each step has answered."""

from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing

import psycopg


def run(session, statement):
    try:
        cursor = session.execute(statement)
    except psycopg.Error as error:
        print(statement, error)
        return error.sqlstate
    return cursor.fetchall() if cursor.description else max(cursor.rowcount, 0)


def play(connect, steps, reset):
    """Run steps such as ``a: SELECT 1``. The sessions a and b are in blocks. ``b waits: …`` ends with the next step."""
    with ThreadPoolExecutor(1) as pool, ExitStack() as stack:
        sessions = {name: stack.enter_context(closing(connect())) for name in "abc"}
        for name, session in sessions.items():
            session.execute("SET lock_timeout = '20s'")
            session.execute(reset if name == "c" else "BEGIN")
        outcomes, waiting = [], None
        for step in steps:
            name, statement = step.split(": ", 1)
            if name.endswith("waits"):
                waiting = pool.submit(run, sessions[name[0]], statement)
                while not (wait([waiting], 0.01).done or is_any_waiting(sessions["c"])):
                    pass
                assert not waiting.done(), waiting.result()
                continue
            outcome = run(sessions[name], statement)
            outcomes += [waiting.result(), outcome] if waiting else [outcome]
            waiting = None
        return outcomes


def is_any_waiting(session):
    return bool(session.execute("SELECT 1 FROM pg_locks WHERE NOT granted").fetchall())
