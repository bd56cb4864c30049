"""Runs every long suite with fresh seeds, in parts that can be resumed: ``make nightly``.

``parts`` lists what runs; start reading there. ``runner`` schedules the parts, ``keeper`` ends the processes of one,
``results`` judges and stores its outcome, and ``report`` prints all outcomes.
"""
