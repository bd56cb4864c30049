"""Divides a node's memory and processors among its work.

``machine`` finds out what there is, and ``memory`` keeps the ledger of its use. ``scheduler`` decides whose work runs
next, ``work_budget`` decides what may run on the event loop, and ``caches`` bounds what is kept.
"""
