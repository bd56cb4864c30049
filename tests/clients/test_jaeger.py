"""Compares the query API with a real Jaeger's, and lets Jaeger's own UI read traces from cratepy."""

import json
import shutil
import time
from urllib.parse import urlsplit

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from playwright.sync_api import expect, sync_playwright

from cratepy.library.launcher import free_ports
from harness.processes import Cluster
from harness.traces import JAEGER, fetch, run_jaeger, serve, to_pairs
from tests.telemetry.traces import replies
from tests.telemetry.traces.seeded import MARKUP, SERVICES, encode_spans, generate_traces, list_questions, make_span

UI = JAEGER.with_name("jaeger-ui") / "bin" / "jaeger-query"
pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not (JAEGER.exists() and UI.exists()), reason="Jaeger is not installed: make clients"),
]


@pytest.fixture(scope="module")
def nodes(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("jaeger")) as cluster:
        cluster.nodes[0].sql("SET GLOBAL ingest.number_of_shards = 3")
        yield cluster.nodes
        cluster.discard()


def ask_jaeger(directory, body, paths):
    with run_jaeger(directory) as jaeger:
        assert fetch(jaeger.otlp_port, "/v1/traces", body)[0] == 200
        groups = ExportTraceServiceRequest.FromString(body).resource_spans
        jaeger.wait_until_saved(sum(len(group.scope_spans[0].spans) for group in groups))
        return {path: replies.normalize(*fetch(jaeger.query_port, path)) for path in paths}


@pytest.mark.parametrize(("seed", "is_merged"), [(1, False), (2, True)])
def test_every_route_answers_as_jaeger_does(nodes, tmp_path, seed, is_merged):
    body, traces = generate_traces(seed, 40)
    assert fetch(nodes[0].http_port, f"/v1/traces?schema=seed{seed}", body) == (200, b"")
    if is_merged:
        nodes[0].sql(f"OPTIMIZE TABLE seed{seed}.spans")
    for path, expected in ask_jaeger(tmp_path, body, list_questions(traces, SERVICES)).items():
        assert replies.normalize(*fetch(nodes[1].http_port, f"/schemas/seed{seed}{path}")) == expected, path


def test_the_answers_that_are_recorded_for_the_gate_are_those_of_jaeger(tmp_path):
    body, traces = generate_traces(replies.RECORDED_SEED, replies.RECORDED_TRACES)
    answers = ask_jaeger(tmp_path, body, list_questions(traces, replies.RECORDED_SERVICES))
    digests = {path: replies.digest(answer) for path, answer in answers.items()}
    if not replies.RECORDED.exists():
        replies.RECORDED.write_text(json.dumps(digests, indent=0) + "\n")
    assert json.loads(replies.RECORDED.read_text()) == digests


def test_the_ui_of_jaeger_searches_and_opens_traces(nodes, tmp_path):
    chromium = shutil.which("chromium") or pytest.skip("needs apt-get install -y chromium")
    start_us = (int(time.time()) - 300) * 10**6
    event = {"name": "exception", "time_unix_nano": (start_us + 60_000) * 1000}
    event["attributes"] = to_pairs({"exception.type": "CardDeclined", "exception.message": MARKUP})
    roots = [
        make_span(trace, 1, start_us + (trace - 1) * 10**7, 90_000 // trace, name="checkout") for trace in (1, 2, 3)
    ]
    failed = make_span(1, 2, start_us + 9000, 70_000, parent=1, name="charge", status={"code": 2}, events=[event])
    body = encode_spans("web", roots) + encode_spans("pay", [failed, make_span(2, 2, start_us + 10**7, parent=1)])
    assert fetch(nodes[0].http_port, "/v1/traces", body) == (200, b"")
    ports = free_ports(3)
    listeners = zip(("query.http-server", "query.grpc-server", "admin.http"), ports, strict=True)
    command = [str(UI), *(f"--{name}.host-port=127.0.0.1:{port}" for name, port in listeners)]

    def forward(route):
        """Do what a reverse proxy does: the files come from Jaeger, whose store is empty, and the API from cratepy."""
        url = urlsplit(route.request.url)
        if url.hostname != "127.0.0.1":
            route.abort()
        elif url.path.startswith("/api/"):
            status, reply = fetch(nodes[2].http_port, f"{url.path}?{url.query}")
            route.fulfill(status=status, body=reply, content_type="application/json")
        else:
            route.continue_()

    with serve(command, tmp_path, port=ports[0]), sync_playwright() as playwright:
        page = playwright.chromium.launch(executable_path=chromium).new_page(viewport={"width": 1400, "height": 800})
        page.set_default_timeout(45_000)
        page.route("**/*", forward)
        page.goto(f"http://127.0.0.1:{ports[0]}/search?service=pay")
        page.get_by_text("2 Traces").wait_for()
        page.screenshot(path=tmp_path / "search.png")
        page.get_by_placeholder("error=true").fill("exception.type=CardDeclined")
        page.get_by_role("button", name="Find Traces").click()
        page.get_by_role("heading", name="1 Trace").wait_for()
        page.get_by_text("web: checkout").click()
        page.locator(".span-name", has_text="charge").click()
        page.locator(".AccordianLogs--header").click()
        page.get_by_text(MARKUP).first.wait_for()
        expect(page.locator("img[src=x]")).to_have_count(0)
        page.screenshot(path=tmp_path / "trace.png")
