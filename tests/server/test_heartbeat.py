"""Tests how a supervisor tells a hung process from a healthy one, and what systemd is told."""

from __future__ import annotations

import contextlib
import math
import os
import signal
import socket
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import psutil
import pytest

from cratepy.server.processes.heartbeat import HangDetector, Heartbeat, Scheduling, read_scheduling
from cratepy.server.processes.systemd import take_service_manager
from harness.processes import Cluster, polls
from tests.named_limits import limits

#: A supervisor of two stand-ins for nodes, on a clock that gains a second whenever all that run have beaten, and
#: an hour once the file "paused" exists. On SIGUSR1 a process blocks, and handles no further signal.
_SUPERVISOR = """
import logging, mmap, os, pathlib, signal, sys, time
from cratepy.server.processes.supervisor import FirstProcess, Report, Supervisor
from cratepy.server.processes.systemd import take_service_manager

beats = mmap.mmap(-1, 2)

class Clock:
    now_s = 0.0
    def monotonic(self):
        if beats[0] and (beats[1] or pathlib.Path(sys.argv[1], "blocked").exists()):
            beats[:] = bytes(2)
            self.now_s += 1
        return self.now_s + 3600 * pathlib.Path(sys.argv[1], "paused").exists()

def block(*_):
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    pathlib.Path(sys.argv[1], "blocked").touch()
    time.sleep(600)

def run(given):
    signal.signal(signal.SIGUSR1, block)
    given.heartbeat.beat()
    if given.first is None:
        given.connection.send(FirstProcess(
            node_id="", http_port=0, psql_port=0, transport_host="", transport_port=0, publish_host=""))
    given.connection.send(Report.MAY_GROW)
    given.connection.send(Report.READY)
    while True:
        given.heartbeat.beat()
        beats[given.number] = 1
        time.sleep(0.01)

logging.basicConfig(level=logging.INFO)
clock, manager = Clock(), take_service_manager(os.environ, pid=os.getpid())
Supervisor(pathlib.Path(sys.argv[1]), count=2, surplus=(), run_process=run, clock=clock, service_manager=manager).run()
"""


def scheduling(*queued_s: float, is_stopped: bool = False, is_waiting_for_disk: bool = False) -> Scheduling:
    by_thread = {str(thread): seconds for thread, seconds in enumerate(queued_s)}
    return Scheduling(is_stopped=is_stopped, is_waiting_for_disk=is_waiting_for_disk, queued_s=by_thread)


@pytest.mark.parametrize(
    ("count", "observe", "expected_s"),
    [
        pytest.param(1, lambda s: scheduling(7), limits.PROCESS_HUNG_S, id="stuck"),
        pytest.param(1, lambda s: scheduling(), limits.PROCESS_HUNG_S, id="no statistics"),
        pytest.param(1, lambda s: scheduling(0, is_stopped=True), limits.PROCESS_HUNG_S, id="stopped"),
        pytest.param(0, lambda s: scheduling(0, is_stopped=True), limits.PROCESS_HUNG_S, id="stopped while starting"),
        pytest.param(1, lambda s: scheduling(s / 2), 2 * limits.PROCESS_HUNG_S - 1, id="spinning on half a processor"),
        pytest.param(1, lambda s: scheduling(s), limits.PROCESS_SILENT_MAX_S, id="without a processor"),
        pytest.param(
            1, lambda s: scheduling(0, s), limits.PROCESS_SILENT_MAX_S, id="behind a thread without a processor"
        ),
        pytest.param(
            1, lambda s: scheduling(0, is_waiting_for_disk=True), limits.PROCESS_SILENT_MAX_S, id="swapped out"
        ),
        pytest.param(0, lambda s: scheduling(0), limits.PROCESS_SILENT_MAX_S, id="starting or exiting"),
    ],
)
def test_only_time_in_which_the_event_loop_could_run_counts(
    count: int, observe: Callable[[float], Scheduling], expected_s: float
) -> None:
    detector = HangDetector()
    detector.observe_heartbeat(count)
    while not detector.is_hung:
        detector.observe_silence(observe(detector.silent_s))
    assert detector.silent_s == expected_s


def test_every_heartbeat_ends_a_silence() -> None:
    heartbeat, detector = Heartbeat(), HangDetector()
    for _ in range(600):
        heartbeat.beat()
        assert heartbeat.count
        assert detector.observe_heartbeat(heartbeat.count)
        for _ in range(int(limits.PROCESS_HUNG_S / limits.HEARTBEAT_INTERVAL_S) - 1):
            assert not detector.observe_heartbeat(heartbeat.count)
            detector.observe_silence(scheduling(0))
        assert not detector.is_hung


