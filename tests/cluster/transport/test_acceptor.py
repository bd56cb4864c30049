"""Tests that no accept error stops a listener, and that a persistent error neither spins nor floods the log."""

from __future__ import annotations

import errno
import logging
import os
import socket

import pytest
import trio
import trio.testing

from cratepy.cluster.transport.acceptor import Acceptor
from tests.named_limits import limits

#: The errors that accept(2) lists, and an undocumented one.
ERRORS = (
    *(
        errno.EPERM,
        errno.EPROTO,
        errno.ENOPROTOOPT,
        errno.EHOSTDOWN,
        errno.ENONET,
        errno.EHOSTUNREACH,
        errno.EOPNOTSUPP,
    ),
    *(errno.ENETDOWN, errno.ENETUNREACH, errno.ECONNABORTED, errno.ECONNRESET, errno.ETIMEDOUT, errno.ENOSR),
    *(errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.ESOCKTNOSUPPORT, errno.EPROTONOSUPPORT, 4711),
)


class Refusing(socket.socket):
    """A listener whose next calls of accept fail with the given errors."""

    def __init__(self, errors: list[int]) -> None:
        super().__init__()
        self.errors = errors
        self.attempts = 0
        self.setblocking(False)
        self.bind(("127.0.0.1", 0))
        self.listen(8)

    def accept(self) -> tuple[socket.socket, object]:
        self.attempts += 1
        if self.errors:
            number = self.errors.pop()
            raise OSError(number, os.strerror(number))
        return super().accept()


def _accept(listener: Refusing) -> float:
    """Connect a client, accept it despite the errors, and return the simulated seconds that took."""
    with socket.create_connection(listener.getsockname()) as client:

        async def main() -> float:
            started = trio.current_time()
            with await Acceptor(listener).accept() as accepted:
                assert accepted.getpeername() == client.getsockname()
                assert not accepted.getblocking()
            return trio.current_time() - started

        return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.parametrize("number", ERRORS)
def test_after_any_error_the_next_client_is_served(number: int, caplog: pytest.LogCaptureFixture) -> None:
    with Refusing([number]) as listener:
        _accept(listener)
        assert listener.attempts == 2
    (record,) = caplog.records
    assert record.levelno == logging.WARNING
    assert os.strerror(number) in record.getMessage()


def test_a_persistent_error_is_retried_with_back_off_and_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    """Forty attempts last about a quarter of ``ACCEPT_ERROR_TOLD_S``."""
    with Refusing([errno.EMFILE] * 40) as listener:
        waited_s = _accept(listener)
    assert len(caplog.records) == 1
    assert 25 * limits.ACCEPT_RETRY_MAX_S < waited_s < 40 * limits.ACCEPT_RETRY_MAX_S
