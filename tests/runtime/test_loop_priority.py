"""Tests that threads stand still while the event loop works, but not for good."""

from concurrent.futures import ThreadPoolExecutor, wait

import trio

from cratepy.runtime.loop_priority import LoopPriority
from cratepy.runtime.tasks import run_with_priority
from tests.named_limits import limits


def test_threads_wait_until_the_loop_sleeps_which_is_watched_only_while_they_ask(monkeypatch):
    monkeypatch.setattr(limits, "TURN_S", 60)
    priority = LoopPriority()

    async def take_turns(count):
        for _ in range(count):
            await trio.lowlevel.checkpoint()

    async def main():
        for _ in range(2):
            with ThreadPoolExecutor(2) as pool:
                pool.submit(priority.give_way).result(30)
                await take_turns(10)
                priority.give_way()
                threads = [pool.submit(priority.give_way) for _ in range(2)]
                await take_turns(10)
                assert not wait(threads, 0.05).done
                assert not (await trio.to_thread.run_sync(wait, threads, 30)).not_done
            await take_turns(2 * limits.GIVE_WAY_WATCHED_TURNS)

    trio.run(run_with_priority, priority, main)


def test_a_thread_goes_on_beside_a_loop_that_never_sleeps():
    priority = LoopPriority()
    priority.give_way()
    priority.after_io_wait(1)
    with ThreadPoolExecutor(1) as pool:
        try:
            pool.submit(lambda: [priority.give_way() for _ in range(20_000)]).result(60)
        finally:
            priority.after_run()


def test_a_patient_thread_waits_out_a_burst_that_another_does_not(monkeypatch):
    monkeypatch.setattr(limits, "GIVE_WAY_PATIENT_S", 60)
    priority = LoopPriority()
    priority.give_way()
    priority.after_io_wait(1)

    def give_way_patiently():
        with priority.being_patient():
            priority.give_way()

    with ThreadPoolExecutor(2) as pool:
        try:
            patient = pool.submit(give_way_patiently)
            pool.submit(priority.give_way).result(30)
            assert not wait([patient], 3 * limits.TURN_S).done
        finally:
            priority.after_run()
        patient.result(30)


def test_a_patient_thread_waits_for_panels_while_the_loop_sleeps_but_only_for_its_share(monkeypatch):
    priority = LoopPriority()

    def give_way_patiently():
        with priority.being_patient():
            priority.give_way()

    priority.begin_panel()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(give_way_patiently).result(30)
    monkeypatch.setattr(limits, "GIVE_WAY_PATIENT_S", 60)
    priority.begin_panel()
    with ThreadPoolExecutor(2) as pool:
        patient = pool.submit(give_way_patiently)
        pool.submit(priority.give_way).result(30)
        priority.end_panel()
        assert not wait([patient], 0.05).done
        priority.end_panel()
        patient.result(30)
