"""Strings, bytes and hashes. A text lies in registers, so that it can be tested in vectors: see `values.Text`.

words.py        rows of bytes in 32-bit words
strings.py      constants, joining, slices and comparison
scans.py        searching, counting and classes of characters
replacing.py    `replace`
digits.py       integers as digits, and back
formats.py      format specifications, `%` and `str.format`
binary.py       encodings, `to_bytes` and `struct`
codings.py      the steps of base64 and UTF-16, which coding_library.py has in Python
byte_arrays.py  `bytearray`
containers.py   `json.dumps`, and `repr` of dicts and lists
letters.py      `sorted` of a string, and small sets
listed_sets.py  the sets that change, or have other members
hashing.py      the padding and the blocks of a hash
library.py      the functions and classes that are written in Python
methods.py      tables of the intrinsics
"""
