"""Defines the timings of coordination under CrateDB's setting names, with defaults that fail over within seconds.

CrateDB's defaults are slow to detect a failure that does not break a connection. With a check every second, a timeout
of ten seconds and three attempts, a silent node is found after half a minute, and the next master's first publication
waits another 30 s for it. It took 61 to 90 s in measurements until writes were acknowledged again.

Here a dead process is detected immediately, when its connection breaks, and a silent one after ``interval + retries ×
timeout`` = 3.5 s. A node that is merely busy does not reach that limit, because checks are answered on the event loop,
which nothing may block for more than milliseconds.
"""

from __future__ import annotations

from cratepy.support.records import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class CoordinationSettings:
    """The timeouts and retry counts of coordination.

    Times are in seconds. CrateDB's default is in brackets where ours differs.
    """

    #: cluster.election.initial_timeout: the first election starts after a random fraction of this.
    election_initial_timeout_s: float = 0.1
    #: cluster.election.back_off_time: the amount by which each further attempt extends that range.
    election_back_off_s: float = 0.1
    #: cluster.election.max_timeout
    election_max_timeout_s: float = 10.0
    #: cluster.election.duration: the time an attempt gets before the next one begins.
    election_duration_s: float = 0.5
    #: cluster.fault_detection.follower_check.interval [1 s], .timeout [10 s], .retry_count: the master's checks of its
    #: followers.
    follower_check_interval_s: float = 0.5
    follower_check_timeout_s: float = 1.0
    follower_check_retries: int = 3
    #: cluster.fault_detection.leader_check.interval [1 s], .timeout [10 s], .retry_count: a follower's checks of its
    #: master.
    leader_check_interval_s: float = 0.5
    leader_check_timeout_s: float = 1.0
    leader_check_retries: int = 3
    #: cluster.publish.timeout [30 s]: a publication that is not committed by then fails, and the master steps down. It
    #: must exceed the time the checks take to detect a silent node, at which point the publication stops waiting for
    #: that node.
    publish_timeout_s: float = 5.0
    #: How long, after a commit, the next publication waits for nodes that have not applied it [30 s:
    #: cluster.publish.timeout].
    apply_grace_s: float = 0.5
    #: cluster.follower_lag.timeout [90 s]: a node that has not applied a state by then is removed.
    lag_timeout_s: float = 15.0
    #: cluster.auto_shrink_voting_configuration, unless SET GLOBAL overrides it.
    auto_shrink: bool = True

    def __post_init__(self) -> None:
        assert self.follower_check_retries > 0
        assert self.leader_check_retries > 0
        assert 0 < self.election_initial_timeout_s <= self.election_max_timeout_s
        assert self.apply_grace_s < self.publish_timeout_s < self.lag_timeout_s
