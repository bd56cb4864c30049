"""Builds, stores and searches the sorted index of a segment, which serves CREATE INDEX and the adaptive indexes alike.

``specs`` says what an index sorts by, ``keys`` turns values into integers, ``entries`` and ``building`` sort the rows,
``sorted_index`` and ``ordered`` search them, and ``index_file`` stores them.
See docs/architecture/indexes.md#sorted-indexes.

Hashes would serve neither ranges nor ORDER BY. Compressed pages would take less space, but a search would unpack one in
each segment.
"""
