"""Cancels the statement of a PostgreSQL session, or ends the session, on whichever process of the machine it runs.

The processes share their port, so a cancel request or a call of ``pg_cancel_backend`` can arrive at any of them.
A function that finds no session there asks the other machines too, because ``pg_locks`` shows their pids.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, Protocol

import msgspec

from cratepy.cluster.service import ClusterService
from cratepy.cluster.siblings import ask_other_nodes, ask_siblings
from cratepy.model.catalog.names import SUPERUSER
from cratepy.protocols.node.capabilities import Capability

_SIGNAL_ACTION: Final = "session/signal"


class SessionSignal(msgspec.Struct, frozen=True, kw_only=True):
    """A request to cancel or end the session with a pid.

    It is authorized by the session's ``secret``, as in a cancel request, or by the ``user`` who sends it.
    """

    pid: int
    secret: int | None = None
    user: str | None = None
    terminates: bool = False


class SignalOutcome(msgspec.Struct, frozen=True):
    """Whether a session has the pid of a signal, and whether the sender was allowed to signal it."""

    is_found: bool = False
    is_allowed: bool = False


class _Session(Protocol):
    """What a signal needs of a session."""

    backend_pid: int
    backend_secret: int
    terminate: Callable[[], None]

    @property
    def login_user(self) -> str: ...

    def cancel(self) -> bool: ...


class SessionSignals:
    """Delivers signals to the sessions of this node and, after :meth:`connect`, of the others."""

    def __init__(self, sessions: Iterable[_Session]) -> None:
        self._sessions = sessions
        self._cluster: ClusterService | None = None

    def connect(self, cluster: ClusterService) -> None:
        """Exchange signals with the other nodes from now on."""
        self._cluster = cluster
        cluster.transport.register(_SIGNAL_ACTION, SessionSignal, lambda _, signal: self._deliver(signal))

    async def send(self, signal: SessionSignal) -> SignalOutcome:
        """Deliver a signal to the session that has its pid, if there is one."""
        outcome = self._deliver(signal)
        if outcome.is_allowed or self._cluster is None:
            return outcome
        others = await ask_siblings(self._cluster, _SIGNAL_ACTION, signal, SignalOutcome)
        if signal.user is not None and not any(candidate.is_found for candidate in (outcome, *others)):
            nodes = [
                node for node in self._cluster.state.nodes.values() if node.protocol_level >= Capability.TRANSACTIONS
            ]
            others = await ask_other_nodes(self._cluster, nodes, _SIGNAL_ACTION, signal, SignalOutcome)
        return max((outcome, *others), key=lambda candidate: (candidate.is_allowed, candidate.is_found))

    def _deliver(self, signal: SessionSignal) -> SignalOutcome:
        """Deliver a signal to a session of this node."""
        session = next((candidate for candidate in self._sessions if candidate.backend_pid == signal.pid > 0), None)
        if session is None:
            return SignalOutcome()
        if signal.secret != session.backend_secret and signal.user not in (SUPERUSER, session.login_user):
            return SignalOutcome(is_found=True)
        if signal.terminates:
            session.terminate()
        else:
            session.cancel()
        return SignalOutcome(is_found=True, is_allowed=True)
