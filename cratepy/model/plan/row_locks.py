"""Describes the inputs of a query with FOR UPDATE or another locking clause. ``plans.RowLocking`` has the rest.

Such a query first searches for *candidates*, which are result rows together with the ids and versions of the table rows
that they come from. It then locks those rows. If one has changed meanwhile, the *recheck* computes the result again
from its newest version. ``sql.analyze.query.lock_inputs`` builds both queries, and has an example.

An *input* is a leaf of the query's joins. For ``SELECT n FROM a JOIN b USING (k) FOR UPDATE OF a``, a candidate is ``n,
a._id, a._seq_no, a._primary_term, b._id, b.k``. A *slot* is the number under which a node keeps rows for a later query,
and a *source* is a column's name in storage. The parameters that the locking adds have negative indexes, which count
from the end of the statement's parameters.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.model.catalog.names import RelationName
from cratepy.model.plan.expressions import Parameter
from cratepy.model.plan.relations import OutputColumn
from cratepy.model.plan.transactions import LockMode, WaitPolicy
from cratepy.types.data_types import BIGINT

#: The system columns that together identify a version of a row.
VERSION_SOURCES: Final = ("_seq_no", "_primary_term")
#: The number of candidates that a search is to return. It is appended to the statement's parameters.
CANDIDATE_COUNT: Final = Parameter(-1, BIGINT)
#: The slots of a recheck's inputs count down from here, far from those that the planner gives out.
FIRST_INPUT_SLOT: Final = -(2**24)


def locate_outer_value(position: int) -> int:
    """Return the index of the parameter by which a LATERAL query gets a value of its outer row: -2, -3 and so on."""
    return CANDIDATE_COUNT.index - 1 - position


def is_lock_parameter(node: object) -> bool:
    """Return True for a parameter whose value comes from a locking query, and not from the client."""
    return isinstance(node, Parameter) and node.index < 0


class LockedTable(msgspec.Struct, frozen=True, kw_only=True):
    """A table whose rows are locked. A candidate has a row's ``_id``, its version and its ``placing`` columns."""

    uuid: str
    name: RelationName
    mode: LockMode
    policy: WaitPolicy
    #: What the recheck reads of a row.
    sources: tuple[str, ...]
    #: The columns that tell a row's shard if no primary key does, with their oids as ids.
    placing: tuple[OutputColumn, ...]


class LockInput(msgspec.Struct, frozen=True, kw_only=True):
    """A leaf of a locking query's joins. The recheck reads its one row, with these ``columns``, from ``slot``."""

    slot: int
    columns: tuple[OutputColumn, ...]
    #: ``candidate[start:end]`` belongs to this input. With a ``table``, those values identify the row to lock. Without
    #: one, they are the ``columns``, or NULLs if the input contributed no row.
    start: int
    end: int
    #: None if the query does not lock the rows of this input.
    table: LockedTable | None
