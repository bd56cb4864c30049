"""Renders a fragment as SQL text for DataFusion.

Start with `relations.py` for operators, then `expressions.py` and `aggregates.py`. `context.py` has the state that they
share. The other modules each render one kind of expression or operator, or work around particular behaviours of
DataFusion, such as eager evaluation of conditions and joins that cannot be cancelled.
"""
