"""``send_batches.py SENDER STOP_FILE URL…`` sends numbered batches until the file exists, and prints each number.

A batch that fails is sent to the next node, as an agent would do. Row ``n`` of the table ``agents.<sender>`` has the
time ``n`` microseconds, and values that follow from ``n``.
"""

import io
import itertools
import sys
import time
import urllib.request
from pathlib import Path

ROWS = 200
TEXT = 'row "{}",\n\\ ü=1'


def make_points(point_class, table, numbers):
    return [
        point_class(table).tag("host name", f"h,{n % 7}").field("n", n).field("half", n / 2)
        .field("text", TEXT.format(n)).time(n * 1000)
        for n in numbers
    ]  # fmt: skip


def make_columns(numbers):
    return {
        "n": list(numbers),
        "tags": [{"host name": f"h,{n % 7}"} for n in numbers],
        "half": [n / 2 for n in numbers],
        "text": list(map(TEXT.format, numbers)),
    }


def send_influxdb_client(url, numbers):
    from influxdb_client import InfluxDBClient, Point
    from influxdb_client.client.write_api import SYNCHRONOUS

    with InfluxDBClient(url, token="agent:secret", org="any", enable_gzip=True, timeout=120_000) as client:
        assert client.ping()
        client.write_api(SYNCHRONOUS).write("agents", record=make_points(Point, "influxdb_client", numbers))


def send_influxdb3(url, numbers):
    from influxdb_client_3 import InfluxDBClient3, Point

    options = {"write_use_v2_api": numbers[0] // ROWS % 2 == 0, "write_timeout": 120_000}
    with InfluxDBClient3(host=url, token="agent:secret", database="agents", **options) as client:
        client.write(make_points(Point, "influxdb3", numbers))


def send_pyarrow(url, numbers):
    import pyarrow as pa

    table, body = pa.table(make_columns(numbers)), io.BytesIO()
    with pa.ipc.new_stream(body, table.schema) as writer:
        writer.write_table(table)
    upload(url, "pyarrow", body)


def send_polars(url, numbers):
    import polars

    upload(url, "polars", polars.DataFrame(make_columns(numbers)).write_ipc_stream(None, compression="zstd"))


def upload(url, table, body):
    headers = {"Content-Type": "application/vnd.apache.arrow.stream"}
    request = urllib.request.Request(f"{url}/_upload/agents.{table}?on_conflict=skip", body.getvalue(), headers)
    urllib.request.urlopen(request).close()


def main(sender, stop_file, *urls):
    nodes = itertools.cycle(urls)
    for batch in itertools.takewhile(lambda _: not Path(stop_file).exists(), itertools.count()):
        for attempts_left in reversed(range(100)):
            try:
                globals()[f"send_{sender}"](next(nodes), range(batch * ROWS, (batch + 1) * ROWS))
                break
            except Exception as error:
                if getattr(error, "status", None) in (400, 401, 403, 500) or not attempts_left:
                    raise
                time.sleep(0.1)
        print(batch, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
