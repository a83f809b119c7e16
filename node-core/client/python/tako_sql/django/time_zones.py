"""Writes the rules of a time zone as SQL, because the server knows no time zones."""

from __future__ import annotations

import bisect
import datetime
import functools
import re
import zoneinfo

_UTC = datetime.timezone.utc  # noqa: UP017 (Python 3.10 lacks `datetime.UTC`)
#: The years whose changes are known. Moments outside get the nearest offset.
_FIRST, _LAST = datetime.datetime(1900, 1, 1, tzinfo=_UTC), datetime.datetime(2100, 1, 1, tzinfo=_UTC)
#: No zone changes twice within this time.
_STEP = datetime.timedelta(days=5)
_SECOND = datetime.timedelta(seconds=1)


@functools.cache
def offset_sql(name: str) -> str:
    """An expression for the seconds by which the zone is ahead of UTC at the moment `{0}`."""
    if fixed := re.fullmatch(r"(?:UTC)?([+-])(\d\d?):?(\d\d)?", name):
        return f"({fixed[1]}{3600 * int(fixed[2]) + 60 * int(fixed[3] or 0)})"
    return _search(_changes(zoneinfo.ZoneInfo(name)))


def _changes(zone: datetime.tzinfo) -> list[tuple[datetime.datetime, int]]:
    """Each moment from which a new offset holds."""

    def offset(moment: datetime.datetime) -> int:
        return (moment.astimezone(zone).utcoffset() or 0 * _SECOND) // _SECOND

    def first_other(start: datetime.datetime) -> datetime.datetime:
        seconds = range(_STEP // _SECOND)
        has_changed = bisect.bisect(
            seconds, False, key=lambda it: offset(start + it * _SECOND) != offset(start)
        )
        return start + has_changed * _SECOND

    changes = [(_FIRST, offset(_FIRST))]
    for start in (_FIRST + step * _STEP for step in range((_LAST - _FIRST) // _STEP)):
        if offset(start + _STEP) != changes[-1][1]:
            changes.append((first_other(start), offset(start + _STEP)))
    return changes


def _search(changes: list[tuple[datetime.datetime, int]]) -> str:
    """A binary search, so that a row costs few comparisons."""
    if len(changes) == 1:
        return f"({changes[0][1]})"
    half = len(changes) // 2
    return f"iif({{0}} < '{changes[half][0]:%Y-%m-%d %H:%M:%S}', {_search(changes[:half])}, {_search(changes[half:])})"
