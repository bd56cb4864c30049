"""Holds the calls that only Linux has, each with a portable form for other systems such as macOS.

The environment variable ``CRATEPY_PORTABLE=1`` selects the portable forms on Linux too, so that they can be tested.
Without epoll, :mod:`cratepy.server.net.portable_poll` watches the clients' sockets. ``--processes`` and user-defined
functions have no portable form, and check :data:`IS_LINUX` to refuse.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import select
import socket
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

IS_LINUX: Final = sys.platform == "linux" and os.environ.get("CRATEPY_PORTABLE") != "1"

_libc: Final = ctypes.CDLL(None, use_errno=True)
#: Not every C library has ``fallocate64``. Those without it use 64-bit offsets anyway.
_fallocate: Final[Any] = getattr(_libc, "fallocate64", None) or getattr(_libc, "fallocate", None)
#: A Python that was built for an old C library, such as conda-forge's, has no ``os.memfd_create``.
_memfd_create: Final[Any] = getattr(_libc, "memfd_create", None)
_MFD_CLOEXEC: Final = 1
#: The errors with which file systems, kernels and sandboxes report that they do not support fallocate(2).
_FALLOCATE_UNSUPPORTED: Final = frozenset({errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL, errno.ENODEV, errno.EPERM})
_FULL_SYNC_UNSUPPORTED: Final = frozenset({errno.EOPNOTSUPP, errno.ENOTSUP, errno.EINVAL, errno.ENOTTY})
#: macOS's ``fsync`` leaves the data in the drive's cache, and this command of fcntl(2) flushes that too.
_FULL_SYNC: Final[int | None] = getattr(fcntl, "F_FULLFSYNC", None)
#: The size of macOS's ``struct rusage_info_v0`` in 64-bit words, and the word that is ``ri_phys_footprint``.
_RUSAGE_WORDS: Final = 12
_FOOTPRINT_WORD: Final = 9
#: The parameter of glibc's mallopt(3) for the number of arenas.
_M_ARENA_MAX: Final = -8
#: The events of poll(2) after a peer has closed its side. macOS has no POLLRDHUP, and reports POLLHUP instead.
_HANGUP: Final = getattr(select, "POLLRDHUP", 0) | select.POLLHUP | select.POLLERR


def sync_file(descriptor: int) -> None:
    """Make a file with its attributes, or the entries of a directory, survive a power cut. Raises OSError."""
    if _FULL_SYNC is not None:
        try:
            fcntl.fcntl(descriptor, _FULL_SYNC)
        except OSError as error:
            if error.errno not in _FULL_SYNC_UNSUPPORTED:  # Network file systems lack it.
                raise
        else:
            return
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Make the contents and the size of a file survive a power cut. Raises OSError."""
    if sys.platform == "linux" and IS_LINUX:
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


def allocate(descriptor: int, size: int) -> bool:
    """Preallocate ``size`` bytes with fallocate(2). Return False, having done nothing, if it is not supported.

    ``os.posix_fallocate`` would hide the lack of support: glibc then touches every block instead, which fails with
    EBADF unless the file is open for reading.
    """
    if _fallocate is None or not IS_LINUX:
        return False
    while _fallocate(descriptor, 0, ctypes.c_int64(0), ctypes.c_int64(size)):
        number = ctypes.get_errno()
        if number in _FALLOCATE_UNSUPPORTED:
            return False
        if number != errno.EINTR:
            raise OSError(number, os.strerror(number))
    return True


@contextlib.contextmanager
def private_file(data: bytes) -> Iterator[Path]:
    """Yield the path of a file that holds ``data`` and that no other user can read. On Linux it is only in memory."""
    if IS_LINUX and _memfd_create is not None:
        if (descriptor := _memfd_create(b"cratepy", _MFD_CLOEXEC)) < 0:
            number = ctypes.get_errno()
            raise OSError(number, os.strerror(number))
        with open(descriptor, "wb", buffering=0) as memory:
            memory.write(data)
            yield Path(f"/proc/self/fd/{memory.fileno()}")
    else:
        with tempfile.NamedTemporaryFile(buffering=0, prefix="cratepy-") as file:
            file.write(data)
            yield Path(file.name)


def allowed_processors() -> int:
    """Return the number of processors on which this process may run."""
    return len(os.sched_getaffinity(0)) if sys.platform == "linux" and IS_LINUX else os.cpu_count() or 1


def limit_malloc_arenas(count: int) -> None:
    """Let glibc's allocator create at most ``count`` arenas, unless the environment sets a number.

    Each arena but the first keeps up to 64 MiB of freed memory at its end, which ``malloc_trim`` does not release. By
    default there are eight for each processor of the host, and in time the threads of text indexes leave that in all.
    Call this before threads are started.
    """
    is_chosen = "MALLOC_ARENA_MAX" in os.environ or "malloc.arena_max" in os.environ.get("GLIBC_TUNABLES", "")
    if IS_LINUX and not is_chosen and hasattr(_libc, "gnu_get_libc_version"):
        _libc.mallopt(_M_ARENA_MAX, count)


def private_memory_bytes() -> int:
    """Return the resident memory of this process without mapped files, which the kernel can drop, or 0 if unknown.

    A system that reports no such figure gives all resident memory.
    """
    if IS_LINUX:
        try:
            _, resident, shared, *_ = Path("/proc/self/statm").read_bytes().split()
        except OSError:
            return 0
        return (int(resident) - int(shared)) * os.sysconf("SC_PAGE_SIZE")
    usage = (ctypes.c_uint64 * _RUSAGE_WORDS)()
    if hasattr(_libc, "proc_pid_rusage") and _libc.proc_pid_rusage(os.getpid(), 0, usage) == 0:
        return int(usage[_FOOTPRINT_WORD])
    import psutil

    return int(psutil.Process().memory_info().rss)


def default_route_interfaces() -> list[str]:
    """Return the names of the network interfaces that have a default route, if the system tells."""
    if IS_LINUX:
        with contextlib.suppress(OSError, IndexError):
            routes = [line.split() for line in Path("/proc/net/route").read_text().splitlines()[1:]]
            return [route[0] for route in routes if route[1] == "00000000"]
    return []


def lower_thread_priority(niceness: int) -> None:
    """Lower the priority of the calling thread and of those that it starts (setpriority(2), clone(2)).

    Elsewhere than on Linux this does nothing, because the priority there belongs to the whole process.
    """
    if IS_LINUX:
        os.nice(niceness)


def limit_unacknowledged_time(connection: socket.socket, timeout_s: float) -> None:
    """Make a TCP connection fail when sent data stays unacknowledged for so long. Other systems keep their default."""
    if sys.platform == "linux" and IS_LINUX:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, round(timeout_s * 1000))


def has_hung_up(descriptor: int) -> bool:
    """Return True if a socket's peer has closed its side, even if what it sent before is still unread."""
    poll = select.poll()
    poll.register(descriptor, select.POLLIN | _HANGUP)
    return any(events & _HANGUP for _, events in poll.poll(0))
