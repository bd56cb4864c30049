"""Finds out whether the other end of a TCP connection belongs to the system user who runs this process, or to root.

Linux finds the owner of a socket in a hash table (sock_diag(7)). Elsewhere, the user's own processes are searched for
the socket, and those of root cannot be inspected. A socket that has been closed or not yet accepted has no owner, and
neither has one on another machine. Whenever the owner is unknown, the answer is False.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import sys
from collections import deque
from typing import Final

import trio

from cratepy import limits
from cratepy.resources.scheduler import limit_threads
from cratepy.runtime import portability

#: The searches of processes that run at a time. They have their own threads, so that they cannot delay statements.
PROCESS_SEARCHES_MAX: Final = 2
#: The processes in which the latest searches have succeeded. They are searched first, because clients come back.
RECENT_PEERS_MAX: Final = 16

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_ALL_BITS: Final = 0xFFFF_FFFF
#: ``nlmsghdr``, followed by ``inet_diag_req_v2`` with its ports and addresses as bytes in network order.
_REQUEST: Final = struct.Struct("=IHHII BBxxI 4s16s16s III")
#: Of ``nlmsghdr`` and ``inet_diag_msg``: the type of the message, the state, the owner and the inode.
_REPLY: Final = struct.Struct("=4xH10x xB2x 48x 12xII")
#: Linux's TCP_SYN_SENT and TCP_LISTEN. A lookup also finds these sockets, which are not part of any connection.
_UNCONNECTED_STATES: Final = (2, 10)

_searches: Final = trio.lowlevel.RunVar[trio.CapacityLimiter | None]("process searches", None)
_recent_pids: Final = deque[int](maxlen=RECENT_PEERS_MAX)

type _Endpoint = tuple[str, int]


async def is_own_user(connection: socket.socket) -> bool:
    """Return True if the peer is a process of this user or of root on this machine."""
    if (answer := _ask_kernel(connection)) is not None:
        return answer
    if (limiter := _searches.get()) is None:
        _searches.set(limiter := limit_threads("process searches", PROCESS_SEARCHES_MAX))
    return await trio.to_thread.run_sync(_search_processes, connection, abandon_on_cancel=True, limiter=limiter)


def is_own_user_blocking(connection: socket.socket) -> bool:
    """Answer like :func:`is_own_user`, on a thread that may block."""
    answer = _ask_kernel(connection)
    return _search_processes(connection) if answer is None else answer


def _ask_kernel(connection: socket.socket) -> bool | None:
    """Return True if the kernel names this user or root as the peer's owner, or None if it names no owners at all."""
    if (ends := _read_ends(connection)) is None:
        return False
    peer, local = ends
    if (owner := _find_owner(peer, local)) is not None:
        return owner in (os.geteuid(), 0) and _is_connected(connection)
    # A kernel without sock_diag replies as if the socket did not exist, so ask it for one that does.
    return None if _find_owner(local, peer) is None and _is_connected(connection) else False


def _find_owner(source: _Endpoint, target: _Endpoint) -> int | None:
    """Return the id of the user whose open socket connects ``source`` to ``target``, or None if that is unknown."""
    if sys.platform == "linux" and portability.IS_LINUX:
        family = socket.AF_INET6 if ":" in source[0] else socket.AF_INET
        ports = struct.pack(">HH", source[1], target[1])
        with contextlib.suppress(OSError, struct.error):
            addresses = (socket.inet_pton(family, host) for host, _ in (source, target))
            head = (_REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0, family, socket.IPPROTO_TCP, _ALL_BITS)
            with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
                kernel.send(_REQUEST.pack(*head, ports, *addresses, 0, _ALL_BITS, _ALL_BITS))
                kind, state, owner, inode = _REPLY.unpack_from(kernel.recv(4 * limits.KIB, socket.MSG_DONTWAIT))
            # A closed socket has no inode, and seems to be root's.
            if kind == _SOCK_DIAG_BY_FAMILY and inode and state not in _UNCONNECTED_STATES:
                return int(owner)
    return None


def _search_processes(connection: socket.socket) -> bool:
    """Return True if a process of this user, or one of root that this user may inspect, has the peer's socket."""
    import psutil

    if (ends := _read_ends(connection)) is None:
        return False
    for pid in dict.fromkeys((*_recent_pids.copy(), os.getpid(), os.getppid(), *reversed(psutil.pids()))):
        with contextlib.suppress(psutil.Error, OSError):
            process = psutil.Process(pid)
            uids = process.uids()
            # The real id excludes a set-user-ID program, to which any user can pass a socket.
            if {uids.real, uids.effective} <= {os.geteuid(), 0} and any(
                found.raddr
                and found.status != psutil.CONN_SYN_SENT
                and (_unmap(found.laddr), _unmap(found.raddr)) == ends
                for found in process.net_connections("tcp")
            ):
                _recent_pids.appendleft(pid)
                return _is_connected(connection)
    return False


def _read_ends(connection: socket.socket) -> tuple[_Endpoint, _Endpoint] | None:
    """Return the peer's end and this one, or None if the connection has been reset."""
    try:
        return _unmap(connection.getpeername()), _unmap(connection.getsockname())
    except OSError:
        return None


def _is_connected(connection: socket.socket) -> bool:
    """Return False if the connection has been reset, after which its ports may have gone to another user's socket."""
    return _read_ends(connection) is not None


def _unmap(endpoint: _Endpoint) -> _Endpoint:
    """Return an IPv4 address that an IPv6 socket uses, as Java's do, in its usual form."""
    return endpoint[0].removeprefix("::ffff:"), endpoint[1]
