"""Renders a fragment as SQL text for DataFusion.

Start with `relations.py` for operators, then `expressions.py` and `aggregates.py`. The other modules work around
particular behaviours of DataFusion, such as eager evaluation of conditions and joins that cannot be cancelled.
"""
