"""Tests the choice of the next scheduled refresh."""

from __future__ import annotations

from cratepy.upkeep.views.turns import Turn, Waiting, choose_turn
from tests.named_limits import limits


def waiting(oid: int, owner: str, *, is_slow: bool = False, overdue_ms: int = 0) -> Waiting:
    return Waiting(oid=oid, owner=owner, overdue_ms=overdue_ms, is_slow=is_slow)


def long_turns(*owners: str) -> list[Turn]:
    return [Turn(oid=100 + number, owner=owner, is_long=True) for number, owner in enumerate(owners)]


def test_the_owner_who_was_served_least_recently_goes_first() -> None:
    views = [waiting(1, "ann", overdue_ms=9_000), waiting(2, "bob"), waiting(3, "bob", overdue_ms=5)]
    assert choose_turn(views, [], {"ann": 7, "bob": 6}, are_clients_busy=False) == Turn(
        oid=3, owner="bob", is_long=False
    )


def test_one_owner_gets_only_some_of_the_long_turns() -> None:
    running, views = long_turns("ann", "ann"), [waiting(1, "ann", is_slow=True), waiting(2, "bob", is_slow=True)]
    assert choose_turn(views, running, {"bob": 1}, are_clients_busy=False) == Turn(oid=2, owner="bob", is_long=True)


def test_long_refreshes_leave_the_short_turns_free_and_a_slow_view_tries_one_in_the_end() -> None:
    running = long_turns("ann", "ann", "bob", "bob")
    assert choose_turn([waiting(1, "eve", is_slow=True)], running, {}, are_clients_busy=False) is None
    for view in waiting(1, "ann"), waiting(1, "ann", is_slow=True, overdue_ms=limits.VIEW_LONG_TURN_WAIT_MS):
        assert choose_turn([view], running, {}, are_clients_busy=False) == Turn(oid=1, owner="ann", is_long=False)


def test_busy_clients_leave_one_turn_of_each_kind() -> None:
    running = [*long_turns("ann"), Turn(oid=9, owner="ann", is_long=False)]
    for view in waiting(1, "bob"), waiting(1, "bob", is_slow=True):
        assert choose_turn([view], running, {}, are_clients_busy=True) is None
        assert choose_turn([view], running, {}, are_clients_busy=False) is not None
        assert choose_turn([view], [], {}, are_clients_busy=True) is not None
