"""Starts a node with lower limits, so that a test needs fewer rows or less time. Use it as the node's ``patcher``."""

import json
import sys

from cratepy.server.cli import main
from tests.named_limits import lower_at_start


def make_patcher(**values):
    return __name__, json.dumps(values)


if __name__ == "__main__":
    lower_at_start(json.loads(sys.argv[1]))
    sys.exit(main(sys.argv[sys.argv.index("cratepy") + 1 :]))
