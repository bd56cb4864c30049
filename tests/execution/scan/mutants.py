"""Plants faults in the code that chooses a scan's rows, and checks that the tests of that code notice each.

``python -m tests.execution.scan.mutants`` tries all of them, and further arguments select those with such a word in
their name. Each runs in a process of its own, which changes the module's source as it is imported.
"""

from __future__ import annotations

import subprocess
import sys
from dataclasses import dataclass
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType
from typing import Final
from unittest import mock

import pytest

ROOT: Final = Path(__file__).parents[3]
_RUN_ONE: Final = "--run-one"


@dataclass(frozen=True)
class Mutant:
    name: str
    #: The file below ``cratepy/``, a text that occurs once in it, and what replaces that.
    file: str
    original: str
    faulty: str
    #: The test file that has to fail.
    tests: str

    @property
    def path(self) -> Path:
        return ROOT / "cratepy" / self.file

    def mutate(self) -> CodeType:
        """Return the code of the module with the fault."""
        source = self.path.read_text(encoding="utf-8")
        assert source.count(self.original) == 1, f"{self.name}: {self.file} no longer has this text exactly once"
        return compile(source.replace(self.original, self.faulty), str(self.path), "exec")


_SELECTION: Final = "storage/series/series_selection.py"
_FILTERS: Final = "storage/segment/block_filters.py"
_WORDS: Final = "storage/segment/word_filters.py"
_TERM_SEARCH: Final = "storage/read/term_search.py"
_COLUMN_INDEX: Final = "storage/read/column_index.py"
_DIRECTORIES: Final = "execution/scan/indexes/series_directories.py"
_DICTIONARIES: Final = "execution/scan/indexes/dictionary_filters.py"
_PLAIN_ROWS: Final = "storage/series/plain_rows.py"
_RANGE_TESTS: Final = "execution/scan/indexes/range_tests.py"

_SELECTION_TESTS: Final = "tests/storage/read/test_series_selection.py"
_FILTER_TESTS: Final = "tests/storage/segment/test_block_filters.py"
_COLUMN_INDEX_TESTS: Final = "tests/storage/read/test_column_index.py"
_INDEX_TESTS: Final = "tests/execution/scan/test_indexes.py"
_SELECTOR_TESTS: Final = "tests/execution/promql/test_matcher_bounds.py"
_TERM_TESTS: Final = "tests/search/test_term_tests.py"
_WORD_TESTS: Final = "tests/storage/segment/test_word_filters.py"
_WORD_SCAN_TESTS: Final = "tests/execution/scan/test_word_filters.py"
_MEMBER_TESTS: Final = "tests/execution/scan/test_block_filters.py"

