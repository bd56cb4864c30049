"""Describes what a plan reads and writes. Every way of running a statement takes its decisions from this description.

A session admits a statement by it (``statements.session.admission``), and the fast path chooses by it where the work
runs. It is made once for a plan, and kept on the plan beside the programs that its executions prepare
(:mod:`cratepy.model.plan.derived`).
"""

from __future__ import annotations

from enum import Enum, auto
from functools import cached_property
from typing import Final, assert_never

import msgspec

from cratepy.model.plan import plans
from cratepy.model.plan.data_flow import DataFlow, describe_flow
from cratepy.model.plan.derived import derive
from cratepy.model.plan.expressions import Call
from cratepy.model.plan.plans import DeletePlan, InsertPlan, Plan, QueryPlan, UpdatePlan, key_read
from cratepy.model.plan.relations import Project, Values
from cratepy.model.plan.scanned_tables import find_scanned_tables, list_queries
from cratepy.model.plan.walk import expressions_of, operators, subexpressions

RowWrite = InsertPlan | UpdatePlan | DeletePlan

#: The plans that run often enough to keep their description.
_REPEATED_PLANS: Final = frozenset({QueryPlan, InsertPlan, UpdatePlan, DeletePlan})


class StatementKind(Enum):
    """How a statement gets at its rows."""

    #: A SELECT without FROM, such as the common ping ``SELECT 1``.
    CONSTANT = auto()
    KEY_READ = auto()
    #: Any other query, including a full-text search.
    SCAN = auto()
    #: ``INSERT … VALUES``, or an UPDATE or DELETE by primary key. It sees every earlier write without a refresh, so the
    #: executions of a batch can be combined.
    DIRECT_WRITE = auto()
    #: An INSERT, UPDATE, DELETE or MERGE that runs a query. The executions of a batch have to take turns.
    QUERY_WRITE = auto()
    OTHER = auto()


class BoundStatement:
    """The facts about a plan that are the same in every execution, for every session and cluster state."""

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self.kind = _classify(plan)
        #: The parts of the plan that write rows.
        self.writes = _list_writes(plan)
        #: True if a read-only session has to refuse the statement.
        self.is_change = not _is_harmless(plan)
        #: True if the statement stores what it reads, so that no later refresh makes up for a row that it misses.
        self.stores_result = bool(self.writes) or isinstance(plan, plans.CopyToPlan) or _sets_sequence(plan)
        setters = _find_nodes_that_set(plan) if type(plan) is QueryPlan else set()
        #: True for a query that calls ``set_config``.
        self.changes_settings = bool(setters)
        #: True if it also does so on other nodes than the session's, from which nothing reaches the session.
        self.changes_settings_elsewhere = type(plan) is QueryPlan and not setters.issubset(plan.phases[-1].nodes)

    @cached_property
    def data_flow(self) -> DataFlow:
        """The tables and columns that the statement reads and writes."""
        return describe_flow(self._plan)

    @cached_property
    def locks_rows(self) -> bool:
        """True if a query of the statement has FOR UPDATE or another locking clause."""
        return any(subplan.locking for query in list_queries(self._plan) for subplan in query.subplans)

    @cached_property
    def scanned_tables(self) -> frozenset[tuple[str, str]]:
        """The uuid of each table that is scanned, with that of the partition or table itself."""
        return frozenset(find_scanned_tables(self._plan, has_key_reads=True))


def bind_statement(plan: Plan) -> BoundStatement:
    """Return the description of a plan."""
    return derive(plan, BoundStatement) if type(plan) in _REPEATED_PLANS else BoundStatement(plan)


def _classify(plan: Plan) -> StatementKind:
    match plan:
        case QueryPlan(phases=(plans.Phase(relation=Project(child=Values())),), subplans=()):
            return StatementKind.CONSTANT
        case QueryPlan():
            return StatementKind.SCAN if key_read(plan) is None else StatementKind.KEY_READ
        case InsertPlan(query=None, conflict=None | plans.ConflictAction(query=None)):
            return StatementKind.DIRECT_WRITE
        case UpdatePlan() | DeletePlan() if key_read(plan.find) is not None and not plan.find.subplans:
            return StatementKind.DIRECT_WRITE
        case InsertPlan() | UpdatePlan() | DeletePlan() | plans.MultiStepPlan():
            return StatementKind.QUERY_WRITE
        case _:
            return StatementKind.OTHER


