"""Notices when the node's certificate files change, so that a renewal needs no restart."""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio

from cratepy.errors import CrateError
from cratepy.model.settings.node_settings import NodeConfig
from cratepy.runtime.background import Task, TaskSupervisor

log = logging.getLogger("cratepy.node")


class TlsError(CrateError):
    """The certificate files cannot be used. At startup, this prevents the node from starting."""

    code, sqlstate, label = 4000, "22023", "SettingsException"


class CertificateFiles:
    """Watches the files for one of their uses. Create it before they are first read, so that it misses no change."""

    def __init__(self, config: NodeConfig, *, used_for: str) -> None:
        self._used_for = used_for
        self._interval_s = config.ssl_resource_poll_interval_s
        self._files = [
            file
            for file in (config.ssl_keystore, config.ssl_certificate, config.ssl_key, config.ssl_authority)
            if file is not None
        ]
        self._mtimes = self._read_mtimes()

    async def watch(self, tasks: TaskSupervisor, load: Callable[[], None]) -> None:
        """Call ``load`` on a thread after each change, and at each further poll for as long as it fails."""
        await tasks.run_every(
            Task.CERTIFICATE_RELOAD, self._interval_s, lambda: self._reload(load), subject=self._used_for
        )

    async def _reload(self, load: Callable[[], None]) -> None:
        seen = await trio.to_thread.run_sync(self._read_mtimes)
        if seen == self._mtimes:
            return
        try:
            await trio.to_thread.run_sync(load)
        except CrateError as error:
            raise TlsError(f"{error.message}; the previous certificate stays in use") from error
        self._mtimes = seen
        log.info("reloaded the certificate for %s", self._used_for)

    def _read_mtimes(self) -> list[int]:
        """Return the modification time of each certificate file, or 0 for a missing file."""
        return [file.stat().st_mtime_ns if file.exists() else 0 for file in self._files]
