"""Finds the prose, code spans and links of a Markdown page."""

import re
from collections.abc import Iterator

FENCE = re.compile(r"\s*(`{3,}|~{3,})(.*)")
CODE = re.compile(r"(`+)(.+?)\1")
INLINE_LINK = re.compile(r"""\]\(\s*(<[^>]*>|(?:[^\s()]|\([^\s()]*\))*)(?:\s+["'][^)]*)?\s*\)""")


def prose(text: str) -> Iterator[tuple[int, str]]:
    """Yields the numbered lines outside of code blocks."""
    opening = None
    for number, line in enumerate(text.split("\n"), 1):
        fence = FENCE.fullmatch(line)
        if opening is not None:
            if fence and fence[1].startswith(opening) and not fence[2].strip():
                opening = None
        elif fence and "`" not in fence[2]:
            opening = fence[1]
        else:
            yield number, line
