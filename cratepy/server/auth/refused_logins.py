"""Logs refused logins with a rate limit, so that attempts are visible but cannot fill the disk.

A limited number of lines is written per minute, and the remaining refusals are reported as a count.
"""

from __future__ import annotations

import logging
from typing import Final

from cratepy import limits
from cratepy.model.masking import mask_tokens
from cratepy.runtime.clock import Clock

log = logging.getLogger("cratepy.node")

#: The rejected logins that are logged per minute.
REFUSED_LOGINS_TOLD_MAX: Final = 30


class RefusedLogins:
    """The rate-limited log of a node's refused logins, shared by both client ports."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._since = float("-inf")
        self._count = 0

    def add(self, address: str, reason: str) -> None:
        """Log a refused login, unless the limit for the current minute has been reached.

        The number of those left out is logged with the first refusal after that minute.
        """
        now = self._clock.monotonic()
        if now - self._since >= 60:
            left_out = self._count - REFUSED_LOGINS_TOLD_MAX
            if left_out > 0:
                log.warning("%d more logins were refused", left_out)
            self._since, self._count = now, 0
        self._count += 1
        if self._count <= REFUSED_LOGINS_TOLD_MAX:
            shown = mask_tokens(reason[: limits.LOG_TEXT_CHARS_MAX])  # A client may send its token as the user name.
            log.warning("refused a login from %s: %s", address or "this machine", shown)
