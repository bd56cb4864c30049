"""One stateful test that mixes the features of the whole database, beside a plain model of what it should hold.

Run it with::

    make histories                                     # seeds 0 to 499; a second call skips what has passed
    make histories HISTORIES=5000 ARGS=--all-pairs     # go on until every possible pair of steps has met
    make histories ARGS="--nodes 3 --steps 40"         # --share 1/4 runs a quarter of the seeds
    .venv/bin/python -m tests.simulation.database replay build/histories/seed-17.txt   # with requests and logs
    .venv/bin/python -m tests.simulation.database mutants

A history has about 18 steps. The checks never refresh or flush. At the end everything is dropped, and no file may
remain.

A history can also lose its whole cluster. It then restores a snapshot on nodes with other names and zones, and goes on
there.

Two in five histories also create and drop indexes between their steps, and compare lookups in them with scans.

Each failure leaves a script in build/histories, and the command ``shrink`` shortens it. Once the fault is fixed, move
the script to ``tests/simulation/database/regressions``, where the gate replays it.

Coverage is counted in pairs of steps. Two steps *meet* if they touch the same column, or the same table within five
steps. build/histories/pairs.txt lists the rarest pairs first. CONTRIBUTING.md shows how to add a step.

The model leaves out network faults, full-text indexes, and restores of rows that a rollup has counted as expired. Rows
near the boundary of retention are left to ``tests/processes/views/test_rollup_model.py``.
"""
