"""Runs the last steps of a hash backwards from a known digest, so that the search loop can skip them.

Most operations of a hash can be undone: if a sum and one of its terms are known, so is the other term. Starting from
the digest, this gives the values that some intermediate words have in a hit. Most are computed once per row. The loop
compares the earliest such word, and only finishes the hash for a group in which a lane matches.

Nothing here knows a particular hash: it works on the operations that an emitter has recorded. MD5 can be undone up
to the last step that reads the varying word, and SHA-2 by four rounds.

Samples are defined by a word of the real digest, which a rejected integer never gets. A search with patterns therefore
uses the ordinary loop.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping

from zlb.kernels.hashes.codegen.partial_evaluation import Lanes, PartialEvaluator, Step, Word
from zlb.kernels.hashes.functions.hash_function import HashFunction, rotl
from zlb.kernels.targets.target import Target


def can_gain(function: HashFunction, variant: Target | None = None) -> bool:
    """Return whether a loop that rejects early is worth compiling, if `function` is the last of its chain.

    Digests of Keccak, BLAKE2b and RIPEMD-160 reveal too little of the state, and SHA instructions hide their steps.
    """
    uses_sha_instructions = variant is not None and bool(variant.sha)
    return function.schedule is not None and not uses_sha_instructions


def find_earliest_test(
    e: PartialEvaluator, digest: Mapping[Lanes, Word], given: Collection[Word]
) -> tuple[Lanes, Word]:
    """Return the earliest word that `solve_backwards` finds, and its value."""
    depths: dict[Word, int] = defaultdict(int)
    for step in e.steps.values():
        depths[step.result] = 1 + max(depths[operand] for operand in step.operands)
    known = solve_backwards(e, digest, given, e.steps.values())
    # Of two that are equally deep, the one that was found later is further from the digest.
    return min(reversed(known.items()), key=lambda item: depths[item[0]])


def solve_backwards(
    e: PartialEvaluator, digest: Mapping[Lanes, Word], given: Collection[Word], steps: Iterable[Step]
) -> dict[Lanes, Word]:
    """Return all words whose values follow from the values in `digest`, with those values.

    `steps` have computed the digest. The words in `given` differ between lanes, but do not depend on earlier rounds.
    Values may be computed from them.
    """
    steps_of: dict[Word, list[Step]] = defaultdict(list)
    for step in steps:
        for word in (step.result, *step.operands):
            steps_of[word].append(step)
    known, unvisited = dict(digest), list(digest)
    while unvisited:
        for step in steps_of[unvisited.pop()]:
            unknown = [
                word
                for word in (step.result, *step.operands)
                if isinstance(word, Lanes) and word not in known and word not in given
            ]
            if len(unknown) == 1 and (value := _solve(e, step, unknown[0], known)) is not None:
                known[unknown[0]] = value
                unvisited.append(unknown[0])
    return known


def _solve(e: PartialEvaluator, step: Step, unknown: Lanes, known: Mapping[Lanes, Word]) -> Word | None:
    """Return the value of the only unknown word of a step, or None if the others do not determine it."""
    others = [
        known.get(word, word) if isinstance(word, Lanes) else word
        for word in step.operands
        if word != unknown
    ]
    if unknown == step.result:
        return e.apply(step.operation, *others)
    result = known.get(step.result, step.result)
    match step.operation, others:
        case "add", [term]:
            return e.apply("subtract", result, term)
        case "subtract", [other]:
            is_first = unknown == step.operands[0]
            return e.apply("add", result, other) if is_first else e.apply("subtract", other, result)
        case "xor" | "parity", _:
            return e.apply(step.operation, result, *others)
        case "rotr", [int(bits)]:
            undone: Word = rotl(e, result, bits)
            return undone
    return None
