"""Checks which generations of a rollup count after refreshes that fail, are retried or are restored."""

from msgspec.structs import replace

from cratepy.model.catalog.rollups import RollupProgress
from tests.named_limits import limits


def complete(progress):
    return replace(progress, generation=progress.started, aborted=progress.failed_generations)


def test_every_generation_that_was_not_completed_is_aborted():
    attempts = limits.ROLLUP_WRITE_ATTEMPTS_MAX
    progress = complete(RollupProgress().start_generation(0).for_attempt(1))
    progress = complete(progress.start_generation(0).for_attempt(1))
    assert (progress.generation, progress.aborted) == (2, ())
    abandoned = progress.start_generation(0)
    progress = complete(abandoned.start_generation(0).for_attempt(2))
    assert (progress.generation, progress.aborted) == (attempts + 4, ((3, attempts + 3),))


def test_a_restored_view_trusts_no_bucket_and_no_later_generation():
    saved = RollupProgress(fingerprint="f", generation=7, started=7)
    progress = complete(saved.after_restore().start_generation(0).for_attempt(1))
    assert not progress.fingerprint
    assert progress.aborted == ((8, progress.generation - 1),)
    assert progress.generation > 1_000_000


def test_buckets_that_are_replaced_again_are_listed_once():
    progress = RollupProgress(replaced=((2, ((0, 30),)), (3, ((20, 30),)), (4, ((20, 40),))))
    listed = [(rows.last_generation, rows.buckets) for rows in progress.list_obsolete_rows(())]
    assert listed == [(1, ((0, 30),)), (3, ((20, 40),))]


def test_replaced_rows_stay_readable_for_a_moment():
    progress = RollupProgress(generation=3, started=3, readable_from=2).with_replaced(((0, 10),), 50_000)
    assert progress.start_generation(50_001).readable_from == 2
    assert progress.start_generation(50_000 + limits.ROLLUP_REPLACED_KEPT_MS).readable_from == 3
