"""QuestDB's client sends line protocol over HTTP. It names no database, so its tables are in the schema ``doc``."""

import datetime
import os

import pandas as pd
import psycopg
from questdb import QuestDBError, Sender, ServerTimestamp, TimestampNanos

TIME = datetime.datetime.fromisoformat("2024-01-02 03:04:05.123456Z")
NOTE = 'a "quoted" \\ text, with\ntwo lines'

with psycopg.connect(os.environ["DSN"], autocommit=True) as connection:
    connection.execute("CREATE USER quest WITH (password = 'secret')")
    connection.execute("GRANT DDL, DML ON SCHEMA doc TO quest")
    with Sender.from_conf(f"http::addr=127.0.0.1:{os.environ['HTTP_PORT']};username=quest;password=secret;") as sender:
        columns = {"price": 2615.54, "amount": 3, "is_open": True, "note": NOTE, "settled": TIME}
        sender.row("trades", symbols={"pair": "ETH USD"}, columns=columns, at=TimestampNanos.from_datetime(TIME))
        sender.row("arrivals", columns={"n": 1}, at=ServerTimestamp)
        frame = pd.DataFrame({"sensor": pd.Categorical(["a", "b"]), "value": [1.5, 2.5], "at": [TIME, TIME]})
        sender.dataframe(frame, table_name="frames", at="at")
        sender.flush()

        sender.row("trades", columns={"price": "high"}, at=ServerTimestamp)
        refusal = ""
        try:
            sender.flush()
        except QuestDBError as error:
            refusal = str(error)
        assert "price" in refusal, refusal

    connection.execute("REFRESH TABLE doc.trades, doc.arrivals, doc.frames")
    found = connection.execute("SELECT time, tags['pair'], price, amount, is_open, note, settled FROM doc.trades")
    assert (rows := found.fetchall()) == [(TIME, "ETH USD", 2615.54, 3, True, NOTE, TIME)], rows
    assert connection.execute("SELECT n FROM doc.arrivals").fetchall() == [(1,)]
    found = connection.execute("SELECT time, tags['sensor'], value FROM doc.frames ORDER BY 2")
    assert found.fetchall() == [(TIME, "a", 1.5), (TIME, "b", 2.5)]
    connection.execute("DROP TABLE doc.trades, doc.arrivals, doc.frames")
