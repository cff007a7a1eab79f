"""Generates the search loop of a puzzle as LLVM vector code. `search_loop.py` emits it from the other parts.

`early_reject.py` and `bit_slices.py` are optional shortcuts. `word_loop.py` and `text_scan.py` serve word lists.
"""
