"""Lists every optimizer rule of DataFusion, and says whether we use it, switch it off or have to accept it.

Our planner has already pushed down filters, limits and sorts, ordered the joins and removed subqueries, so a DataFusion
rule stays on only for a stated reason. A test compares these lists with the installed version. The reasons for this
design are in docs/architecture/engine.md#optimizer-rules.

Without ``push_down_filter``, correlated subqueries would run as cross products, and without ``push_down_limit`` the
engine would drop the sorts of subqueries. A physical optimizer of our own would need a compiled extension.
"""

from __future__ import annotations

from typing import Final

#: The logical rules that we rely on, and what for.
LOGICAL_RULES_USED: Final = {
    "simplify_expressions": "arrow_cast and coalesce cannot run until it has rewritten them",
    "replace_distinct_aggregate": "UNION, INTERSECT and EXCEPT cannot run without it",
    "extract_equijoin_predicate": "finds the keys of hash joins",
    "push_down_filter": "makes joins of the cross products that decorrelation leaves",
    "push_down_limit": "gives a sort its limit; the engine drops the sort of a subquery that has none",
    "eliminate_limit": "a sort cannot run with a limit of 0",
    "eliminate_filter": "a select list would be computed before a filter that is always false, and could fail",
    "optimize_unions": "flattens the nested pairs in which a long UNION ALL is written",
    "single_distinct_aggregation_to_group_by": "computes count(DISTINCT x) in parallel and lets it spill",
    "common_sub_expression_eliminate": "computes an expression once if several aggregates share it",
    "optimize_projections": "merges the projections of nested SELECTs and drops unused columns",
}

#: The logical rules that are removed from every session.
LOGICAL_RULES_REMOVED: Final = (
    "rewrite_set_comparison",
    "unions_to_filter",
    "eliminate_join",
    "decorrelate_predicate_subquery",
    "scalar_subquery_to_join",
    "decorrelate_lateral_join",
    "eliminate_duplicated_expr",
    "eliminate_cross_join",
    "propagate_empty_relation",
    "filter_null_join_keys",
    "eliminate_outer_join",
    "eliminate_group_by_constant",
    "extract_leaf_expressions",
    "push_down_leaf_projections",
)

#: The Python binding cannot remove a physical rule. These rules do nothing while their option is false.
PHYSICAL_RULES_DISABLED: Final = {
    "LimitAggregation": "optimizer.enable_topk_aggregation",
    "LimitPushPastWindows": "optimizer.enable_window_limits",
    "WindowTopN": "optimizer.enable_window_topn",
    "TopKRepartition": "optimizer.enable_topk_repartition",
    "PushdownSort": "optimizer.enable_sort_pushdown",
    "FilterPushdown(Post)": "optimizer.enable_dynamic_filter_pushdown",
}

#: The physical rules that run, and what they do. Those marked "no switch" would be off if they had an option.
PHYSICAL_RULES_USED: Final = {
    "OutputRequirements": "keeps the order of the result",
    "EnsureRequirements": "adds repartitioning and sorts, and removes the sorts that it believes to be needless",
    "join_selection": "chooses the build side where our planner has not",
    "CombinePartialFinalAggregate": "groups in one step if there is one partition",
    "LimitedDistinctAggregation": "ends SELECT DISTINCT with a LIMIT as soon as it has enough rows",
    "ProjectionPushdown": "lets joins and filters copy only the columns that are used",
    "LimitPushdown": "stops reading when a limit is reached",
    "EnsureCooperative": "makes operators yield, so that a fragment can be cancelled",
    "SanityCheckPlan": "refuses a plan whose requirements are not met",
    "HashJoinBuffering": "does nothing with the default buffer size of 0",
    "aggregate_statistics": "answers count(*) from the size of the input (no switch)",
    "FilterPushdown": "repeats push_down_filter on the physical plan (no switch)",
    "OptimizeAggregateOrder": "tells ordered aggregates that their input is sorted (no switch)",
}
