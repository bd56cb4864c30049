"""Converts the texts of a field into the values that tantivy indexes. Start at ``FieldEncoder``.

tantivy indexes a string three times as fast as a list of tokens, so the terms of a row are spelled as a string wherever
its own filters can restore them. Blanks separate the positions. A filler, which tantivy drops, stands for an empty
position and joins the terms of one position, where the filter for compound words takes them apart again. With ``|`` as
the filler, "the TV stand" may become ``| tv|television stand``. A row that cannot be spelled is passed as tokens.

That string is the row's *spelling*. Terms that the filler joins are a *compound*, and each of them is one of its
*parts*. tantivy must know all parts before the first row, so they are learned from a sample of the field.

``FieldEncoder`` takes one of three ways, depending on the analyzer. If all its filters are *native*, which means that
tantivy has them (``native_filters`` is not None), Python only splits the text, and tantivy filters the words. If the
tokenizer is also ``keyword`` (``is_whole``), tantivy gets the whole text as one token. Otherwise Python applies the
filters (``chain``), and ``_Spellings`` spells their results.

A text is *prepared* once it has passed the analyzer's ``prepare_column`` or ``prepare_rows``. With a
``column_tokenizer``, which splits many texts at once, only blanks then separate its words. A *passage* has a tuple of
terms for each position. A text has one, and further ones if synonyms of several words give it other readings
(:mod:`.readings`).
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import pyarrow as pa
import tantivy

from cratepy.functions.analysis.budget import AnalysisTooCostly, bounded_analysis
from cratepy.functions.analysis.filter_chains import FILTERED_WORDS_BYTES_MAX, FilterChain, build_native_analyzer
from cratepy.functions.analysis.filter_kinds import NativeFilter
from cratepy.functions.analysis.index_analyzers import ANALYSIS_BUILD_PATIENCE, Analyzer
from cratepy.functions.analysis.readings import POSITION_GAP, Reading, Terms
from cratepy.limits import MIB
from cratepy.runtime.loop_priority import give_way

#: The characters at the start of a field in which the terms that share positions are looked for.
SAMPLE_CHARS_MAX: Final = 4 * MIB
#: tantivy finds the parts of compounds with an automaton, which may have this many states. Building it holds the
#: interpreter's lock for a microsecond for each state.
COMPOUND_STATES_MAX: Final = 100_000

#: The filler and the next constant are control characters. Our tokenizers of words take them for blanks, so that no
#: word contains one, but tantivy takes them for letters.
_FILLER: Final = "\x1f"
#: Stands for a position that has no spelling. A row in which it occurs is passed as tokens.
_UNSPELLABLE: Final = "\x1e"
#: The empty positions between two texts or passages of a row, which keep a phrase from matching across them.
_GAP: Final = f" {_FILLER}" * POSITION_GAP + " "
#: The memory of a remembered spelling and its word, without their characters.
_SPELLING_BYTES: Final = 140

#: A string or a ``tantivy.PreTokenizedString``.
Value = Any
#: The texts of each of some rows.
Rows = Sequence[Sequence[str]]


class FieldEncoder:
    """Makes the values of one field for one build of an index.

    They are made on demand, because those of a whole block could take a hundred times its memory.
    """

    def __init__(self, analyzer: Analyzer, samples: Iterable[Rows]) -> None:
        """``samples`` has the field's rows in batches. They are read only as far as needed, and affect only speed."""
        self._analyzer = analyzer
        #: The tantivy analyzer to register for the field.
        self.native = analyzer.native
        if analyzer.native_filters is None:
            self._spellings = _Spellings(analyzer.chain, self._list_new_words(samples))
            self.native = self._spellings.native
        elif not analyzer.is_whole:
            # The fillers of the gaps are dropped as stop words, which leaves their positions empty.
            filters = [NativeFilter("stop", words=(_FILLER,)), *analyzer.native_filters]
            self.native = build_native_analyzer(tantivy.Tokenizer.whitespace(), filters)
        #: True if a prepared text is already its value.
        self._is_prepared = analyzer.native_filters is not None and analyzer.column_tokenizer is not None

    def encode_column(self, array: pa.Array) -> Iterable[Value | None]:
        """Return the value for each row of a string column, and None for NULL."""
        texts = self._analyzer.prepare_column(array)
        return texts if self._is_prepared else (None if text is None else self._encode_row([text]) for text in texts)

    def encode_rows(self, rows: Rows) -> Iterable[Value | None]:
        """Return the value for each row, and None for one without texts."""
        encode = _GAP.join if self._is_prepared else self._encode_row
        return (encode(texts) if texts else None for texts in self._analyzer.prepare_rows(rows))

    def _encode_row(self, texts: Sequence[str]) -> Value | None:
        """Return the value for the prepared texts of a row, or None if their analysis exceeds the limits."""
        try:
            if self._analyzer.is_surely_cheap(texts):
                return self._encode_texts(texts, counts_tokens=False)
            with bounded_analysis(patience=ANALYSIS_BUILD_PATIENCE):
                return self._encode_texts(texts, counts_tokens=True)
        except AnalysisTooCostly:
            return None

    def _encode_texts(self, texts: Sequence[str], *, counts_tokens: bool) -> Value:
        """Return the cheapest value from which tantivy gets the terms of these texts: a string, or else tokens."""
        analyzer, chain = self._analyzer, self._analyzer.chain
        if analyzer.is_whole:
            terms = list(map(analyzer.make_whole_term, texts))
            if len(terms) == 1:
                return terms[0]
            # A string would be one token, so several texts are passed as tokens, each as a passage of one position.
            return _encode_tokens([[chain.filter_word(term)] for term in terms if term])
        split_texts = list(map(analyzer.split_prepared, texts))
        if analyzer.native_filters is not None:
            return _GAP.join(map(" ".join, split_texts))
        # The spelling of each word can be looked up directly, unless the filters have to count their tokens against the
        # limits. Otherwise the filters run first, and their terms are spelled.
        if chain.is_word_by_word and not counts_tokens:
            spelled = self._spellings.spell(split_texts)
            return _encode_tokens(self._list_passages(split_texts)) if spelled is None else spelled
        passages = self._list_passages(split_texts)
        return self._spellings.spell(passages) or _encode_tokens(passages)

    def _list_passages(self, split_texts: Iterable[Sequence[str]]) -> list[Reading]:
        return [passage for words in split_texts for passage in self._analyzer.chain.list_passages(words)]

    def _list_new_words(self, samples: Iterable[Rows]) -> Iterator[list[str]]:
        """Yield the words of each text at the start of the field that no text before it has."""
        seen: set[str] = set()
        chars = 0
        for rows in samples:
            for text in itertools.chain.from_iterable(self._analyzer.prepare_rows(rows)):
                chars += len(text)
                if chars > SAMPLE_CHARS_MAX or len(seen) > COMPOUND_STATES_MAX:
                    return
                give_way()  # Pause this thread while the event loop has work.
                words = list(itertools.filterfalse(seen.__contains__, self._analyzer.split_prepared(text)))
                seen.update(words)
                yield words


