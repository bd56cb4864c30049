"""Leads a commit or a pin into each of the situations that one of its rules exists for."""

from __future__ import annotations

import itertools
from functools import partial
from typing import Final
from unittest import mock

import trio

from cratepy.errors import StaleRouting
from cratepy.shards.transactions.messages import APPLY, DECIDE, DECIDED, FORGET, PIN, RUNNING
from cratepy.shards.transactions.recovery import FORGET_DELAY_S, TRANSACTION_CHECK_S
from cratepy.shards.transactions.service import PIN_HOLD_FIRST_S
from tests.simulation.nodes.ledger import Violation
from tests.simulation.transactions.stage import EVEN, ODD, OTHERS, Stage
from tests.transfers.ledger import Outcome

#: Enough for a few requests.
_MOMENT_S: Final = 0.03


async def _doubt_handler(stage: Stage) -> None:
    stage.lost.add((RUNNING, EVEN))
    await trio.sleep(3 * TRANSACTION_CHECK_S)


async def question_before_decision(stage: Stage) -> None:
    await stage.transfer_until(DECIDE)
    await stage.audit()
    await _doubt_handler(stage)


async def question_before_failover(stage: Stage) -> None:
    await question_before_decision(stage)
    await stage.cut_power(stage.commit_node)


async def restart_before_apply(stage: Stage) -> None:
    await stage.transfer_until(APPLY, EVEN)
    await stage.cut_power(EVEN)


async def handler_lost_between_applies(stage: Stage) -> None:
    await stage.transfer_until(APPLY, EVEN)
    await trio.sleep(_MOMENT_S)
    stage.world.crash(stage.handler, is_power_cut=True)
    await stage.bank.insist(stage.write_plainly)


async def record_lost_after_answers(stage: Stage) -> None:
    stage.stall_disks(*OTHERS)
    (await stage.transfer_until(DECIDE)).opened.set()
    await trio.sleep(_MOMENT_S)
    stage.start(stage.audit)
    await _doubt_handler(stage)
    await stage.cut_power(*OTHERS)


async def base_version_lost(stage: Stage) -> None:
    stage.stall_disks(EVEN)
    stage.start(stage.write_plainly)
    await trio.sleep(_MOMENT_S)
    await applied_rows_lost(stage)


async def applied_rows_lost(stage: Stage) -> None:
    stage.stall_disks(EVEN)
    stage.start(stage.transfer)
    await trio.sleep(1)
    await stage.cut_power(EVEN)


async def part_applied_again(stage: Stage) -> None:
    await stage.transfer_until(FORGET, EVEN)
    await stage.write_plainly()
    stage.start(stage.delete_cheque)
    await trio.sleep(1)
    await stage.cut_power(EVEN)


async def decision_repeated(stage: Stage) -> None:
    await stage.transfer_until(DECIDE, holds_reply=True, loses=True)
    stage.lost.add((RUNNING, ODD))
    await _doubt_handler(stage)


async def reads_between_applies(stage: Stage) -> None:
    await stage.transfer_until(APPLY, EVEN)
    await stage.audit(1)
    await stage.audit()
    await stage.audit(0, 2)
    stage.start(stage.audit, 0)
    await trio.sleep(_MOMENT_S)


async def reads_before_the_only_apply(stage: Stage) -> None:
    """What a pin of two nodes has seen, a pin of the transaction's only node has to see too."""
    await stage.transfer()
    teller, gate = stage.bank.make_teller(stage.handler), stage.hold(APPLY)

    async def write_two_records() -> None:
        async with teller.block() as change:
            await teller.delete(stage.ledger.take_cheque(change, is_blank=True)[0])
            await teller.add(change, 0, 0)

    stage.start(write_two_records)
    await gate.reached.wait()
    await stage.audit()
    await stage.audit(0, 2)


async def commit_between_pins(stage: Stage, pause_s: float = PIN_HOLD_FIRST_S / 2) -> None:
    gate = stage.hold(PIN, ODD)
    stage.start(stage.audit)
    await gate.reached.wait()
    stage.start(stage.transfer)
    await trio.sleep(pause_s)


async def commit_between_slow_pins(stage: Stage) -> None:
    await commit_between_pins(stage, 2 * PIN_HOLD_FIRST_S)


async def commit_forgotten_between_pins(stage: Stage) -> None:
    decision = await stage.transfer_until(DECIDE)
    stage.hold(PIN, ODD)
    stage.start(stage.audit)
    await trio.sleep(_MOMENT_S)
    decision.opened.set()
    await trio.sleep(FORGET_DELAY_S + _MOMENT_S)


async def commit_before_views_open(stage: Stage) -> None:
    decision, answer = await stage.transfer_until(DECIDE), stage.hold(DECIDED, holds_reply=True)
    stage.hold(APPLY, EVEN)
    stage.start(stage.audit)
    await answer.reached.wait()
    for gate in (decision, answer):
        gate.opened.set()
        await trio.sleep(_MOMENT_S)


