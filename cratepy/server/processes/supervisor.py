"""Starts the processes of a machine, restarts one that dies or hangs, and stops them together.

Process 0 starts alone, so that a wrong setting is reported once. It locks the data directory, chooses the ports and
reports them; then the others start. The supervisor holds no data and handles no traffic. If it is killed, the kernel
kills its processes, which is an ordinary crash of the machine.

A process that has never run waits until process 0 has found that all nodes know machines. A master of an earlier
version would take it for a machine of its own, and put all copies of a shard on one disk.

A stop has two steps, because a statement on one process may need the shards of another::

    supervisor ── SIGTERM ──► every process finishes its statements ── IDLE ──► supervisor
    supervisor ── permission to exit ──► the further processes, and when they are gone, process 0 (the only voter)
"""

from __future__ import annotations

import contextlib
import ctypes
import enum
import faulthandler
import logging
import math
import multiprocessing
import os
import signal
import socket
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import field
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Final

from cratepy import limits
from cratepy.runtime.clock import Clock
from cratepy.server.processes import layout
from cratepy.server.processes.heartbeat import HangDetector, Heartbeat, read_scheduling
from cratepy.server.processes.systemd import ServiceManager
from cratepy.support.records import dataclass

log = logging.getLogger("cratepy.supervisor")

#: The first and the longest delay before a supervisor restarts a process, and the running time that resets the delay.
PROCESS_RESTART_FIRST_S: Final = 0.1
PROCESS_RESTART_MAX_S: Final = 30.0
PROCESS_STABLE_S: Final = 30.0
#: How long the processes of a machine may take to stop before their supervisor kills them.
PROCESSES_STOP_S: Final = 50.0
#: How long a hung process has to print its stacks before it is killed.
PROCESS_STACK_DUMP_S: Final = 2.0
#: How much of that time its event loop has to print its own stack, before those of all threads follow.
PROCESS_OWN_STACK_S: Final = 0.25
_STOP_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)
#: Makes the thread that receives it print its own stack.
_OWN_STACK_SIGNAL: Final = signal.SIGUSR1
#: Makes a process print the stacks of its threads and end. SIGABRT would also write a core file of its whole memory.
_DUMP_SIGNAL: Final = signal.SIGUSR2
#: The prctl(2) option that names the signal which a process gets when its parent dies.
_PR_SET_PDEATHSIG: Final = 1


@dataclass(frozen=True, slots=True, kw_only=True)
class FirstProcess:
    """The identity and addresses of process 0, which it reports once it listens."""

    node_id: str
    http_port: int
    #: 0 if the PostgreSQL protocol is disabled.
    psql_port: int
    transport_host: str
    transport_port: int
    publish_host: str


class Report(enum.Enum):
    """A message from a process to the supervisor."""

    #: The process has joined the cluster.
    READY = enum.auto()
    #: Process 0 has found that no node would take a new process for a machine of its own.
    MAY_GROW = enum.auto()
    #: The process has finished its statements, and waits for permission to exit.
    IDLE = enum.auto()
    #: ALTER CLUSTER DECOMMISSION has asked the machine to stop.
    DECOMMISSIONED = enum.auto()
    #: A surplus process has closed its files, and the cluster needs none of them.
    EMPTIED = enum.auto()


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignment:
    """The place of a process on its machine, and its connection to the supervisor."""

    number: int
    #: The number of processes that the machine is to have.
    count: int
    #: The number of processes that it has now, including surplus ones.
    total: int
    #: None when process 0 starts for the first time.
    first: FirstProcess | None
    connection: Connection
    heartbeat: Heartbeat = field(default_factory=Heartbeat)
    #: The number of processes that have never run, and wait for the report ``MAY_GROW`` of process 0.
    held_back: int = 0

    @property
    def is_surplus(self) -> bool:
        """True if the process runs only to hand over its shards."""
        return self.number >= self.count

    @property
    def sharing(self) -> int:
        """The number by which the process divides the machine's memory and processors.

        The processes that stay keep their share afterwards, so surplus ones do not reduce it.
        """
        return self.total if self.is_surplus else self.count