class _Spellings(dict[str | Terms, str]):
    """Remembers how a word of the tokenizer, or the terms of one position, are spelled for tantivy."""

    def __init__(self, chain: FilterChain, samples: Iterable[Sequence[str]]) -> None:
        self._chain = chain
        self._bytes = 0
        #: The terms that tantivy can take out of a compound. It has to know them before it indexes the first row.
        self._parts: set[str] = set()
        if chain.may_stack:  # Only then can a position have several terms.
            with contextlib.suppress(AnalysisTooCostly), bounded_analysis():
                self._learn_parts(samples)
        #: The first characters of the parts. A term that starts with another one cannot be taken for a compound.
        self._initials = {part[0] for part in self._parts}
        builder = tantivy.TextAnalyzerBuilder(tantivy.Tokenizer.whitespace())
        if self._parts:
            # Building the automaton takes quadratic time if nearly all its states end a term, as with edge n-grams. So
            # we add one long part that no text has, for the sake of its states, which end no term.
            padding = _UNSPELLABLE * (len(self._parts) // 4 + 1)
            builder = builder.filter(tantivy.Filter.split_compound([padding, _FILLER, *self._parts]))
        self.native = builder.filter(tantivy.Filter.custom_stopword([_FILLER])).build()
        # Only now can tantivy tell which single terms of the sample it would take for compounds.
        for key, spelling in self.items():
            if _FILLER not in spelling and self._looks_compound(spelling):
                self[key] = _UNSPELLABLE

    def _learn_parts(self, samples: Iterable[Sequence[str]]) -> None:
        """Collect the terms that share positions, and remember the spellings that turn up on the way."""
        parts, states = self._parts, 0
        for words in samples:
            # The key is the word of the tokenizer if that alone decides the terms, and otherwise the terms themselves.
            for key, terms in self._chain.sample_positions(words):
                if len(terms) == 1 and terms[0].isalnum():
                    self._remember(key, terms[0])
                elif len(terms) > 1 and _is_plain(terms):
                    for term in itertools.filterfalse(parts.__contains__, terms):
                        # The automaton is a trie of bytes, so a term that extends a known one adds about one state.
                        states += 1 if term[:-1] in parts else len(term.encode())
                        if states > COMPOUND_STATES_MAX:
                            return
                        parts.add(term)
                    self._remember(key, _FILLER.join(terms))

    def spell(self, passages: Iterable[Iterable[str | Terms]]) -> str | None:
        """Return the string for the passages of a row, or None if tantivy could not restore its terms."""
        spelled = _GAP.join([" ".join(map(self.__getitem__, passage)) for passage in passages])
        return None if _UNSPELLABLE in spelled else spelled

    def __missing__(self, key: str | Terms) -> str:
        terms = self._chain.filter_word(key) if isinstance(key, str) else key
        if self._parts.issuperset(terms):
            # This includes a position without terms, which is spelled as a single filler.
            spelling = _FILLER.join(terms) or _FILLER
        elif len(terms) > 1 or not _is_plain(terms) or self._looks_compound(terms[0]):
            # tantivy would not split a compound with an unknown part, or would wrongly split a single term.
            spelling = _UNSPELLABLE
        else:
            spelling = terms[0]
        self._remember(key, spelling)
        return spelling

    def _looks_compound(self, term: str) -> bool:
        """Return True if tantivy would take a term apart, as it does with "tvtv" if "tv" has synonyms."""
        return term[0] in self._initials and len(self.native.analyze(term)) > 1

    def _remember(self, key: str | Terms, spelling: str) -> None:
        self[key] = spelling
        self._bytes += _SPELLING_BYTES + len(key if isinstance(key, str) else "".join(key)) + len(spelling)
        if self._bytes > FILTERED_WORDS_BYTES_MAX:
            self._bytes = 0
            self.clear()


def _is_plain(terms: Terms) -> bool:
    """Return True if no term is empty, or has a blank or a control character."""
    joined = "".join(terms)
    return all(terms) and " " not in joined and joined.isprintable()


def _encode_tokens(passages: Sequence[Reading]) -> Value:
    """Return a value that tantivy indexes without analyzing it. All character offsets are 0."""
    make = tantivy.Token
    tokens = []
    first = 0
    for passage in passages:
        tokens += [make(term, position, 0, 0) for position, terms in enumerate(passage, first) for term in terms]
        first += len(passage) + POSITION_GAP
    return tantivy.PreTokenizedString("", tokens)
