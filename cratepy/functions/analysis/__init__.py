"""Full-text analysis, independent of any index: tokenizers, filters, the analyzers built from them, and MATCH options.

The SQL layer validates names and settings with this package, and ``storage.text`` and ``snippets.py`` analyze texts by
the same definitions, so all three agree. Start with ``analyzers.py``. Behaviour and error messages follow CrateDB's
analyzer reference and Lucene's analysis package.
"""
