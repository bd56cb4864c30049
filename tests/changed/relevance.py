"""Ranks the files of tests by how close they are to the changed files."""

from __future__ import annotations

import enum
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import Final

from tests.changed.changes import Changes
from tests.changed.sources import Sources, is_test
from tests.changed.sql_functions import build_call_pattern, find_changed_functions

SMOKE_TEST: Final = "tests/test_smoke.py"
CORPUS_TEST: Final = "tests/corpus/test_corpus.py"
CORPUS_RECORDS: Final = "tests/corpus/records"
#: A test that imports this module runs every SQL function, with a case for each.
_FUNCTION_REGISTRY: Final = "cratepy/functions/registry.py"
#: Beyond so many imports, nearly every test depends on nearly every module.
_IMPORT_DISTANCE_MAX: Final = 3
#: A name that occurs in more files of tests is an ordinary word, such as "times", and not a subject, such as "loki".
_MENTIONS_MAX: Final = 25
#: These tests drive other programs. Their recorded durations are those of a machine that lacks the programs.
_CLIENT_TESTS: Final = "tests/clients/"


class Rank(enum.IntEnum):
    """How close a file of tests is to a change, the closest first."""

    ALWAYS = 0
    #: It is about the changed file: it has its name, or reads that page, or has cases for that SQL function.
    SUBJECT = 1
    DIRECT_USER = 2
    SAME_FOLDER = 3
    NEAR_USER = 4
    FAR_USER = 5


@dataclass(frozen=True, slots=True)
class Link:
    """One reason to run a file of tests."""

    test: str
    rank: Rank
    reason: str
    #: Among the file's slow tests, the cases with one of these words in their names are the relevant ones.
    words: frozenset[str] = frozenset()


@dataclass(slots=True)
class Candidate:
    """A file of tests with all reasons to run it."""

    path: str
    #: The closest link gives the rank and the reason.
    rank: Rank
    reason: str
    #: The number of links, which decides between files of the same rank.
    links: int = 0
    words: set[str] = field(default_factory=set)


def find_candidates(changes: Changes, sources: Sources) -> list[Candidate]:
    """Return every file of tests that has a connection with the changes."""
    functions = find_changed_functions(changes, sources)
    links = [Link(SMOKE_TEST, Rank.ALWAYS, "the smoke test")]
    for path in changes.paths:
        links += _link_file(path, sources)
    links += _link_functions(functions, sources)
    links += _link_records(functions, changes)
    candidates: dict[str, Candidate] = {}
    for link in sorted(links, key=lambda link: link.rank):
        if link.test in sources.texts and (link.rank is Rank.ALWAYS or not link.test.startswith(_CLIENT_TESTS)):
            candidate = candidates.setdefault(link.test, Candidate(link.test, link.rank, link.reason))
            candidate.links += 1
            candidate.words |= link.words
    return list(candidates.values())


def _link_file(path: str, sources: Sources) -> Iterator[Link]:
    """Yield the links of one changed file."""
    file = PurePosixPath(path)
    yield from _link_users(path, sources)
    if is_test(path):
        yield Link(path, Rank.ALWAYS, "has changed")
        return
    # tests/test_markdown.py reads "*.md", so it tests a page. A check of all "*.py" says less about one module.
    rank = Rank.FAR_USER if file.suffix == ".py" else Rank.SUBJECT
    for test in sources.tests if file.suffix else ():
        if f'*{file.suffix}"' in sources.texts[test]:
            yield Link(test, rank, f"reads files like {file.name}")
    if file.parts[0] not in ("cratepy", "tests") or path.startswith(CORPUS_RECORDS):
        return
    # For cratepy/storage/text/search.py, that is tests/storage/text. A golden belongs to the tests above its folder.
    folder = _find_test_folder(file, sources)
    for test in sources.list_tests_in(folder):
        yield Link(test, Rank.SAME_FOLDER, f"is in the folder for {file.name}")
    if folder.parent.name != "tests":  # The tests of execution/scan also reach execution/scan/indexes.
        for test in sources.list_tests_in(folder.parent):
            yield Link(test, Rank.FAR_USER, f"is in the folder above that for {file.name}")
    if file.name == "conftest.py":
        below = (test for test in sources.tests if PurePosixPath(test).is_relative_to(file.parent))
        yield from (Link(test, Rank.NEAR_USER, f"is below {path}") for test in below)
    yield from _link_namesakes(file, folder, sources)


