"""Generates the search loop of a puzzle as LLVM vector code. `search_loop.py` emits it from the other parts."""
