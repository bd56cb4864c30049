"""Tests that threads stand still while the event loop works, but not for good."""

from concurrent.futures import ThreadPoolExecutor, wait

from cratepy import limits
from cratepy.loop_priority import LoopPriority


def test_threads_wait_until_the_loop_sleeps_and_the_loop_never_waits(monkeypatch):
    monkeypatch.setattr(limits, "TURN_S", 600)
    priority = LoopPriority()
    priority.after_io_wait(1)
    priority.give_way()
    with ThreadPoolExecutor(2) as pool:
        threads = [pool.submit(priority.give_way) for _ in range(2)]
        priority.before_io_wait(0)
        early = wait(threads, 0.05).done
        priority.before_io_wait(1)
        assert not early
        assert not wait(threads, 60).not_done


def test_a_thread_goes_on_beside_a_loop_that_never_sleeps():
    priority = LoopPriority()
    priority.after_io_wait(1)
    with ThreadPoolExecutor(1) as pool:
        try:
            pool.submit(lambda: [priority.give_way() for _ in range(20_000)]).result(60)
        finally:
            priority.after_run()
