"""Breaks each rule of commits and pins on purpose, and names the scene that has to notice it."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, Final, NamedTuple
from unittest import mock

from cratepy.model.plan.transactions import LockMode
from cratepy.shards.primary.durability import Durability
from cratepy.shards.transactions import pins
from cratepy.shards.transactions.commit import Committer
from cratepy.shards.transactions.commit_table import CommitTable, _Epoch
from cratepy.shards.transactions.messages import Ticket
from cratepy.shards.transactions.pins import LocalPins
from cratepy.shards.transactions.recovery import TransactionRecovery
from cratepy.storage.drafts.draft import Draft, DraftBudget
from cratepy.storage.drafts.locks import ShardDrafts
from cratepy.storage.shard import Shard
from cratepy.storage.write import draft_writes
from tests.simulation.transactions import references, scenes
from tests.simulation.transactions.stage import Stage

#: An object, the name of one of its functions, and a replacement that gets the real function as its first argument.
_Patch = tuple[Any, str, Callable[..., Any]]
_IS_HASTY: Final = ContextVar("is_hasty", default=False)


class Mutant(NamedTuple):
    scene: Callable[[Stage], Awaitable[None]]
    #: A pattern for the violation that it causes.
    finding: str
    patches: list[_Patch]


def _return(owner: Any, name: str, value: object) -> list[_Patch]:
    return [(owner, name, lambda *_: value)]


def _skip(owner: Any, name: str) -> list[_Patch]:
    async def do_nothing(*_: Any) -> None:
        pass

    return [(owner, name, do_nothing)]


def _skip_syncs_in(owner: Any, name: str) -> list[_Patch]:
    async def hurry(real: Any, *arguments: Any) -> Any:
        token = _IS_HASTY.set(True)
        try:
            return await real(*arguments)
        finally:
            _IS_HASTY.reset(token)

    async def wait(real: Any, self: Durability, written: Any) -> None:
        await real(self, [] if _IS_HASTY.get() else written)

    return [(owner, name, hurry), (Durability, "wait", wait)]


def _ignore_questions(real: Any, self: _Epoch, ticket: Ticket, *others: Any) -> bool:
    return real(self, Ticket(ticket.epoch, self.questions), *others)


def _ignore_epoch(real: Any, self: _Epoch, ticket: Ticket, *others: Any) -> bool:
    return real(self, Ticket(self.id, ticket.questions), *others)


async def _give_up(_real: Any, self: TransactionRecovery, local: Any) -> None:
    self._drafts.lose(local, "its handler node is silent")


def _ignore_versions(real: Any, batch: Any, *others: Any) -> Any:
    return real(replace(batch, expected=None), *others)


async def _open_late(real: Any, self: LocalPins, source: str, request: Any) -> Any:
    self.pins[request.pin_id].held_until = math.inf
    return await real(self, source, request)


def _include_if(rule: Callable[[Any, list[str]], bool]) -> list[_Patch]:
    return [(pins, "_has_committed", lambda _real, local, decided: rule(local, decided.ids if decided else []))]


def _take_no_shared_lock(real: Any, self: Draft, step: int, ids: Any, mode: LockMode, *others: Any) -> None:
    if mode is not LockMode.KEY_SHARE:
        real(self, step, ids, mode, *others)


def _forget_locked_shards(real: Any, self: Committer, parts: Any, _locked: Any, *others: Any) -> Any:
    return real(self, parts, [], *others)


_HALF: Final = "half a commit"
_LOST: Final = "lost write"
MUTANTS: Final = {
    "no_ticket": Mutant(scenes.question_before_decision, _HALF, [(_Epoch, "accepts", _ignore_questions)]),
    "ticket_survives": Mutant(scenes.question_before_failover, _HALF, [(_Epoch, "accepts", _ignore_epoch)]),
    "no_question": Mutant(scenes.restart_before_apply, _HALF, _return(ShardDrafts, "set_recovering", None)),
    "timeout_aborts": Mutant(scenes.handler_lost_between_applies, _HALF, [(TransactionRecovery, "_resolve", _give_up)]),
    "early_answer": Mutant(scenes.record_lost_after_answers, _HALF, _skip_syncs_in(CommitTable, "_on_question")),
    "early_prepare": Mutant(scenes.base_version_lost, _HALF, _return(Shard, "position_to_await", None)),
    "blind_apply": Mutant(scenes.part_applied_again, _LOST, [(draft_writes, "decide", _ignore_versions)]),
    "early_forget": Mutant(scenes.applied_rows_lost, _HALF, _skip_syncs_in(TransactionRecovery, "_forget_parts")),
    "no_delete_hold": Mutant(scenes.part_applied_again, _LOST, _return(ShardDrafts, "check_deletes", None)),
    "no_request_id": Mutant(
        scenes.decision_repeated, "ROLLED_BACK", _return(CommitTable, "_find_earlier_attempt", None)
    ),
    "reads_pass": Mutant(scenes.reads_between_applies, _LOST, _return(ShardDrafts, "list_committing", [])),
    "pin_without_refresh": Mutant(scenes.commit_between_pins, f"{_HALF}|{_LOST}", _skip(LocalPins, "_refresh")),
    "pin_holds_no_commit": Mutant(scenes.commit_between_pins, _HALF, _skip(LocalPins, "hold_commit")),
    "pin_opens_late": Mutant(scenes.commit_between_slow_pins, _HALF, [(LocalPins, "_on_open_views", _open_late)]),
    "pin_without_drafts": Mutant(scenes.reads_between_applies, _HALF, _return(pins, "_has_committed", False)),
    "pin_with_undecided": Mutant(scenes.question_before_decision, "told wrong", _return(pins, "_has_committed", True)),
    "pin_with_unsynced": Mutant(scenes.record_lost_after_answers, _LOST, _skip_syncs_in(CommitTable, "_on_decided")),
    "pin_without_forgotten": Mutant(
        scenes.commit_forgotten_between_pins, _HALF, _include_if(lambda local, ids: local.id in ids)
    ),
    "pin_with_later": Mutant(
        scenes.commit_before_views_open,
        _HALF,
        _include_if(lambda local, ids: local.id in ids or local.order is not None),
    ),
    "no_shared_lock": Mutant(references.parent_deleted_before_commit, "orphan", [(Draft, "add", _take_no_shared_lock)]),
    "lost_lock_commits": Mutant(
        references.lock_lost_before_decision, "orphan", [(Committer, "_decide", _forget_locked_shards)]
    ),
    "pin_stays": Mutant(scenes.reads_between_applies, "leftovers.*pins", _return(LocalPins, "unpin", None)),
    "part_stays": Mutant(scenes.reads_between_applies, "leftovers.*part", _skip(TransactionRecovery, "_send_forget")),
    "memory_stays": Mutant(scenes.reads_between_applies, "leftovers.*reserved", _return(DraftBudget, "refund", None)),
}


@contextmanager
def broken(name: str) -> Iterator[None]:
    def wrap(real: Any, instead: Any) -> Any:
        return lambda *arguments: instead(real, *arguments)

    with ExitStack() as stack:
        for owner, attribute, instead in MUTANTS[name].patches:
            stack.enter_context(mock.patch.object(owner, attribute, wrap(getattr(owner, attribute), instead)))
        yield