def test_the_kernel_reports_a_stopped_process() -> None:
    with subprocess.Popen(["sleep", "600"]) as process:
        try:
            assert not read_scheduling(process.pid).is_stopped
            process.send_signal(signal.SIGSTOP)
            os.waitpid(process.pid, os.WUNTRACED)
            assert read_scheduling(process.pid).is_stopped
        finally:
            process.kill()
    assert read_scheduling(process.pid) == scheduling()


@contextlib.contextmanager
def notification_socket(address: str = "") -> Iterator[tuple[socket.socket, str]]:
    """Yield a socket that stands in for systemd's, and its address. The default is an abstract one."""
    address = address or f"@cratepy-test-{uuid.uuid4()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind("\0" + address[1:] if address.startswith("@") else address)
        receiver.settimeout(120)
        yield receiver, address


def receive_until(receiver: socket.socket, message: bytes, times: int = 1) -> None:
    for _ in range(times):
        assert any(receiver.recv(100) == message for _ in polls(120, interval_s=0))


def test_a_supervisor_outlasts_a_pause_and_kills_a_process_that_handles_no_signal(tmp_path: Path) -> None:
    log = tmp_path / "log"
    with notification_socket() as (receiver, address), log.open("w") as output:
        environment = {**os.environ, "NOTIFY_SOCKET": address, "WATCHDOG_USEC": "40000"}
        command = [sys.executable, "-c", _SUPERVISOR, str(tmp_path)]
        with subprocess.Popen(command, env=environment, stderr=output) as supervisor:
            try:
                receive_until(receiver, b"READY=1")
                first, second = children = sorted(psutil.Process(supervisor.pid).children(), key=lambda one: one.pid)
                for child in children:
                    child.suspend()
                (tmp_path / "paused").touch()
                receive_until(receiver, b"WATCHDOG=1", 50)
                for child in children:
                    child.resume()
                assert "has hung" not in log.read_text()

                second.send_signal(signal.SIGUSR1)
                assert any(log.read_text().count("process 1 has pid") == 2 for _ in polls(120))
                assert "process 1 was ended by signal 9" in log.read_text()
                assert "process 0 has hung" not in log.read_text()
                assert first.is_running()
            finally:
                supervisor.kill()


@pytest.mark.parametrize("name", ["", "notify"], ids=["abstract", "path"])
def test_systemd_is_notified_and_children_do_not_inherit_its_socket(
    name: str, tmp_path_factory: pytest.TempPathFactory
) -> None:
    with notification_socket(name and str(tmp_path_factory.mktemp("s") / name)) as (receiver, address):
        environment = {"NOTIFY_SOCKET": address, "WATCHDOG_USEC": "60000000", "WATCHDOG_PID": "7", "HOME": "/"}
        manager = take_service_manager(environment, pid=7)
        manager.report_alive()
        manager.report_ready()
        assert [receiver.recv(100), receiver.recv(100)] == [b"WATCHDOG=1", b"READY=1"]
    assert (environment, manager.interval_s) == ({"HOME": "/"}, 15)


@pytest.mark.parametrize(("timeout", "pid"), [("1000", "8"), ("", ""), ("0", ""), ("-1", ""), ("soon", "7")])
def test_no_keep_alive_is_sent_without_a_watchdog_for_this_process(timeout: str, pid: str) -> None:
    with notification_socket() as (receiver, address):
        manager = take_service_manager({"NOTIFY_SOCKET": address, "WATCHDOG_USEC": timeout, "WATCHDOG_PID": pid}, pid=7)
        manager.report_alive()
        manager.report_ready()
        assert (receiver.recv(100), manager.interval_s) == (b"READY=1", math.inf)


def test_a_full_or_closed_socket_neither_blocks_nor_floods_the_log(caplog: pytest.LogCaptureFixture) -> None:
    with notification_socket() as (_, address):
        manager = take_service_manager({"NOTIFY_SOCKET": address, "WATCHDOG_USEC": "1000"}, pid=7)
        for _ in range(2_000):
            manager.report_alive()
    manager.report_alive()
    assert len(caplog.records) == 1


@pytest.mark.processes
def test_a_single_node_reports_to_systemd(tmp_path: Path) -> None:
    with notification_socket() as (receiver, address), Cluster(tmp_path, size=1) as cluster:
        (node,) = cluster.nodes
        node.stop()
        node.prefix = ("env", f"NOTIFY_SOCKET={address}", "WATCHDOG_USEC=2000000")
        node.start()
        receive_until(receiver, b"READY=1")
        receive_until(receiver, b"WATCHDOG=1", 2)
        assert node.stop() == 0
