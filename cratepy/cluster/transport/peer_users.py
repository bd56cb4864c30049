"""Finds out whether the other end of a TCP connection belongs to the system user who runs this process.

Linux names the owner of a socket (sock_diag(7)). Elsewhere, the user's own processes are searched for the socket. A
socket that has already been closed has no owner, and neither has one on another machine.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
import sys
from typing import Final

import psutil
import trio

from cratepy import limits
from cratepy.runtime import portability

_NETLINK_SOCK_DIAG: Final = 4
_SOCK_DIAG_BY_FAMILY: Final = 20
_NLM_F_REQUEST: Final = 1
_ALL_BITS: Final = 0xFFFF_FFFF
#: ``nlmsghdr``, followed by ``inet_diag_req_v2`` with its ports and addresses as bytes in network order.
_REQUEST: Final = struct.Struct("=IHHII BBxxI 4s16s16s III")
#: Of ``nlmsghdr`` and ``inet_diag_msg``: the type of the message, the two ports, the owner and the inode.
_REPLY: Final = struct.Struct("=4xH10x 4x 4s44x 12xII")

Endpoint = tuple[str, int]


async def is_own_user(connection: socket.socket) -> bool:
    """Return True if the peer is a process of this user on this machine. On Linux, root counts too."""
    try:
        peer, local = connection.getpeername()[:2], connection.getsockname()[:2]
    except OSError:
        return False
    if (owner := _ask_kernel(connection.family, peer, local)) is not None:
        return owner in (os.geteuid(), 0)
    return await trio.to_thread.run_sync(_search_processes, peer, local, abandon_on_cancel=True)


def _ask_kernel(family: int, peer: Endpoint, local: Endpoint) -> int | None:
    """Return the id of the user whose open socket connects ``peer`` to ``local``, or None if that is unknown."""
    if sys.platform == "linux" and portability.IS_LINUX:
        ports = struct.pack(">HH", peer[1], local[1])
        with contextlib.suppress(OSError, struct.error):
            addresses = (socket.inet_pton(family, host) for host, _ in (peer, local))
            head = (_REQUEST.size, _SOCK_DIAG_BY_FAMILY, _NLM_F_REQUEST, 0, 0, family, socket.IPPROTO_TCP, _ALL_BITS)
            with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG) as kernel:
                kernel.send(_REQUEST.pack(*head, ports, *addresses, 0, _ALL_BITS, _ALL_BITS))
                kind, found, owner, inode = _REPLY.unpack_from(kernel.recv(4 * limits.KIB, socket.MSG_DONTWAIT))
            # A closed socket has no inode and seems to be root's. The kernel may also find a listener on that port.
            if kind == _SOCK_DIAG_BY_FAMILY and found == ports and inode:
                return int(owner)
    return None


def _search_processes(peer: Endpoint, local: Endpoint) -> bool:
    """Return True if a process of this user has the socket that connects ``peer`` to ``local``."""
    for pid in dict.fromkeys((os.getppid(), *reversed(psutil.pids()))):
        with contextlib.suppress(psutil.Error, OSError):
            process = psutil.Process(pid)
            if process.uids().effective == os.geteuid() and any(
                connection.raddr
                and (_unmap(connection.laddr), _unmap(connection.raddr)) == (_unmap(peer), _unmap(local))
                for connection in process.net_connections("tcp")
            ):
                return True
    return False


def _unmap(endpoint: Endpoint) -> Endpoint:
    """Return an IPv4 address that an IPv6 socket uses, as Java's do, in its usual form."""
    return endpoint[0].removeprefix("::ffff:"), endpoint[1]
