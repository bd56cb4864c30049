"""Collects the effects of one coordinator step and tracks the active timers.

Each time a named timer is set, it gets a new generation. Setting it again or cancelling it makes the older generation
stale, so a firing that was already queued is recognised and ignored.
"""

from __future__ import annotations

from cratepy.cluster.coordination.messages import Effect, Message, Send, SetTimer


class Outbox:
    """Collects effects in order. It lives as long as its coordinator and is emptied after every step."""

    def __init__(self) -> None:
        self._effects: list[Effect] = []
        self._generation = 0
        self._timers: dict[str, int] = {}

    def add(self, effect: Effect) -> None:
        """Queue an action for the driver to carry out, such as sending a message or persisting the state."""
        self._effects.append(effect)

    def send(self, target: str, message: Message) -> None:
        """Queue an effect that tells the driver to send the message to the node ``target``."""
        self._effects.append(Send(target, message))

    def set_timer(self, name: str, delay_s: float) -> None:
        """Schedule the named timer, superseding any pending timer of that name."""
        self._generation += 1
        self._timers[name] = self._generation
        self._effects.append(SetTimer(name, delay_s, self._generation))

    def cancel_timer(self, name: str) -> None:
        self._timers.pop(name, None)

    def cancel_all_timers(self) -> None:
        self._timers.clear()

    def is_pending(self, name: str) -> bool:
        """Return True if the named timer is set and has been neither consumed nor cancelled."""
        return name in self._timers

    def consume_timer(self, name: str, generation: int) -> bool:
        """Return True if the firing belongs to the timer's current generation, and clear the timer if so."""
        if self._timers.get(name) != generation:
            return False
        del self._timers[name]
        return True

    def take(self) -> list[Effect]:
        """Remove and return the collected effects, in order."""
        effects, self._effects = self._effects, []
        return effects
