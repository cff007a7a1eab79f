"""Count the primes below 100,000: a `multiprocessing.Pool` program that one changed line moves to your grid."""

from math import isqrt

from zlb import Pool  # was: from multiprocessing import Pool


def is_prime(n: int) -> bool:
    return n > 1 and all(n % divisor for divisor in range(2, isqrt(n) + 1))


def count_primes(start: int, stop: int) -> int:
    return sum(is_prime(n) for n in range(start, stop))


if __name__ == "__main__":
    blocks = [(start, start + 5_000) for start in range(0, 100_000, 5_000)]
    with Pool() as pool:
        print(sum(pool.starmap(count_primes, blocks)))
