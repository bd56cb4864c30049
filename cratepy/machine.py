"""What this process may use of the machine: processors, memory, file descriptors.

In: the kernel's files. Out: numbers. The only module that asks for them: a container sees the whole machine in the usual
places, while its own limits stand in control groups, and whoever sizes a pool by the machine is killed for it.

A group's limit holds for all groups below it, so the smallest from the process's own group up to the mount counts (kernel
documentation: admin-guide/cgroup-v2, "Resource Distribution Models"; admin-guide/cgroup-v1/memory, "Hierarchy support").

======== ================================ =====================================
version  memory                           processors
======== ================================ =====================================
2        ``memory.max``, ``memory.high``  ``cpu.max``: quota and period, µs
1        ``memory.limit_in_bytes``        ``cpu.cfs_quota_us``, ``…period_us``
======== ================================ =====================================
"""

from __future__ import annotations

import contextlib
import fcntl
import math
import os
import re
import resource
import socket
import struct
import time
from collections.abc import Callable, Iterator
from pathlib import Path, PurePosixPath
from typing import Final

from cratepy import limits

_ROOT: Final = Path("/")
#: netdevice(7): the address of an interface.
_SIOCGIFADDR: Final = 0x8915
#: A line of /proc/self/cgroup (cgroups(7)); version 2 names no controllers.
_GROUP: Final = re.compile(r"\d+:(?P<controllers>[^:]*):(?P<path>/.*)")
#: A line of /proc/self/mountinfo (proc_pid_mountinfo(5)) for a tree of groups.
_MOUNT: Final = re.compile(r"\d+ \d+ \S+ (?P<root>\S+) (?P<point>\S+) .* - cgroup(?P<version>2?) \S+ (?P<options>\S+)")


def processors(root: Path = _ROOT) -> int:
    """How many threads can compute at the same time: by affinity and by quota, at least one."""
    allowed = len(os.sched_getaffinity(0))
    return max(1, math.ceil(min(allowed, _smallest(root, "cpu", _cpu_quota))))


def processor_seconds() -> tuple[float, float]:
    """What the calling thread and the whole process have computed since they began."""
    return time.thread_time(), time.process_time()


def memory_bytes(root: Path = _ROOT, *, limit: int = 0) -> int:
    """The memory that this process can have before the kernel throttles or kills it; no more than a ``limit`` above 0."""
    installed = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return int(min(installed, limit or installed, _smallest(root, "memory", _memory_limit)))


def private_memory_bytes() -> int:
    """Return the resident memory of this process without mapped files, which the kernel can drop; 0 if it is unknown."""
    pages = " ".join(_lines(Path("/proc/self/statm"))).split()
    return (int(pages[1]) - int(pages[2])) * os.sysconf("SC_PAGE_SIZE") if pages else 0


def outer_address() -> str:
    """An IPv4 address at which other machines may reach this one: of the default route's interface, else of any; else loopback."""
    names = [name for _, name in socket.if_nameindex()]
    with contextlib.suppress(OSError, IndexError):
        routes = [line.split() for line in Path("/proc/net/route").read_text().splitlines()[1:]]
        names = [route[0] for route in routes if route[1] == "00000000"] + names
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as asked:
        for name in names:
            request = struct.pack("256s", name.encode()[:15])
            try:
                found = socket.inet_ntoa(fcntl.ioctl(asked, _SIOCGIFADDR, request)[20:24])
            except OSError:
                continue  # It has none.
            if not found.startswith("127."):
                return found
    return "127.0.0.1"


def raise_descriptor_limit() -> int:
    """Take as many file descriptors as the system lets this process have; returns their number.

    The usual soft limit, 1,024, is there for programs that call ``select``; nothing here does.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return hard


def is_among_last(descriptor: int) -> bool:
    """Whether a descriptor that was just opened is one of those that logs and segments need.

    The lowest free number is always given (open(2)), so a high one says that nearly all are in use.
    """
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return limit != resource.RLIM_INFINITY and descriptor >= limit - min(limits.DESCRIPTORS_KEPT, limit // 4)


# --- control groups --------------------------------------------------------------------------------------------------


def _smallest(root: Path, controller: str, limit_of: Callable[[Path], float]) -> float:
    """The smallest limit of all groups this process is in; infinity if there is none."""
    found = [limit_of(group) for mount, own in _groups(root, controller) for group in _upwards(mount, own)]
    return min(found, default=math.inf)


def _upwards(mount: Path, own: Path) -> Iterator[Path]:
    group = own
    while group != mount:
        yield group
        group = group.parent
    yield mount


def _groups(root: Path, controller: str) -> Iterator[tuple[Path, Path]]:
    """Mount points and this process's directories below them, of version 2 and of the controller in version 1."""
    own: dict[str, str] = {}
    for line in _lines(root / "proc/self/cgroup"):
        if group := _GROUP.fullmatch(line):
            own.update(dict.fromkeys(group["controllers"].split(","), group["path"]))
    for line in _lines(root / "proc/self/mountinfo"):
        mounted = _MOUNT.match(line)
        if mounted is None or (mounted["version"] == "" and controller not in mounted["options"].split(",")):
            continue
        path = own.get("" if mounted["version"] else controller)
        if path is not None:
            mount = root / _unescaped(mounted["point"]).lstrip("/")
            yield mount, _below(mount, PurePosixPath(path), PurePosixPath(_unescaped(mounted["root"])))


def _below(mount: Path, path: PurePosixPath, mount_root: PurePosixPath) -> Path:
    """A container often sees its own group as the whole tree, and the path as it is outside: then the mount is the group."""
    if not path.is_relative_to(mount_root) or ".." in path.parts:
        return mount
    own = mount / path.relative_to(mount_root)
    return own if own.is_dir() else mount


def _unescaped(field: str) -> str:
    r"""Blanks, tabs, newlines and backslashes are octal there: ``\040``."""
    return field.encode().decode("unicode_escape") if "\\" in field else field


def _lines(path: Path) -> list[str]:
    try:
        return path.read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError:
        return []  # no such system, or nothing to see for us: then the machine is the limit


def _number(path: Path) -> float:
    """A file with one limit; infinity if there is none."""
    text = " ".join(_lines(path)).strip()
    return int(text) if text.isdecimal() and int(text) > 0 else math.inf


def _memory_limit(group: Path) -> float:
    return min(_number(group / name) for name in ("memory.max", "memory.high", "memory.limit_in_bytes"))


def _cpu_quota(group: Path) -> float:
    """Processors' worth of time; infinity without a limit: ``max`` in version 2, -1 in version 1."""
    quota, _, period = " ".join(_lines(group / "cpu.max")).partition(" ")
    if quota.isdecimal() and period.strip().isdecimal():
        return int(quota) / max(1, int(period))
    limit, period_us = _number(group / "cpu.cfs_quota_us"), _number(group / "cpu.cfs_period_us")
    return math.inf if math.isinf(period_us) else limit / period_us
