"""trine.h keeps every declaration of 0.1.5, so its programs still compile and link."""

import gzip
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
HEADER = (ROOT / "sdk/c/include/trine.h").read_text()


def declarations(header):
    """Macros, enum values, typedefs, functions, and each struct up to each of its fields.

    The library allocates every struct, so one may gain fields at its end.
    """
    text = re.sub(r"//.*", "", header)
    found = set(re.findall(r"#define .*|TRINE_\w+ = \d+", text))
    text = " ".join(re.sub(r"#.*", "", text).split())
    struct = r"typedef struct \{(.*?)\} (\w+);"
    for fields, name in re.findall(struct, text):
        found |= {f"{name}:{fields[: end.end()]}" for end in re.finditer(";", fields)}
    return found | {it.strip() for it in re.findall(r"[^;{}]+;", re.sub(struct, "", text))}


def test_the_header_keeps_what_the_release_declared():
    released = gzip.decompress((ROOT / "cli/tests/fixtures/0.1.5/trine.h.gz").read_bytes())
    assert not declarations(released.decode()) - declarations(HEADER)


@pytest.mark.parametrize(
    ("old", "new", "breaks"),
    [
        ("TRINE_NO_SEAT = 3", "TRINE_NO_SEAT = 30", True),
        ("const char *trine_version(void);", "", True),
        ("uint64_t period_ms", "uint32_t period_ms", True),
        ("(uint32_t position,", "(uint64_t position,", True),
        ("bool lingering;", "bool added; bool lingering;", True),
        ("} trine_holder;", "bool added; } trine_holder; void trine_added(void);", False),
    ],
)
def test_the_comparison_finds_breaks_and_allows_additions(old, new, breaks):
    assert old in HEADER
    assert bool(declarations(HEADER) - declarations(HEADER.replace(old, new))) == breaks
