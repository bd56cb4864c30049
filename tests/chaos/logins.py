"""Lets clients race to insert, change and delete the same names, under a unique constraint and while it is added.

Once ADD CONSTRAINT has been acknowledged, no scan may find a name twice, and a name that was freed can be taken. Each
constraint has a name of its own, so that a DROP with an unknown outcome cannot remove a later one.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from random import Random
from typing import Final

from tests.chaos.answers import Refused, Unknown
from tests.chaos.sessions import Session

_ADDED: Final = "unique constraints added in a race"
_REFUSED: Final = "duplicate names refused"
_REUSED: Final = "freed names taken again"
#: The checks that a complete run must pass at least once.
CHECKS: Final = (_ADDED, _REFUSED, _REUSED)
TABLE: Final = "side.logins"
_CLIENTS: Final = 4
_BURST_STATEMENTS: Final = 8
#: A constraint is replaced after so many bursts.
_CONSTRAINT_BURSTS: Final = 8
#: The names for which clients race. While a constraint is added there are more, so that adding it can succeed.
_NAMES: Final = 4
_NAMES_WHILE_ADDING: Final = 24
_INSERT: Final = f"INSERT INTO {TABLE} VALUES ({{id}}, '{{name}}', 0)"
_STATEMENTS: Final = (
    _INSERT,
    _INSERT + ", (-{id}, '{other}', 0)",
    _INSERT + " ON CONFLICT DO NOTHING",
    _INSERT + " ON CONFLICT (name) DO UPDATE SET uses = logins.uses + 1",
    f"UPDATE {TABLE} SET name = '{{name}}' WHERE name = '{{other}}'",
    f"DELETE FROM {TABLE} WHERE name = '{{name}}'",
)


class Logins:
    """The table and its activity, which raises AssertionError if the constraint does not hold."""

    def __init__(self, counts: Counter[str]) -> None:
        self._counts = counts
        self._constraint = "first"
        #: True from the acknowledgement of the constraint until its DROP is sent.
        self._is_enforced = True

    def create(self, session: Session) -> None:
        session.ask(
            f"CREATE TABLE {TABLE} (id BIGINT PRIMARY KEY, name TEXT, uses INT, "
            f'CONSTRAINT "{self._constraint}" UNIQUE (name)) '
            "WITH (number_of_replicas = 1, \"unassigned.node_left.delayed_timeout\" = '5s')"
        )

    def race(self, session: Session, number: int) -> None:
        """Run a burst of statements that overlap, and now and then replace the constraint meanwhile."""
        adds = not self._is_enforced or number % _CONSTRAINT_BURSTS == 2
        if adds:
            self._is_enforced = False
            session.ask(f'ALTER TABLE {TABLE} DROP CONSTRAINT IF EXISTS "{self._constraint}"')
            session.ask(f"DELETE FROM {TABLE}")
            self._constraint = f"added_{number}"
        names = _NAMES_WHILE_ADDING if adds else _NAMES
        statements = [_draw_statement(session.chance, names) for _ in range(_BURST_STATEMENTS)]
        with ThreadPoolExecutor(_CLIENTS) as pool:
            sent = pool.map(partial(self._send, session), statements)
            if adds:
                session.ask(f"ALTER TABLE {TABLE} ADD CONSTRAINT {self._constraint} UNIQUE (name)")
                self._is_enforced = True
                self._counts[_ADDED] += 1
            list(sent)
        self.check(session)
        self._reuse_name(session, number)

    def check(self, session: Session) -> None:
        if self._is_enforced:
            session.read(f"REFRESH TABLE {TABLE}")
            twice = session.read(f"SELECT name, array_agg(id) FROM {TABLE} GROUP BY name HAVING count(*) > 1")
            assert not twice, f"{TABLE} has names twice in spite of the constraint {self._constraint}: {twice}"

    def _send(self, session: Session, statement: str) -> None:
        with contextlib.suppress(Refused, Unknown):
            if _is_duplicate(session, statement):
                self._counts[_REFUSED] += 1

    def _reuse_name(self, session: Session, number: int) -> None:
        """Take, free and take again a name that no other client knows. Any other error ends the attempt."""
        name, first = f"own {number}", 2 * number
        session.ask(_INSERT.format(id=first, name=name))
        second = _INSERT.format(id=first + 1, name=name)
        frees = session.chance.choice((f"DELETE FROM {TABLE}", f"UPDATE {TABLE} SET name = 'former {number}'"))
        session.ask(f"{frees} WHERE id = {first}")
        assert not _is_duplicate(session, second), f"the name '{name}' is still taken after {frees}"
        self._counts[_REUSED] += 1


def _draw_statement(chance: Random, names: int) -> str:
    name, other = chance.sample(range(names), 2)
    return chance.choice(_STATEMENTS).format(id=chance.randrange(2**32, 2**62), name=name, other=other)


def _is_duplicate(session: Session, statement: str) -> bool:
    try:
        session.ask(statement)
    except Refused as error:
        if not str(error).startswith("DuplicateKey"):
            raise
        return True
    return False
