"""Takes the closest files of tests until their recorded durations fill the budget."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from tests.changed.relevance import CORPUS_TEST, Candidate, Rank
from tests.durations import Durations

#: The durations leave out the time in which each worker imports a file.
_IMPORT_S: Final = 0.2
#: The time of one record of the corpus, and the estimate for the cases of one SQL function in a slow test.
_WORD_S: Final = 0.15
#: At most so many records are chosen for the functions that they call.
_RECORDS_MAX: Final = 60
#: One file may take this fraction of the budget with its slow tests, or with its quick ones. The workers cannot share
#: a file, and several shorter files find more.
_FILE_FRACTION_MAX: Final = 0.4


@dataclass(frozen=True, slots=True)
class Choice:
    """A file of tests that will run."""

    candidate: Candidate
    seconds: float
    #: None if the whole file runs. Otherwise, its quick tests run, and the slow ones that have one of these words.
    words: tuple[str, ...] | None


@dataclass(frozen=True, slots=True)
class Plan:
    chosen: list[Choice]
    #: The files that did not fit, the closest first.
    left: list[Candidate]


def make_plan(candidates: Iterable[Candidate], durations: Durations, budget_s: float) -> Plan:
    """Choose the tests. The changed ones and the smoke test are chosen even if they exceed the budget."""

    def order(candidate: Candidate) -> tuple[Rank, float, str]:
        seconds = durations[candidate.path].quick_seconds + _IMPORT_S
        return candidate.rank, seconds / candidate.links, candidate.path

    plan = Plan([], [])
    remaining_s = budget_s
    file_seconds_max = budget_s * _FILE_FRACTION_MAX
    for candidate in sorted(candidates, key=order):
        forms = _list_forms(candidate, durations)
        if candidate.rank is not Rank.ALWAYS:
            forms = [form for form in forms if form.seconds <= min(remaining_s, file_seconds_max)]
        if forms:
            plan.chosen.append(forms[0])
            remaining_s -= forms[0].seconds
        else:
            plan.left.append(candidate)
    # The time that the quick tests leave goes to the slow tests of the closest files.
    for index, choice in enumerate(plan.chosen):
        whole = _choose_whole(choice.candidate, durations)
        added_s = whole.seconds - choice.seconds
        if choice.words is not None and added_s <= remaining_s and whole.seconds <= file_seconds_max:
            plan.chosen[index] = whole
            remaining_s -= added_s
    return plan


def _choose_whole(candidate: Candidate, durations: Durations) -> Choice:
    return Choice(candidate, durations[candidate.path].seconds + _IMPORT_S, None)


def _list_forms(candidate: Candidate, durations: Durations) -> list[Choice]:
    """Return the ways to run a file, the most thorough first."""
    duration = durations[candidate.path]
    whole = _choose_whole(candidate, durations)
    words = tuple(sorted(candidate.words))
    if candidate.path == CORPUS_TEST and candidate.rank is not Rank.ALWAYS:
        words = words[:_RECORDS_MAX]
    quick = Choice(candidate, duration.quick_seconds + _IMPORT_S + _WORD_S * len(words), words)
    if not duration.slow_functions:
        return [whole]
    if candidate.path == CORPUS_TEST:
        # All its records are cases of one slow test, so it has no quick tests but the chosen records.
        return [quick] if words else [whole]
    if candidate.rank <= Rank.SUBJECT:
        return [whole, quick]
    return [quick]
