"""The subcommands that do not run a node: ``shell``, ``wait``, ``import-prometheus`` and ``config``.

``client`` is the HTTP client that the first two use, and ``terminal`` prints tables and progress.
"""
