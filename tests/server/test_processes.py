"""Tests the decisions behind ``cratepy start --processes``.

tests/processes/cluster/test_supervisor.py runs real processes.
"""

from __future__ import annotations

import multiprocessing
import subprocess
import sys
from pathlib import Path

import pytest

from cratepy.model.cluster.state import ClusterState
from cratepy.model.settings.node_settings import ConfigError, NodeConfig, PortRange, load_config
from cratepy.server.processes import layout
from cratepy.server.processes.process_config import configure_process
from cratepy.server.processes.supervised import find_reason_to_stay
from cratepy.server.processes.supervisor import Assignment, FirstProcess, get_restart_delay
from tests.cluster.states import created, node, started, with_nodes
from tests.named_limits import limits

GIB = 1024 * limits.MIB


@pytest.mark.parametrize(("processors", "gib", "expected"), [(8, 64, 8), (8, 7, 3), (2, 1, 1), (256, 1024, 64)])
def test_auto_is_bounded_by_processors_and_memory(processors: int, gib: int, expected: int) -> None:
    assert layout.choose_process_count("auto", processors=processors, memory_bytes=gib * GIB) == expected


@pytest.mark.parametrize("wanted", ["0", "-1", "65", "two", "1.5", "", "5"])
def test_an_impossible_number_of_processes_is_refused(wanted: str) -> None:
    with pytest.raises(ConfigError, match="--processes"):
        layout.choose_process_count(wanted, processors=8, memory_bytes=GIB)


def test_the_restart_delay_doubles_up_to_a_limit_and_is_reset_by_a_long_run() -> None:
    delays = [0.0]
    for _ in range(12):
        delays.append(get_restart_delay(delays[-1], ran_s=1))
    assert delays[1:4] == [0.1, 0.2, 0.4]
    assert delays[-2:] == [limits.PROCESS_RESTART_MAX_S] * 2
    assert get_restart_delay(delays[-1], ran_s=limits.PROCESS_STABLE_S) == 0.1


def test_a_half_deleted_directory_is_not_a_process(tmp_path: Path) -> None:
    for number in (1, 2, 10):
        layout.create_process_directory(tmp_path, number)
    (tmp_path / "processes" / "3.removed").mkdir()
    assert layout.find_further_processes(tmp_path) == [1, 2, 10]
    layout.remove_process_directory(tmp_path, 2)
    assert sorted(path.name for path in (tmp_path / "processes").iterdir()) == ["1", "10"]


def configure(number: int, *settings: str) -> NodeConfig:
    first = FirstProcess(
        node_id="id", http_port=4201, psql_port=5433, transport_host="::", transport_port=4300, publish_host="fd00::1"
    )
    ours, theirs = multiprocessing.Pipe()
    with ours, theirs:
        assignment = Assignment(number=number, count=3, total=3, first=first, connection=theirs)
        return configure_process(load_config(settings), assignment)


def test_further_processes_leave_the_transport_port_to_the_first() -> None:
    assert configure(0).transport_port == PortRange(4300, 4300)
    assert configure(2).transport_port == PortRange(4302, 4400)
    assert configure(2, "transport.port=4300").transport_port == PortRange(0, 0)
    forwarded = configure(2, "transport.publish_port=9300", "discovery.seed_hosts=other")
    assert (forwarded.transport_port, forwarded.transport_publish_port) == (PortRange(4302, 4302), 9302)
    assert forwarded.discovery_seed_hosts == ("[fd00::1]:9300", "other")


def test_a_directory_stays_while_it_may_hold_the_last_copy_of_a_shard() -> None:
    state = with_nodes(started(created(with_nodes(ClusterState(), node("a")))), node("a"), node("b"))
    assert find_reason_to_stay(state, "b", ()) == "4 are left"
    state = with_nodes(state, node("a"), node("b"), node("c"))
    assert find_reason_to_stay(state, "c", [("uuid-t", "0")]) is None
    assert "unknown table" in str(find_reason_to_stay(state, "c", [("other", "0")]))
    without_primaries = with_nodes(state, node("c"))
    assert find_reason_to_stay(without_primaries, "c", [("uuid-t", "0")]) == "shard [doc.t][0] has no primary"
    assert find_reason_to_stay(without_primaries, "c", ()) is None


def test_the_supervisor_loads_no_library_that_starts_threads() -> None:
    script = "import sys, cratepy.server.cli, cratepy.server.processes.supervisor\nprint(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", script], text=True).split()
    assert {"numpy", "pyarrow", "trio"}.isdisjoint(loaded)
