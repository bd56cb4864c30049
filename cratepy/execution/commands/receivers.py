"""Executes ALTER RECEIVER … TEST."""

from __future__ import annotations

import trio

from cratepy.errors import ResourceUnknown
from cratepy.execution.results import Result
from cratepy.model.catalog.catalog_objects import Receiver
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import ReceiverTestPlan
from cratepy.outbound.access_policy import ExternalAccessPolicy


async def run_receiver_test(
    plan: ReceiverTestPlan, state: ClusterState, outside: ExternalAccessPolicy, *, now_ms: int
) -> Result:
    """Send a receiver an alert with the authority of its owner, as a rule would. Raises CrateError."""
    receiver = state.objects.get(Receiver(name=plan.name, owner="").key)
    if not isinstance(receiver, Receiver):
        raise ResourceUnknown(f"The receiver {plan.name} does not exist")

    def send() -> None:
        from cratepy.outbound.receivers import send_test_alert

        send_test_alert(state, receiver, outside, now_ms)

    # The wait for a slow receiver must not take one of the threads that other statements share.
    await trio.to_thread.run_sync(send, limiter=trio.CapacityLimiter(1), abandon_on_cancel=True)
    return Result(rowcount=1)
