"""Defines full-text queries, indexes and analyzers.

The SQL analyzer builds the queries from MATCH, equality and prefix filters, and ``storage.text`` runs them on a shard's
index. They are sent in plans, so they are plain data: index source names, strings and options.

An *index source* is the physical name of something that is indexed: ``c<oid>`` of a column with INDEX USING fulltext,
or of a named index (``INDEX name USING fulltext (a, b)``), which has its own oid.
"""

from __future__ import annotations

from typing import Final, Literal

import msgspec

#: An index keeps the version of the analyzers with which it was created, because a search finds a row only if both were
#: split into the same tokens. Any change of tokens needs a new version. Releases before 0.6.0 have only the first.
FIRST_ANALYZER_VERSION: Final = 1
NEWEST_ANALYZER_VERSION: Final = 2


class IndexedSource(msgspec.Struct, frozen=True, cache_hash=True):
    """An index source and the boost by which its scores are multiplied."""

    source: str
    boost: float = 1.0
    #: True for a column without a full-text index. It only adds to the scores, and a filter selects its rows.
    is_plain: bool = False


class MatchQuery(msgspec.Struct, frozen=True, cache_hash=True, tag_field="$", tag="match", kw_only=True):
    """The query for ``MATCH((a 2.0, b), 'words') USING kind WITH (options)``.

    Options have CrateDB's names and values.
    """

    sources: tuple[IndexedSource, ...]
    text: str
    #: ``best_fields``, ``most_fields``, ``cross_fields``, ``phrase``, ``phrase_prefix``, ``formula``.
    kind: str = "best_fields"
    options: tuple[tuple[str, str], ...] = ()


class Formula(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """A condition on the words of one index. As JSON, it is the text of a :class:`MatchQuery` of the kind ``formula``.

    ``phrase`` finds the words of ``text`` in order, and ``pattern`` a word that matches it as a regular expression.
    ``first_version`` finds all rows that version 1 of the analyzer has indexed. Only nodes with version 2 know it.
    """

    operator: Literal["phrase", "pattern", "first_version", "and", "or", "not"]
    text: str = ""
    operands: tuple[Formula, ...] = ()

    @property
    def has_pattern(self) -> bool:
        return self.operator == "pattern" or any(operand.has_pattern for operand in self.operands)


class TermsQuery(msgspec.Struct, frozen=True, tag_field="$", tag="terms", kw_only=True):
    """Finds rows whose indexed string (keyword index), or one of its tokens (full-text index), is among ``values``."""

    source: str
    values: tuple[str, ...]


class PrefixQuery(msgspec.Struct, frozen=True, tag_field="$", tag="prefix", kw_only=True):
    """Finds rows that have a token starting with ``prefix``."""

    source: str
    prefix: str


TextQuery = MatchQuery | TermsQuery | PrefixQuery


class IndexDefinition(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """A named index of a table: ``INDEX name USING fulltext (columns) WITH (analyzer = …)``."""

    #: From the same counter as column oids; the index source is ``c<oid>``.
    oid: int
    name: str
    #: Column names or paths such as ``obj['sub']``, in the order written.
    columns: tuple[str, ...]
    #: ``fulltext`` or ``plain`` (one token: the whole text).
    method: str = "fulltext"
    analyzer: str | None = None
    analyzer_version: int = FIRST_ANALYZER_VERSION
    #: The analyzer for the text of a MATCH, if it is another one. The table keeps no copy of it.
    search_analyzer: str | None = None


class AnalyzerDefinition(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """An analyzer defined by CREATE ANALYZER, with its tokenizer and filters resolved to built-in kinds and their
    settings.

    Setting values are strings: a list is JSON (``["a", "b"]``), and a boolean is ``true`` or ``false``.
    """

    name: str
    tokenizer: str = "standard"
    tokenizer_settings: tuple[tuple[str, str], ...] = ()
    #: (name, settings) in the order of application.
    token_filters: tuple[tuple[str, tuple[tuple[str, str], ...]], ...] = ()
    char_filters: tuple[tuple[str, tuple[tuple[str, str], ...]], ...] = ()
    #: The statement's own settings, for SHOW and information_schema.
    settings: tuple[tuple[str, str], ...] = ()
    #: The built-in analyzer whose components it has, or "" if it lists its own. Earlier releases left it None.
    base: str | None = None
    #: The version of the tokenizer and the filters. It comes from the index, so only ``find_analyzer`` sets it.
    version: int = FIRST_ANALYZER_VERSION


def subcolumn_path(base: str, *keys: str) -> str:
    """Return the path of a sub-column, such as ``o['a']['b']``. Quotes in keys are doubled."""
    return base + "".join("['{}']".format(part.replace("'", "''")) for part in keys)
