"""The access paths that statements may take to their answers, by name, so that each can be closed.

Every access path gives what the general way gives, only sooner. ``SET closed_access_paths = 'few_rows, top_k'`` (or ``'all'``) makes
a session go without them: if an answer changes, that path is wrong. The setting travels with the statement, so it counts
on every node. Whoever offers a path asks :func:`is_open` at its entrance; docs/architecture/access-paths.md says where each is.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from cratepy.errors import SQLParseError
from cratepy.model.schema import SettingValue

#: The session setting that names what is closed.
CLOSED_PATHS: Final = "closed_access_paths"


class AccessPath(StrEnum):
    """A value is the name in the setting."""

    #: Statements that wait for nothing are done on the event loop, without a job.
    EVENT_LOOP = "event_loop"
    #: SELECT of rows by their key asks the primaries for these rows. Closed: a search, which sees the last refresh.
    KEY_READS = "key_reads"
    #: A read by key takes the plan of one that differs in nothing but the key written in the text.
    KEY_TEXTS = "key_texts"
    #: ``SELECT count(*) FROM t`` adds up what the shards know.
    ROW_COUNTS = "row_counts"
    #: A SELECT without FROM is computed where it arrives.
    CONSTANT_ROWS = "constant_rows"
    #: The elements of arrays that a statement brings are its rows as they are.
    UNNESTED_ARRAYS = "unnested_arrays"
    #: A few rows are filtered, computed and counted in Python.
    FEW_ROWS = "few_rows"
    #: The engine runs a fragment over few rows in one call. Closed: few rows take the ways that are made for many.
    SHORT_FRAGMENTS = "short_fragments"
    #: ``ORDER BY _score DESC LIMIT k``: each shard gives its best k rows.
    TOP_K = "top_k"
    #: Text indexes find the rows of a MATCH and of selective ``=``, IN and LIKE. Closed: every row is tested.
    TEXT_INDEX = "text_index"
    #: knn_match asks the indexes of vectors, which may miss a neighbour.
    VECTOR_INDEX = "vector_index"
    #: Parts of objects are read from columns of their own. Closed: out of the whole object.
    OBJECT_PARTS = "object_parts"
    #: Blocks whose statistics rule out the filter are not read.
    BLOCK_STATISTICS = "block_statistics"
    #: Selective comparisons with plain columns ask indexes of blocks.
    COLUMN_INDEX = "column_index"
    #: Conditions are tested on the codes of dictionaries and frames, before rows are decoded.
    CODE_FILTERS = "code_filters"
    #: Texts are grouped by their codes.
    CODE_GROUPS = "code_groups"
    #: Filters and ORDER BY with LIMIT choose their rows before the other columns are read.
    LATE_READING = "late_reading"
    #: The keys of a join's small side choose the rows that scans of the other side read.
    JOIN_FILTERS = "join_filters"
    #: Groups that a statement has several times are computed once on each node.
    SHARED_GROUPS = "shared_groups"
    #: A scan that fits the memory is read whole before the engine starts. Closed: block by block, as the engine asks.
    WHOLE_SCANS = "whole_scans"
    #: Groups and joins are tried in memory first. Closed: rows to be grouped go through files, and joins sort and merge.
    IN_MEMORY = "in_memory"
    #: Local files whose rows are grouped or sorted are read by the engine's threads. Closed: all rows are read first.
    FILES_IN_ENGINE = "files_in_engine"
    #: The sizes of tables decide where rows travel and which join comes first. Closed: every table may be large.
    TABLE_SIZES = "table_sizes"
    #: A search reads the copy of each shard that is nearest, or that spreads the work. Closed: the primary.
    REPLICA_READS = "replica_reads"
    #: One plain row is written without Arrow.
    SINGLE_WRITES = "single_writes"
    #: A long VALUES list of literals is read without a syntax tree.
    LITERAL_ROWS = "literal_rows"


_ALL: Final = ", ".join(AccessPath)


def is_open(path: AccessPath, settings: Mapping[str, SettingValue]) -> bool:
    """Whether a session with these settings may take the path."""
    closed = settings.get(CLOSED_PATHS)
    return closed is None or path not in str(closed).split(", ")


def off_event_loop(settings: Mapping[str, SettingValue]) -> dict[str, SettingValue]:
    """The settings with those paths closed, too, that compute expressions on the event loop or row by row."""
    paths = AccessPath.EVENT_LOOP, AccessPath.FEW_ROWS, AccessPath.SINGLE_WRITES, AccessPath.UNNESTED_ARRAYS
    return {**settings, CLOSED_PATHS: checked_paths(",".join((*paths, str(settings.get(CLOSED_PATHS, "")))))}


def checked_paths(text: str) -> str:
    """The setting's value as it is kept: known names, each once, or all. Raises SQLParseError."""
    names = {name.strip().lower() for name in text.split(",")} - {""}
    if names == {"all"}:
        return _ALL
    for name in sorted(names.difference(AccessPath)):
        raise SQLParseError(f'Unknown access path "{name}". Known are: all, {_ALL}')
    return ", ".join(path for path in AccessPath if path in names)
