"""Gives each rule a switch in a copy of the source, so that one build serves all rules.

The body of each function that a rule edits becomes a `match` on the variable TAKO_WITHOUT_RULE. It has one arm
with the edited body for each such rule, and a last one with the original.
"""

import re
from collections import defaultdict
from pathlib import Path

VARIABLE = "TAKO_WITHOUT_RULE"
NUMBER = (
    "{ static NUMBER: ::std::sync::LazyLock<Option<usize>> ="
    f' ::std::sync::LazyLock::new(|| ::std::env::var("{VARIABLE}").ok()?.parse().ok()); *NUMBER }}'
)
FUNCTION = re.compile(r"^( *)(?:pub(?:\(.*?\))? )?(?:async )?fn \w", re.MULTILINE)
END_OF_SIGNATURE = re.compile(r"[{;]$", re.MULTILINE)


def body_around(text: str, start: int, end: int) -> tuple[int, int] | None:
    """The body of the outermost function around this range. It relies on the layout that rustfmt makes."""
    for function in FUNCTION.finditer(text, 0, start):
        opening = END_OF_SIGNATURE.search(text, function.end())
        if not opening or opening[0] != "{" or start < opening.end():
            continue
        closing = text.find(f"\n{function[1]}}}\n", opening.end())
        if end <= closing + 1:
            return opening.end(), closing + 1
    return None


def edited_bodies(rule: dict, root: Path) -> dict[tuple[str, int, int], str]:
    """The functions' bodies without the rule, by their file and range. Raises ValueError for a stale rule."""
    bodies = {}
    for edit in rule["edits"]:
        file, find = edit["file"], edit["find"]
        text = (root / file).read_text()
        if text.count(find) != 1:
            raise ValueError(f"{file} must contain this once, not {text.count(find)} times: {find!r}")
        found = body_around(text, text.index(find), text.index(find) + len(find))
        if not found:
            raise ValueError(f"{file} must have this within the body of a function: {find!r}")
        body = bodies.get((file, *found), text[slice(*found)])
        if body.count(find) != 1:
            raise ValueError(f"another edit of the rule overlaps this one: {find!r}")
        bodies[file, *found] = body.replace(find, edit["replace"])
    return bodies


def with_switches(rules: list[dict], root: Path) -> dict[str, str]:
    """The new text of each file that a rule edits. A rule's switch is its `number`."""
    arms = defaultdict(str)
    for rule in rules:
        for place, body in edited_bodies(rule, root).items():
            arms[place] += f"Some({rule['number']}) => {{ // without: {rule['name']}{body}}}\n"
    texts = {}
    # From the end of each file, so that the other ranges stay valid.
    for file, start, end in sorted(arms, reverse=True):
        text = texts.get(file) or (root / file).read_text()
        switch = f"let without = {NUMBER};\nmatch without {{\n{arms[file, start, end]}_ => {{{text[start:end]}}}}}\n"
        texts[file] = text[:start] + switch + text[end:]
    return texts
