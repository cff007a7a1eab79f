"""What a search asks of the compiler. The same kernel and plan always give the same code."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from zlb.kernels.functions.compiler.values import WORD_MAX, Int, Site
from zlb.kernels.targets.native import VARIANTS
from zlb.kernels.targets.target import Target

ALL_INTEGERS = Int(0, WORD_MAX)


@dataclass(frozen=True)
class Plan:
    """The choices for one translation."""

    widths: Mapping[Site, int] = field(default_factory=dict)
    """The bits of the operations that get more than a word. A text that grows there gets a quarter as many bytes."""
    variables: tuple[int, ...] = ()
    """The places of the parameters that are not compiled as constants."""
    has_text: bool = False
    """Whether text, hashes and seeded `random` are compiled. Only such code may get lanes."""
    has_lanes: bool = True
    target: Target = VARIANTS["generic"]
    integers: Int = ALL_INTEGERS
    """Those that the code is given."""
    is_ranked: bool = False
    """Whether the loop reports only the results above a floor, which it gets with each call."""
    keeps_only_best: bool = False
    """Whether it may also leave out a result that a later one beats. A GPU's threads cannot."""

    @property
    def has_checksum(self) -> bool:
        return self.target.proves_work or self.target.runs_threads
