"""Saves an instruction in each round of SHA-256 on NVIDIA, whose `LEA.HI` rotates a word and adds it to another.

* Σ, the xor of three rotations of a word, becomes one rotation of an xor, which ends the sum that it is a term of.
* T1 is needed for both e and a, which would take an addition more. So e sums up all its terms, and a uses e - d.
* LLVM moves a literal to the end of a sum, behind the rotation. So the constants of these sums are hidden from it.
"""

from collections.abc import Sequence
from typing import Any

from zlb.kernels.hashes.codegen.partial_evaluation import Lanes, PartialEvaluator, Word


class FusedRotations(PartialEvaluator):
    """A mixin for a back end of the partial evaluator. That must record `steps`."""

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._sigmas: set[Word] = set()
        self._terms: dict[Word, tuple[Word, ...]] = {}
        """The terms of each sum with a Σ, until another sum takes them over."""
        self._differences: dict[Word, tuple[Word, Word]] = {}
        """For a sum whose terms were taken over, two words whose difference it is."""

    def hide_constant(self, constant: int) -> Word:
        """Return a word that the compiler leaves in its place within a sum."""
        raise NotImplementedError

    def parity(self, x: Word, y: Word, z: Word) -> Word:
        steps = [self.steps.get(word) for word in (x, y, z)]
        rotations = [step.operands for step in steps if step is not None and step.operation == "rotr"]
        if len(rotations) < len(steps) or len({word for word, _ in rotations}) > 1:
            return super().parity(x, y, z)
        word = rotations[0][0]
        least, middle, most = sorted(bits for _, bits in rotations if isinstance(bits, int))
        inner = super().parity(word, self.rotr(word, middle - least), self.rotr(word, most - least))
        sigma = self.rotr(inner, least)
        self._sigmas.add(sigma)
        return sigma

    def add(self, *terms: Word) -> Word:
        expanded: list[Word] = []
        for term in terms:
            if term in self._differences:
                expanded.append(self.apply("subtract", *self._differences[term]))
            else:
                for part in self._terms.get(term, (term,)):
                    expanded += self._split_constant(part)
        if self._sigmas.isdisjoint(expanded):
            return super().add(*expanded)
        total = self._add_sigmas_last(expanded)
        partial_sums = [term for term in terms if term in self._terms]
        if any(term in self._sigmas for term in terms):
            self._terms[total] = terms
        elif len(terms) == 2 and len(partial_sums) == 1:
            self._differences[partial_sums[0]] = total, terms[terms[0] in self._terms]
        return total

    def _split_constant(self, word: Word) -> tuple[Word, ...]:
        """Return K_t + W_t as two terms."""
        step = self.steps.get(word)
        if step is not None and step.operation == "add" and isinstance(step.operands[1], int):
            return step.operands
        return (word,)

    def _add_sigmas_last(self, terms: Sequence[Word]) -> Word:
        lanes = [term for term in terms if isinstance(term, Lanes)]
        known = super().add(*(term for term in terms if not isinstance(term, Lanes)))
        if isinstance(known, int) and known:
            known = self.hide_constant(known)
        return super().add(known, *sorted(lanes, key=self._sigmas.__contains__))
