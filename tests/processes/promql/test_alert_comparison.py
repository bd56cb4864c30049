"""Debian's Prometheus and cratepy get the same samples and rule file, and one Alertmanager gets equal alerts from both.

The two evaluate at different moments. So counters rise evenly, and gauges stay as they are until the test changes them.
"""

from __future__ import annotations

import contextlib
import json
import random
import re
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from cratepy.server.cli import main
from harness.processes import Cluster, polls
from harness.prometheus import HEADERS, compress, encode_series
from tests import effort
from tests.processes.promql.peers import serve

pytestmark = pytest.mark.processes

ROOT = Path(__file__).parents[3]
RULES = (ROOT / "tests/promql/alert_rules.yml").read_text()
FIRING = {name for name in re.findall(r"alert: (\w+)", RULES) if not name.startswith("Never")}
HOSTS = [{"job": "node", "instance": f"host-{number}.test:9100"} for number in range(8)]
PODS = [{"namespace": f"team-{number % 2}", "pod": f'<b>"é{number}" {{{{ $value }}}}\\'} for number in range(8)]


def draw_shares(draw: random.Random) -> list[float]:
    """Return a number between 0 and 1 for each host or pod. Some lie on either side of every threshold."""
    return [(eighth + draw.random()) / 8 for eighth in draw.sample(range(8), 8)]


def encode_steady_series(draw: random.Random) -> Iterator[bytes]:
    now_ms = time.time_ns() // 10**6

    def line(name: str, labels: dict[str, str], start: float, slope: float = 0) -> bytes:
        samples = [(now_ms + (second - 900) * 1000, start + slope * second) for second in range(0, 1200, 30)]
        return encode_series(sorted({"__name__": name, **labels}.items()), samples)

    for number, (host, pod, share) in enumerate(zip(HOSTS, PODS, draw_shares(draw), strict=True)):
        yield from (line("node_cpu_seconds_total", host | {"cpu": cpu, "mode": "idle"}, 99, share) for cpu in "01")
        yield line("node_filesystem_size_bytes", host | {"mountpoint": "/", "fstype": "xfs"}, 5e11)
        yield line("node_uname_info", host | {"nodename": f"host-{number}"}, 1)
        yield line("kube_pod_owner", pod | {"owner_kind": "ReplicaSet" if number else "Job"}, 1)
        yield line("kube_pod_container_status_restarts_total", pod, 99, share)
    for bound, share in zip(("0.1", "1", "10", "+Inf"), (draw.uniform(0, 0.5), 0.6, 0.9, 1), strict=True):
        yield line("apiserver_request_duration_seconds_bucket", {"verb": "LIST", "le": bound}, 99, share)


def encode_gauges(draw: random.Random, broken: list[int]) -> Iterator[bytes]:
    now_ms = time.time_ns() // 10**6
    for number, (host, pod, share) in enumerate(zip(HOSTS, PODS, draw_shares(draw), strict=True)):
        for name, labels, value in (
            ("up", host, number not in broken),
            ("node_filesystem_avail_bytes", host | {"mountpoint": "/", "fstype": "xfs"}, 5e11 * share),
            ("kube_pod_status_phase", pod | {"phase": "Pending"}, number in broken),
        ):
            yield encode_series(sorted({"__name__": name, **labels}.items()), [(now_ms, value)])


def wait_for_equal_alerts(alertmanager: str, broken: list[int], ever_broken: list[int]) -> None:
    """Wait until Alertmanager has the same alerts from both, and those show the latest samples."""
    for _ in polls(100, interval_s=0.3):
        sent = {"prometheus": [], "cratepy": []}
        instances = {}
        with urllib.request.urlopen(f"http://{alertmanager}/api/v2/alerts", timeout=30) as reply:
            for alert in json.load(reply):
                labels = alert["labels"]
                if labels["alertname"] == "CratepyRuleFailing" and labels["rule"].startswith("Never"):
                    continue
                sent[labels.pop("sender")].append((sorted(labels.items()), sorted(alert["annotations"].items())))
                instances.setdefault(labels["alertname"], set()).add(labels.get("instance"))
        is_current = (
            instances.keys() == FIRING
            and instances["TargetDown"] == {None, *(HOSTS[number]["instance"] for number in broken)}
            and instances["TargetWasDown"] == {HOSTS[number]["instance"] for number in ever_broken}
        )
        if is_current and sorted(sent["cratepy"]) == sorted(sent["prometheus"]):
            return
    pytest.fail("\n".join(map(str, [instances, *sorted((alert, sender) for sender in sent for alert in sent[sender])])))


@pytest.mark.parametrize("seed", effort.seeds(short=1, long=4))
def test_alertmanager_gets_the_same_alerts_from_both(seed: int, tmp_path: Path) -> None:
    draw = random.Random(seed)
    rules = re.sub("SHARE", lambda _: f"{draw.uniform(0.3, 0.6):.3f}", RULES)
    (tmp_path / "rules.yml").write_text(rules)
    # Each request has all samples of its time, so the short form need not wait for the rest of a scrape.
    prompt = rules.replace("    rules:", "    query_offset: 0s\n    rules:")
    (tmp_path / "ours.yml").write_text(effort.choose(short=prompt, long=rules))
    with contextlib.ExitStack() as stack:
        config = {"route": {"receiver": "none"}, "receivers": [{"name": "none"}]}
        flags = ("--cluster.listen-address=", "--storage.path=alerts")
        alertmanager = stack.enter_context(serve("prometheus-alertmanager", tmp_path, config, *flags))
        config = {
            "global": {"evaluation_interval": "1s", "external_labels": {"site": "north", "sender": "prometheus"}},
            "rule_files": ["rules.yml"],
            "alerting": {"alertmanagers": [{"static_configs": [{"targets": [alertmanager]}]}]},
        }
        link = f"http://{alertmanager}"
        flags = ("--storage.tsdb.path=data", "--web.enable-remote-write-receiver", "--rules.alert.resend-delay=1s")
        prometheus = stack.enter_context(serve("prometheus", tmp_path, config, *flags, f"--web.external-url={link}"))
        node = stack.enter_context(Cluster(tmp_path / "nodes", size=effort.choose(short=1, long=3))).nodes[0]
        node.sql(f"SET GLOBAL alerts.external_labels = 'site=north,sender=cratepy', alerts.external_url = '{link}'")
        node.sql(f"CREATE RECEIVER prometheus.team TYPE alertmanager WITH (url = '{link}')")

        def write(*series: bytes) -> None:
            for url in (node.url, f"http://{prometheus}"):
                request = urllib.request.Request(f"{url}/api/v1/write", compress(b"".join(series)), HEADERS)
                urllib.request.urlopen(request, timeout=60).close()

        broken = draw.sample(range(8), 4)
        write(*encode_steady_series(draw), *encode_gauges(random.Random(seed), broken[:2]))
        node.sql("REFRESH TABLE prometheus.samples")
        assert main(["rules", str(tmp_path / "ours.yml"), "--url", node.url, "--interval=1s"]) == 0
        wait_for_equal_alerts(alertmanager, broken[:2], broken[:2])
        # New annotations of an alert that goes on firing are sent only after a minute, so the short form has none.
        write(*encode_gauges(draw if effort.is_long else random.Random(seed), broken[2:]))
        wait_for_equal_alerts(alertmanager, broken[2:], broken)