async def delete_by_key_before_apply(stage: Stage, key: str = "id") -> None:
    """A row that a statement has seen exists for the next one, even if its shard has not written it yet."""
    await stage.transfer_until(APPLY, EVEN)
    await stage.audit()
    stage.start(stage.delete_cheque, key)
    await trio.sleep(1)


async def delete_by_scan_before_apply(stage: Stage) -> None:
    await delete_by_key_before_apply(stage, "abs(id)")


async def primary_reopened_before_apply(stage: Stage) -> None:
    """The node still has the draft of the failed copy, which must not hide the newer rows of the next one."""
    await stage.transfer_until(APPLY)
    await stage.sql(f"ALTER TABLE t REROUTE CANCEL SHARD 0 ON '{EVEN}' WITH (allow_primary = true)")
    await stage.write_plainly()
    await stage.audit()


async def disk_full_before_apply(stage: Stage) -> None:
    gate = await stage.transfer_until(APPLY, EVEN)
    stage.bank.full_disks[EVEN] = ("create", "reserve", "write")
    gate.opened.set()
    await trio.sleep(1)
    stage.start(stage.audit)
    await trio.sleep(1)
    await stage.bank.settle()


async def lock_lost_before_decision(stage: Stage, *, restarts: bool = False) -> None:
    """A transaction must not commit after another has changed a row that it has only locked."""
    teller, gate = stage.bank.make_teller(stage.handler), stage.hold(DECIDE)

    async def lock_and_write() -> None:
        async with teller.block() as change:
            await teller.connection.ask("SELECT id FROM t WHERE id = 0 FOR UPDATE", (), has_transactions=True)
            await teller.add(change, 1, 0)

    stage.start(lock_and_write)
    await gate.reached.wait()
    holder = stage.ledger.changes[-1]
    await (stage.cut_power(EVEN) if restarts else _doubt_handler(stage))
    await stage.write_plainly()
    stage.open_all()
    await trio.sleep(1)
    if holder.outcome is not Outcome.ROLLED_BACK:
        raise Violation(f"lost lock: {holder}")


async def locked_primary_lost_before_decision(stage: Stage) -> None:
    await lock_lost_before_decision(stage, restarts=True)


async def flush_fails_after_decision(stage: Stage) -> None:
    (copy,) = stage.world.processes[stage.commit_node].statements.store.shards()
    errors = itertools.chain([StaleRouting("the flush has failed")], itertools.repeat(None))
    with mock.patch.object(copy._maintainer, "enforce_limits", side_effect=errors):
        await restart_before_apply(stage)


async def update_before_apply(stage: Stage) -> None:
    """A statement outside a block decides on the commit that an earlier one has seen on another shard."""

    async def update(node: str) -> None:
        ask = stage.bank.make_teller(node).connection.ask
        answer = await ask("UPDATE t SET words = words WHERE id = ? AND balance = -5", (0,), has_transactions=True)
        if answer.row_count != 1:
            raise Violation(f"half a commit: an update through {node} has found the old balance")

    await stage.transfer_until(APPLY, EVEN)
    await stage.audit(1)
    for node in (EVEN, ODD):
        stage.start(update, node)
    await trio.sleep(1)


async def table_dropped_with_a_part(stage: Stage) -> None:
    """The next primary of the commit table deletes the part, although nobody asks it anything."""
    await stage.sql(
        f"CREATE TABLE v (id INT) WITH (number_of_replicas = 0, \"routing.allocation.require._name\" = '{EVEN}')"
    )
    stage.lost.add((FORGET, EVEN))
    ask = partial(stage.bank.make_teller(stage.handler).connection.ask, has_transactions=True)
    await ask("INSERT INTO v SELECT * FROM generate_series(1, 20)", ())
    await stage.cut_power(stage.commit_node)
    await stage.sql("DROP TABLE v")
    await trio.sleep(1)


SCENES: Final = (
    question_before_decision,
    question_before_failover,
    restart_before_apply,
    handler_lost_between_applies,
    record_lost_after_answers,
    base_version_lost,
    applied_rows_lost,
    part_applied_again,
    decision_repeated,
    reads_between_applies,
    reads_before_the_only_apply,
    commit_between_pins,
    commit_between_slow_pins,
    commit_forgotten_between_pins,
    commit_before_views_open,
    delete_by_key_before_apply,
    delete_by_scan_before_apply,
    primary_reopened_before_apply,
    disk_full_before_apply,
    lock_lost_before_decision,
    locked_primary_lost_before_decision,
    flush_fails_after_decision,
    update_before_apply,
    table_dropped_with_a_part,
)
