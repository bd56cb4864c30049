"""Determines the processors, memory and file descriptors that this process may use.

No other module asks the kernel for them. In a container the usual interfaces report the whole machine while the real
limits are in control groups, and a process that sizes its pools by the machine gets killed.

A group's limit applies to all groups below it, so the effective limit is the smallest one between the process's own
group and the mount point (kernel documentation: admin-guide/cgroup-v2, "Resource Distribution Models";
admin-guide/cgroup-v1/memory, "Hierarchy support").

  ======== ================================ =====================================
  version  memory                           processors
  ======== ================================ =====================================
  2        ``memory.max``, ``memory.high``  ``cpu.max``: quota and period, µs
  1        ``memory.limit_in_bytes``        ``cpu.cfs_quota_us``, ``…period_us``
  ======== ================================ =====================================
"""

from __future__ import annotations

import contextlib
import math
import os
import re
import resource
import socket
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path, PurePosixPath
from typing import Final

from cratepy.runtime import portability

#: File descriptors that are reserved for translogs, segments and node connections; at most a quarter of the limit.
DESCRIPTORS_KEPT: Final = 192
#: The limits on open files that are tried if the hard limit is refused, as macOS refuses an unlimited one.
DESCRIPTOR_LIMITS_TRIED: Final = (61_440, 24_576, 10_240)

_ROOT: Final = Path("/")
#: A line of /proc/self/cgroup (cgroups(7)); version 2 names no controllers.
_GROUP: Final = re.compile(r"\d+:(?P<controllers>[^:]*):(?P<path>/.*)")
#: A line of /proc/self/mountinfo (proc_pid_mountinfo(5)) for a tree of groups.
_MOUNT: Final = re.compile(r"\d+ \d+ \S+ (?P<root>\S+) (?P<point>\S+) .* - cgroup(?P<version>2?) \S+ (?P<options>\S+)")
#: The number of processes among which the machine is divided.
_sharing = 1


def divide_among(processes: int) -> None:
    """Make this process size itself as one of several that share the machine. Call it before anything is sized."""
    global _sharing
    _sharing = processes


def compute_threads() -> int:
    """Return the number of threads with which this process should compute.

    A process that shares the machine gets twice its share of the processors, because the others are often idle.
    """
    return min(processors(), math.ceil(2 * processors() / _sharing))


def processors(root: Path = _ROOT) -> int:
    """Return the number of usable processors, limited by CPU affinity and the cgroup quota, and at least 1."""
    allowed = portability.allowed_processors()
    return max(1, math.ceil(min(allowed, _smallest_limit(root, "cpu", _cpu_quota))))


def processor_seconds() -> tuple[float, float]:
    """Return the CPU seconds used so far by the calling thread and by the whole process."""
    return time.thread_time(), time.process_time()


def memory_bytes(root: Path = _ROOT, *, limit: int = 0) -> int:
    """Return the memory that this process can use before the kernel throttles or kills it, capped by a positive
    ``limit``. Processes that share the machine get equal parts of that.
    """
    installed = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return int(min(installed, limit or installed, _smallest_limit(root, "memory", _memory_limit))) // _sharing


def private_memory_bytes() -> int:
    """Return the resident memory of this process without mapped files, which the kernel can drop; 0 if
    it is unknown.
    """
    return portability.private_memory_bytes()


def find_external_address() -> str:
    """Return an IPv4 address at which other machines can probably reach this one.

    Prefer the interface of the default route, then any other interface, and fall back to the loopback address.
    """
    import psutil

    interfaces = psutil.net_if_addrs()
    for name in (*portability.default_route_interfaces(), *interfaces):
        for interface in interfaces.get(name, ()):
            if interface.family == socket.AF_INET and not interface.address.startswith("127."):
                return str(interface.address)
    return "127.0.0.1"


def identify_boot(root: Path = _ROOT) -> str:
    """Return a text that changes whenever the machine is started."""
    import psutil

    return "".join(_read_lines(root / "proc/sys/kernel/random/boot_id")) or str(psutil.boot_time())


def list_network_cards(root: Path = _ROOT) -> list[str]:
    """Return the permanent hardware addresses of the machine's network cards. A container usually has none.

    Source: the kernel's Documentation/ABI/testing/sysfs-class-net, where an ``addr_assign_type`` of 0 is permanent.
    """
    cards = (device.parent for device in (root / "sys/class/net").glob("*/device"))
    permanent = (card for card in cards if _read_lines(card / "addr_assign_type") == ["0"])
    return sorted(address for card in permanent for address in _read_lines(card / "address"))


