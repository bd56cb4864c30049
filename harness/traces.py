"""Builds the attributes of OTLP, and runs a real Jaeger for the tests and the benchmark of traces."""

from __future__ import annotations

import contextlib
import http.client
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from cratepy.library.launcher import free_ports, polls

JAEGER: Final = Path(__file__).parents[1] / ".drivers" / "jaeger"
#: The flags of all addresses on which Jaeger listens.
_LISTENERS: Final = (
    "query.http-server",
    "collector.otlp.http",
    "admin.http",
    "query.grpc-server",
    "collector.otlp.grpc",
    "collector.http-server",
    "collector.grpc-server",
)


class Jaeger(NamedTuple):
    pid: int
    query_port: int
    otlp_port: int
    admin_port: int

    def wait_until_saved(self, spans: int) -> None:
        """Wait until so many spans are in the store. Jaeger acknowledges a span as soon as it has queued it."""
        for _ in polls(300, interval_s=0.2):
            lines = fetch(self.admin_port, "/metrics")[1].decode().splitlines()
            saved = (line for line in lines if line.startswith("jaeger_collector_spans_saved") and '"ok"' in line)
            if sum(float(line.split()[-1]) for line in saved) >= spans:
                return
        raise RuntimeError("Jaeger has not stored all spans")


@contextlib.contextmanager
def run_jaeger(directory: Path, *, storage: str = "memory") -> Iterator[Jaeger]:
    """Run Jaeger on loopback, without traces of its own. The storage "badger" keeps its files in ``badger``."""
    ports = free_ports(len(_LISTENERS))
    flags = [f"--{name}.host-port=127.0.0.1:{port}" for name, port in zip(_LISTENERS, ports, strict=True)]
    flags.append("--collector.queue-size=100000")
    if storage == "memory":
        flags.append("--collector.num-workers=1")  # Some of its answers depend on the order in which spans arrive.
    if storage == "badger":
        flags += ["--badger.ephemeral=false", "--badger.directory-key=badger", "--badger.directory-value=badger"]
    with serve([str(JAEGER), *flags], directory, port=ports[0], storage=storage) as pid:
        yield Jaeger(pid, *ports[:3])


@contextlib.contextmanager
def serve(command: list[str], directory: Path, *, port: int, storage: str = "memory") -> Iterator[int]:
    """Run one of Jaeger's programs, and yield its process id once it answers queries."""
    environment = {"SPAN_STORAGE_TYPE": storage, "OTEL_TRACES_SAMPLER": "always_off", "JAEGER_DISABLED": "true"}
    log_path = directory / "jaeger.log"
    with (
        log_path.open("wb") as log,
        subprocess.Popen(command, cwd=directory, env=environment, stdout=log, stderr=log) as process,
    ):
        try:
            for _ in polls(60, interval_s=0.1):
                assert process.poll() is None, log_path.read_text()
                with contextlib.suppress(OSError):
                    fetch(port, "/api/services")
                    break
            yield process.pid
        finally:
            process.terminate()


def fetch(port: int, path: str, protobuf: bytes | None = None) -> tuple[int, bytes]:
    """Get a path from a server on loopback, or post a message to it. Return the status and the body."""
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=300)) as connection:
        connection.request("POST" if protobuf else "GET", path, protobuf, {"Content-Type": "application/x-protobuf"})
        reply = connection.getresponse()
        return reply.status, reply.read()


def to_any_value(value: Any) -> dict[str, Any]:
    """Return the fields of the AnyValue for a value of Python."""
    match value:
        case None:
            return {}
        case list():
            return {"array_value": {"values": [to_any_value(one) for one in value]}}
        case dict():
            return {"kvlist_value": {"values": to_pairs(value)}}
    kinds = {str: "string", bool: "bool", int: "int", float: "double", bytes: "bytes"}
    return {f"{kinds[type(value)]}_value": value}


def to_pairs(attributes: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the fields of the KeyValue for each attribute."""
    return [{"key": key, "value": to_any_value(value)} for key, value in attributes.items()]
