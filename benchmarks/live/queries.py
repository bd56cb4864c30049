"""Lists the panels of the dashboard and the rules, and writes their requests."""

from __future__ import annotations

import urllib.parse
from collections.abc import Sequence
from typing import Final

from benchmarks.live.senders import SCRAPE_S, Request, name_host

#: The scrapes that a panel shows, which are half an hour.
SHOWN_SCRAPES: Final = 120
#: ``HOST`` stands for the matchers of the host that the viewer has chosen.
PANELS: Final = (
    'sum by (cpu) (rate(node_cpu_seconds_total{mode!="idle",HOST}[1m]))',
    "sum by (mode) (rate(node_cpu_seconds_total{HOST}[1m]))"
    " / scalar(count(count by (cpu) (node_cpu_seconds_total{HOST})))",
    "node_load1{HOST}",
    "node_load15{HOST}",
    "node_memory_MemTotal_bytes{HOST} - node_memory_MemAvailable_bytes{HOST}",
    "node_memory_Cached_bytes{HOST} + node_memory_Buffers_bytes{HOST}",
    "100 * (1 - node_filesystem_avail_bytes{HOST} / node_filesystem_size_bytes{HOST})",
    '8 * rate(node_network_receive_bytes_total{device!="lo",HOST}[1m])',
    "8 * rate(node_network_transmit_bytes_total{HOST}[1m])",
    "rate(node_disk_read_bytes_total{HOST}[1m])",
    "rate(node_disk_written_bytes_total{HOST}[1m])",
    "rate(node_disk_io_time_seconds_total{HOST}[1m])",
    "rate(node_context_switches_total{HOST}[1m])",
    "rate(node_netstat_Tcp_RetransSegs{HOST}[1m])",
    "node_filefd_allocated{HOST}",
    'topk(5, avg by (instance) (rate(node_cpu_seconds_total{mode="user"}[1m])))',
    "sum by (dc) (rate(node_network_receive_bytes_total[1m]))",
    'container_memory_working_set_bytes{namespace="team-0"}',
    'sum by (http_route) (shop_queue_0{job="shop-0"})',
    'mem_field1{host="edge-0"}',
)
#: The twenty panels of a service that sends OTLP, and of a host with Telegraf. ``AGENT`` stands for its number.
OTLP_PANELS: Final = tuple(
    panel
    for metric in range(0, 10, 2)
    for panel in (
        f'shop_queue_{metric}{{instance="shop-AGENT"}}',
        f'max(shop_queue_{metric}{{instance="shop-AGENT"}})',
        f'sum(rate(shop_requests_{metric + 1}_total{{instance="shop-AGENT"}}[5m]))',
        f'rate(shop_requests_{metric + 1}_total{{instance="shop-AGENT",http_route="/shop/1"}}[5m])',
    )
)
TELEGRAF_PANELS: Final = tuple(
    panel
    for name in ("cpu", "mem", "disk", "net", "kernel")
    for panel in (
        f'{name}_field0{{host="edge-AGENT"}}',
        f'{name}_field1{{host="edge-AGENT"}} / {name}_field5{{host="edge-AGENT"}}',
        f'rate({name}_field2{{host="edge-AGENT"}}[5m])',
        f"avg by (site) ({name}_field4)",
    )
)
#: Each rule has a result, so that an empty one shows a fault.
RULES: Final = (
    'avg by (instance) (rate(node_cpu_seconds_total{mode="iowait"}[5m])) > 0.01',
    "node_memory_MemAvailable_bytes / node_memory_MemTotal_bytes < 0.9",
    "predict_linear(node_filesystem_avail_bytes[20m], 3600) < node_filesystem_size_bytes",
    "rate(node_network_receive_errs_total[5m]) == 0",
    "changes(node_boot_time_seconds[4m]) == 0",
    "node_filesystem_readonly == 0",
    'absent(node_load1{dc="dc9"})',
    "count by (namespace) (container_memory_working_set_bytes) > 0",
    "max by (job) (max_over_time(shop_requests_1_total[10m])) > 0",
    "avg_over_time(mem_field1[5m]) > 0",
)
_FORM: Final = {"Content-Type": "application/x-www-form-urlencoded"}


def encode_dashboard(
    host: int, *, end_s: int, panels: Sequence[str] = PANELS, scrapes: int = SHOWN_SCRAPES
) -> list[Request]:
    """Return the requests of some panels, for the host or the agent with this number."""
    matchers = f'instance="{name_host(host)}",job="node"'
    period = {"start": end_s - scrapes * SCRAPE_S, "end": end_s, "step": SCRAPE_S}
    texts = [panel.replace("HOST", matchers).replace("AGENT", str(host)) for panel in panels]
    return [_encode("query_range", query=text, **period) for text in texts]


def encode_instant_query(query: str, *, time_s: int) -> Request:
    return _encode("query", query=query, time=time_s)


def _encode(route: str, **parameters: str | int) -> Request:
    # Only VictoriaMetrics keeps earlier results, and it moves the steps unless its cache is off.
    body = urllib.parse.urlencode({**parameters, "nocache": 1}).encode()
    return Request(target=f"/api/v1/{route}", headers=_FORM, body=body, count=0)
