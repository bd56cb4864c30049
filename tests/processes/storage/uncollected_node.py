"""Starts a node without a garbage collector, whose small tables take the paths of large ones. It is a ``patcher``."""

import gc
import sys

from cratepy.server.cli import main
from tests.named_limits import limits

if __name__ == "__main__":
    gc.disable()
    gc.enable = gc.collect = lambda: None
    limits.EAGER_SCAN_ROWS_MAX = limits.VECTOR_INDEX_ROWS_MIN = 500
    limits.FILE_RELEASE_INTERVAL_S = 0.05
    sys.argv = sys.argv[sys.argv.index("cratepy") :]
    sys.exit(main())
