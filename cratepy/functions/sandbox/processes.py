"""Starts, calls and stops the processes of user-defined functions (:mod:`cratepy.functions.sandbox.worker`).

Calls block, so they must never run on the event loop.
"""

from __future__ import annotations

import contextlib
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from cratepy import limits
from cratepy.errors import ScriptFailed, ScriptStopped, UnsupportedFeature
from cratepy.runtime import portability

#: The time for a function's process to import its libraries. It has a low priority, so a busy machine delays it a lot.
FUNCTION_START_S: Final = 120.0
#: The largest result of a user-defined function for one batch.
FUNCTION_RESULT_BYTES_MAX: Final = 64 * limits.MIB
#: How often a UDF call checks whether its statement was cancelled.
FUNCTION_POLL_S: Final = 0.02

_WORKER: Final = Path(__file__).with_name("worker.py")
#: A minimal environment, because the node's may hold secrets. It selects one thread and an allocator that reserves
#: nothing.
_ENVIRONMENT: Final = {"PATH": os.defpath, "OMP_NUM_THREADS": "1", "ARROW_DEFAULT_MEMORY_POOL": "system", "TZ": "UTC"}

#: A callback that raises if the statement was cancelled.
Check = Callable[[], None]


class _Process:
    """A worker process that runs one user-defined function, and the socket connected to it."""

    def __init__(self, definition: bytes) -> None:
        self.definition = definition
        self.used_until = time.monotonic() + limits.FUNCTION_PROCESS_LIFE_S
        self._socket, theirs = socket.socketpair()
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, "-P", _WORKER],
                stdin=theirs.fileno(),
                stdout=theirs.fileno(),
                stderr=subprocess.DEVNULL,
                env=_ENVIRONMENT,
            )
        self._socket.settimeout(FUNCTION_POLL_S)

    @property
    def is_usable(self) -> bool:
        """Return True if the process is still running and has not exceeded its lifetime."""
        return time.monotonic() < self.used_until and self._process.poll() is None

    def call(self, request: bytes, check: Check, *, is_start: bool = False) -> bytes:
        """Send one request and return the reply's payload.

        Raises ScriptFailed for an error in the function, and ScriptStopped if it exceeds a limit.
        """
        limit_s = FUNCTION_START_S if is_start else limits.FUNCTION_CALL_S
        deadline, head = time.monotonic() + limit_s, bytearray(4)

        def transfer(move: Callable[[memoryview], int], data: bytes | bytearray) -> None:
            rest = memoryview(data)
            while rest:
                check()
                if time.monotonic() > deadline:
                    purpose = "to start" if is_start else "for a batch of rows"
                    raise ScriptStopped(f"it took more than the limit of {limit_s:g} s {purpose}")
                with contextlib.suppress(TimeoutError):
                    if not (count := move(rest)):
                        raise ConnectionResetError
                    rest = rest[count:]

        transfer(self._socket.send, len(request).to_bytes(4) + request)
        transfer(self._socket.recv_into, head)
        if int.from_bytes(head) > FUNCTION_RESULT_BYTES_MAX:
            raise ScriptStopped(f"it gave more than the limit of {FUNCTION_RESULT_BYTES_MAX} bytes for a batch of rows")
        reply = bytearray(int.from_bytes(head))
        transfer(self._socket.recv_into, reply)
        if reply == b"-memory":
            raise ScriptStopped(f"it needs more than the limit of {limits.FUNCTION_MEMORY_BYTES} bytes of memory")
        if reply[:1] != b"+":
            raise ScriptFailed(reply[1:1000].decode(errors="replace"))
        return bytes(memoryview(reply)[1:])

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        self._socket.close()


class ProcessPool:
    """A pool of worker processes. Each serves one definition, so no function sees the arguments of another."""

    def __init__(self) -> None:
        self._idle: list[_Process] = []
        self._lock = threading.Lock()
        self._slots = threading.Semaphore(limits.FUNCTION_PROCESSES_MAX)

    def call(self, definition: bytes, request: bytes | None, check: Check) -> bytes:
        """Run a request in a process for this definition and return the reply. With no request, only compile the
        function.

        Waits while all processes are busy. Raises ScriptFailed.
        """
        if not portability.IS_LINUX:
            raise UnsupportedFeature("User-defined functions in Python and JavaScript need Linux for their sandbox")
        while not self._slots.acquire(timeout=FUNCTION_POLL_S):
            check()
        process, is_sound = self._take_idle(definition), False
        try:
            if process is None:
                process = _Process(definition)
                process.call(definition, check, is_start=True)
                process.call(b"load", check)
            try:
                reply = b"" if request is None else process.call(request, check)
            except ScriptFailed as error:
                is_sound = not isinstance(error, ScriptStopped)
                raise
            is_sound = True
            return reply
        except OSError as error:
            raise ScriptStopped(f"its process {'has crashed' if process else f'cannot be started: {error}'}") from error
        finally:
            self._slots.release()
            if process is not None:
                self._release(process) if is_sound else process.kill()

    def _take_idle(self, definition: bytes) -> _Process | None:
        """Remove and return an idle process for this definition, or None."""
        with self._lock:
            found = next(
                (process for process in reversed(self._idle) if process.definition == definition and process.is_usable),
                None,
            )
            self._idle = [process for process in self._idle if process is not found]
            return found

    def _release(self, process: _Process) -> None:
        """Return a process to the idle pool, and kill those that are expired or surplus."""
        with self._lock:
            known = [*self._idle, process]
            self._idle = kept = [known_process for known_process in known if known_process.is_usable][
                -limits.FUNCTION_PROCESSES_MAX :
            ]
        for known_process in set(known) - set(kept):
            known_process.kill()

    def close(self) -> None:
        """Kill the idle processes."""
        with self._lock:
            idle, self._idle = self._idle, []
        for process in idle:
            process.kill()
