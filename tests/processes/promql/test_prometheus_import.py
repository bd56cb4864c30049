"""``cratepy import-prometheus`` copies every sample of a real Prometheus, and says what is wrong otherwise."""

import http.server
import threading
import urllib.request

import pytest

from cratepy.server.cli import main
from harness.processes import free_ports
from harness.prometheus import HEADERS, STALE, compress, encode_fields, encode_labels, encode_series, zigzag
from tests.named_limits import limits
from tests.processes.promql.test_promql_comparison import prometheus  # noqa: F401 - it is a fixture
from tests.processes.promql_api import START, Api, refresh, write_samples

pytestmark = pytest.mark.processes

PERIOD = ("--start", "2026-01-01", "--end", "2026-01-01T04:00:00+01:00")
#: The first is the start of the period, and some are the first or the last millisecond of a window.
TIMES = [START * 1000 + offset for offset in (0, 59_999, *range(60_000, 9_000_000, 30_000))]


def test_the_history_is_copied_once(prometheus, cluster, capsys, monkeypatch):  # noqa: F811
    monkeypatch.setattr(limits, "PROMETHEUS_IMPORT_READ_SAMPLES", 1_000)
    monkeypatch.setattr(limits, "PROMETHEUS_IMPORT_WRITE_BYTES", 5_000)
    series = [
        encode_series({"__name__": "load", "host": f"h{host}"}, [(time, host + time % 7 / 3) for time in TIMES])
        for host in range(20)
    ]
    series += [encode_series({"__name__": "gone"}, [(TIMES[0], 1), (TIMES[1], STALE)])]
    urllib.request.urlopen(
        urllib.request.Request(f"{prometheus}/api/v1/write", compress(b"".join(series)), HEADERS)
    ).close()
    node, api = cluster.nodes[0], Api(cluster.nodes[0], "copied")
    write_samples(node, "copied", series[0])
    command = ["import-prometheus", prometheus, "--url", node.url, "--schema", "copied", *PERIOD]
    assert main([*command, "--match", 'load{host=~"h1.*"}']) == 0
    assert capsys.readouterr().out == f"{11 * len(TIMES):,} samples were copied\n"
    assert main(command) == 0
    refresh(node, "copied")
    found = node.sql("SELECT labels['host'], time, value FROM copied.samples WHERE metric = 'load'")["rows"]
    assert sorted(found) == sorted([f"h{host}", time, host + time % 7 / 3] for host in range(20) for time in TIMES)
    assert (api.query("gone", START + 59), api.query("gone", START + 60)) == ({"gone{}": 1}, {})
    node.sql("DROP TABLE copied.samples")


def test_histograms_are_copied_after_a_retry_and_refused_samples_are_reported(cluster, capsys):
    span = encode_fields((1, zigzag(0)), (2, 1))
    histogram = encode_fields((1, 3), (3, 2.5), (11, span), (12, zigzag(3)), (15, TIMES[0]))
    series = encode_fields((1, encode_labels({"__name__": "wait"}) + encode_fields((4, histogram))))
    series += encode_series([("__name__", "bad"), ("twice", "1"), ("twice", "2")], [(TIMES[0], 1)])
    replies = [(503, b"starting"), (200, compress(encode_fields((1, series))))]

    class Source(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            status, body = replies.pop(0)
            self.send_response(status)
            self.end_headers()
            self.wfile.write(body)

    node = cluster.nodes[0]
    with http.server.HTTPServer(("127.0.0.1", 0), Source) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        period = ("--start", "2026-01-01", "--end", "2026-01-01")
        status = main(
            ["import-prometheus", f"127.0.0.1:{server.server_port}", "--url", node.url, "--schema", "native", *period]
        )
        server.shutdown()
    assert status == 1
    assert "2 samples were sent, but some were refused in 1 of the requests" in capsys.readouterr().err
    refresh(node, "native")
    assert Api(node, "native").query("histogram_sum(wait)") == {"{}": 2.5}
    node.sql("DROP TABLE native.histograms")


def test_a_failure_is_explained(cluster, capsys, monkeypatch):
    monkeypatch.setattr(limits, "PROMETHEUS_IMPORT_ATTEMPTS_MAX", 1)
    url, unused = cluster.nodes[0].url, f"name:secret@127.0.0.1:{free_ports(1)[0]}"
    for arguments, message in (
        ((unused, *PERIOD), "--start 2026-01-01T00:00:00Z\ncratepy: http://127.0.0.1"),
        ((f"{url}/elsewhere", *PERIOD), "answers 405"),
        (("ftp://host", *PERIOD), "needs an address"),
        ((url, "--start", "yesterday"), "--start needs a time"),
        ((url, "--start", "2999-01-01"), "--start must be before"),
        ((url, *PERIOD, "--match", "rate(a[5m])"), "expected a selector"),
    ):
        assert main(["import-prometheus", "--url", url, *arguments]) == 1
        printed = capsys.readouterr().err
        assert message in printed
        assert "secret" not in printed
