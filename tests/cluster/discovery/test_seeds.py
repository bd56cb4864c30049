"""Tests the seed providers against a real file, a DNS server on loopback and a mock EC2 endpoint."""

from __future__ import annotations

import dataclasses
import os
import socket
import struct
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import pairwise
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

import dns.flags
import dns.message
import dns.rrset
import pytest
import trio
import trio.testing

from cratepy.cluster.discovery.seeds import Seeds
from cratepy.cluster.options import SeedOptions
from cratepy.cluster.transport.network import Address
from tests.named_limits import limits

QUERY = "_crate._srv.example.com."


@pytest.fixture(autouse=True)
def only_loopback(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the tests from contacting other machines, for credentials or through a proxy."""
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    for name in ("HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture(autouse=True)
def patient_providers(monkeypatch):
    """Give botocore the time to load its model of EC2 on a busy machine. The tests of timeouts set their own."""
    monkeypatch.setattr(limits, "SEED_PROVIDER_TIMEOUT_S", 60)


class DnsServer:
    """Serves SRV records over UDP and TCP on one loopback port.

    With ``is_long``, UDP replies are marked as truncated.
    """

    def __init__(
        self, records: list[str], *, is_long: bool = False, garble: Callable[[bytes], bytes] = lambda answer: answer
    ) -> None:
        self._records = records
        self._garble = garble
        self._is_long = is_long
        self.asked: list[str] = []
        self._tcp = socket.create_server(("127.0.0.1", 0))
        self.port = self._tcp.getsockname()[1]
        self._udp = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._udp.bind(("127.0.0.1", self.port))
        self._threads = [threading.Thread(target=self._serve_udp), threading.Thread(target=self._serve_tcp)]
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        self._tcp.shutdown(socket.SHUT_RDWR)
        self._tcp.close()
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as end:
            end.sendto(b"", ("127.0.0.1", self.port))
        for thread in self._threads:
            thread.join()
        self._udp.close()

    def _answer(self, data: bytes, how: str) -> bytes:
        query = dns.message.from_wire(data)
        self.asked.append(how)
        response = dns.message.make_response(query)
        if how == "udp" and self._is_long:
            response.flags |= dns.flags.TC
        elif query.question[0].name.to_text() == QUERY:
            response.answer.append(dns.rrset.from_text(QUERY, 60, "IN", "SRV", *self._records))
        else:
            response.set_rcode(dns.rcode.NXDOMAIN)
        return self._garble(response.to_wire())

    def _serve_udp(self) -> None:
        while data_and_peer := self._udp.recvfrom(4096):
            data, peer = data_and_peer
            if not data:
                return
            self._udp.sendto(self._answer(data, "udp"), peer)

    def _serve_tcp(self) -> None:
        while True:
            try:
                connection, _ = self._tcp.accept()
            except OSError:
                return
            with connection, connection.makefile("rwb") as stream:
                (length,) = struct.unpack(">H", stream.read(2))
                answer = self._answer(stream.read(length), "tcp")
                stream.write(struct.pack(">H", len(answer)) + answer)


@contextmanager
def _dns(records: list[str], **how: Any) -> Iterator[DnsServer]:
    server = DnsServer(records, **how)
    try:
        yield server
    finally:
        server.close()


def _addresses(options: SeedOptions) -> list[Address]:
    return trio.run(Seeds(options).addresses)


def test_the_host_list_is_parsed_once_and_bad_entries_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    seeds = Seeds(SeedOptions(hosts=("a:4301", "[::1]", "b", "c:x", "a:4301")))
    for _ in range(2):
        assert trio.run(seeds.addresses) == [("a", 4301), ("::1", 4300), ("b", 4300)]
    assert caplog.text.count("discovery.seed_hosts") == 1


def test_the_hosts_file_is_reread_each_time(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    seeds = Seeds(SeedOptions(providers=("file",), config_path=tmp_path))
    assert trio.run(seeds.addresses) == []
    assert "unicast_hosts.txt" in caplog.text
    (tmp_path / "unicast_hosts.txt").write_text("# nodes\n10.0.0.1\n\n[fe80::1]:4301 # the new one\n")
    assert trio.run(seeds.addresses) == [("10.0.0.1", 4300), ("fe80::1", 4301)]
    (tmp_path / "unicast_hosts.txt").write_bytes(b"\xff\xfe")
    assert trio.run(seeds.addresses) == []


def test_srv_records_are_ordered_by_priority_and_weight() -> None:
    records = ["20 1 4303 c.example.com.", "10 1 4302 b.example.com.", "10 9 4301 a.example.com."]
    with _dns(records) as server:
        found = _addresses(SeedOptions(providers=("srv",), srv_query=QUERY, srv_resolver=f"127.0.0.1:{server.port}"))
    assert found == [("a.example.com", 4301), ("b.example.com", 4302), ("c.example.com", 4303)]
    assert server.asked == ["udp"]


def test_a_truncated_udp_reply_is_retried_over_tcp() -> None:
    with _dns(["1 1 4301 a.example.com."], is_long=True) as server:
        found = _addresses(SeedOptions(providers=("srv",), srv_query=QUERY, srv_resolver=f"127.0.0.1:{server.port}"))
    assert found == [("a.example.com", 4301)]
    assert server.asked == ["udp", "tcp"]


@pytest.mark.parametrize(
    ("query", "resolver", "words"),
    [
        ("_x._srv.example.com", "", "does not exist"),
        ("", "", "[discovery.srv.query] is not set"),
        (QUERY, "not-an-ip", "must be an IP address"),
    ],
)
def test_dns_failures_are_logged_and_do_not_affect_other_seeds(
    query: str, resolver: str, words: str, caplog: pytest.LogCaptureFixture
) -> None:
    with _dns([]) as server:
        options = SeedOptions(
            hosts=("here:4300",),
            providers=("srv",),
            srv_query=query,
            srv_resolver=resolver or f"127.0.0.1:{server.port}",
        )
        assert _addresses(options) == [("here", 4300)]
    assert words in caplog.text


_INSTANCE = """<item><instancesSet><item><instanceId>{id}</instanceId><privateIpAddress>10.0.0.{id}</privateIpAddress>
<dnsName>pub{id}.example.com</dnsName><groupSet><item><groupName>{group}</groupName><groupId>sg-{id}</groupId></item>
</groupSet></item></instancesSet></item>"""


@contextmanager
def _ec2(
    status: int = 200, answers: Sequence[bytes] | None = None
) -> Iterator[tuple[str, list[Mapping[str, list[str]]]]]:
    requests: list[Mapping[str, list[str]]] = []

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"])).decode()
            requests.append(parse_qs(body))
            found = _INSTANCE.format(id=1, group="db") + _INSTANCE.format(id=2, group="web")
            answer = f"<DescribeInstancesResponse><reservationSet>{found}</reservationSet></DescribeInstancesResponse>"
            self.send_response(status)
            self.end_headers()
            self.wfile.write(answer.encode() if answers is None else answers[min(len(requests), len(answers)) - 1])

        def log_message(self, *_: object) -> None:
            """Suppress request logging."""

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    thread = threading.Thread(target=server.serve_forever, args=(0.01,))
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_port}", requests
    finally:
        server.shutdown()
        server.server_close()
        thread.join()


def _ec2_options(endpoint: str, **more: str) -> SeedOptions:
    names = {name.replace("__", "."): value for name, value in more.items()}
    return SeedOptions(providers=("ec2",), ec2={"endpoint": endpoint, "access_key": "k", "secret_key": "s", **names})


def test_ec2_lists_running_instances_by_tag_zone_and_group() -> None:
    with _ec2() as (endpoint, requests):
        assert _addresses(_ec2_options(endpoint)) == [("10.0.0.1", 4300), ("10.0.0.2", 4300)]
        assert _addresses(_ec2_options(endpoint, groups="db", host_type="public_dns")) == [("pub1.example.com", 4300)]
        assert _addresses(_ec2_options(endpoint, groups="db,web", any_group="false")) == []
        _addresses(_ec2_options(endpoint, tag__role="node", availability_zones="a,b"))
    last = requests[-1]
    assert last["Filter.1.Name"] == ["instance-state-name"]
    assert [last["Filter.2.Name"], last["Filter.2.Value.1"], last["Filter.2.Value.2"]] == [
        ["availability-zone"], ["a"], ["b"],
    ]  # fmt: skip
    assert [last["Filter.3.Name"], last["Filter.3.Value.1"]] == [["tag:role"], ["node"]]


def test_ec2_errors_are_logged_and_yield_no_seeds(caplog: pytest.LogCaptureFixture) -> None:
    with _ec2(status=403) as (endpoint, _):
        assert _addresses(_ec2_options(endpoint)) == []
        assert _addresses(_ec2_options(endpoint, host_type="mac")) == []
    assert "discovery.seed_providers: ec2" in caplog.text
    assert "[discovery.ec2.host_type]" in caplog.text


def _described(inner: str) -> bytes:
    return f"<DescribeInstancesResponse>{inner}</DescribeInstancesResponse>".encode()


@pytest.mark.parametrize(
    "answer",
    [
        b"",
        b"<html><body>Log in first</body></html>",
        b"{}",
        b"\xff\xfe\x00<",
        b"<DescribeInstancesResponse><reservationSet>",
        _described(""),
        _described("<reservationSet/>"),
        _described("<reservationSet>text</reservationSet>"),
        _described("<reservationSet><item/></reservationSet>"),
        _described("<reservationSet><item><instancesSet><item/></instancesSet></item></reservationSet>"),
        _described(_INSTANCE.format(id="a b\t", group="db").join(("<reservationSet>", "</reservationSet>"))),
        _described(
            "<reservationSet><item><instancesSet><item><launchTime>soon</launchTime><amiLaunchIndex>x</amiLaunchIndex>"
            "<groupSet>web</groupSet></item></instancesSet></item></reservationSet>"
        ),
    ],
)
def test_a_malformed_ec2_response_does_not_affect_other_seeds(answer: bytes) -> None:
    with _ec2(answers=[answer]) as (endpoint, requests):
        options = _ec2_options(endpoint, groups="db")
        options = dataclasses.replace(options, hosts=("here:4300",))
        assert _addresses(options) == [("here", 4300)]
        assert len(requests) == 1


def test_endless_ec2_pagination_stops_at_the_limit() -> None:
    pages = [
        _described(
            f"<reservationSet>{_INSTANCE.format(id=1, group='db')}</reservationSet><nextToken>{number}</nextToken>"
        )
        for number in range(limits.SEED_EC2_PAGES_MAX + 5)
    ]
    with _ec2(answers=pages) as (endpoint, requests):
        assert _addresses(_ec2_options(endpoint)) == [("10.0.0.1", 4300)]
        assert len(requests) <= limits.SEED_EC2_PAGES_MAX + 1


def test_a_failing_provider_backs_off_and_its_last_result_stays_in_use(
    caplog: pytest.LogCaptureFixture,
) -> None:
    good = _described(f"<reservationSet>{_INSTANCE.format(id=1, group='db')}</reservationSet>")
    with _ec2(answers=[good, b"nonsense"]) as (endpoint, requests):
        seeds = Seeds(_ec2_options(endpoint))

        async def ask() -> list[int]:
            """Ask for the seeds a hundred times, a second apart, and return the request count after each."""
            counts = []
            for _ in range(100):
                assert await seeds.addresses() == [("10.0.0.1", 4300)]
                counts.append(len(requests))
                now = trio.current_time()
                clock.jump(1.0)
                assert trio.current_time() > now
            return counts

        clock = trio.testing.MockClock()
        counts = trio.run(ask, clock=clock)
    assert counts[:10] == [1] * 10, "an answer is good for a while"
    asked_at = [second for second in range(1, 100) if counts[second] > counts[second - 1]]
    pauses = [after - before for before, after in pairwise(asked_at)]
    assert pauses == [1, 2, 4, 8, *[15] * (len(pauses) - 4)]
    assert len([record for record in caplog.records if record.name.endswith("seeds")]) == 1


@pytest.mark.parametrize(
    "garble",
    [
        lambda answer: b"",
        lambda answer: answer[:20],
        lambda answer: answer[:2] + b"\xff" * 40,
        lambda answer: answer[:-9] + b"\xc0\x0c" * 4,
        lambda answer: answer + b"\x00" * 300,
        lambda answer: b"\x00\x00" + answer[2:],
    ],
)
def test_a_malformed_dns_response_does_not_affect_other_seeds(garble: Callable[[bytes], bytes]) -> None:
    with _dns(["1 1 4301 a.example.com."], garble=garble) as server, pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "SEED_PROVIDER_TIMEOUT_S", 0.3)
        options = SeedOptions(
            hosts=("here:4300",), providers=("srv",), srv_query=QUERY, srv_resolver=f"127.0.0.1:{server.port}"
        )
        assert _addresses(options)[0] == ("here", 4300)


def test_unresolvable_srv_targets_do_not_hide_valid_ones(caplog: pytest.LogCaptureFixture) -> None:
    with _dns([r"1 1 4301 a\000b.example.com.", r"2 1 4301 a\032b.example.com.", "3 1 4301 c.example.com."]) as server:
        options = SeedOptions(providers=("srv",), srv_query=QUERY, srv_resolver=f"127.0.0.1:{server.port}")
        assert ("c.example.com", 4301) in _addresses(options)


@pytest.mark.parametrize("kind", ["directory", "pipe", "binary", "long"])
def test_an_unusable_hosts_file_neither_fails_nor_blocks_discovery(
    kind: str, tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "unicast_hosts.txt"
    match kind:
        case "directory":
            path.mkdir()
        case "pipe":
            # Only a pipe never answers. On a busy machine, the other kinds could miss such a short timeout too.
            monkeypatch.setattr(limits, "SEED_PROVIDER_TIMEOUT_S", 0.1)
            os.mkfifo(path)
        case "binary":
            path.write_bytes(bytes(range(256)) * 100)
        case "long":
            path.write_text("no port:x\n" * 50_000 + "10.0.0.9\n")
    seeds = Seeds(SeedOptions(hosts=("here:4300",), providers=("file",), config_path=tmp_path))
    for _ in range(3):
        assert trio.run(seeds.addresses)[0] == ("here", 4300)
    assert len(caplog.records) == 1
    assert len(caplog.text) < 1_000
    if kind == "pipe":
        path.write_text("")  # releases the blocked thread


def test_srv_records_without_a_host_or_a_port_are_ignored(caplog: pytest.LogCaptureFixture) -> None:
    """RFC 2782: a target of "." says that there is no such service."""
    with _dns(["0 0 4300 .", "0 0 0 n1.example.com."]) as server:
        options = SeedOptions(providers=("srv",), srv_query=QUERY, srv_resolver=f"127.0.0.1:{server.port}")
        assert _addresses(options) == []
    assert "no record names a host and a port" in caplog.text
