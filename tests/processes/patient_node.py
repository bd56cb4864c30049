"""Starts a node whose stop waits for statements and transactions without a limit. Use it as the node's ``patcher``."""

import math
import sys

from cratepy.server.cli import main
from tests.named_limits import limits

if __name__ == "__main__":
    limits.STOP_STATEMENTS_S = limits.OPEN_TRANSACTION_WAIT_S = math.inf
    sys.exit(main(sys.argv[sys.argv.index("cratepy") + 1 :]))
