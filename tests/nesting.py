"""Says how deeply JSON has to be nested to exhaust the stack of a parser that is written in C."""

import sys

#: Since Python 3.12, such parsers no longer count towards the limit of 1,000 calls.
PARSER_DEPTH_EXCEEDED = 2_000 if sys.version_info < (3, 12) else 200_000
