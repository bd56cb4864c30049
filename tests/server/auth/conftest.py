"""Provides a token issuer on loopback."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

from tests.server.auth.logins import Issuer


@pytest.fixture
def issuer() -> Iterator[Issuer]:
    made = Issuer()
    thread = threading.Thread(target=made.server.serve_forever, args=(0.01,))
    thread.start()
    yield made
    made.server.shutdown()
    thread.join()
    made.server.server_close()