def _is_harmless(plan: Plan) -> bool:
    """Return True if a plan leaves the stored data and the cluster as they are, so a read-only session may run it.

    The type checker reports a new kind of plan until it is listed here.
    """
    match plan:
        # These read, or change only their session.
        case (
            plans.QueryPlan()
            | plans.DeclarePlan()
            | plans.FetchPlan()
            | plans.ClosePlan()
            | plans.SetPlan()
            | plans.ResetPlan()
            | plans.ShowPlan()
            | plans.TransactionPlan()
            | plans.PreparePlan()
            | plans.DeallocatePlan()
            | plans.ReadPublicationPlan()
            | plans.NoOperationPlan()
        ):
            return True
        # The statements and the calls that these run are admitted one by one.
        case (
            plans.ScriptPlan()
            | plans.RoutinePlan()
            | plans.ExecutePlan()
            | plans.ExplainPlan()
            | plans.CopyStreamPlan()
            | plans.SessionCallsPlan()
        ):
            return True
        # These export data, which a user who may only read has to be able to do for a backup.
        case plans.CopyToPlan() | plans.CreateSnapshotPlan() | plans.VerifySnapshotPlan():
            return True
        # PostgreSQL allows such maintenance in a read-only transaction too.
        case plans.RefreshPlan() | plans.OptimizePlan() | plans.KillPlan() | plans.ReceiverTestPlan():
            return True
        case plans.MultiStepPlan():
            return all(map(_is_harmless, plan.steps))
        case (
            plans.InsertPlan()
            | plans.UpdatePlan()
            | plans.KeyUpdatePlan()
            | plans.DeletePlan()
            | plans.CopyFromPlan()
            | plans.CommandPlan()
            | plans.CreateTableAsPlan()
            | plans.CreateMaterializedViewPlan()
            | plans.RefreshViewPlan()
            | plans.ChangeHistoryPlan()
            | plans.ExtendViewPlan()
            | plans.ImportSchemaPlan()
            | plans.RolePlan()
            | plans.ResizePlan()
            | plans.RewritePlan()
            | plans.ConstraintPlan()
            | plans.UniquePlan()
            | plans.AddColumnsPlan()
            | plans.SubscribePlan()
            | plans.PutRepositoryPlan()
            | plans.ReleaseLostClusterPlan()
            | plans.DropSnapshotPlan()
            | plans.RestoreSnapshotPlan()
            | plans.ClusterPlan()
        ):
            return False
        case _:
            assert_never(plan)


def _sets_sequence(plan: Plan) -> bool:
    return isinstance(plan, plans.SessionCallsPlan) and any(name == "setval" for _, name in plan.calls)


def _list_writes(plan: Plan) -> tuple[RowWrite, ...]:
    if isinstance(plan, plans.CopyFromPlan | plans.CreateTableAsPlan):
        return (plan.insert,)
    steps = plan.steps if isinstance(plan, plans.MultiStepPlan) else (plan,)
    return tuple(step for step in steps if isinstance(step, RowWrite))


def _find_nodes_that_set(plan: QueryPlan) -> set[str]:
    """Return the ids of the nodes on which a query calls ``set_config``."""
    nodes = {node for subplan in plan.subplans for node in _find_nodes_that_set(subplan.plan)}
    for phase in plan.phases:
        # Encoding the operators takes a twentieth of the time of walking them.
        if b"set_config" in msgspec.msgpack.encode(phase.relation):
            expressions = (expression for step in operators(phase.relation) for expression in expressions_of(step))
            parts = (part for expression in expressions for part in subexpressions(expression))
            if any(type(part) is Call and part.function == "set_config" for part in parts):
                nodes.update(phase.nodes)
    return nodes
