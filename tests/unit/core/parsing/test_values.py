"""Tests for decoding text files and parsing values."""

import json
from datetime import UTC, datetime, timedelta, timezone
from functools import partial

import pytest
from hypothesis import given, seed
from hypothesis import strategies as st

from oah.core.parsing.text import decode_text
from oah.core.parsing.values import parse_duration, parse_list, parse_size, parse_timestamp
from oah.errors import InvalidRequest

timestamp = partial(parse_timestamp, now=datetime(2026, 3, 4, 23, tzinfo=UTC), zone=timezone(timedelta(hours=2)))
cases = st.sampled_from([str.lower, str.upper, str.title])
spaces = st.sampled_from(["", " ", "\t", "\xa0"])


@seed(1)
@given(
    st.lists(st.text(st.characters(codec="utf-8", exclude_characters="\r\n\0\ufeff"))),
    st.sampled_from(["\n", "\r\n", "\r"]),
    st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]),
)
def test_text_is_the_same_in_every_encoding(lines: list[str], newline: str, encoding: str) -> None:
    assert decode_text(newline.join(lines).encode(encoding), source="f") == "\n".join(lines)


@pytest.mark.parametrize(
    ("data", "line"),
    [
        *(("a\nb".encode(encoding), 1) for encoding in ("utf-32", "utf-32-be", "utf-32-le")),
        *(("a\nb".encode(encoding), 1) for encoding in ("utf-16-le", "utf-16-be")),
        ("a\ncafé".encode("cp1252"), 2),
        (b"a\nb\0c\0", 2),
    ],
)
def test_other_encodings_are_rejected_with_the_file_and_the_cure(data: bytes, line: int) -> None:
    with pytest.raises(InvalidRequest, match=f"job, line {line}: the text is not valid UTF-8") as refusal:
        decode_text(data, source="job")
    assert refusal.value.hint == "save it as UTF-8"


@seed(1)
@given(st.integers(0, 999), st.integers(0, 999), st.sampled_from(["m", "min", "minutes"]), spaces, cases)
def test_duration_is_the_sum_of_its_parts(weeks, minutes, unit, space, case) -> None:
    text = case(space.join(["", str(weeks), "w", str(minutes), unit, ""]))
    assert parse_duration(text) == timedelta(weeks=weeks, minutes=minutes).total_seconds()


@seed(1)
@given(
    st.integers(0, 10**9),
    st.sampled_from([("", 1), ("kb", 1000), ("m", 10**6), ("mib", 2**20), ("gi", 2**30)]),
    spaces,
    cases,
)
def test_sizes_have_decimal_and_binary_units(number, unit, space, case) -> None:
    assert parse_size(case(f"{number}{space}{unit[0]}")) == number * unit[1]


@seed(1)
@given(st.lists(st.text("ab*/-", min_size=1)), spaces)
def test_comma_list_equals_json_list(items, space) -> None:
    assert parse_list(f",{space}".join(items) + ",") == parse_list(json.dumps(items)) == items


@seed(1)
@given(st.datetimes(datetime(1970, 1, 1), datetime(2200, 1, 1)), st.integers(-12, 12), cases)
def test_iso_timestamps_round_trip(naive, offset, case) -> None:
    value = naive.replace(tzinfo=timezone(timedelta(hours=offset)))
    assert timestamp(case(value.isoformat())) == value


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("2026-01-31", "2026-01-30T22:00Z"),
        ("2026/1/31 9:30 UTC", "2026-01-31T09:30Z"),
        ("2026-01-31 09:30:00 -0500", "2026-01-31T14:30Z"),
        ("Yesterday", "2026-03-03T22:00Z"),
        ("2h", "2026-03-04T21:00Z"),
        ("2 hours ago", "2026-03-04T21:00Z"),
        ("in 30min", "2026-03-04T23:30Z"),
    ],
)
def test_timestamps(text: str, expected: str) -> None:
    assert timestamp(text) == datetime.fromisoformat(expected)


@pytest.mark.parametrize("parse", [parse_duration, parse_size, timestamp])
@pytest.mark.parametrize("text", ["", "-1", "nan", "inf", "999999d", "1,5", "1h30", "1mo", "01/02/2026", "2026-02-30"])
def test_ambiguous_and_impossible_values_are_rejected(parse, text: str) -> None:
    with pytest.raises(ValueError, match=r"^expected a"):
        parse(text)
