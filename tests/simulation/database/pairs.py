"""Counts which ordered pairs of kinds of steps have met on a table or on a column, and finds those that never have."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from itertools import product
from typing import Final

from tests.simulation.database.generator import Generator, Setup
from tests.simulation.database.model import Database
from tests.simulation.database.steps.registry import CANNOT_MEET, KINDS
from tests.simulation.database.steps.step import Inapplicable, MustRefuse, Step

#: Two steps meet on a table if the second is among the next so many on it. On a column, any distance counts.
TABLE_DISTANCE_MAX: Final = 5


@dataclass(frozen=True)
class Touch:
    """The tables and columns that one step has worked on. A step such as a restart works on all tables."""

    kind: type[Step]
    tables: tuple[str, ...]
    columns: tuple[str, ...]


def find_touch(step: Step, before: Database) -> Touch:
    table = step.get_table()
    return Touch(type(step), (table,) if table else tuple(before.tables), step.list_columns(before))


def predict_pairs(setup: Setup, steps: int) -> Counter[str]:
    """Return the pairs that a history will probably have. This runs only the model, and takes a few milliseconds."""
    generator, touches = Generator(setup), []
    for step in generator.draw_steps(steps):
        before = generator.choices.database
        try:
            step.apply(after := before.copy())
        except Inapplicable:
            continue
        except MustRefuse:
            after = before
        touches.append(find_touch(step, before))
        generator.choices.note(after, step.get_table(), touches[-1].columns)
    return count_pairs(touches)


def count_pairs(touches: Iterable[Touch]) -> Counter[str]:
    """Return each pair that has met in a history once, named like ``column: Widen > DropColumn``."""
    met: set[str] = set()
    earlier: dict[object, list[type[Step]]] = defaultdict(list)
    for touch in touches:
        for table in touch.tables:
            met.update(_name_pair("table", kind, touch.kind) for kind in earlier[table][-TABLE_DISTANCE_MAX:])
            earlier[table].append(touch.kind)
            for column in touch.columns:
                met.update(_name_pair("column", kind, touch.kind) for kind in earlier[table, column])
                earlier[table, column].append(touch.kind)
    return Counter(sorted(met))


def list_possible_pairs() -> list[str]:
    """Return the pairs that can meet. On a column, both steps have to be able to name a column, or both a key."""
    pairs = [pair for pair in product(KINDS, KINDS) if pair not in CANNOT_MEET]
    on_columns = [(first, second) for first, second in pairs if set(first.can_name) & set(second.can_name)]
    return [_name_pair("table", *pair) for pair in pairs] + [_name_pair("column", *pair) for pair in on_columns]


def find_unmet_pairs(counts: Mapping[str, int]) -> list[str]:
    return [pair for pair in list_possible_pairs() if not counts.get(pair)]


def find_wrongly_excluded_pairs(counts: Mapping[str, int]) -> list[str]:
    """Return the pairs that have met although the registry says that they cannot."""
    return [name for pair in CANNOT_MEET if counts.get(name := _name_pair("table", *pair))]


def _name_pair(place: str, first: type[Step], second: type[Step]) -> str:
    return f"{place}: {first.__name__} > {second.__name__}"
