"""Says how deeply JSON has to be nested to exhaust the stack of a parser that is written in C."""

#: Such parsers do not count towards the limit of 1,000 calls.
PARSER_DEPTH_EXCEEDED = 200_000
