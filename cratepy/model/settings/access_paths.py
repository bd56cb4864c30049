"""Names the access paths and other optimizations that a statement may use, so that a session can disable each of them.

Every access path returns the same result as the general path, only faster. ``SET closed_access_paths = 'few_rows,
top_k'`` (or ``'all'``) disables ("closes") paths for a session: if a result changes, that path has a bug. The setting
is sent with the statement, so it applies on every node. The code that implements a path calls :func:`is_open` at its
entry point; docs/architecture/access-paths.md says where each one is.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

from cratepy.errors import SQLParseError
from cratepy.model.catalog.schema import SettingValue

#: The session setting that lists the disabled access paths.
CLOSED_PATHS: Final = "closed_access_paths"


class AccessPath(StrEnum):
    """An optimization that a session can disable. Each value is the name used in ``closed_access_paths``."""

    #: Statements that do not have to wait run inline on the event loop, without a job.
    EVENT_LOOP = "event_loop"
    #: A SELECT by primary key asks the primaries for those rows. If closed: a scan, which sees the last refresh.
    KEY_READS = "key_reads"
    #: A query reuses the plan of one whose text differs only in the literals that it compares with.
    PLAN_TEMPLATES = "plan_templates"
    #: ``SELECT count(*) FROM t`` adds up the row counts that the shards keep.
    ROW_COUNTS = "row_counts"
    #: A SELECT without FROM is evaluated directly on the node that receives it.
    CONSTANT_ROWS = "constant_rows"
    #: The elements of unnested arrays that come with a statement are used directly as its rows.
    UNNESTED_ARRAYS = "unnested_arrays"
    #: Small inputs are filtered, projected and counted in Python.
    FEW_ROWS = "few_rows"
    #: Plain groups and sorts of a few thousand rows are computed with NumPy. If closed: by the engine.
    SMALL_BATCHES = "small_batches"
    #: The engine runs a fragment with a small input in one call. If closed: small inputs take the paths meant for large
    #: ones.
    SHORT_FRAGMENTS = "short_fragments"
    #: ``ORDER BY _score DESC LIMIT k``: each shard returns only its top k rows.
    TOP_K = "top_k"
    #: Text indexes find the rows of a MATCH and of selective ``=``, IN and LIKE. Closed: every row is tested.
    TEXT_INDEX = "text_index"
    #: knn_match uses the vector indexes, which may miss a neighbour.
    VECTOR_INDEX = "vector_index"
    #: Sub-columns of objects are read from their own columns. If closed: they are extracted from the whole object.
    OBJECT_PARTS = "object_parts"
    #: Blocks whose statistics rule out the filter are not read.
    BLOCK_STATISTICS = "block_statistics"
    #: Selective comparisons on scalar columns use per-block indexes.
    COLUMN_INDEX = "column_index"
    #: A scan applies comparisons with constants itself if few rows pass. If closed: the filter tests those rows.
    ROW_SELECTION = "row_selection"
    #: A scan finds the first rows by one column, overall or of each group, from the bounds of shards and blocks.
    LEADING_ROWS = "leading_rows"
    #: Predicates are evaluated on dictionary and frame-of-reference codes, before rows are decoded.
    CODE_FILTERS = "code_filters"
    #: Strings are grouped by their dictionary codes, and time buckets by their numbers within each block.
    CODE_GROUPS = "code_groups"
    #: Late materialization: filters and ORDER BY with LIMIT select their rows before the other columns are read.
    LATE_READING = "late_reading"
    #: Runtime filters: the keys of a join's small side restrict the rows that scans of the other side read.
    JOIN_FILTERS = "join_filters"
    #: A join whose input turns out to have no repeated key runs like one on a primary key, without cancellation checks.
    UNDECLARED_KEYS = "undeclared_keys"
    #: An aggregation that occurs several times in a statement is computed once on each node.
    SHARED_GROUPS = "shared_groups"
    #: The groups of ROLLUP, CUBE and GROUPING SETS are merged from the finest ones. If closed: computed from the rows.
    SUBTOTALS = "subtotals"
    ROLLUPS = "rollups"
    #: A scan that fits in memory is read completely before the engine starts. If closed: block by block, on demand.
    WHOLE_SCANS = "whole_scans"
    #: Aggregations and joins are tried in memory first. If closed: aggregations spill to files and joins use
    #: sort-merge.
    IN_MEMORY = "in_memory"
    #: Local files whose rows are grouped or sorted are read by the engine's threads. If closed: all rows are read
    #: first.
    FILES_IN_ENGINE = "files_in_engine"
    #: Table sizes determine the exchanges and the join order. If closed: every table is assumed to be possibly large.
    TABLE_SIZES = "table_sizes"
    #: A query reads the nearest copy of each shard, or the one that spreads the load. If closed: the primary.
    REPLICA_READS = "replica_reads"
    #: A filter on the routing column selects the shards, and so the nodes, that a scan reads.
    SHARD_PRUNING = "shard_pruning"
    #: Rows that are grouped or joined by their routing columns stay on their nodes. If closed: they are exchanged.
    COLOCATION = "colocation"
    #: The rows of a very frequent join key are spread over all nodes. If closed: one node joins them all.
    SKEWED_KEYS = "skewed_keys"
    #: For ORDER BY count DESC with LIMIT, nodes exchange only the groups that may be among the largest.
    TOP_GROUPS = "top_groups"
    #: A query that reads few rows gets them from other nodes in the reply to one request. If closed: through streams.
    SMALL_QUERIES = "small_queries"
    #: A single row is written as a tuple, without Arrow.
    SINGLE_WRITES = "single_writes"
    #: Objects that fit their column as it is are stored without a cast. If closed: every key is cast and fitted.
    KNOWN_OBJECTS = "known_objects"
    #: The expressions of a write call their functions' Arrow kernels directly. If closed: Python or the engine.
    DIRECT_KERNELS = "direct_kernels"
    #: Generated ids keep a batch on one shard, and are not looked up. If closed: its rows are spread over all shards.
    ID_POOLS = "id_pools"
    #: Small bulk inserts that arrive together are written as one batch. If closed: each on its own.
    COMBINED_INSERTS = "combined_inserts"
    #: A long VALUES list of literals is read without a syntax tree.
    LITERAL_ROWS = "literal_rows"


_ALL: Final = ", ".join(AccessPath)
#: The names of earlier versions, which are still accepted.
_FORMER_NAMES: Final = {"key_texts": AccessPath.PLAN_TEMPLATES}


def is_open(path: AccessPath, settings: Mapping[str, SettingValue]) -> bool:
    """Return True unless the setting ``closed_access_paths`` disables this way of executing statements."""
    closed = settings.get(CLOSED_PATHS)
    return closed is None or path not in str(closed).split(", ")


def close_inline_paths(settings: Mapping[str, SettingValue]) -> dict[str, SettingValue]:
    """Return a copy of the settings that also disables the access paths which evaluate expressions inline.

    Those are the ways of executing a statement on the event loop or row by row. They are added to
    ``closed_access_paths``.
    """
    paths = AccessPath.EVENT_LOOP, AccessPath.FEW_ROWS, AccessPath.SINGLE_WRITES, AccessPath.UNNESTED_ARRAYS
    return {**settings, CLOSED_PATHS: normalize_closed_paths(",".join((*paths, str(settings.get(CLOSED_PATHS, "")))))}


def normalize_closed_paths(text: str) -> str:
    """Validate a value of ``closed_access_paths`` and return its canonical form: each name once, with ``all`` expanded.

    Raises SQLParseError for an unknown name.
    """
    names = {name.strip().lower() for name in text.split(",")} - {""}
    names = {_FORMER_NAMES.get(name, name) for name in names}
    if names == {"all"}:
        return _ALL
    for name in sorted(names.difference(AccessPath)):
        raise SQLParseError(f'Unknown access path "{name}". Known are: all, {_ALL}')
    return ", ".join(path for path in AccessPath if path in names)
