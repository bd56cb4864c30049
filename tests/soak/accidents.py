"""The steps in which a machine goes wrong without stopping for good: its clock jumps, or its disk goes back in time."""

import shutil
import subprocess
import time

from harness.processes import polls
from tests.soak.changes import take_snapshot
from tests.soak.manual import follows
from tests.soak.nodes import pausing, reserving_ports
from tests.soak.site import WAIT_S

#: By this clock, every row of the agents has expired.
_CLOCK_ERROR_MS = 400 * 86_400_000
_CLOCK_CHECKS = "SELECT id, description FROM sys.checks WHERE id IN (132, 133) AND NOT passed"
#: Retention runs at least once in this time, and it is too short for the rule of deploy/alerts.yml to page.
_ACCIDENT_S_MAX = 90


@follows("operations/clocks.md#one-machine-has-a-wrong-clock", "operations/clocks.md#after-a-clock-is-corrected")
def set_a_wrong_clock(site):
    """Put the master's clock ahead, because the master decides what expires. The ledgers would miss those rows."""
    master = site.cluster.master()
    site.journal.say(f"  the clock of {master.name} is over a year ahead")
    site.incidents.provoked.append({"alertname": "CratepyClockWrong", "node": master.name})
    master.set_clock_error(_CLOCK_ERROR_MS)
    failed = next(filter(None, (site.sql(_CLOCK_CHECKS) for _ in polls(WAIT_S, interval_s=0.5))), [])
    if [(check, master.name in description) for check, description in failed] != [(132, True)]:
        site.journal.add(f"Only check 132 should fail and name {master.name}, but these do: {failed}")
    ((now_ms,),) = master.sql("SELECT now()")["rows"]
    if now_ms > time.time() * 1000 + _CLOCK_ERROR_MS / 2:
        site.journal.add(f"now() follows the wrong clock of {master.name}.")
    take_snapshot(site)
    _let_clients_work(site)
    master.set_clock_error(0)
    if all(site.sql(_CLOCK_CHECKS) for _ in polls(WAIT_S, interval_s=0.5)):
        site.journal.add(f"The clock is right again, but these checks still fail: {site.sql(_CLOCK_CHECKS)}")


@follows("operations/recovery.md#an-older-image-of-a-disk")
def revert_a_disk(site):
    """Take an image of a running node's disk, as a hypervisor does, and later start the node from that image."""
    victim = next(node for node in site.nodes if node is not site.survivor)
    image = victim.data.with_name(f"{victim.name}-image")
    site.survivor.wait_for_copies(WAIT_S)
    with site.excusing(victim):
        with pausing(victim):
            subprocess.run(["cp", "-a", victim.data, image], check=True)
        # After a long pause, the node may take a moment to learn that it has to join again.
        _let_clients_work(site)
        site.wait_for_copies(victim)
    site.journal.say(f"  {victim.name} returns to its image")
    with site.excusing(victim):
        victim.kill()
        with reserving_ports(victim):
            shutil.rmtree(victim.data)
            image.rename(victim.data)
        victim.start()
        site.wait_for_copies(victim)
    site.journal.extend(site.warehouse.history.check(victim))
    if kept := site.sql("SELECT description FROM sys.node_checks WHERE id = 210 AND NOT passed"):
        site.journal.add(f"The cluster has gone on without acknowledged writes: {kept}")


def _let_clients_work(site):
    site.warehouse.wait_until(time.time() + min(3 * site.scale.sample_s, _ACCIDENT_S_MAX))
