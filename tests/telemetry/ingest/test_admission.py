"""Overloads a model of a node on a simulated clock. Its one processor is shared by all requests that have started."""

from collections import Counter

import pytest
import trio
import trio.testing

from cratepy.errors import TooManyRequests
from cratepy.protocols.http.requests import Request
from cratepy.statements.session.session import Session
from cratepy.telemetry.ingest.admission import PROMPT, Arrival
from cratepy.telemetry.ingest.calls import Call, IngestLoad
from tests.named_limits import limits
from tests.server.fakes import Fakes

LARGE = Request(method="POST", path="/", query="", headers={}, body=bytes(10**6), is_kept_alive=True, is_http_1_0=False)
WORK_S = 0.05


class Model:
    def __init__(self):
        self.load, self.services, self.processor = IngestLoad(), Fakes().services(), trio.StrictFIFOLock()
        self.replies = Counter()

    async def compute(self):
        async with self.processor:
            await trio.sleep(WORK_S / 2)

    async def send(self, user="red", timeout_s=60, stall_s=0, arrival=PROMPT):
        session = Session(self.services, user=user, aborts_transactions=False, protocol="http")
        call, began, reply = Call(LARGE, session, self.load, body_bytes_max=10**7), trio.current_time(), "timed out"
        call.arrival = arrival
        try:
            with trio.move_on_after(timeout_s), self.load.admit(call):
                await call.take_turn()
                await self.compute()
                self.load.admission.note_decoded(call)
                await trio.sleep(stall_s)
                await self.compute()
                reply = "stored"
        except TooManyRequests:
            reply = "deferred at once" if trio.current_time() == began else "deferred"
        self.replies[reply] += 1
        return reply


def simulate(scenario):
    async def main():
        async with trio.open_nursery() as nursery:
            await scenario(model, nursery)

    model = Model()
    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert (model.load.turns.held, model.load.turns.waiting) == (0, 0)
    return model.replies


@pytest.mark.parametrize(("users", "timeout_s"), [(1, 1), (1, 2), (400, 1)])
def test_five_times_the_capacity_leaves_the_rate_above_four_fifths(users, timeout_s):
    async def scenario(model, nursery):
        for number in range(1000):
            nursery.start_soon(model.send, f"u{number % users}", timeout_s)
            await trio.sleep(WORK_S / 5)
        assert model.replies["stored"] > 0.8 * 200

    replies = simulate(scenario)
    assert replies["timed out"] < 50
    assert users > 1 or replies["deferred at once"] > 500


def test_a_burst_waits_although_a_few_senders_leave_and_another_user_passes_it():
    async def scenario(model, nursery):
        for _ in range(200):
            nursery.start_soon(model.send)
        await trio.sleep(WORK_S)
        for _ in range(3):
            await model.send(timeout_s=0.01)
        await model.send(arrival=Arrival(is_hung_up=True))
        assert await model.send("blue", 8 * WORK_S) == "stored"

    assert simulate(scenario) == {"stored": 201, "timed out": 3, "deferred at once": 1}


def test_a_half_closed_sender_is_served_beside_another_request():
    async def scenario(model, nursery):
        nursery.start_soon(model.send)
        await trio.sleep(WORK_S / 4)
        await model.send(arrival=Arrival(is_hung_up=True))

    assert simulate(scenario) == {"stored": 2}


@pytest.mark.parametrize(("user", "pause_s"), [("blue", 1), ("red", limits.INGEST_PATIENCE_KEPT_S + 1)])
def test_a_short_timeout_is_held_against_neither_other_users_nor_later_bursts(user, pause_s):
    async def scenario(model, nursery):
        for _ in range(50):
            nursery.start_soon(model.send, "red", 0.1)
        await trio.sleep(pause_s)
        model.replies.clear()
        for _ in range(50):
            nursery.start_soon(model.send, user)

    assert simulate(scenario) == {"stored": 50}


def test_the_wait_of_a_connection_counts_against_a_known_timeout():
    async def scenario(model, nursery):
        for _ in range(80):
            nursery.start_soon(model.send, "red", 1)
        nursery.start_soon(model.send, "blue", 60, 10)
        await trio.sleep(2)
        assert await model.send(arrival=Arrival(delay_s=0.9)) == "deferred at once"
        assert await model.send(arrival=Arrival(delay_s=0.1)) == "stored"

    simulate(scenario)


def test_a_slow_disk_leaves_the_processor_busy():
    async def scenario(model, nursery):
        for _ in range(100):
            nursery.start_soon(model.send, "red", 1.25 * 100 * WORK_S, 6 * WORK_S)

    assert simulate(scenario) == {"stored": 100}


def test_requests_that_wait_for_a_shard_do_not_hold_up_the_others():
    async def scenario(model, nursery):
        for _ in range(100):
            nursery.start_soon(model.send, "red", 60, 40)
        await trio.sleep(0.1)
        await model.send(timeout_s=5)

    assert simulate(scenario) == {"stored": 101}


def test_one_request_is_decoded_at_a_time_only_while_many_senders_give_up():
    async def count_decoders(model, *, departures):
        session = Session(model.services, user="red", aborts_transactions=False, protocol="http")
        with model.load.admit(call := Call(LARGE, session, model.load, body_bytes_max=10**7)):
            for _ in range(departures):
                model.load.admission.note_departure(1)
            await call.decode(len, predict=None)
        return model.load.threads.places

    async def scenario(model, _nursery):
        assert await count_decoders(model, departures=1) == 2
        assert await count_decoders(model, departures=limits.INGEST_DEPARTURES) == 1
        await trio.sleep(limits.INGEST_PATIENCE_KEPT_S)
        assert await count_decoders(model, departures=0) == 2

    simulate(scenario)
