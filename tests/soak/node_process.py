"""Runs a node with lower limits, and with a clock that the soak can set. The machine's own clock is never touched.

The arguments are the limits as JSON, the file that holds the clock's error, and those of ``cratepy``.
"""

import json
import mmap
import struct
import sys

from cratepy import limits as shared_limits
from cratepy.runtime.clock import SystemClock
from cratepy.server import cli
from tests.named_limits import lower_at_start

#: The content of the file: the milliseconds by which the clock is ahead.
CLOCK_ERROR = struct.Struct("q")


def _lower_limits(values):
    """Lower the limits of single modules only once the node has configured its allocators.

    Those modules load Arrow, whose allocator reads its settings at that moment and would miss the node's.
    """
    shared = {name: value for name, value in values.items() if hasattr(shared_limits, name)}
    lower_at_start(shared)
    hide_pandas = cli.hide_pandas

    def finish_preparing():
        hide_pandas()
        assert "pyarrow" not in sys.modules, "Arrow was loaded before its allocator was configured."
        lower_at_start({name: value for name, value in values.items() if name not in shared})

    cli.hide_pandas = finish_preparing


def _follow_clock_error(path):
    with open(path, "rb") as file:
        error = mmap.mmap(file.fileno(), CLOCK_ERROR.size, access=mmap.ACCESS_READ)
    read_wall_ms = SystemClock.wall_ms
    SystemClock.wall_ms = lambda clock: read_wall_ms(clock) + CLOCK_ERROR.unpack(error)[0]


if __name__ == "__main__":
    _lower_limits(json.loads(sys.argv[1]))
    _follow_clock_error(sys.argv[2])
    sys.exit(cli.main(sys.argv[3:]))
