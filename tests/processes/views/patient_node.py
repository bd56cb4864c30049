"""Starts a node whose rounds of retention wait for every table. It is a ``patcher``.

Usually a slow table goes on beside the next round.
"""

import sys

from cratepy.server.cli import main
from tests.named_limits import limits

if __name__ == "__main__":
    assert limits.RETENTION_TABLE_WAIT_S < 600
    limits.RETENTION_TABLE_WAIT_S = 600
    sys.argv = sys.argv[sys.argv.index("cratepy") :]
    sys.exit(main())