def _link_namesakes(file: PurePosixPath, folder: PurePosixPath, sources: Sources) -> Iterator[Link]:
    """Yield the tests that have the name of a file or of its folder in their names, or the file's name in their texts.

    The tests with real nodes import nothing of what they test, so such words are the only hint.
    """
    for test in sources.tests:
        test_name = test.rpartition("/")[2].replace(".py", "_")
        if f"_{file.stem}_" in test_name:
            # For storage/text/search.py, test_search.py in another folder may be about another kind of search.
            rank = Rank.SUBJECT if PurePosixPath(test).parent == folder else Rank.SAME_FOLDER
            yield Link(test, rank, f"is named after {file.name}")
        elif f"_{file.parent.name}" in test_name:  # test_large_scans.py for execution/scan/sources.py
            yield Link(test, Rank.NEAR_USER, f"is named after the folder {file.parent.name}")
    mentioning = [test for test in sources.tests if file.stem in sources.texts[test]]
    if len(mentioning) <= _MENTIONS_MAX:
        yield from (Link(test, Rank.NEAR_USER, f"mentions {file.stem}") for test in mentioning)


def _find_test_folder(file: PurePosixPath, sources: Sources) -> PurePosixPath:
    """Return the folder of tests that corresponds to a file's folder, or the nearest above it that has tests."""
    mirror = PurePosixPath("tests", *file.parts[1:])
    return next((folder for folder in mirror.parents if sources.list_tests_in(folder)), mirror.parent)


def _link_users(path: str, sources: Sources) -> Iterator[Link]:
    """Yield the tests that use a file, then those that use one of its users or are named after one, and so on."""
    name = PurePosixPath(path).name
    seen = {path}
    users = sources.find_users(path)
    for test in filter(is_test, users):
        yield Link(test, Rank.DIRECT_USER if path.endswith(".py") else Rank.SUBJECT, f"uses {name}")
    for distance in range(2, _IMPORT_DISTANCE_MAX + 1):
        seen |= users
        next_users = set()
        for user in sorted(users):
            module = PurePosixPath(user)
            reason = f"uses {name} through {module.name}"
            # A helper of the tests is part of the tests that import it, and so adds no distance.
            is_helper = distance == 2 and module.parts[0] == "tests"
            rank = Rank.NEAR_USER if distance == 2 else Rank.FAR_USER
            further = sources.find_users(user) - seen
            yield from (
                Link(test, Rank.DIRECT_USER if is_helper else rank, reason) for test in filter(is_test, further)
            )
            yield Link(str(PurePosixPath("tests", *module.parts[1:-1], f"test_{module.name}")), rank, reason)
            next_users |= further
        users = next_users


def _link_functions(functions: set[str], sources: Sources) -> Iterator[Link]:
    """Yield the tests that call one of the SQL functions, and those that have a case for every function."""
    if not functions:
        return
    words = frozenset(functions)
    for test in filter(is_test, sources.find_users(_FUNCTION_REGISTRY)):
        yield Link(test, Rank.DIRECT_USER, "has cases for the SQL functions", words)
    call = build_call_pattern(functions)
    for test in sources.tests:
        # Only a call inside a string is SQL. Python has abs and round too.
        strings = " ".join(re.findall(r'"""[\s\S]*?"""|"[^"\n]*"', sources.texts[test]))
        if found := call.search(strings):
            yield Link(test, Rank.DIRECT_USER, f"calls {found[1].lower()}()", words)


def _link_records(functions: set[str], changes: Changes) -> Iterator[Link]:
    """Yield the records of the corpus that have changed, and those whose statements call one of the SQL functions."""
    call = build_call_pattern(functions)
    for file in sorted((changes.root / CORPUS_RECORDS).glob("*.jsonl")):
        path = f"{CORPUS_RECORDS}/{file.name}"
        lines = changes.read_new(path).splitlines()
        old_lines = set(changes.read_old(path).splitlines() if path in changes.paths else lines)
        for line in filter(str.strip, lines):
            try:
                record = json.loads(line)
                record_id, sql = frozenset([record["id"]]), record["sql"]
            except ValueError, KeyError, TypeError:
                yield Link(CORPUS_TEST, Rank.ALWAYS, f"reads a malformed line of {file.name}")
                continue
            if line not in old_lines:
                yield Link(CORPUS_TEST, Rank.ALWAYS, "has changed records", record_id)
            elif functions and call.search(sql):
                yield Link(CORPUS_TEST, Rank.SUBJECT, "has records that call the changed functions", record_id)
