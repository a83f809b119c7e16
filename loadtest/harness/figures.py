"""Times, percentiles, ranges and tables, and the figures that a measurement hands over as data."""

import statistics
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Figures:
    """What `--figures` writes. Each subject has named quantities, with one value for each round."""

    subjects: dict[str, dict[str, list[float]]] = field(default_factory=dict)
    # The versions of other programs that were measured, by name.
    versions: dict[str, str] = field(default_factory=dict)

    def note(self, subject: str, **quantities: float | Sequence[float]) -> None:
        """Adds one round, or several. A quantity's name says its unit; a `rate` is per second."""
        for name, found in quantities.items():
            rounds = self.subjects.setdefault(subject, {}).setdefault(name, [])
            rounds += (round(it, 6) for it in (found if isinstance(found, Sequence) else [found]))

    def median(self, subject: str, quantity: str) -> float:
        return statistics.median(self.subjects[subject][quantity])

    def ratio(self, own: str, other: str, quantity: str = "rate") -> float:
        """The median of the ratios within each round."""
        return statistics.median(ratios(self.subjects[own][quantity], self.subjects[other][quantity]))

    def below(self, prefix: str) -> list[str]:
        """The rest of each subject that begins with the prefix."""
        return [it.removeprefix(prefix) for it in self.subjects if it.startswith(prefix)]


def timed(work: Callable[[], object]) -> float:
    """Returns the seconds that the work takes."""
    begun = time.monotonic()
    work()
    return time.monotonic() - begun


def percentile(figures: Iterable[float], percent: int) -> float:
    ordered = sorted(figures)
    return ordered[len(ordered) * percent // 100]


def spread(figures: Sequence[float], form: str = ".2f") -> str:
    """The median, with the lowest and the highest figure in brackets."""
    return f"{statistics.median(figures):{form}} ({min(figures):{form}} to {max(figures):{form}})"


def ratios(own: Sequence[float], other: Sequence[float]) -> list[float]:
    """The ratio within each round."""
    return [one / two for one, two in zip(own, other, strict=True)]


def medians(rounds: Sequence[Sequence[float]]) -> list[float]:
    """The median of each column."""
    return [statistics.median(column) for column in zip(*rounds, strict=True)]


def print_row(*cells: object) -> None:
    print("|", " | ".join(map(str, cells)), "|")


def print_head(*titles: str) -> None:
    print_row(*titles)
    print("|---" * len(titles) + "|")
