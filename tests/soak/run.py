"""The schedule of the soak. A finding does not end the run, unless a step fails on which the later ones build."""

import contextlib
import os
import time

from harness.processes import polls
from tests.soak import accidents, changes, first_day, last_day
from tests.soak.audit import Audit
from tests.soak.journal import FINDINGS_MAX, Journal
from tests.soak.site import WAIT_S, Site

#: The share of the run after which each change begins, if the previous one is over. They come early, so that the
#: cluster has the same shape in the two quarters whose measures are compared.
_CHANGES = (
    (0.04, changes.upgrade),
    (0.07, changes.add_indexes),
    (0.08, changes.switch_transactions_on),
    (0.09, changes.validate_foreign_keys),
    (0.1, changes.add_a_node),
    (0.15, changes.lose_a_node),
    (0.2, changes.remove_a_node),
    (0.24, changes.renew_certificates),
    (0.25, accidents.set_a_wrong_clock),
    (0.29, accidents.revert_a_disk),
)
#: The crashes are spread evenly over the rest of the run.
_FIRST_CRASH = 0.35


def run_soak(directory, scale):
    """Return the findings, and the samples of the one node that is never killed, where a leak would show."""
    journal = Journal()
    started = os.times()
    with contextlib.ExitStack() as stack:
        site = Site(directory, scale, journal, stack)
        audit = Audit(site)
        with journal.catching():
            _go_into_production(site)
            with journal.repeating(audit.watch, pause_s=0.1):
                _live(site)
            _inspect(site, audit.partitions)
            _survive_a_disaster(site)
            journal.extend(site.incidents.judge())
            journal.say(site.incidents.describe())
        journal.extend(filter(None, (node.find_failure() for node in site.nodes)))
    ended = os.times()
    cores = (sum(ended[:4]) - sum(started[:4])) / (ended.elapsed - started.elapsed)
    journal.say(f"all processes together used {cores:.2f} cores")
    return journal.findings, audit.samples


def _go_into_production(site):
    first_day.form_the_cluster(site)
    first_day.create_users(site)
    first_day.create_tables(site)
    first_day.connect_programs(site)
    first_day.create_alerts(site)
    first_day.look_for_problems(site)


def _live(site):
    """Make each change during an incident, which has to page all the same."""
    scale = site.scale
    started = time.monotonic()

    def wait_for_share(share):
        assert len(site.journal.findings) < FINDINGS_MAX, "There are too many findings to go on."
        time.sleep(max(0, started + share * scale.seconds - time.monotonic()))

    crashes = [
        (_FIRST_CRASH + (1 - _FIRST_CRASH) * number / scale.kills, changes.crash_a_node, number)
        for number in range(scale.kills)
    ]
    for share, step, *arguments in (*_CHANGES, *crashes):
        # The alerts of the first incident usually fire before the step, and must last through it.
        earlier = site.incidents.plant(f"before_{step.__name__}")
        wait_for_share(share)
        simultaneous = site.incidents.plant(step.__name__)
        step(site, *arguments)
        changes.check_locks(site)
        site.journal.say("  done")
        earlier.is_held = simultaneous.is_held = False
    wait_for_share(1)
    site.journal.extend(site.deposits.find_untried(since=time.time() - scale.seconds / 2))


def _inspect(site, partitions):
    partitions.observe(site.survivor)
    site.journal.extend(partitions.find_idle_policies(site.survivor))
    for step in (
        changes.check_certificates,
        first_day.look_for_problems,
        last_day.check_retention,
        last_day.restore_a_table,
        last_day.look_for_needless_files,
    ):
        with site.journal.catching():
            step(site)
    site.journal.say(
        f"{site.senders.retries} requests and {site.programs.application.retries} payments sent again, "
        f"{site.dashboards.answered} queries answered, "
        f"{len(partitions.cold)} cold partitions, {len(partitions.cold - partitions.existing)} of them dropped"
    )


def _survive_a_disaster(site):
    # A snapshot has no active alerts, so the new cluster could not resolve them.
    _wait_until_quiet(site)
    backup = last_day.lose_the_cluster(site)
    incident = site.incidents.plant("disaster")
    last_day.restore_the_cluster(site, backup)
    incident.is_held = False
    with site.journal.catching():
        last_day.release_the_lost_cluster(site)
    with site.journal.catching():
        changes.check_indexes(site)
    with site.journal.catching():
        changes.check_foreign_keys(site)
        last_day.run_large_updates(site)
    changes.check_locks(site)
    first_day.look_for_problems(site)
    last_day.look_for_needless_files(site)
    last_day.compare_all_rows(site, backup)
    _wait_until_quiet(site)
    site.programs.stop()


def _wait_until_quiet(site):
    if not any(site.incidents.is_quiet() for _ in polls(WAIT_S, interval_s=1)):
        site.journal.add("Some alerts are not resolved, although their incidents are over.")
