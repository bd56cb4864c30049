"""Defines what a step is: a choice, its effect on the model, and the requests that have that effect on the cluster.

A step is a frozen dataclass of plain values, and its ``repr`` is its line in a script.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar

from tests.simulation.database.choices import Choices
from tests.simulation.database.cluster import Cluster
from tests.simulation.database.model import Column, Database, Table


class Inapplicable(Exception):
    """The step makes no sense in this state, or the documentation does not say what it does there.

    ``first`` is a step after which it may apply.
    """

    def __init__(self, first: Step | None = None) -> None:
        self.first = first


class MustRefuse(Exception):
    """The cluster has to refuse the step, and to change nothing."""


@dataclass(frozen=True)
class Step:
    """The base class of all steps."""

    #: How often the step is tried, compared with others. One that seldom applies needs more.
    weight: ClassVar[float] = 1.0
    #: Whether the step can name a ``column``, a ``key`` of the object, or both.
    can_name: ClassVar[tuple[str, ...]] = ()
    #: Whether the step has to succeed while the disks are full. Any other may be refused then.
    works_on_full_disks: ClassVar[bool] = False
    #: The simulated time that the step lets pass on purpose, which does not count against its time limit.
    pause_s: ClassVar[float] = 0.0

    @classmethod
    def draw(cls, choices: Choices) -> Step:
        """Return a random step of this kind. It does not have to apply."""
        return cls()

    def apply(self, database: Database) -> None:
        """Change the model as the step should change the cluster. Raise Inapplicable or MustRefuse."""

    async def run(self, cluster: Cluster, database: Database) -> None:
        """Do the step, given the model from before it. Raise Refused if the cluster refuses it."""
        raise NotImplementedError

    def may_be_refused(self, database: Database) -> bool:
        """Return True if the cluster may either do the step or refuse it."""
        return database.is_disk_full and not self.works_on_full_disks

    def get_table(self) -> str:
        """Return the name of the table that the step works on, or "" if it concerns all."""
        return getattr(self, "table", "")

    def list_columns(self, database: Database) -> tuple[str, ...]:
        """Return the columns and keys that the step names."""
        return (self.column,) if hasattr(self, "column") else ()

    def simplify(self) -> list[Step]:
        """Return simpler forms of the step, which shrinking tries in its place."""
        return []


def require(condition: object, first: Step | None = None) -> None:
    """Raise Inapplicable unless the condition holds."""
    if not condition:
        raise Inapplicable(first)


def require_table(database: Database, name: str) -> Table:
    require(name in database.tables)
    return database.tables[name]


def require_column(table: Table, name: str) -> Column:
    require(name in table.columns)
    return table.columns[name]