# fmt: off
MUTANTS: Final = (
    Mutant("a word of a filter keeps its case", _WORDS,
           "(at_each_byte[starts] | _LOWER_CASE)", "at_each_byte[starts]", _TERM_TESTS),
    Mutant("a color is part of a word of a filter", _WORDS,
           "texts = texts.shorten_colors()", "pass", _TERM_TESTS),
    Mutant("a word with the Kelvin sign is split", _WORDS,
           "if letter.encode() in texts.data:", "if False:", _TERM_TESTS),
    Mutant("a chunk that no filter lists has no words", _WORDS,
           "return ALL_SLICES", "return 0", _WORD_SCAN_TESTS),
    Mutant("a word is only in its last slice", _WORDS,
           "slices.get(key, 0) | 1", "1", _WORD_TESTS),
    Mutant("a word is taken from a sub-column that converts it", _TERM_SEARCH,
           "if len(rows) and not is_first:", "if False:", _WORD_TESTS),
    Mutant("a widened key has the words of its object", _TERM_SEARCH,
           " or stored.has(source) or innermost(key.type) != TEXT", "", _WORD_TESTS),
    Mutant("an added column has no words", _TERM_SEARCH,
           " or source in layout.missing", "", _WORD_SCAN_TESTS),
    Mutant("NOT keeps only the slices with the word", "execution/scan/indexes/word_filters.py",
           ' or condition.operator == "not"', "", _WORD_SCAN_TESTS),
    Mutant("words are decided in untested blocks", "execution/scan/indexes/term_tests.py",
           "*given.parts[index:]]", "*given.parts[index:]], tests.conditions", _WORD_SCAN_TESTS),
    Mutant("a period that fits into a gap is certain to have a row", _SELECTION,
           "gap_bits < selected_times", "gap_bits <= selected_times", _SELECTION_TESTS),
    Mutant("a deleted row proves its series", _SELECTION,
           "            if deleted:\n", "            if False:\n", _SELECTION_TESTS),
    Mutant("a block that begins at the last selected time is skipped", _SELECTION,
           "block.first_time > self.high or", "block.first_time >= self.high or", _SELECTION_TESTS),
    Mutant("a time is decided although a block ends one later", _SELECTION,
           "block.last_time > self.high:", "block.last_time > self.high + 1:", _SELECTION_TESTS),
    Mutant("the value at a test's maximum is not evaluated", _SELECTION,
           "below_maximum + has_maximum", "below_maximum", _INDEX_TESTS),
    Mutant("series without a value never pass", _SELECTION,
           "does_null_pass = bool(null_mask[0])", "does_null_pass = False", _INDEX_TESTS),
    Mutant("a filter is not probed for -0", _FILTERS,
           '["-0"] if 0 in values else []', "[]", _FILTER_TESTS),
    Mutant("a filter is probed for only the first value", _FILTERS,
           "            if not asked:\n", "            if True:\n", _FILTER_TESTS),
    Mutant("a sorted index leaves out the end of a range", "storage/index/sorted_index.py",
           "high, first, end)[1]", "high, first, end)[0]", "tests/storage/index/test_searches.py"),
    Mutant("a sorted index reports deleted rows", _COLUMN_INDEX,
           "return block.live_positions(found)", "return found", _COLUMN_INDEX_TESTS),
    Mutant("a list of times is decided by its ends", _DIRECTORIES,
           "if exact is None or exact.range.values:", "if exact is None:", _INDEX_TESTS),
    Mutant("a reducer gets segments with undecided conditions", _DIRECTORIES,
           "series) == all_conditions", "series) <= all_conditions", _INDEX_TESTS),
    Mutant("the options of a dictionary's condition all have to hold", _PLAIN_ROWS,
           "reduce(np.logical_or, option_masks)", "reduce(np.logical_and, option_masks)", _INDEX_TESTS),
    Mutant("an interval of codes has one code too many", _PLAIN_ROWS,
           "<= len(interval) - 1", "<= len(interval)", _INDEX_TESTS),
    Mutant("NULL passes a condition on a dictionary", _DICTIONARIES,
           "truths.fill_null(False)", "truths.fill_null(True)", _INDEX_TESTS),
    Mutant("the bounds of a block with NULLs prove a range", _RANGE_TESTS,
           "or chunk.null_count:\n        return wanted", "or False:\n        return wanted", _INDEX_TESTS),
    Mutant("a block with one string and NULLs passes as a whole", _RANGE_TESTS,
           "or chunk.null_count:\n        return False", "or False:\n        return False", _INDEX_TESTS),
    Mutant("NaN fails a lower bound", _RANGE_TESTS,
           "~(numbers < as_bound(low))", "numbers >= as_bound(low)", _INDEX_TESTS),
    Mutant("a binary search leaves out the rows at the upper bound", _RANGE_TESTS,
           "bisect_right(numbers, high, first)", "bisect_left(numbers, high, first)", _INDEX_TESTS),
    Mutant("a LIMIT stops a scan whose filter is undecided", "execution/scan/indexes/interface.py",
           " and self.is_filter_decided(decided):", ":", _INDEX_TESTS),
    Mutant("a condition that one block has decided leaves the filter", "execution/scan/block_scan.py",
           "= find_decided(blocks) &", "= blocks[0].decided &", _INDEX_TESTS),
    Mutant("the rows of a directory are not shifted for deleted ones", "execution/scan/block_scan.py",
           "if block.selection is not None:", "if False:", _INDEX_TESTS),
    Mutant("a number is looked up as a string of an object", "execution/scan/member_ranges.py",
           " and not _MAY_BE_NO_STRING(value)", "", _MEMBER_TESTS),
    Mutant("a pattern's prefix includes an optional character", "execution/promql/selectors.py",
           r"(?![*?{(\\])", r"(?![*{(\\])", _SELECTOR_TESTS),
)
# fmt: on


def is_noticed(mutant: Mutant) -> bool:
    """Return True if a test fails with the mutant. Raise an error if the tests could not run at all."""
    command = (sys.executable, "-m", __spec__.name, _RUN_ONE, mutant.name)
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ran.returncode in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED), ran.stdout + ran.stderr
    assert ran.returncode == pytest.ExitCode.OK or "\nFAILED " in ran.stdout, ran.stdout + ran.stderr
    return ran.returncode == pytest.ExitCode.TESTS_FAILED


def _run_tests(mutant: Mutant) -> int:
    """Run the mutant's tests in this process, which must not have imported the product yet."""
    assert "cratepy" not in sys.modules
    get_code = SourceFileLoader.get_code

    def get_mutated_code(loader: SourceFileLoader, name: str) -> CodeType | None:
        return mutant.mutate() if Path(loader.path) == mutant.path else get_code(loader, name)

    with mock.patch.object(SourceFileLoader, "get_code", get_mutated_code):
        return pytest.main([mutant.tests, "--exitfirst", "--quiet", "-p", "no:cacheprovider"])


def main(arguments: list[str]) -> int:
    if arguments[:1] == [_RUN_ONE]:
        return _run_tests(next(mutant for mutant in MUTANTS if mutant.name == arguments[1]))
    survivors = 0
    for mutant in MUTANTS:
        if not arguments or any(word in mutant.name for word in arguments):
            is_caught = is_noticed(mutant)
            survivors += not is_caught
            print(f"{'caught  ' if is_caught else 'SURVIVED'} {mutant.name}", flush=True)
    return 1 if survivors else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
