"""Supplies the seed addresses for discovery from a list, a file, DNS or EC2.

The providers are queried repeatedly while a node looks for a master, because files and DNS records change. A failing
provider is logged once per reason and does not affect the others. A remote provider (DNS, EC2) is then retried with
back-off, and its last result stays in use; an unreadable file yields no addresses.

Names and formats are CrateDB's: ``discovery.seed_hosts``, and ``discovery.seed_providers`` with ``file`` (reads
``unicast_hosts.txt``), ``srv`` (SRV records by priority and weight) and ``ec2`` (lists instances).
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Final

import trio

from cratepy import limits
from cratepy.cluster.discovery.addresses import SeedError, is_address, parse_address
from cratepy.cluster.options import SeedOptions
from cratepy.cluster.transport.network import Address

logger = logging.getLogger(__name__)

#: The first and the longest delay before a failed external provider is retried.
SEED_RETRY_FIRST_S: Final = 1.0
SEED_RETRY_MAX_S: Final = 15.0
#: How long a response from EC2, which rate-limits requests, is cached.
SEED_EC2_FRESH_S: Final = 10.0

HOSTS_FILE: Final = "unicast_hosts.txt"
#: The maximum number of bytes read from the hosts file.
_HOSTS_FILE_BYTES_MAX: Final = 1024 * 1024


class _Provider:
    """One source of seed addresses, with its cached result and its retry schedule."""

    def __init__(
        self, ask: Callable[[], Awaitable[Sequence[Address]]], *, is_remote: bool, fresh_s: float = 0.0
    ) -> None:
        self._ask = ask
        self._is_remote = is_remote
        self._fresh_s = fresh_s
        self._answer: Sequence[Address] = ()
        self._ask_at = -math.inf
        self._pause_s = SEED_RETRY_FIRST_S
        #: The error from the last query, if any.
        self.problem: str | None = None

    async def addresses(self) -> Sequence[Address]:
        """Return the provider's valid addresses, querying it if a query is due and using the last result if not.

        Errors are stored in :attr:`problem` and never raised. After an error, a remote provider returns its last result
        and a local one returns no addresses.
        """
        if trio.current_time() < self._ask_at:
            return self._answer
        try:
            with trio.fail_after(limits.SEED_PROVIDER_TIMEOUT_S):
                answer = await self._ask()
        except trio.TooSlowError:
            self._fail(f"no answer within {limits.SEED_PROVIDER_TIMEOUT_S:g} s")
        except SeedError as error:
            self._fail(str(error))
        except Exception as error:
            # These libraries parse untrusted input, and none documents everything that it raises.
            self._fail(f"an answer that cannot be read ({type(error).__name__}: {error})")
        else:
            self._answer = [address for address in answer if is_address(*address)]
            wrong = [address for address in answer if not is_address(*address)]
            self.problem = _describe_invalid_addresses([str(address) for address in wrong])
            if self._fresh_s:
                self._ask_at = trio.current_time() + self._fresh_s
            self._pause_s = SEED_RETRY_FIRST_S
        return self._answer

    def _fail(self, problem: str) -> None:
        """Record a failed query. A remote provider backs off and keeps its last result; a local one discards it."""
        self.problem = problem
        if self._is_remote:
            self._ask_at = trio.current_time() + self._pause_s
            self._pause_s = min(self._pause_s * 2, SEED_RETRY_MAX_S)
        else:
            self._answer = ()


class Seeds:
    """Combines the static seed hosts and all seed providers of a node."""

    def __init__(self, options: SeedOptions) -> None:
        self._options = options
        self._logged_problems: dict[str, str] = {}
        known = {
            "file": _Provider(self._from_file, is_remote=False),
            "srv": _Provider(self._from_srv, is_remote=True),
            "ec2": _Provider(self._from_ec2, is_remote=True, fresh_s=SEED_EC2_FRESH_S),
        }
        self._providers = {name: known[name] for name in options.providers}
        #: A thread that hangs is abandoned at its timeout; the limiter keeps a second one from starting meanwhile.
        self._threads = {name: trio.CapacityLimiter(1) for name in known}
        self._static = self._parse_addresses("discovery.seed_hosts", options.hosts)

    async def addresses(self) -> list[Address]:
        """Query the providers and return all current seed addresses without duplicates, at most
        ``DISCOVERY_PEERS_MAX``.
        """
        found: dict[str, Sequence[Address]] = {}

        async def ask(name: str, provider: _Provider) -> None:
            found[name] = await provider.addresses()
            self._warn_once(f"discovery.seed_providers: {name}", provider.problem)

        async with trio.open_nursery() as nursery:
            for name, provider in self._providers.items():
                nursery.start_soon(ask, name, provider)
        every = [*self._static]
        for name in self._providers:  # in the configured order, not the order of replies
            every.extend(found[name])
        return list(dict.fromkeys(every))[: limits.DISCOVERY_PEERS_MAX]

    def _warn_once(self, name: str, problem: str | None) -> None:
        """Log a problem with the named seed source, unless it is the one last logged. None clears it."""
        if problem is None:
            self._logged_problems.pop(name, None)
        elif self._logged_problems.get(name) != problem:
            self._logged_problems[name] = problem
            logger.warning("%s: %s", name, problem)

    def _parse_addresses(self, name: str, texts: Sequence[str]) -> list[Address]:
        """Parse the addresses from the named source, and log and skip the malformed ones."""
        addresses = []
        wrong = []
        for text in texts:
            try:
                addresses.append(parse_address(text))
            except ValueError:
                wrong.append(text)
        self._warn_once(name, _describe_invalid_addresses(wrong))
        return addresses

    async def _from_file(self) -> Sequence[Address]:
        """Read the seed addresses from the hosts file. Raise SeedError if it cannot be read."""
        path = (self._options.config_path or Path("config")) / HOSTS_FILE

        def read() -> str:
            with path.open(encoding="utf-8") as file:
                return file.read(_HOSTS_FILE_BYTES_MAX)

        try:
            text = await trio.to_thread.run_sync(read, abandon_on_cancel=True, limiter=self._threads["file"])
        except (OSError, UnicodeDecodeError) as error:
            raise SeedError(f"cannot read {path}: {error}") from error
        lines = (line.partition("#")[0].strip() for line in text.splitlines())
        return self._parse_addresses(str(path), [line for line in lines if line])

    async def _from_srv(self) -> Sequence[Address]:
        """Look up the seed addresses in DNS SRV records."""
        from cratepy.cluster.discovery.srv import resolve_srv  # dnspython is needed only for this provider

        return await resolve_srv(self._options.srv_query, self._options.srv_resolver)

    async def _from_ec2(self) -> Sequence[Address]:
        from cratepy.cluster.discovery.ec2 import list_instance_addresses

        return await trio.to_thread.run_sync(
            list_instance_addresses, self._options.ec2, abandon_on_cancel=True, limiter=self._threads["ec2"]
        )


def _describe_invalid_addresses(texts: Sequence[str]) -> str | None:
    """Return a one-line message that lists the invalid addresses, or None if there are none."""
    if not texts:
        return None
    more = f" and {len(texts) - 3} more" if len(texts) > 3 else ""
    return f"invalid node addresses: {', '.join(repr(text[:100]) for text in texts[:3])}{more}"
