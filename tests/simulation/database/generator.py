"""Draws the setup and the steps of a history from its seed."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from random import Random
from typing import Final

from tests.simulation.database.choices import Choices, NoChoice
from tests.simulation.database.model import Database
from tests.simulation.database.steps import retention, retries, rollups, tables, users, writes
from tests.simulation.database.steps.registry import SUBJECTS
from tests.simulation.database.steps.step import Inapplicable, MustRefuse, Step

STEPS: Final = 13
#: A history of three nodes costs three times as much.
_THREE_NODES_EVERY: Final = 8
_FAVORED_SUBJECTS: Final = 3
_FAVOR: Final = 4.0
#: Steps that enable a step may need others in turn.
_ENABLING_STEPS_MAX: Final = 3
_ATTEMPTS_MAX: Final = 1_000
#: Each history opens with a step of each line, with that probability, so that its other steps have something to do.
_OPENING: Final = (
    (
        1.0,
        (
            *[tables.CreateTable] * 5,
            writes.LineProtocol,
            writes.RemoteWrite,
            writes.Otlp,
            writes.ShipLogs,
            retries.RepeatLogs,
        ),
    ),
    (0.6, (users.CreateUser,)),
    (1.0, (writes.Insert, writes.Bulk, writes.LineProtocol)),
    (0.5, (retention.SetRetention,)),
    (0.5, (rollups.CreateRollup,)),
)


@dataclass(frozen=True)
class Setup:
    """What a history depends on besides its steps. The seed decides delays and the order of tasks and threads."""

    seed: int
    nodes: int = 1
    #: Whether each refresh writes a segment and two segments are merged, as happens with many rows.
    has_small_buffers: bool = False
    #: Whether all inserts into tables of series go into heads, as only the large requests of agents do otherwise.
    fills_heads: bool = False
    #: Whether tables have ``auto_shards``, and are resized by the master during the steps that follow their writes.
    grows: bool = False
    #: Whether indexes are created and dropped between the steps.
    has_indexes: bool = False


def draw_setup(seed: int, nodes: int | None = None) -> Setup:
    nodes = nodes or (3 if seed % _THREE_NODES_EVERY == _THREE_NODES_EVERY - 1 else 1)
    chance = Random(f"setup {seed}")
    return Setup(
        seed,
        nodes,
        has_small_buffers=chance.random() < 0.3,
        fills_heads=chance.random() < 0.5,
        grows=nodes > 1 and chance.random() < 0.5,
        has_indexes=chance.random() < 0.4,
    )


class Generator:
    """Draws each step for the model as the steps before it have left it."""

    def __init__(self, setup: Setup) -> None:
        chance = Random(f"steps {setup.seed}")
        self.choices = Choices(chance, Database(nodes=setup.nodes))
        favored = chance.sample(list(SUBJECTS), _FAVORED_SUBJECTS)
        self._weights = {
            kind: kind.weight * (_FAVOR if subject in favored else 1)
            for subject, kinds in SUBJECTS.items()
            for kind in kinds
        }

    def draw_steps(self, count: int) -> Iterator[Step]:
        """Yield the opening and then so many steps. The caller tells ``choices`` the outcome of each."""
        for probability, kinds in _OPENING:
            if self.choices.happens(probability):
                yield from self._draw({kind: kinds.count(kind) for kind in kinds}, attempts=10)
        for _ in range(count):
            yield from self._draw(self._weights, attempts=_ATTEMPTS_MAX)

    def _draw(self, weights: dict[type[Step], float], *, attempts: int) -> list[Step]:
        """Return a step of one of the kinds after the steps that enable it, or nothing if no attempt finds one."""
        for _ in range(attempts):
            (kind,) = self.choices.chance.choices(list(weights), list(weights.values()))
            try:
                return _enable(kind.draw(self.choices), self.choices.database.copy())
            except NoChoice, Inapplicable:
                continue
        return []


def _enable(step: Step, database: Database) -> list[Step]:
    """Return the step after those that it asks for. Raise Inapplicable if it still does not apply."""
    done, pending = [], [step]
    while pending:
        after = database.copy()
        try:
            pending[-1].apply(after)
            database = after
        except MustRefuse:
            pass
        except Inapplicable as error:
            if error.first is None or len(done) + len(pending) > _ENABLING_STEPS_MAX:
                raise
            pending.append(error.first)
            continue
        done.append(pending.pop())
    return done
