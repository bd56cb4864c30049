"""Tests that a node's lease never outlasts the time that other nodes wait before they take over its shards."""

from __future__ import annotations

import math

from cratepy.cluster.lease import Lease
from cratepy.limits import LEASE_S

THREE = (("a", "b", "c"),) * 2


def test_a_followers_lease_starts_at_the_check_minus_the_age_that_the_master_reports() -> None:
    lease = Lease("b")
    lease.renew("a", THREE)
    assert lease.until == -math.inf
    lease.record_check("a", 10.0)
    lease.record_reply("a", age_s=0.5)
    lease.renew("a", THREE)
    assert lease.until == 9.5 + LEASE_S
    lease.renew("c", THREE)
    assert lease.until == -math.inf, "another master has not said anything yet"


def test_a_reply_is_attributed_to_the_oldest_unanswered_check() -> None:
    lease = Lease("b")
    lease.record_check("a", 10.0)
    lease.record_check("a", 11.0)
    lease.record_reply("a")
    lease.record_reply("a")  # a late reply that matches no outstanding check
    lease.renew("a", THREE)
    assert lease.until == 10.0 + LEASE_S


def test_a_master_needs_a_majority_of_each_configuration() -> None:
    lease = Lease("a")
    lease.renew("a", THREE)
    assert lease.until == -math.inf
    lease.record_check("b", 10.0)
    lease.record_reply("b")
    lease.renew("a", THREE)
    assert lease.until == 10.0 + LEASE_S
    lease.renew("a", (("a", "b", "c"), ("a", "d", "e")))
    assert lease.until == -math.inf
    lease.forget_node("b")
    lease.renew("a", THREE)
    assert lease.until == -math.inf
    lease.renew("a", (("a",), ("a",)))
    assert lease.until == math.inf, "nobody else can be master"
