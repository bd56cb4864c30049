"""Finds out from receipts who sends metrics, and up to what time each table has all their samples. It does no I/O.

Agents do not say who they are, and several may share a user and an address. Two requests therefore count as those of
one *sender* if they share a connection or a series. A target that vanishes leaves its sender going, whereas a stall
stops all of a sender's series together.

Agents send in the order of time, apart from the few seconds by which their parallel queues differ. A sender's
*watermark*, before which it has delivered everything, is thus the newest time that it had sent a little while ago::

    samples   x   x   x   x   x   .   .   .   .
                          ▲   ▲               ▲
                  watermark   newest          now
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable
from typing import Final, NamedTuple

import msgspec

from cratepy import limits
from cratepy.model.catalog.names import RelationName
from cratepy.telemetry.ingest.receipts import Deferral, Receipt

#: The senders of one user, the series and connections by which one is recognized, and the requests that set its pace.
USER_SENDERS_MAX: Final = 4_096
SENDER_LINKS_MAX: Final = 384
SENDER_HISTORY: Final = 16
#: Rules wait for a new sender once it has made this many more requests.
SENDER_REPEATS_MIN: Final = 3
#: If a sender usually pauses for longer between samples, rules do not wait for its next ones until those are overdue.
SENDER_PAUSE_MS: Final = 90_000
#: A sender that is this much later than usual raises an alert.
SENDER_SILENT_MS: Final = 60_000
#: A sender is missed for at most this many times as long as it has sent.
SENDER_PATIENCE_FACTOR: Final = 10
#: How long a silent sender is remembered.
SENDER_KEPT_MS_MIN: Final = 15 * 60_000
SENDER_KEPT_MS_MAX: Final = 86_400_000
#: Rules do not wait for the slowest one in so many senders of a table.
FLEET_SENDERS: Final = 20


class Sender(msgspec.Struct, kw_only=True, eq=False):
    """One agent. Nodes store these and send them to each other, so the names of the fields never change."""

    user: str
    schema: str
    address: str
    #: The names of its tables, each with the time of its last write.
    tables: dict[str, int] = {}
    #: The connections and the ids of series by which it is recognized, the oldest first.
    links: list[int | str] = []
    first_arrived_ms: int
    arrived_ms: int
    newest_ms: int
    #: Of its latest requests: how old ``newest_ms`` had become before each, and the time from that to its first sample.
    ages_ms: list[int] = []
    gaps_ms: list[int] = []
    #: The gaps before the requests of ``ages_ms``, even if more requests have followed at once.
    pauses_ms: list[int] = []
    #: The watermarks of the last seconds, each after the time from which it is valid.
    watermarks: list[tuple[int, int]] = []
    #: Until when it is catching up with a stall.
    recovering_ms: int = 0
    #: The last range of time for which it has sent nothing, because it was not running.
    hole: tuple[int, int] | None = None
    #: When the cluster came back from an outage, during which the sender was not to blame.
    excused_ms: int = 0
    has_ended: bool = False

    @property
    def is_regular(self) -> bool:
        """True if it has sent often enough for more to be expected."""
        return len(self.ages_ms) >= SENDER_REPEATS_MIN and not self.has_ended

    @property
    def usual_age_ms(self) -> int:
        """How old its newest sample gets on a healthy day. A single stall does not count."""
        return sorted(self.ages_ms)[-2]

    @property
    def expected_ms(self) -> int:
        """The time by which its next request should have arrived."""
        return max(self.newest_ms, self.excused_ms) + self.usual_age_ms

    @property
    def patience_ms(self) -> int:
        """How long it is missed at most. A script that has run for some seconds must not hold rules up for long."""
        lifetime_ms = self.arrived_ms - self.first_arrived_ms
        return max(SENDER_PATIENCE_FACTOR * lifetime_ms, 2 * SENDER_SILENT_MS)

    def is_overdue(self, now_ms: int) -> bool:
        return now_ms > self.newest_ms + 1.5 * self.usual_age_ms + 2000 * limits.SENDER_EXCHANGE_S

    def find_watermark(self, now_ms: int) -> int:
        is_occasional = sum(pause_ms > SENDER_PAUSE_MS for pause_ms in self.pauses_ms) >= 2
        if is_occasional and not self.is_overdue(now_ms) and now_ms >= self.recovering_ms:
            return now_ms  # Only its next request would prove the last one whole, and that takes minutes.
        valid = (watermark for valid_ms, watermark in self.watermarks if valid_ms <= now_ms)
        watermark_ms = max(valid, default=self.watermarks[0][1])
        if min(self.gaps_ms) == 0:
            # Its requests overlap in time, so a stall may have caught another queue with somewhat older samples.
            return min(watermark_ms, self.newest_ms - limits.SENDER_BATCH_MS)
        return watermark_ms


class SilentSender(NamedTuple):
    user: str
    address: str
    newest_ms: int


class Progress(NamedTuple):
    """How far the senders of one table have come."""

    #: The table has all samples before this time.
    watermark_ms: float = math.inf
    #: The same, if only the senders count that are later than usual.
    stalled_ms: float = math.inf
    #: The ranges of time whose samples are missing, and are not waited for.
    holes: tuple[tuple[int, int], ...] = ()
    silent: tuple[SilentSender, ...] = ()
    #: Of the senders that have stopped, the newest time that any has sent, or 0. And the watermark of the others.
    stopped_ms: int = 0
    running_ms: float = math.inf
    #: The watermark of those others that are catching up.
    recovering_ms: float = math.inf
    #: If the table is late, all its senders. A tenant's rule leaves out the late ones that it cannot see.
    late: tuple[LateSender, ...] = ()
    punctual: tuple[Progress, ...] = ()

    @property
    def is_late(self) -> bool:
        return bool(self.stalled_ms < math.inf or self.stopped_ms or self.holes or self.silent)


class LateSender(NamedTuple):
    """A sender that is late or has lost samples, with what is needed to find its rows."""

    #: Only for telling senders apart, because another thread changes it.
    key: Sender
    progress: Progress
    links: tuple[int | str, ...]
    #: True if it writes several tables, or sends requests that share a receipt.
    has_unread_batches: bool
    newest_ms: int
    usual_age_ms: int
    #: The time after which it has no samples, or 0 if it is running.
    stopped_ms: int

    @property
    def series_ids(self) -> list[int]:
        return [link for link in self.links if isinstance(link, int)]

    @property
    def has_more_series(self) -> bool:
        """False if ``series_ids`` are all of its series."""
        return self.has_unread_batches or len(self.series_ids) >= limits.RECEIPT_SERIES


class Senders:
    """The senders of the whole cluster. One thread at a time may use this."""

    def __init__(self, known: Iterable[Sender] = ()) -> None:
        self._senders = dict.fromkeys(known)
        self._by_link = {
            (sender.user, sender.schema, link): sender for sender in self._senders for link in sender.links
        }
        self._counts = Counter(sender.user for sender in self._senders)

    def list_all(self) -> list[Sender]:
        return list(self._senders)

    def add(self, receipt: Receipt) -> None:
        """Credit a receipt to its sender."""
        if not receipt.tables:
            return
        schema = receipt.tables[0].schema
        links: list[int | str] = [*receipt.series_ids, receipt.connection]
        linked = dict.fromkeys([self._by_link.get((receipt.user, schema, link)) for link in links])
        found = [sender for sender in linked if sender is not None]
        # A clock that is ahead must not vouch for samples that are yet to be taken.
        newest_ms = min(receipt.newest_ms, receipt.arrived_ms)
        current_ms = min((sender.newest_ms for sender in found), default=receipt.arrived_ms)
        if newest_ms < current_ms - limits.SENDER_CURRENT_MS:
            return  # This is an import of history.
        if found:
            sender = self._merge(found)
            _advance(sender, receipt, newest_ms)
        elif self._counts[receipt.user] >= USER_SENDERS_MAX:
            return
        else:
            sender = Sender(
                user=receipt.user,
                schema=schema,
                address=receipt.address,
                first_arrived_ms=receipt.arrived_ms,
                arrived_ms=receipt.arrived_ms,
                newest_ms=newest_ms,
                watermarks=[(0, newest_ms)],
            )
            self._senders[sender] = None
            self._counts[sender.user] += 1
        for table in receipt.tables:
            sender.tables[table.name] = receipt.arrived_ms
        if None in linked:
            self._link(sender, links)

    def excuse(self, *, since_ms: int, now_ms: int) -> None:
        """Give the senders new time after an outage of the cluster, unless they were silent before it."""
        for sender in self._senders:
            if sender.is_regular and since_ms < sender.expected_ms + SENDER_SILENT_MS:
                sender.excused_ms = now_ms

    def forget_old(self, now_ms: int) -> None:
        """Forget the senders that have been gone for long, and the tables that a sender no longer writes."""
        for sender in self.list_all():
            kept_ms = SENDER_KEPT_MS_MIN
            # In a fleet, the hosts that have left must make room for new ones.
            if sender.is_regular and self._counts[sender.user] < USER_SENDERS_MAX // 2:
                kept_ms = min(max(sender.patience_ms, kept_ms), SENDER_KEPT_MS_MAX)
            if now_ms > max(sender.arrived_ms, sender.excused_ms) + kept_ms:
                self._remove(sender)
            oldest_ms = sender.arrived_ms - SENDER_KEPT_MS_MIN
            sender.tables = {name: time_ms for name, time_ms in sender.tables.items() if time_ms >= oldest_ms}

    def forget_overdue(self, now_ms: int) -> None:
        """Forget the senders that are being missed. One that returns counts as new."""
        for sender in self.list_all():
            if sender.is_regular and sender.is_overdue(now_ms):
                self._remove(sender)

    def assess(self, now_ms: int, *, wait_ms: int) -> dict[RelationName, Progress]:
        """Return the progress of each table that has senders. None is waited for longer than ``wait_ms``."""
        by_table: dict[tuple[str, str], tuple[list[Progress], list[LateSender]]] = {}
        for sender in self._senders:
            parts = [_assess_sender(sender, now_ms, wait_ms)] if sender.is_regular and wait_ms else []
            described = _describe_late(sender, parts[0], now_ms) if parts and parts[0].is_late else None
            for name in sender.tables:
                punctual, late = by_table.setdefault((sender.schema, name), ([], []))
                if described is None:
                    punctual.extend(parts)
                else:
                    late.append(described)
        return {RelationName(*table): _assess_table(*senders) for table, senders in by_table.items()}

    def list_missed_ids(self, now_ms: int) -> list[int]:
        """Return some series of the senders that have lately become overdue.

        Such a sender may only be a part of another one, whose batches were cut differently for a while.
        """
        missed: list[int] = []
        for sender in self._senders:
            if sender.is_regular and sender.is_overdue(now_ms):
                if now_ms < sender.expected_ms + 2 * SENDER_SILENT_MS:
                    missed += [link for link in sender.links if isinstance(link, int)][-2:]
        return missed[-limits.RECEIPT_SERIES :]

    def _merge(self, senders: list[Sender]) -> Sender:
        """Make one sender of several that a request has shown to be the same."""
        kept, *others = sorted(senders, key=lambda sender: sender.first_arrived_ms)
        for other in others:
            self._remove(other)
            self._link(kept, other.links)
            kept.tables = other.tables | kept.tables
            kept.newest_ms = max(kept.newest_ms, other.newest_ms)
        return kept

    def _link(self, sender: Sender, links: Iterable[int | str]) -> None:
        for link in links:
            if (sender.user, sender.schema, link) not in self._by_link:
                self._by_link[sender.user, sender.schema, link] = sender
                sender.links.append(link)
        if len(sender.links) > SENDER_LINKS_MAX:
            # The lowest ids are in the receipts however the agent cuts its batches, and the latest links are alive.
            count = SENDER_LINKS_MAX // 3
            lowest = sorted(link for link in sender.links[:-count] if isinstance(link, int))[:count]
            kept = [*lowest, *sender.links[-count:]]
            for link in set(sender.links).difference(kept):
                del self._by_link[sender.user, sender.schema, link]
            sender.links = kept

    def _remove(self, sender: Sender) -> None:
        del self._senders[sender]
        self._counts[sender.user] -= 1
        for link in sender.links:
            del self._by_link[sender.user, sender.schema, link]


def assess_deferral(deferral: Deferral, now_ms: int, *, wait_ms: int) -> Progress:
    """Return the progress of a table that refuses the rows of agents, and has no senders whose pace would show that."""
    silent: tuple[SilentSender, ...] = ()
    if wait_ms and now_ms > deferral.first_ms + min(SENDER_SILENT_MS, wait_ms):
        silent = (SilentSender(deferral.user, deferral.address, deferral.first_ms),)
    if now_ms > deferral.first_ms + wait_ms:
        return Progress(silent=silent)
    first_ms = deferral.first_ms
    return Progress(first_ms, first_ms, silent=silent, running_ms=first_ms, recovering_ms=first_ms)


def _advance(sender: Sender, receipt: Receipt, newest_ms: int) -> None:
    """Update what is known about a sender's pace and watermark."""
    now_ms = receipt.arrived_ms
    gap_ms = max(min(receipt.oldest_ms, newest_ms) - sender.newest_ms, 0)
    was_recovering = now_ms < sender.recovering_ms
    if sender.is_regular and sender.is_overdue(now_ms):
        sender.recovering_ms = now_ms + limits.SENDER_SETTLE_MS
        if gap_ms > 2 * sender.usual_age_ms:
            sender.hole = sender.newest_ms, sender.newest_ms + gap_ms
    # Of a burst of requests, only the first says something about the pace.
    is_burst = now_ms // 1000 <= sender.arrived_ms // 1000
    if newest_ms > sender.newest_ms and not was_recovering and not is_burst and not _is_backfill(sender, receipt):
        sender.ages_ms.append(_measure_age_ms(sender, now_ms=now_ms, newest_ms=newest_ms, gap_ms=gap_ms))
        sender.pauses_ms.append(gap_ms)
    sender.gaps_ms.append(0 if receipt.has_several_requests else gap_ms)
    del sender.ages_ms[:-SENDER_HISTORY]
    del sender.pauses_ms[:-SENDER_HISTORY]
    del sender.gaps_ms[:-SENDER_HISTORY]
    if newest_ms >= sender.newest_ms:
        sender.has_ended = receipt.is_final
    sender.arrived_ms = max(sender.arrived_ms, now_ms)
    sender.address = receipt.address
    if newest_ms > sender.newest_ms:
        sender.newest_ms = newest_ms
        # If each request has been a whole scrape, nothing is missing until shortly before the next one is due.
        sender.watermarks.append((now_ms + limits.SENDER_SETTLE_MS, newest_ms + min(sender.gaps_ms) * 9 // 10))
        while sender.watermarks[1][0] <= now_ms:
            del sender.watermarks[0]


def _measure_age_ms(sender: Sender, *, now_ms: int, newest_ms: int, gap_ms: int) -> int:
    """Return how old the newest sample had become before a request: 17 s for scrapes every 15 s that take 2 s."""
    # However slowly a lag grows, it must not become usual.
    age_ms = min(now_ms, newest_ms + limits.SENDER_CURRENT_MS) - sender.newest_ms
    if sender.is_regular:  # A slower pace shows as a gap between samples, whereas a stall must not become usual.
        age_ms = min(age_ms, gap_ms + sender.usual_age_ms + limits.SENDER_BATCH_MS)
    return age_ms


def _is_backfill(sender: Sender, receipt: Receipt) -> bool:
    """Return True if a new sender goes back in time again, or goes through it much faster than the clock."""
    if sender.is_regular:
        return False
    if receipt.oldest_ms < sender.newest_ms - SENDER_KEPT_MS_MIN:
        return True
    advance_ms = min(receipt.newest_ms, receipt.arrived_ms) - sender.newest_ms
    return advance_ms > 2 * (receipt.arrived_ms - sender.arrived_ms) + limits.SENDER_BATCH_MS


def _assess_sender(sender: Sender, now_ms: int, wait_ms: int) -> Progress:
    """Return the progress of a sender that is punctual, is no longer waited for, has stopped, or is catching up."""
    watermark_ms = sender.find_watermark(now_ms)
    holes = () if sender.hole is None else (sender.hole,)
    # A sender that lags counts as stopped at a time which it is not about to reach, and which moves in steps.
    unreached_ms = math.ceil((sender.newest_ms + limits.SENDER_SETTLE_MS) / limits.SENDER_LAG_MS) * limits.SENDER_LAG_MS
    is_lagging = watermark_ms < unreached_ms < now_ms - limits.SENDER_LAG_MS
    if not sender.is_overdue(now_ms) and now_ms >= sender.recovering_ms:
        if is_lagging:
            return Progress(watermark_ms, holes=holes, stopped_ms=unreached_ms)
        return Progress(watermark_ms, holes=holes, running_ms=watermark_ms)
    deadline_ms = sender.expected_ms + min(wait_ms, sender.patience_ms)
    silent: tuple[SilentSender, ...] = ()
    if now_ms > min(sender.expected_ms + SENDER_SILENT_MS, deadline_ms):
        silent = (SilentSender(sender.user, sender.address, sender.newest_ms),)
    if now_ms > deadline_ms:
        return Progress(holes=((watermark_ms, deadline_ms),), silent=silent)
    stalled = Progress(watermark_ms, watermark_ms, holes, silent)
    if now_ms >= sender.recovering_ms:
        return stalled._replace(stopped_ms=sender.newest_ms)
    if is_lagging:
        return stalled._replace(stopped_ms=unreached_ms)
    return stalled._replace(running_ms=watermark_ms, recovering_ms=watermark_ms)


def _describe_late(sender: Sender, progress: Progress, now_ms: int) -> LateSender:
    has_stopped = sender.is_overdue(now_ms) and now_ms >= sender.recovering_ms
    return LateSender(
        key=sender,
        progress=progress,
        links=tuple(sender.links),
        has_unread_batches=len(sender.tables) > 1 or 0 in sender.gaps_ms,
        newest_ms=sender.newest_ms,
        usual_age_ms=sender.usual_age_ms,
        stopped_ms=sender.newest_ms if has_stopped else progress.stopped_ms,
    )


def _assess_table(punctual: list[Progress], late: list[LateSender]) -> Progress:
    progress = combine_progress([*punctual, *(sender.progress for sender in late)])
    return progress._replace(late=tuple(late), punctual=tuple(punctual)) if progress.is_late else progress


def combine_progress(senders: list[Progress]) -> Progress:
    """Return the progress of a table. In a fleet some host is always leaving, so the slowest few are not waited for."""
    if not senders:
        return Progress()
    ignored = sum(sender.watermark_ms < math.inf for sender in senders) // FLEET_SENDERS
    silent = [silent for sender in senders for silent in sender.silent]
    stalled_ms = sorted([sender.stalled_ms for sender in senders])[ignored]
    if ignored and stalled_ms == math.inf:
        silent = []
    holes = sorted((hole for sender in senders for hole in sender.holes), key=lambda hole: hole[1])
    if len(holes) <= ignored:
        holes = []
    elif ignored:  # Only the time counts that more than those few have lost.
        latest = holes[-ignored - 1 :]
        holes = [(max(start_ms for start_ms, _ in latest), latest[0][1])]
    return Progress(
        watermark_ms=sorted([sender.watermark_ms for sender in senders])[ignored],
        stalled_ms=stalled_ms,
        stopped_ms=max([sender.stopped_ms for sender in senders]),
        running_ms=min([sender.running_ms for sender in senders]),
        recovering_ms=min([sender.recovering_ms for sender in senders]),
        holes=tuple(holes[-FLEET_SENDERS:]),
        silent=tuple(sorted(silent, key=lambda sender: sender.newest_ms)[-FLEET_SENDERS:]),
    )
