"""Tests that no change of the code or of a library changes the tokens of a version that indexes may have.

If a digest differs, existing indexes would miss rows. Do not record it again: keep the old tokens, or add a version.
"""

from __future__ import annotations

import hashlib
import sys
from pathlib import Path

import pytest
import regex
from msgspec.structs import replace

from cratepy.functions.analysis.analyzers import check_analyzer, extend_builtin, find_analyzer
from cratepy.functions.analysis.versions import depends_on_version
from cratepy.functions.analysis.words import boundaries
from tests.functions.analysis.token_digests import compute_digest, find_definition, list_samples

SAMPLES = list_samples()


def read_digests(version: int) -> dict[str, str]:
    lines = Path(__file__).with_name(f"token_digests_{version}.txt").read_text().splitlines()
    return {sample: digest for digest, sample in (line.split(" ", 1) for line in lines)}


@pytest.mark.parametrize("version", [1, 2])
def test_a_version_keeps_its_tokens(version: int) -> None:
    recorded = read_digests(version)
    found = {sample: compute_digest(sample, find_definition(sample, SAMPLES[sample], version)) for sample in recorded}
    assert [sample for sample in recorded if found[sample] != recorded[sample]] == []


def test_the_tables_of_unicode_are_those_that_version_2_was_made_with() -> None:
    """A letter that a later Unicode adds splits a word today, and would then be part of it."""
    text = "".join(map(chr, range(sys.maxunicode + 1)))
    names = (
        "LETTERS",
        "DIGITS",
        "EXTENDERS",
        "KATAKANA",
        "SOUTH_EAST",
        "IDEOGRAPHS",
        "PICTURES",
        "MID_LETTER",
        "MID_NUMBER",
    )
    ranges = [[run.span() for run in regex.finditer(f"[{getattr(boundaries, name)}]+", text)] for name in names]
    assert hashlib.sha256(repr(ranges).encode()).hexdigest()[:12] == "53522b49424b"


def test_every_old_analyzer_can_be_rebuilt_and_is_left_alone_only_if_its_tokens_stay() -> None:
    for sample, digest in read_digests(1).items():
        check_analyzer(newest := find_definition(sample, SAMPLES[sample]))
        assert depends_on_version(newest) or compute_digest(sample, newest) == digest, sample


@pytest.mark.parametrize("base", ["standard", "english", "french", "portuguese", "turkish", "cjk"])
def test_an_analyzer_of_an_earlier_release_follows_the_one_that_it_extends(base: str) -> None:
    settings = {"stopwords": '["x"]'}
    stored = replace(extend_builtin("mine", base, settings), base=None)
    assert find_analyzer("mine", [stored], 1) == stored
    assert find_analyzer("mine", [stored], 2) == extend_builtin("mine", base, settings, 2)
