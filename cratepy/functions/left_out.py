"""Lists the functions of PostgreSQL 15 that cratepy leaves out, by their reasons.

The reference shows these lists, and ``tests/postgres/test_functions.py`` checks them against ``pg_proc``.
"""

from __future__ import annotations

from typing import Final

#: The names of the functions, by a sentence that says why they are left out or what to use instead.
LEFT_OUT: Final = {
    "A query runs on several nodes, so no seed makes its random numbers repeatable": "setseed",
    "PostgreSQL has it only for databases that are not in UTF-8": "to_ascii",
    "JSON paths do not compare times; use the function without _tz": (
        "jsonb_path_exists_tz jsonb_path_match_tz jsonb_path_query_tz jsonb_path_query_array_tz "
        "jsonb_path_query_first_tz"
    ),
    "An ip is a single address, without a network mask": (
        "abbrev broadcast hostmask inet_merge inet_same_family masklen netmask network set_masklen"
    ),
    "There are no multiranges": "multirange range_agg range_intersect_agg",
    "There is no type xml": (
        "xml_is_well_formed xml_is_well_formed_content xml_is_well_formed_document xmlagg xmlcomment xpath xpath_exists"
    ),
    "Text search has fixed configurations, and no tools to inspect them or to rewrite queries": (
        "ts_debug ts_parse ts_stat ts_token_type"
    ),
    "There are no large objects; use a blob table": (
        "lo_close lo_lseek lo_lseek64 lo_tell lo_tell64 lo_truncate lo_truncate64 loread lowrite"
    ),
    "It reports on a part of PostgreSQL's server that has no counterpart here": (
        "current_query inet_client_port inet_server_port row_security_active txid_current_if_assigned txid_status"
    ),
    "PostgreSQL uses it internally and does not document it; use the operator or the documented function": (
        "daterange_subdiff dexp dlog1 dlog10 dround dtrunc int4inc int4range_subdiff int8_sum int8range_subdiff "
        "like_escape notlike numeric_div_trunc numeric_exp numeric_inc numeric_ln numeric_log numeric_sqrt "
        "numrange_subdiff similar_escape textlen tsrange_subdiff tstzrange_subdiff"
    ),
}
#: The reason for each name.
REASONS: Final = {name: reason for reason, names in LEFT_OUT.items() for name in names.split()}
