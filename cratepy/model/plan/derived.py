"""Keeps what execution derives from a plan or an operator on that object, so that both live and die together.

A prepared read by key, for example, works out its routing once, and every later execution finds it on the plan. No
cache has to be sized or swept for that, because the plan cache bounds the plans. The values are in the object's
``__dict__``, which is not sent to other nodes, compared, or copied by ``replace``.

Any thread may call these functions. At worst, two threads compute the same value.

One object that holds all derived values would have to be passed to every scan, and a received fragment has no
statement.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import is_not
from typing import Any

import msgspec


def derive[Owner: msgspec.Struct, *Basis, Value](
    owner: Owner, compute: Callable[[Owner, *Basis], Value], *basis: *Basis
) -> Value:
    """Return ``compute(owner, *basis)``, which is called only the first time and whenever the basis has changed.

    ``compute`` names the value, so it has to be a class or a function of a module. ``basis`` is whatever else the value
    depends on, such as the table's current definition, and is compared by identity.

    ``compute`` gets a shallow copy of the owner, which the value may keep. A reference to the owner itself would be a
    cycle, and an evicted plan would then stay in memory until the next full garbage collection.
    """
    values: dict[Any, tuple[tuple[Any, ...], Value]] = owner.__dict__
    known = values.get(compute)
    if known is None or (basis and any(map(is_not, known[0], basis))):
        known = values[compute] = basis, compute(msgspec.structs.replace(owner), *basis)
    return known[1]


def find_derived[Owner: msgspec.Struct, Value](owner: Owner, compute: Callable[[Owner], Value]) -> Value | None:
    """Return the value that :func:`derive` has kept, or None if it has not been computed yet."""
    values: dict[Any, tuple[object, Value]] = owner.__dict__
    known = values.get(compute)
    return None if known is None else known[1]
