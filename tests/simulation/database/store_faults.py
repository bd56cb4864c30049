"""Makes the repository of a history slow, refuse requests, omit names or damage bytes, and watches its requests."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final
from unittest import mock

from cratepy.errors import StoreUnavailable
from cratepy.storage.repository.directories import DirectoryStore
from tests.simulation.nodes.node import IS_ALIVE
from tests.simulation.nodes.world import World

#: ``lost_replies`` fails a request after it has had its effect.
STORE_FAULTS: Final = ("slow", "refusals", "lost_replies", "short_listings", "damaged", "truncated")
#: The folders that hold the files of cold partitions, and the records of who uses them.
COLD_FOLDERS: Final = ("cold", "holds", "released")
_SLOW_S: Final = 0.5
_REQUESTS: Final = ("put", "get", "pieces", "read_range", "names", "delete")

#: Gets the name of a method of the store, its first argument, and a call of it. Returns the reply.
Intercept = Callable[[str, Any, Callable[[], Any]], Any]


@contextmanager
def intercepting(intercept: Intercept) -> Iterator[None]:
    """Pass the requests of living nodes through a function during the block. Those of dead nodes have no effect."""

    def wrap(method: str) -> Callable[..., Any]:
        original = getattr(DirectoryStore, method)

        def request(store: DirectoryStore, subject: Any, *arguments: Any, **options: Any) -> Any:
            def call() -> Any:
                if not IS_ALIVE.get()():
                    raise StoreUnavailable("the node is dead")
                reply = original(store, subject, *arguments, **options)
                return list(reply) if isinstance(reply, Iterator) else reply

            reply = intercept(method, subject, call)
            return iter(reply) if isinstance(reply, list) else reply

        return request

    with mock.patch.multiple(DirectoryStore, **{method: wrap(method) for method in _REQUESTS}):
        yield


def refuse_cold_requests(_method: str, subject: Any, call: Callable[[], Any]) -> Any:
    """Refuse the requests for ``COLD_FOLDERS``, and answer all others."""
    if _is_cold(subject):
        raise StoreUnavailable("the store does not answer")
    return call()


def make_fault(world: World, kind: str, share: float) -> Intercept:
    """Return a fault that hits this share of the requests, or of the names in the listings of ``COLD_FOLDERS``."""
    chance = world.chance.stream("store")

    def spoil(data: bytes) -> bytes:
        if not data:
            return data
        at = chance.randrange(len(data))
        return data[:at] if kind == "truncated" else data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]

    def intercept(method: str, subject: Any, call: Callable[[], Any]) -> Any:
        is_cold = _is_cold(subject)
        if kind == "short_listings":
            return [one for one in call() if chance.random() >= share] if method == "names" and is_cold else call()
        if chance.random() >= share:
            return call()
        if kind == "slow":
            world.threads.sleep(_SLOW_S)
            return call()
        if kind in ("refusals", "lost_replies"):
            if kind == "lost_replies":
                call()
            raise StoreUnavailable("the store does not answer")
        if not is_cold or method in ("put", "names"):
            return call()
        return list(map(spoil, call())) if method == "pieces" else spoil(call())

    return intercept


def _is_cold(subject: Any) -> bool:
    return isinstance(subject, str) and subject.partition("/")[0] in COLD_FOLDERS
