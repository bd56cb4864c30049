"""Tests with real nodes.

Take the shared fixture ``cluster`` unless you have to stop nodes or change their settings. Drop your tables afterwards,
because each shard makes every change of the cluster state slower. Do not repeat a comparison until it passes, but
control what it depends on, as ``tests/processes/steady_node.py`` does for flushes and indexes.

Nodes are forked from a process that has already imported cratepy. One with a ``memory.limit``, a ``prefix`` or several
processes starts afresh, which takes ten times as long. To change the product for a test, name a module as the node's
``patcher``, which runs after the fork. Only a patch of something that is read on import needs a ``prefix``. Files go to
``/dev/shm`` if it has 8 GiB free; set ``TMPDIR`` to use a disk.

On Linux, ``make test-portable`` runs these tests with the forms of system calls that macOS needs, except those that are
marked ``linux``.
"""