def get_restart_delay(previous_s: float, ran_s: float) -> float:
    """Return how long to wait before a restart. The delay doubles, up to a limit, while the process keeps dying."""
    if ran_s >= PROCESS_STABLE_S:
        return PROCESS_RESTART_FIRST_S
    return min(max(2 * previous_s, PROCESS_RESTART_FIRST_S), PROCESS_RESTART_MAX_S)


@dataclass(slots=True)
class _Running:
    """One incarnation of a process, from its start to its exit."""

    process: BaseProcess
    connection: Connection
    heartbeat: Heartbeat
    started_s: float
    detector: HangDetector = field(default_factory=HangDetector)
    #: The times at which the process has to print all its stacks and is killed, once it was found to hang.
    dump_s: float = math.inf
    kill_s: float | None = None
    is_idle: bool = False
    may_exit: bool = False
    is_emptied: bool = False


@dataclass(slots=True)
class _Slot:
    """A numbered process across its restarts."""

    number: int
    running: _Running | None = None
    due_s: float = 0.0
    delay_s: float = 0.0
    was_ready: bool = False


class Supervisor:
    """Keeps ``count`` processes running, and the ``surplus`` ones until they have handed over their shards.

    ``run_process`` is called in each new process and returns its exit status.
    """

    def __init__(
        self,
        data: Path,
        *,
        count: int,
        surplus: Sequence[int],
        run_process: Callable[[Assignment], int],
        clock: Clock,
        service_manager: ServiceManager,
    ) -> None:
        self._service_manager = service_manager
        self._data, self._count, self._run_process, self._clock = data, count, run_process, clock
        self._slots = [_Slot(number) for number in (*range(count), *surplus)]
        #: The numbers of the processes that have never run, until process 0 allows them to start.
        self._held_back = set(range(1, count)) - set(layout.find_further_processes(data))
        self._first: FirstProcess | None = None
        self._is_stopping = False
        #: The time at which the processes that have not stopped are killed.
        self._kill_s = math.inf
        #: The time of the next look at the heartbeats.
        self._check_s = clock.monotonic()
        self._status = 0

    def run(self) -> int:
        """Supervise the processes until a signal, a decommission or a failed start, and return the exit status."""
        with _receive_signals() as signals:
            while not self._is_stopping or self._list_running():
                for slot in self._list_waiting():
                    if slot.due_s <= self._clock.monotonic():
                        self._start(slot)
                if signals in self._wait_for_event(signals):
                    self._on_signal(signal.Signals(signals.recv(1)[0]))
                for slot in list(self._slots):
                    self._watch(slot)
                self._permit_exits()
                self._check_heartbeats()
                self._service_manager.report_alive()
                if self._clock.monotonic() >= self._kill_s:
                    self._kill_all()
        return self._status

    def _list_running(self) -> list[_Running]:
        return [slot.running for slot in self._slots if slot.running is not None]

    def _list_waiting(self) -> list[_Slot]:
        """Return the processes that are to be started once they are due."""
        candidates = self._slots[:1] if self._first is None else self._list_admitted()
        return [slot for slot in candidates if slot.running is None and not self._is_stopping]

    def _list_admitted(self) -> list[_Slot]:
        return [slot for slot in self._slots if slot.number not in self._held_back]

    def _wait_for_event(self, signals: socket.socket) -> Sequence[object]:
        """Wait for a signal, a report, the end of a process or the next deadline. Return what is readable."""
        sources: list[Connection | socket.socket | int] = [signals]
        sources += (
            child.process.sentinel if child.connection.closed else child.connection for child in self._list_running()
        )
        deadline_s = min([self._kill_s, self._check_s, *(slot.due_s for slot in self._list_waiting())])
        return wait(sources, min(max(0.0, deadline_s - self._clock.monotonic()), self._service_manager.interval_s))

    def _start(self, slot: _Slot) -> None:
        """Fork a process. If the system refuses, try again later."""
        context = multiprocessing.get_context("fork")
        ours, theirs = context.Pipe()
        given = Assignment(
            number=slot.number,
            count=self._count,
            total=len(self._slots),
            first=self._first,
            connection=theirs,
            held_back=len(self._held_back),
        )
        process = context.Process(target=self._enter_process, args=(given, os.getpid()))
        # A signal must not reach the new process while it still has the supervisor's handlers.
        signal.pthread_sigmask(signal.SIG_BLOCK, _STOP_SIGNALS)
        try:
            if slot.number:
                layout.create_process_directory(self._data, slot.number)
            process.start()
        except OSError as error:
            ours.close()
            self._schedule_restart(slot, f"could not be started ({error})", ran_s=0)
            return
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)
            theirs.close()
        slot.running = _Running(process, ours, given.heartbeat, self._clock.monotonic())
        log.info("process %d has pid %d", slot.number, process.pid)

    def _enter_process(self, assignment: Assignment, supervisor_pid: int) -> None:
        """Tie the life of a new process to the supervisor's, and run its node."""
        ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL))
        if os.getppid() != supervisor_pid:
            sys.exit(1)  # The supervisor died before the call above.
        faulthandler.register(_OWN_STACK_SIGNAL, all_threads=False)
        faulthandler.register(_DUMP_SIGNAL, chain=True)
        signal.set_wakeup_fd(-1)
        for number in _STOP_SIGNALS:
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _STOP_SIGNALS)
        sys.exit(self._run_process(assignment))

    def _watch(self, slot: _Slot) -> None:
        """Handle the reports of a process, and its end."""
        running = slot.running
        if running is None:
            return
        status = running.process.exitcode  # Read first, so that no report of an ended process is missed.
        try:
            while not running.connection.closed and running.connection.poll():
                self._on_report(slot, running, running.connection.recv())
        except EOFError, OSError:
            running.connection.close()
        if status is not None:
            running.connection.close()
            running.process.close()
            slot.running = None
            self._on_exit(slot, running, status)

    def _check_heartbeats(self) -> None:
        """Look at the heartbeats if that is due, and end the processes that hang."""
        now_s = self._clock.monotonic()
        if now_s < self._check_s:
            return
        if (late_s := now_s - self._check_s) > limits.HEARTBEAT_INTERVAL_S:
            self._kill_s += late_s  # The machine was paused, so the processes could not use that time to stop.
        self._check_s = now_s + limits.HEARTBEAT_INTERVAL_S
        for slot in self._slots:
            running = slot.running
            if running is None:
                continue
            assert running.process.pid is not None
            if running.kill_s is not None:
                if now_s >= running.dump_s:
                    running.dump_s = math.inf
                    with contextlib.suppress(ProcessLookupError):
                        os.kill(running.process.pid, _DUMP_SIGNAL)
                elif now_s >= running.kill_s:
                    running.process.kill()
            elif not running.detector.observe_heartbeat(running.heartbeat.count):
                running.detector.observe_silence(read_scheduling(running.process.pid))
                if running.detector.is_hung:
                    self._end_hung_process(slot.number, running)

    def _end_hung_process(self, number: int, running: _Running) -> None:
        """Make a process print its stacks and end. That closes its ports, so new clients reach the other processes."""
        pid, silent_s = running.process.pid, running.detector.silent_s
        assert pid is not None
        log.error("process %d has hung for %d s, so it is ended; the stacks of its threads follow", number, silent_s)
        now_s = self._clock.monotonic()
        running.dump_s, running.kill_s = now_s + PROCESS_OWN_STACK_S, now_s + PROCESS_STACK_DUMP_S
        with contextlib.suppress(ProcessLookupError):
            # Reading the frames of another thread can crash while it runs, so the event loop prints its own first.
            _signal_main_thread(pid, _OWN_STACK_SIGNAL)
            os.kill(pid, signal.SIGCONT)  # A stopped process handles no signal.

    def _on_report(self, slot: _Slot, running: _Running, report: Report | FirstProcess) -> None:
        match report:
            case FirstProcess():
                self._first = report
                layout.finish_removals(self._data)
            case Report.READY:
                slot.was_ready = True
                if all(child.was_ready for child in self._list_admitted() if child.number < self._count):
                    self._service_manager.report_ready()
            case Report.MAY_GROW:
                self._held_back.clear()
            case Report.IDLE:
                running.is_idle = True
            case Report.DECOMMISSIONED:
                self._stop_all()
            case Report.EMPTIED:
                running.is_emptied = True

    def _on_exit(self, slot: _Slot, running: _Running, status: int) -> None:
        """Decide what follows the end of a process. A negative ``status`` is the signal that ended it."""
        if running.is_emptied:
            self._remove(slot)
        elif self._is_stopping:
            self._status = max(self._status, int(status > 0))
        elif status > 0 and not slot.was_ready:
            # The process has logged the reason, such as a wrong setting, and another attempt would fail too.
            log.error("process %d could not start, so the server stops", slot.number)
            self._status = 1
            self._stop_all()
        else:
            ending = f"exited with status {status}" if status >= 0 else f"was ended by signal {-status}"
            self._schedule_restart(slot, ending, ran_s=self._clock.monotonic() - running.started_s)

    def _schedule_restart(self, slot: _Slot, ending: str, *, ran_s: float) -> None:
        slot.delay_s = get_restart_delay(slot.delay_s, ran_s)
        slot.due_s = self._clock.monotonic() + slot.delay_s
        log.error("process %d %s; it is started again in %g s", slot.number, ending, slot.delay_s)

    def _remove(self, slot: _Slot) -> None:
        """Forget a surplus process that has handed over its shards, and delete its directory."""
        self._slots.remove(slot)
        try:
            layout.remove_process_directory(self._data, slot.number)
        except OSError as error:
            log.error("the directory of process %d cannot be deleted: %s", slot.number, error)
        else:
            log.info("process %d has handed over its shards and is removed", slot.number)

    def _on_signal(self, number: signal.Signals) -> None:
        """Stop the processes gracefully on the first signal, and kill them on the second."""
        if self._is_stopping:
            self._kill_all()
        else:
            log.info("stopping all processes (%s)", number.name)
            self._stop_all()

    def _stop_all(self) -> None:
        if not self._is_stopping:
            self._is_stopping = True
            self._kill_s = self._clock.monotonic() + PROCESSES_STOP_S
            for running in self._list_running():
                running.process.terminate()

    def _kill_all(self) -> None:
        self._kill_s = math.inf
        for running in self._list_running():
            log.warning("killing pid %d, which has not stopped yet", running.process.pid)
            running.process.kill()

    def _permit_exits(self) -> None:
        """Let idle processes exit. If the whole machine stops, all must be idle, and process 0 exits last."""
        candidates = self._list_running()
        if self._is_stopping:
            if not all(running.is_idle for running in candidates):
                return
            candidates = [running for running in candidates if running is not self._slots[0].running] or candidates
        for running in candidates:
            if running.is_idle and not running.may_exit:
                running.may_exit = True
                with contextlib.suppress(OSError):  # The process has just died, which is handled when it is seen.
                    running.connection.send(None)


@contextlib.contextmanager
def _receive_signals() -> Iterator[socket.socket]:
    """Yield a socket from which the number of each SIGTERM and SIGINT can be read as one byte."""
    reader, writer = socket.socketpair()
    with reader, writer:
        writer.setblocking(False)
        signal.set_wakeup_fd(writer.fileno())
        for number in _STOP_SIGNALS:
            signal.signal(number, lambda *_: None)
        try:
            yield reader
        finally:
            signal.set_wakeup_fd(-1)


def _signal_main_thread(pid: int, number: int) -> None:
    """Send a signal to the thread that runs a process's event loop."""
    send = getattr(ctypes.CDLL(None), "tgkill", None)  # musl lacks it
    if send is None or send(pid, pid, number) != 0:
        os.kill(pid, number)
