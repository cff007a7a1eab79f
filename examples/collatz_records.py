"""The starting values whose Collatz sequences are longer than those of all lower ones.

    zlb submit --algo examples/collatz_records.py --range 1:10M --records

Run as a script, it compares that search with a plain loop.
"""

import zlb


@zlb.kernel
def steps(n: int) -> int:
    count = 0
    while n > 1:
        n = 3 * n + 1 if n % 2 else n // 2
        count += 1
    return count


def loop_plainly(numbers: range) -> list[int]:
    records = []
    most = 0
    for n in numbers:
        if (count := steps(n)) > most:
            records.append(n)
            most = count
    return records


if __name__ == "__main__":
    numbers = range(1, 100_000)
    with zlb.Grid() as grid:
        records = [hit.n for hit in grid.search(steps, numbers, until="records")]
    assert records == loop_plainly(numbers)
    print(*records)
