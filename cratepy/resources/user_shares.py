"""Divides a pool that sessions can hold while they are idle, so that no user can take all of it.

A user's *share* is three quarters of what the other users leave. In a pool of 64, the first user can thus take 48, the
second 12 and the third 3. Equal parts would need the number of users, and waste most of the pool if only one is busy.

A :class:`UserPool` also keeps a *reserve* for small holders, which is divided in the same way. A user whose large
transaction has used up the share can therefore still run small ones.
"""

from __future__ import annotations

import threading
from typing import Final

#: The part of what other users leave that one user may hold.
USER_SHARE: Final = 0.75
#: A pool is divided by this for its reserve.
POOL_RESERVE_FRACTION: Final = 16


def fits_share(held: int, *, others: int, capacity: int) -> bool:
    """Return True if a user may hold so much of a pool, of which all other users together hold ``others``."""
    # The subtraction rounds the share up, so that the last unit of a pool can be taken.
    return held <= (left := capacity - others) - int(left * (1 - USER_SHARE))


class Shares:
    """Counts what each user holds of a capacity."""

    def __init__(self, capacity: int) -> None:
        self._capacity = capacity
        self._total = 0
        self._by_user: dict[str, int] = {}

    def has_room(self, user: str, amount: int = 1) -> bool:
        """Return True if the user's share has room for so much more."""
        held = self._by_user.get(user, 0)
        return fits_share(held + amount, others=self._total - held, capacity=self._capacity)

    def add(self, user: str, amount: int) -> None:
        """Count more for a user, or less if the amount is negative."""
        self._total += amount
        if held := self._by_user.pop(user, 0) + amount:
            assert held > 0
            self._by_user[user] = held


class UserPool:
    """A capacity with a reserve for the holders that have at most ``small_max``. Take from it with a `Portion`."""

    def __init__(self, capacity: int, *, small_max: int) -> None:
        self.small_max = small_max
        self.reserve = Shares(capacity // POOL_RESERVE_FRACTION)
        self.main = Shares(capacity - capacity // POOL_RESERVE_FRACTION)
        self.lock = threading.Lock()


class Portion:
    """What one holder, such as a transaction, has taken from a pool for its user. Thread-safe."""

    __slots__ = ("_from_reserve", "_pool", "amount", "user")

    def __init__(self, pool: UserPool, user: str) -> None:
        self._pool = pool
        self.user = user
        self.amount = self._from_reserve = 0

    def try_take(self, amount: int) -> bool:
        """Take more, or return False if that would exceed the user's share."""
        pool = self._pool
        with pool.lock:
            if not amount or pool.main.has_room(self.user, amount):
                pool.main.add(self.user, amount)
            elif self.amount + amount <= pool.small_max and pool.reserve.has_room(self.user, amount):
                pool.reserve.add(self.user, amount)
                self._from_reserve += amount
            else:
                return False
            self.amount += amount
            return True

    def give_back(self, amount: int) -> None:
        """Return some of what was taken, first to the reserve."""
        with self._pool.lock:
            to_reserve = min(amount, self._from_reserve)
            self._pool.reserve.add(self.user, -to_reserve)
            self._pool.main.add(self.user, to_reserve - amount)
            self._from_reserve -= to_reserve
            self.amount -= amount
