"""Stands in for the servers to which simulated nodes send alerts, so that no request leaves the process."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import Any
from unittest import mock

from cratepy.outbound import receivers


class Receivers:
    """One webhook and one Alertmanager."""

    def __init__(self, read_clock_ms: Callable[[], float]) -> None:
        self._read_clock_ms = read_clock_ms
        self.is_down = False
        #: The name of the alerts that the webhook refuses.
        self.refused = ""
        #: The alerts that the webhook has got, in order.
        self.hooked: list[dict[str, Any]] = []
        #: The last message that Alertmanager has accepted.
        self.managed: list[dict[str, Any]] = []
        #: When each alert ends in Alertmanager, and the alerts that had ended there before they were sent as firing.
        self._ends_ms: dict[str, float] = {}
        self.interrupted: list[str] = []

    def list_changes(self, name: str) -> list[str]:
        """Return the states that the webhook has got for an alert, without those that it has got again."""
        changes = ((a["status"], a["startsAt"]) for a in self.hooked if a["labels"]["alertname"] == name)
        return [status for status, _ in dict.fromkeys(changes)]

    def list_firing(self) -> list[str]:
        """Return the names of the alerts that fire in Alertmanager."""
        return sorted(name for name, end_ms in self._ends_ms.items() if end_ms > self._read_clock_ms())

    @contextmanager
    def listen(self) -> Iterator[Receivers]:
        with mock.patch.object(receivers, "send_post", self._receive):
            yield self

    def _receive(self, url: str, _headers: dict[str, str], body: bytes, **_options: Any) -> int:
        if self.is_down:
            raise ConnectionRefusedError("refused")
        message = json.loads(body)
        if not url.endswith("/api/v2/alerts"):
            if message["groupLabels"]["alertname"] == self.refused:
                return 400
            self.hooked += message["alerts"]
            return 200
        if not all(name.isidentifier() for alert in message for name in alert["labels"] | alert["annotations"]):
            return 400  # as an older Alertmanager does
        self.managed = message
        for alert in message:
            name, end_ms = alert["labels"]["alertname"], datetime.fromisoformat(alert["endsAt"]).timestamp() * 1000
            if self._ends_ms.get(name, end_ms) < self._read_clock_ms() < end_ms:
                self.interrupted.append(name)
            self._ends_ms[name] = end_ms
        return 200
