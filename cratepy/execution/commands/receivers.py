"""Executes ALTER RECEIVER … TEST."""

from __future__ import annotations

import trio

from cratepy import limits
from cratepy.errors import ResourceUnknown
from cratepy.execution.results import Result
from cratepy.model.catalog.catalog_objects import Receiver
from cratepy.model.cluster.state import ClusterState
from cratepy.model.plan.plans import ReceiverTestPlan
from cratepy.outbound.access_policy import ExternalAccessPolicy
from cratepy.resources.scheduler import limit_threads


class ReceiverTests:
    """Sends test alerts on threads of its own, so that a slow receiver holds up no other statement."""

    def __init__(self, outside: ExternalAccessPolicy) -> None:
        self._outside = outside
        self._threads = limit_threads("receiver tests", limits.RECEIVER_REQUESTS_MAX)

    async def run(self, plan: ReceiverTestPlan, state: ClusterState, *, now_ms: int) -> Result:
        """Send a receiver an alert with the authority of its owner, as a rule would. Raises CrateError."""
        receiver = state.objects.get(Receiver(name=plan.name, owner="").key)
        if not isinstance(receiver, Receiver):
            raise ResourceUnknown(f"The receiver {plan.name} does not exist")

        def send() -> None:
            from cratepy.outbound.receivers import send_test_alert

            send_test_alert(state, receiver, self._outside, now_ms)

        await trio.to_thread.run_sync(send, limiter=self._threads, abandon_on_cancel=True)
        return Result(rowcount=1)
