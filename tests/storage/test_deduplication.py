"""Tests which outcomes of write requests a shard copy keeps, and that it admits to having forgotten the others."""

from cratepy.storage.core.deduplication import RequestDeduplicator
from tests.fake_clock import FakeClock
from tests.named_limits import limits


def _record(pauses_s):
    """Record a request after each pause, and return the numbers of those that are still known."""
    clock, times = FakeClock(), []
    table = RequestDeduplicator(clock)
    for number, pause_s in enumerate(pauses_s):
        clock.advance(pause_s)
        times.append(clock.monotonic())
        table.record(str(number), 1, first_seq_no=number, primary_term=1)
    for number, sent in enumerate(times):
        assert table.has(str(number)) != table.may_have_forgotten(str(number), since=sent)
    assert not table.may_have_forgotten("never applied", since=times[-100])
    return [number for number in range(len(times)) if table.has(str(number))]


def test_a_steady_writer_leaves_the_outcomes_of_ten_minutes():
    assert _record([0.5] * 5000) == list(range(5000 - 1201, 5000))


def test_a_burst_is_bounded_and_later_requests_free_it():
    burst = [0.001] * (limits.WRITE_OPERATIONS_REMEMBERED + 5)
    assert _record(burst) == list(range(5, len(burst)))
    assert len(_record(burst + [1] * 11_000)) == 601


def test_a_suspended_process_forgets_nothing_that_a_waiting_retry_could_ask_for():
    assert _record([0.01] * 2000 + [3600] + [0.01] * 2000) == list(range(4001))


def test_a_slow_writer_leaves_a_bounded_number_of_outcomes():
    assert _record([10] * 1000) == list(range(1000 - 601, 1000))
