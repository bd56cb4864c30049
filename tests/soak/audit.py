"""Compares the tables with the ledgers and measures the survivor, whichever step is running."""

import time

from tests.soak import workload
from tests.soak.leftovers import PartitionHistory
from tests.soak.locks import watch_least_commit_records
from tests.soak.trends import measure, watch_least_memory

#: More frequent comparisons would be most of a short run's load.
_COMPARISON_S_MIN = 30


class Audit:
    def __init__(self, site):
        self.samples = []
        self.partitions = PartitionHistory()
        self._site = site
        self._compared_at = 0

    def watch(self):
        """Watch the cluster for the time of one sample."""
        site = self._site
        with site.survivor_lock:
            is_upgraded = not site.survivor.prefix
        if is_upgraded:
            self._take_sample()
        else:
            time.sleep(site.scale.sample_s)
        with site.survivor_lock:
            site.journal.extend(filter(None, (node.find_failure() for node in site.nodes)))
            self.partitions.observe(site.survivor)
            if time.time() > self._compared_at + _COMPARISON_S_MIN:
                self._compared_at = time.time()
                ticks = site.senders.wait_until(time.time() * 1000)
                site.journal.extend(check_short_lived_rows(site, ticks, now_ms=time.time() * 1000))
                site.journal.extend(site.programs.check(site.survivor, since=time.time() - site.scale.retention_s))

    def _take_sample(self):
        """Measure the survivor, unless it stands in for a node that is down."""
        site = self._site
        least_memory = watch_least_memory(site.survivor, seconds=site.scale.sample_s)
        nodes = list(site.nodes)
        try:
            records = watch_least_commit_records(nodes)
        except OSError:
            if site.absent.isdisjoint(node.name for node in nodes):
                raise
            return
        if any(node.name in site.absent for node in site.nodes):
            return
        latencies_ms = site.dashboards.take_latencies_ms()
        if latencies_ms:
            sample = measure(
                site.survivor, least_memory=least_memory, latencies_ms=latencies_ms, commit_records=records
            )
            self.samples.append(sample)
            site.journal.say("  " + ", ".join(f"{name} {value:.1f}" for name, value in sample.measures.items()))


def check_short_lived_rows(site, ticks, *, now_ms):
    """Compare the tables with the rows that cannot have expired by then, and the rollups with all the ticks."""
    site.sql(f"REFRESH TABLE {workload.TABLES}")
    young = [tick for tick in ticks if tick.time_ms > now_ms - site.scale.checked_ms]
    yield from workload.find_lost_rows(site.survivor, young or ticks[-1:])
    yield from workload.find_wrong_rollups(site.survivor, ticks)