def list_addresses() -> list[str]:
    """Return the machine's IP addresses."""
    import psutil

    found = (address for addresses in psutil.net_if_addrs().values() for address in addresses)
    return sorted(address.address for address in found if address.family == socket.AF_INET)


def raise_descriptor_limit() -> int:
    """Raise the soft limit on open files as far as the system allows, and return it.

    The usual soft limit of 1,024 protects programs that call ``select``, which nothing here does.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (hard, *DESCRIPTOR_LIMITS_TRIED):
        if soft != hard and (wanted == hard or wanted > soft):
            with contextlib.suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                break
    return descriptors_max()


def is_reserved_descriptor(descriptor: int) -> bool:
    """Return True if a newly opened descriptor is among the last few that the limit on open files allows.

    Those are reserved for translogs and segments. The kernel always assigns the lowest free number (open(2)), so a high
    one means that nearly all are in use.
    """
    limit = descriptors_max()
    return descriptor >= limit - min(DESCRIPTORS_KEPT, limit // 4)


def descriptors_max() -> int:
    """Return the number of files and sockets that the process may have open."""
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    return sys.maxsize if limit == resource.RLIM_INFINITY else limit


# --- control groups --------------------------------------------------------------------------------------------------


def _smallest_limit(root: Path, controller: str, limit_of: Callable[[Path], float]) -> float:
    """Return the smallest limit of the process's control groups and their ancestors, or infinity if there is none."""
    found = [
        limit_of(group)
        for mount, process_group in _find_cgroups(root, controller)
        for group in _walk_up(mount, process_group)
    ]
    return min(found, default=math.inf)


def _walk_up(mount: Path, process_group: Path) -> Iterator[Path]:
    """Yield the directory ``process_group`` and each of its parents up to and including ``mount``."""
    group = process_group
    while group != mount:
        yield group
        group = group.parent
    yield mount


def _find_cgroups(root: Path, controller: str) -> Iterator[tuple[Path, Path]]:
    """Yield (mount point, this process's cgroup directory) for cgroup v2 and for the v1 hierarchy of ``controller``."""
    group_paths: dict[str, str] = {}
    for line in _read_lines(root / "proc/self/cgroup"):
        if group := _GROUP.fullmatch(line):
            group_paths.update(dict.fromkeys(group["controllers"].split(","), group["path"]))
    for line in _read_lines(root / "proc/self/mountinfo"):
        mounted = _MOUNT.match(line)
        if mounted is None or (mounted["version"] == "" and controller not in mounted["options"].split(",")):
            continue
        path = group_paths.get("" if mounted["version"] else controller)
        if path is not None:
            mount = root / _unescape(mounted["point"]).lstrip("/")
            yield mount, _cgroup_directory(mount, PurePosixPath(path), PurePosixPath(_unescape(mounted["root"])))


def _cgroup_directory(mount: Path, path: PurePosixPath, mount_root: PurePosixPath) -> Path:
    """Return the directory of the cgroup ``path`` under ``mount``, or ``mount`` itself if there is no such directory.

    A container often has its own group mounted as the whole tree while /proc reports the host's path.
    """
    if not path.is_relative_to(mount_root) or ".." in path.parts:
        return mount
    process_group = mount / path.relative_to(mount_root)
    return process_group if process_group.is_dir() else mount


def _unescape(field: str) -> str:
    """Decode the octal escapes that mountinfo uses for spaces, tabs, newlines and backslashes."""
    return field.encode().decode("unicode_escape") if "\\" in field else field


def _read_lines(path: Path) -> list[str]:
    """Return the lines of a file, or an empty list if it cannot be read."""
    try:
        return path.read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError:
        return []  # No cgroups, or no access to them: the machine's own size is the limit.


def _read_limit(path: Path) -> float:
    """Read a limit from a cgroup file. Return infinity if the file is missing or sets no limit."""
    text = " ".join(_read_lines(path)).strip()
    return int(text) if text.isdecimal() and int(text) > 0 else math.inf


def _memory_limit(group: Path) -> float:
    """Return the lowest memory limit, in bytes, that is set in a cgroup's directory, or infinity if none is."""
    return min(_read_limit(group / name) for name in ("memory.max", "memory.high", "memory.limit_in_bytes"))


def _cpu_quota(group: Path) -> float:
    """Return a cgroup's CPU quota as a number of processors, or infinity if it has none (``max`` in v2, -1 in v1)."""
    quota, _, period = " ".join(_read_lines(group / "cpu.max")).partition(" ")
    if quota.isdecimal() and period.strip().isdecimal():
        return int(quota) / max(1, int(period))
    limit, period_us = _read_limit(group / "cpu.cfs_quota_us"), _read_limit(group / "cpu.cfs_period_us")
    return math.inf if math.isinf(period_us) else limit / period_us
