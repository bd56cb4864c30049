"""Runs scripts with one statement per line, each followed by PostgreSQL's answer: rows, a row count, or ERROR.

``python -m tests.postgres.transcripts`` regenerates the answers with Debian's PostgreSQL.
"""

import re
from decimal import Decimal
from pathlib import Path

import psycopg

SCRIPTS = sorted((Path(__file__).parent / "scripts").glob("*.sql"))
ANSWER = "--> "
AS_SENT = "-- as sent"
AS_DESCRIBED = "-- as described"


def answer(connection, statement, *, binary):
    try:
        cursor = connection.execute(statement, binary=binary and not statement.endswith(AS_SENT), prepare=False)
    except psycopg.Error as error:
        print(statement, "\n   ", error)  # pytest shows it if the transcripts differ
        return "INTERNAL ERROR" if error.sqlstate in (None, "XX000") else "ERROR"
    if statement.endswith(AS_SENT):
        return repr([cursor.pgresult.get_value(0, place).decode() for place in range(len(cursor.description))])
    if statement.endswith(AS_DESCRIBED):
        return repr([(column.name, column.type_code) for column in cursor.description])
    if cursor.description is not None:
        return repr(cursor.fetchall())
    return cursor.statusmessage if cursor.statusmessage.startswith(("INSERT", "UPDATE", "DELETE", "MERGE")) else None


def _without_trailing_zeros(rows):
    """Normalize the numerics in an answer. A quotient has fewer trailing zeros in cratepy."""
    return re.sub(r"(?<=Decimal\(')[^']+", lambda number: f"{Decimal(number[0]).normalize():f}", rows)


def transcript(dsn, script, *, binary=False):
    """Run the script on a server, and return its lines with that server's answers."""
    lines = []
    with psycopg.connect(dsn, autocommit=True, options="-c search_path=scripted -c timezone=UTC") as connection:
        connection.execute("CREATE SCHEMA scripted")
        is_compatible = script.stem.startswith("compatibility")
        if is_compatible and connection.info.parameter_status("crate_version"):
            connection.execute("SET compatibility = postgres")
        for line in script.read_text().splitlines():
            if not line.startswith(ANSWER):
                lines.append(line)
                found = answer(connection, line, binary=binary) if line and not line.startswith("--") else None
                if found is not None:
                    lines.append(ANSWER + (_without_trailing_zeros(found) if is_compatible else found))
        connection.execute("DROP SCHEMA scripted CASCADE")
    return lines


if __name__ == "__main__":
    from harness.postgres import postgres_server

    with postgres_server() as postgres:
        for path in SCRIPTS:
            path.write_text("\n".join(transcript(postgres.dsn, path)) + "\n")
