"""Sample strings for the tests of parsing."""

from __future__ import annotations

import datetime

from hypothesis import strategies as st

#: Strings that look like timestamps but are often invalid: hour 24, day 31, offsets beyond 18 hours.
LOOK_ALIKES = st.from_regex(
    r"[0-2]\d{3}-[01]\d-[0-3]\d([T ]([01]\d|2[0-4]):[0-6]\d:[0-6]\d(\.\d{0,9})?(Z|[+-]([01]\d|2[0-4]):?[0-6]\d)?)?",
    fullmatch=True,
)
WRITTEN = st.builds(
    lambda moment, separator: moment.isoformat(separator),
    st.datetimes(
        datetime.datetime(1, 1, 1),
        datetime.datetime(9999, 12, 31, 23, 59, 59, 999999),
        timezones=st.one_of(
            st.none(),
            st.builds(datetime.timezone, st.integers(-1200, 1200).map(lambda m: datetime.timedelta(minutes=m))),
        ),
    ),
    st.sampled_from("T "),
)
