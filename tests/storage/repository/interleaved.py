"""Simulates an object store with several concurrent users, who can be slow, fail or die between any two requests.

Each user is a thread that stops before every request. The world releases one at a time in a seeded order, so histories
are reproducible. A request may take effect at any time until the product's timeout, after which it is abandoned.
"""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any

from cratepy.errors import CrateError, RepositoryFailed
from cratepy.storage.repository.object_store import ObjectMissing, StoredObject
from tests.fake_clock import FakeClock
from tests.named_limits import limits

#: How long a request can be in flight.
PATIENCE_S = limits.REPOSITORY_RETRY_S + limits.REPOSITORY_REQUEST_S


class Killed(BaseException):
    """The user's process has died."""


@dataclass
class _User:
    thread: threading.Thread
    may_go: threading.Semaphore = field(default_factory=lambda: threading.Semaphore(0))
    has_stopped: threading.Semaphore = field(default_factory=lambda: threading.Semaphore(0))
    asked_at: float = 0.0
    fate: str = "done"
    is_over: bool = False


class World:
    """The shared objects, clock and scheduler of the simulation. ``check`` is called after every executed request."""

    def __init__(self, seed: int, *, check: Callable[[], None]) -> None:
        self.random = random.Random(seed)
        self.clock = FakeClock(seed=seed)
        self.objects: dict[str, tuple[bytes, float]] = {}
        self._check = check
        self._users: list[_User] = []
        self._here = threading.local()
        self.problems: list[BaseException] = []

    def add(self, work: Callable[[], None]) -> None:
        """Add a user that runs ``work``."""

        def run() -> None:
            self._here.user = user
            user.may_go.acquire()
            try:
                work()
            except Killed, CrateError, ObjectMissing:
                pass  # The test only checks the state that it leaves.
            except BaseException as error:
                self.problems.append(error)
            user.is_over = True
            user.has_stopped.release()

        user = _User(threading.Thread(target=run, daemon=True))
        self._users.append(user)
        user.thread.start()

    def request(self, act: Callable[[], Any]) -> Any:
        """Wait for the calling user's turn, then execute or fail its request."""
        user: _User = self._here.user
        user.asked_at = self.clock.monotonic()
        user.has_stopped.release()
        user.may_go.acquire()
        fate = user.fate
        if fate in ("lost", "killed"):
            raise Killed if fate == "killed" else RepositoryFailed("the request was lost")
        answer = act()
        self._check()
        if fate == "unanswered":
            raise RepositoryFailed("the answer was lost")
        if fate == "killed after":
            raise Killed
        return answer

    def run(self) -> None:
        """Schedule the users until all have finished."""
        while waiting := [user for user in self._users if not user.is_over]:
            user = self.random.choice(waiting)
            late = [one for one in waiting if self.clock.monotonic() - one.asked_at >= PATIENCE_S and one.asked_at]
            if late:
                user = late[0]
                user.fate = "lost"
            else:
                user.fate = self.random.choices(
                    ("done", "lost", "unanswered", "killed", "killed after"), (300, 1, 1, 1, 1)
                )[0]
            user.may_go.release()
            user.has_stopped.acquire()
            passing = self.random.choices((0.1, 1.0, 20.0, 80.0), (20, 4, 1, 1))[0]
            room = min((one.asked_at + PATIENCE_S for one in waiting if one.asked_at), default=float("inf"))
            self.clock.advance(max(0.0, min(passing, room - self.clock.monotonic())))


class TurnStore:
    """The object store through which the users of a :class:`World` access it."""

    def __init__(self, world: World) -> None:
        self._world = world

    def put(self, name: str, pieces: Iterable[bytes], size: int) -> None:
        data = b"".join(pieces)
        assert len(data) == size
        self._world.request(lambda: self._world.objects.__setitem__(name, (data, self._world.clock.monotonic())))

    def get(self, name: str, *, bytes_max: int) -> bytes:
        found = self._world.request(lambda: self._world.objects.get(name))
        if found is None:
            raise ObjectMissing(name)
        data: bytes = found[0]
        return data

    def pieces(self, name: str, size: int, *, start: int = 0) -> Iterator[bytes]:
        yield self.get(name, bytes_max=size)[start:]

    def read_range(self, name: str, start: int, size: int) -> bytes:
        return self.get(name, bytes_max=2**62)[start : start + size]

    def names(self, folder: str) -> Iterator[StoredObject]:
        found = self._world.request(
            lambda: [
                StoredObject(name, len(data), modified)
                for name, (data, modified) in self._world.objects.items()
                if name.startswith(f"{folder}/")
            ]
        )
        return iter(found)

    def delete(self, names: Sequence[str]) -> None:
        def remove() -> None:
            for name in names:
                self._world.objects.pop(name, None)

        self._world.request(remove)
