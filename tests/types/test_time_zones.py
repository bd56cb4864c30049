"""Time zones agree with Python's ``zoneinfo``, for single timestamps and for arrays in both units."""

import datetime
import zoneinfo

import numpy as np
import pytest

from cratepy.errors import BadRequest
from cratepy.types.temporal import MICROS, MILLIS
from cratepy.types.time_zones import find_iso_zone, find_zone, parse_zone_setting, require_zone, unambiguous_name

ZONES = (
    "Europe/Berlin", "Europe/Dublin", "America/St_Johns", "America/Nuuk", "America/Santiago", "Africa/Casablanca",
    "Asia/Kathmandu", "Asia/Jerusalem", "Australia/Lord_Howe", "Pacific/Apia",
)  # fmt: skip
JULY = 1_782_900_000_000


def offset_s(zone, second):
    return int(datetime.datetime.fromtimestamp(second, zone).utcoffset().total_seconds())


def seconds_around_changes(zone):
    """Return the half hours near each change in some years, among them years beyond the file and the first cycle."""
    found = []
    for year in (1893, 1980, 2011, 2037, 2038, 2438, 2441, 9000):
        start = int(datetime.datetime(year, 1, 1, tzinfo=datetime.UTC).timestamp())
        found.append(start)
        for day in range(start, start + 366 * 86_400, 86_400):
            if offset_s(zone, day) != offset_s(zone, day + 86_400):
                found += range(day - 43_200, day + 140_000, 1800)
    return found


@pytest.mark.parametrize("name", ZONES)
def test_conversions_agree_with_zoneinfo(name):
    ours, theirs = find_zone(name.upper()), zoneinfo.ZoneInfo(name)
    seconds = seconds_around_changes(theirs)
    shown = [datetime.datetime.fromtimestamp(second, datetime.UTC).replace(tzinfo=theirs) for second in seconds]
    both = [(int(one.timestamp()), int(one.replace(fold=1).timestamp())) for one in shown]
    for unit in (MILLIS, MICROS):
        for convert, wanted in (
            (ours.to_local, [second + offset_s(theirs, second) for second in seconds]),
            (ours.from_local, [max(pair) for pair in both]),
            (lambda ticks, unit: ours.from_local(ticks, unit, prefers_earlier=True), [pair[0] for pair in both]),
        ):
            ticks, wanted = np.array(seconds) * unit.per_second, [one * unit.per_second for one in wanted]
            assert [convert(one, unit) for one in ticks.tolist()] == wanted
            assert convert(ticks, unit).tolist() == wanted
            assert np.concatenate([convert(part, unit) for part in np.array_split(ticks, 7)]).tolist() == wanted


@pytest.mark.parametrize(
    ("find", "name", "hours"),
    [
        (parse_zone_setting, "-8", -8),
        (parse_zone_setting, "5.5", 5.5),
        (parse_zone_setting, "INTERVAL '+02:00'", 2),
        (parse_zone_setting, "+02:00", -2),
        (parse_zone_setting, "utc+3", -3),
        (parse_zone_setting, "CET-1CEST,M3.5.0,M10.5.0/3", 2),
        (parse_zone_setting, "CET", 2),
        (require_zone, "cet", 1),
        (lambda name: require_zone(unambiguous_name(find_zone(name))), "CET", 2),
        (find_iso_zone, "CET", 2),
        (find_iso_zone, "UTC+3", 3),
        (find_iso_zone, "-00:30", -0.5),
        (find_iso_zone, "pst", -8),
    ],
)
def test_each_notation_has_its_sign_and_its_meaning(find, name, hours):
    assert find(name).offset_s(JULY, MILLIS) == hours * 3600


@pytest.mark.parametrize("name", ["", "Europe", "Mars/Olympus", "../UTC", "zone.tab", "leapseconds", "19", "x" * 5000])
def test_an_unknown_zone_is_refused(name):
    with pytest.raises(BadRequest, match="invalid value for parameter"):
        parse_zone_setting(name)
