"""The plain loop that ranked searches are compared with."""

import math


def list_records(key, integers, highest=-math.inf):
    records = []
    for n in integers:
        if (value := key(n)) > highest:
            records.append(n)
            highest = value
    return records
