"""Finds a sentence that says how its own SHA-256 begins. hashcat cannot, as the wanted digest differs for each try.

zlb-submit --algo examples/self_naming_hash.py --range :1G --lowest
zlb-submit --algo examples/self_naming_hash.py --range '0:2**48' --param digits=11 --hash-on all
python examples/self_naming_hash.py HIT DIGITS    prints the sentence
"""

import hashlib
import sys

import zlb


def write_sentence(n: int, digits: int) -> tuple[str, str]:
    """Return the sentence, and its guess. If no guess is right, the next try has other sentences."""
    attempt, guess = divmod(n, 16**digits)
    beginning = f"{guess:0{digits}x}"
    return f"Try {attempt % 1000:03}: my SHA-256 begins with {beginning}.", beginning


@zlb.kernel
def names_its_hash(n: int, digits: int = 6) -> bool:
    sentence, beginning = write_sentence(n, digits)
    return hashlib.sha256(sentence.encode()).hexdigest().startswith(beginning)


if __name__ == "__main__":
    print(write_sentence(*map(int, sys.argv[1:]))[0])
