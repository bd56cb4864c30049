"""The web console: its sources (``src``), what ``make console`` builds of them (``static``), and the serving of that."""
