"""Implements the ``synonym`` filter, with rules in Solr's or WordNet's format.

``tv, television set`` makes its entries equivalent, and ``telly, tv => television`` replaces those on the left. Each
entry is analyzed by the tokenizer and the filters before this one, so ``Trousers`` also works after a stemmer. As in
Lucene, the longest entry that starts at a word wins, and what a rule has put in is not rewritten again.

``parse_synonyms`` reads the rules, the analyzer turns their entries into terms, and ``build_synonym_filter`` puts those
into a trie with one level for each word. ``television set`` is the path ``television``, ``set``, and its last node
lists the replacements, which are called *targets*.

A *reading* (:mod:`.readings`) has a tuple of terms for each position, so ``television set`` is ``[("television",),
("set",)]``, and ``()`` is a position without a term. A ``Rewrite`` gives the readings that replace some positions of a
text. The ``charge_`` functions count work against the limit for analyzing one text, and raise AnalysisTooCostly beyond
it.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from cratepy.errors import BadRequest
from cratepy.functions.analysis.budget import charge_tokens
from cratepy.functions.analysis.filter_kinds import WORDS_MAX, RewritingFilter, StackingFilter
from cratepy.functions.analysis.readings import Reading, Rewrite, Terms, charge_rewrite, merge_readings
from cratepy.functions.analysis.settings import Settings, boolean_setting, parse_array, recent_flag, unescape
from cratepy.support.records import dataclass

#: The total expansions of a synonym filter. A thousand mutual synonyms are a million expansions.
SYNONYMS_MAX: Final = 1_000_000

#: The separators of Solr's format. A backslash before one makes it an ordinary character.
_RULE_END: Final = re.compile(r"(?<!\\);|\n")
_ARROW: Final = re.compile(r"(?<!\\)=>")
_COMMA: Final = re.compile(r"(?<!\\),")
_ESCAPED_MARK: Final = re.compile(r"\\([,;=#])")
#: Captures the number of the meaning and the word in a line such as ``s(100001740,1,'entity',n,1,11).``
_WORDNET: Final = re.compile(r"s\((\d+),\d+,'(.*)',")
#: Stands in an entry for the position of a removed stop word, as in ``bank of america``.
_REMOVED: Final = ""


@dataclass(frozen=True, slots=True)
class SynonymRules:
    """The rules of a filter as they were written. Only the analyzer can turn them into a filter."""

    #: The entries that replace each entry. The inner mapping is an ordered set.
    targets: Mapping[str, Mapping[str, None]]
    ignores_case: bool
    #: True if the user wants no notice of entries that have no tokens.
    is_lenient: bool

    def list_entries(self) -> list[str]:
        """Return the distinct entries on both sides of all rules."""
        entries = dict.fromkeys(self.targets)
        for targets in self.targets.values():
            entries.update(targets)
        return list(entries)


def parse_synonyms(settings: Settings) -> SynonymRules:
    """Parse the settings of a synonym filter. Raise BadRequest if it has too many rules."""
    ignores_case, expands = boolean_setting(settings, "ignore_case", False), recent_flag(settings, "expand", True)
    table: dict[str, dict[str, None]] = {}
    # The number of targets of all entries together.
    count = 0
    for entries, replacements in _parse_rules(settings):
        if replacements is not None:
            targets = dict.fromkeys(replacements)
        else:  # Equivalent entries become all of them, or only the first.
            targets = dict.fromkeys(entries if expands else entries[:1])
        for entry in entries:
            known = table.setdefault(entry, {})
            count -= len(known)
            known.update(targets)
            count += len(known)
            check_synonym_count(len(table), count)
    return SynonymRules(table, ignores_case, recent_flag(settings, "lenient", False))


def check_synonym_count(words: int, expansions: int) -> None:
    if words > WORDS_MAX or expansions > SYNONYMS_MAX:
        raise BadRequest(f"synonyms of more than {WORDS_MAX} words, or more than {SYNONYMS_MAX} in all")


def _parse_rules(settings: Settings) -> Iterator[tuple[list[str], list[str] | None]]:
    """Yield the entries on the left of each rule, and those on the right if it has an arrow."""
    text = settings.get("synonyms", "")
    is_wordnet = settings.get("format", "").lower() == "wordnet"
    # In WordNet's format, the words with the same number of a meaning are equivalent.
    meanings: dict[str, list[str]] = {}
    # The setting is a JSON array of rules, or one string, which may have brackets or quotes around it.
    elements = parse_array(text) or [text.strip("[]\"'")]
    for line in _RULE_END.split("\n".join(elements)):
        if is_wordnet and (found := _WORDNET.match(line.strip())):
            meanings.setdefault(found[1], []).append(found[2].replace("''", "'"))
        elif not line.lstrip().startswith("# "):  # Such a line is a comment.
            left, *right = map(_parse_entries, _ARROW.split(line, maxsplit=1))
            yield left, right[0] if right else None
    for entries in meanings.values():
        yield entries, None


def _parse_entries(text: str) -> list[str]:
    return [unescape(_ESCAPED_MARK.sub(r"\1", entry.strip())) for entry in _COMMA.split(text) if entry.strip()]


class _Node:
    """A node of the trie of entries. ``targets`` is None unless an entry ends here."""

    __slots__ = ("children", "keeps_original", "targets")

    def __init__(self) -> None:
        self.children: dict[str, _Node] = {}
        self.targets: list[Reading] | None = None
        #: True if the entry is among its own targets, as with equivalent entries. The matched words then stay.
        self.keeps_original = False


def build_synonym_filter(
    rules: SynonymRules, analyzed: Mapping[str, Sequence[Reading]]
) -> StackingFilter | RewritingFilter:
    """Build the filter, given the readings of each entry. An entry without any is left out.

    A ``StackingFilter`` only puts terms at the position of a word, and a ``RewritingFilter`` may change the number of
    positions.
    """
    fold: Callable[[str], str] = str.lower if rules.ignores_case else str
    root = _Node()
    for entry, written in rules.targets.items():
        targets = [reading for target in written for reading in analyzed[target]]
        if written and not targets:
            continue  # The analyzer has removed all replacements, so the entry stays as it is.
        for reading in analyzed[entry]:
            node = root
            for terms in reading:
                # If a position of the entry has several terms, the path follows the first.
                node = node.children.setdefault(fold(terms[0]) if terms else _REMOVED, _Node())
            node.targets = [*(node.targets or ()), *targets]
            node.keeps_original |= reading in targets
    _add_written_stems(root, analyzed, fold)
    trie = _Trie(root, fold)
    # If every entry is one word, the filter can work word by word, and its results can be cached.
    if all(len(reading) == 1 for readings in analyzed.values() for reading in readings):
        # The filter has to declare the most characters that it makes for one character of a word.
        growths = (
            sum(len(term) for (terms,) in node.targets or () for term in terms) / len(word)
            for word, node in root.children.items()
        )
        return StackingFilter(trie.replace_term, 1 + max(growths, default=0))
    return RewritingFilter(trie.find_rewrites)


def _add_written_stems(root: _Node, analyzed: Mapping[str, Sequence[Reading]], fold: Callable[[str], str]) -> None:
    """Treat a term that is spelled like an entry as that entry, even if the analyzer changes the entry.

    Version 1 of the analyzers did not analyze rules, so users wrote stems, as in ``televis, tv``. Today the stemmer
    shortens that entry to ``televi``, which the stem of ``television`` would not match. So ``televis`` gets a node too,
    with the targets of ``televi``.
    """
    for entry, readings in analyzed.items():
        is_one_word = len(readings) == 1 and len(readings[0]) == 1
        if not is_one_word:
            continue
        (terms,) = readings[0]
        if entry in terms:
            continue  # The analyzer has not changed the entry.
        node = root.children.setdefault(fold(entry), _Node())
        stem_node = root.children.get(fold(terms[0]))
        if node.targets is None:
            # An entry that is only on the right of arrows has no targets, and becomes its own analyzed form.
            node.targets = list(readings) if stem_node is None or stem_node.targets is None else stem_node.targets
            node.keeps_original = readings[0] in node.targets


@dataclass(frozen=True, slots=True)
class _Trie:
    """Finds the entries of the rules in a text."""

    root: _Node
    fold: Callable[[str], str]

    def replace_term(self, term: str) -> Terms:
        """Return what replaces a term, if no entry has several words."""
        found = self._match([(term,)], 0) if self.fold(term) in self.root.children else None
        # All readings have one position, so they have been merged into one. Return the terms of that position.
        return (term,) if found is None else found.readings[0][0]

    def find_rewrites(self, reading: Reading) -> list[Rewrite]:
        """Return the rewrites of a text from left to right. A match that starts within an earlier one is skipped."""
        firsts, fold = self.root.children, self.fold
        rewrites: list[Rewrite] = []
        starts = [at for at, terms in enumerate(reading) for term in terms if fold(term) in firsts]
        for start in starts:
            if (not rewrites or start >= rewrites[-1].end) and (found := self._match(reading, start)):
                rewrites.append(charge_rewrite(found))
        return rewrites

    def _match(self, reading: Reading, start: int) -> Rewrite | None:
        """Return the rewrite for the longest entries that start at a position, or None if none does."""
        # A position may have several terms, so several paths of the trie are followed at once.
        nodes, at, end = [self.root], start, start
        longest: list[_Node] = []
        while nodes and at < len(reading):
            keys = dict.fromkeys(map(self.fold, reading[at] or (_REMOVED,)))
            nodes = [node.children[key] for node in nodes for key in keys if key in node.children]
            at += 1
            if complete := [node for node in nodes if node.targets is not None]:
                longest, end = complete, at
        # The steps are charged, because a long entry that almost matches at every word would take quadratic time.
        charge_tokens(at - start - 1, 0)
        if not longest:
            return None
        # The original words stay if a rule lists them as a target. Otherwise, if one position is replaced, those of its
        # terms stay that have not matched.
        kept: list[Reading] = []
        if any(node.keeps_original for node in longest):
            kept = [reading[start:end]]
        elif end == start + 1:
            others = tuple(term for term in reading[start] if self.root.children.get(self.fold(term)) not in longest)
            kept = [[others]] if others else []
        targets = [target for node in longest for target in node.targets or ()]
        # A rule without replacements deletes the words. ``[[()]]`` is one reading with one empty position.
        return Rewrite(start, end, merge_readings([*kept, *targets]) or [[()]])
