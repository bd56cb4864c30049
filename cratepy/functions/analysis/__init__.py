"""Full-text analysis, independent of any index: tokenizers, filters, the analyzers built from them, and MATCH options.

The SQL layer validates names and settings with this package, and ``storage.text`` builds the index's analyzers from the
same definitions, so the two always agree. Start with ``analyzers.py``. Behaviour and error messages follow CrateDB's
analyzer reference and Lucene's analysis package.
"""
