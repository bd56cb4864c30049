"""Tests that a node's lease never outlasts the time that other nodes wait before they take over its shards."""

from __future__ import annotations

import math

from cratepy.cluster.lease import LEASE_REQUESTS_MAX, Lease, Request
from cratepy.limits import LEASE_S

THREE = (("a", "b", "c"),) * 2
CHECK = Request("check", 1)


def test_a_followers_lease_starts_at_the_check_minus_the_age_that_the_master_reports() -> None:
    lease = Lease("b")
    lease.renew("a", THREE)
    assert lease.until == -math.inf
    lease.record_request("a", CHECK, 10.0)
    lease.record_reply("a", CHECK, age_s=0.5)
    lease.renew("a", THREE)
    assert lease.until == 9.5 + LEASE_S
    lease.renew("c", THREE)
    assert lease.until == -math.inf, "another master has not said anything yet"


def test_a_reply_without_a_number_is_attributed_to_the_oldest_unanswered_check() -> None:
    lease = Lease("b")
    lease.record_request("a", Request("check", 1), 10.0)
    lease.record_request("a", Request("check", 2), 11.0)
    lease.record_reply("a", Request("check"))
    lease.record_reply("a", Request("check"))  # a late reply that matches no outstanding check
    lease.renew("a", THREE)
    assert lease.until == 10.0 + LEASE_S


def test_a_reply_that_waited_in_the_socket_is_not_attributed_to_a_later_request() -> None:
    lease = Lease("b")
    publication = Request("publication", 7, term=1)
    lease.record_request("a", Request("check", 1), 10.0)
    lease.record_request("a", publication, 10.1)
    lease.record_reply("a", Request("check", 1))
    # The process is frozen for five seconds, and then its timer fires before it reads its socket.
    lease.record_request("a", Request("check", 2), 15.0)
    lease.record_reply("a", publication)
    lease.renew("a", THREE)
    assert lease.until == 10.1 + LEASE_S
    lease.record_reply("a", Request("check", 2))
    lease.renew("a", THREE)
    assert lease.until == 15.0 + LEASE_S


def test_only_the_latest_unanswered_requests_are_kept() -> None:
    lease = Lease("b")
    for number in range(1, LEASE_REQUESTS_MAX + 2):
        lease.record_request("a", Request("check", number), float(number))
    lease.record_reply("a", Request("check", 1))
    lease.renew("a", THREE)
    assert lease.until == -math.inf
    lease.record_reply("a", Request("check", 2))
    lease.renew("a", THREE)
    assert lease.until == 2.0 + LEASE_S


def test_a_master_needs_a_majority_of_each_configuration() -> None:
    lease = Lease("a")
    lease.renew("a", THREE)
    assert lease.until == -math.inf
    lease.record_request("b", CHECK, 10.0)
    lease.record_reply("b", CHECK)
    lease.renew("a", THREE)
    assert lease.until == 10.0 + LEASE_S
    lease.renew("a", (("a", "b", "c"), ("a", "d", "e")))
    assert lease.until == -math.inf
    lease.forget_node("b")
    lease.renew("a", THREE)
    assert lease.until == -math.inf
    lease.renew("a", (("a",), ("a",)))
    assert lease.until == math.inf, "nobody else can be master"
